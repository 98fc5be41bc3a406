//! How long callers wait at half of what the cluster can do, by an open loop.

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

const TITLE: &str = "At half load, timed from the intended start: 3 zones, 3 replicas, QUORUM, periodic";

/// Writes and reads of one cluster in turn, and what the machine alone does to a tail.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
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
        report.table(TITLE).row_with_latency(format!("{what}s"), &load.series, load.percentiles());
        report.goals(
            format!("p99 ÷ p50 of a QUORUM {what} at half load"),
            Spread::of(tails),
            [10.0, 5.0].map(Goal::AtMost),
        );
    }
    report.ratio("p99 of a no-op on busy processors, ms".to_owned(), Spread::of(stalls_ms));
    Ok(())
}
