//! How long callers wait at half of what the cluster can do, by an open loop.
//!
//! It is measured twice. Even at half load client and nodes keep a few processors busy, so that on all of them whatever else the machine does
//! is part of the tail; then one is left to it (`docs/decisions/0030-the-tail-is-judged-with-a-processor-to-spare.md`).

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::grpc::USUAL_IN_FLIGHT;
use super::subject::{ALL_MIB, Subject, WRITTEN};
use crate::cluster::load::Load;
use crate::plan::Plan;
use crate::report::{Goal, Report};
use crate::sample::Spread;
use crate::yardstick::{echo, stalls};
use crate::{Result, cluster};

/// Of what a closed loop has reached just before.
const SHARE: f64 = 0.5;

const TITLE: &str = "At half load, timed from the intended start: 3 zones, 3 copies, QUORUM, periodic";

/// On all processors, and on all but one where there are several.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    rounds(plan, "on all processors", report)?;
    let all = sched_getaffinity(None)?;
    let Some(spare) = (0..CpuSet::MAX_CPU).find(|cpu| all.is_set(*cpu) && all.count() > 1) else { return Ok(()) };
    let mut others = all;
    others.unset(spare);
    // Threads and nodes that are started meanwhile inherit it.
    sched_setaffinity(None, &others)?;
    let measured = rounds(plan, "one processor to spare", report);
    sched_setaffinity(None, &all)?;
    measured
}

/// Writes and reads of one cluster in turn, and what the machine alone does to a tail.
fn rounds(plan: &Plan, processors: &str, report: &mut Report) -> Result<()> {
    let (binary, runtime) = (cluster::binary()?, echo::single_threaded()?);
    let mut subject = Subject::start(plan, &binary, &runtime, (1, ALL_MIB))?;
    let (mut writes, mut reads) = (Load::new()?, Load::new()?);
    let (mut tails_of_writes, mut tails_of_reads) = (Vec::new(), Vec::new());
    let mut stalls_ms = Vec::new();
    for _ in 0..plan.many_rounds() {
        let mut most = Load::new()?;
        subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut most)?;
        tails_of_writes.push(subject.write_at(SHARE * most.series.per_second().median, &mut writes)?);
        let mut most = Load::new()?;
        subject.read(USUAL_IN_FLIGHT, &mut most)?;
        tails_of_reads.push(subject.read_at(SHARE * most.series.per_second().median, &mut reads)?);
        stalls_ms.push(stalls::waits_us(plan.cluster_window)?.value_at_quantile(0.99) as f64 / 1e3);
    }
    for (what, load, tails) in [("write", &writes, tails_of_writes), ("read", &reads, tails_of_reads)] {
        report.table(TITLE).row_with_latency(format!("{what}s, {processors}"), &load.series, load.percentiles());
        report.goals(
            format!("p99 ÷ p50 of a QUORUM {what} at half load, {processors}"),
            Spread::of(tails),
            [10.0, 5.0].map(Goal::AtMost),
        );
    }
    report.ratio(format!("p99 of an operation that takes no time, ms, {processors}"), Spread::of(stalls_ms));
    Ok(())
}
