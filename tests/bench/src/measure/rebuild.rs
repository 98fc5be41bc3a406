//! What a cluster does while one of its nodes has lost its files and gets everything anew from the others.
//!
//! ```text
//!   rows in files ─► writes, reads ─► node killed, its files removed, started ─► its first data arrives
//!                 ─► writes ─► does data still arrive? ─► reads ─► does it still?
//! ```
//!
//! **Invariant:** what is compared was measured while the rebuild was under way. A round in which it was not is left
//! out, and the report says so.

use std::time::{Duration, Instant};

use super::grpc::USUAL_IN_FLIGHT;
use super::seen::{LOST, Seen};
use super::subject::{ALL_MIB, Subject, WRITTEN};
use crate::cluster::load::Load;
use crate::plan::Plan;
use crate::report::Report;
use crate::yardstick::echo;
use crate::{Result, cluster};

const TITLE: &str = "One of three nodes rebuilt from the others: 3 replicas, QUORUM, periodic, 256 in flight";

/// The state that is compared.
const REBUILDING: &str = "one node being rebuilt";

/// Vnodes that have come anew since the start. The other nodes have lost nothing: the sum over all is this one's.
const REBUILT: &str = "trefoil_replication_vnodes_rebuilt_total";

/// Vnodes that are yet to come.
const WITHDRAWN: &str = "trefoil_replication_vnodes_withdrawn";

/// How long a rebuild may take to begin, and to end, on a machine that is busy.
const PATIENCE: Duration = Duration::from_secs(120);

/// Rises with every call of a rebuild.
const STREAMED: &str = "trefoil_replication_stream_received_bytes_total";

/// Many calls end in this time. After a failure a rebuild pauses for seconds, in which nothing is to be measured.
const NEXT_CALL: Duration = Duration::from_millis(500);

/// What a node has lost.
struct Lost {
    /// Rows that there were.
    rows: u64,
    /// When it was started without its files.
    started: Instant,
}

/// A cluster of its own for each round, so that all begin alike.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let (binary, runtime) = (cluster::binary()?, echo::single_threaded()?);
    let (mut whole, mut rebuilding) = (Seen::nothing()?, Seen::nothing()?);
    let mut too_soon = 0;
    for round in 1..=plan.rounds {
        let mut subject = Subject::start(plan, &binary, &runtime, (1, ALL_MIB))?;
        while subject.rows_written() < plan.rebuilt_rows {
            subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut Load::new()?)?;
        }
        subject.flush()?;
        let mut before = Seen::nothing()?;
        before.round(&mut subject)?;
        let lost = lose_files(&mut subject)?;
        match seen_meanwhile(&mut subject)? {
            Some(seen) => {
                whole.join(&before)?;
                rebuilding.join(&seen)?;
            }
            None => too_soon += 1,
        }
        // The others end with their clusters: nobody has to wait for them.
        if round == plan.rounds {
            report.fact(told_at_the_end(&subject, &lost)?);
        }
    }
    if too_soon > 0 {
        report.fact(format!(
            "in {too_soon} of {} rounds the rebuild ended too soon or stalled; those rounds are not counted",
            plan.rounds
        ));
    }
    if too_soon < plan.rounds {
        rebuilding.compare(REBUILDING, &whole, report);
        let table = report.table(TITLE);
        whole.list("before", table);
        rebuilding.list(REBUILDING, table);
    }
    Ok(())
}

/// Starts a node without its files, and waits until its rebuild has begun.
fn lose_files(subject: &mut Subject<'_>) -> Result<Lost> {
    let rows = subject.rows_written();
    subject.cluster.kill_node(LOST)?;
    subject.cluster.remove_files(LOST)?;
    let started = Instant::now();
    subject.cluster.start_node(LOST)?;
    await_metric(subject, STREAMED, |bytes| bytes > 0.0)?;
    // Only now: the others may not have noticed that it was away.
    subject.runtime.block_on(subject.cluster.await_alive(&subject.client))?;
    Ok(Lost { rows, started })
}

/// Writes and reads while vnodes come; none if they no longer did at the end of either.
fn seen_meanwhile(subject: &mut Subject<'_>) -> Result<Option<Seen>> {
    let mut seen = Seen::nothing()?;
    seen.write(subject)?;
    if !is_under_way(subject)? {
        return Ok(None);
    }
    seen.read(subject)?;
    Ok(is_under_way(subject)?.then_some(seen))
}

/// Whether more data arrives.
fn is_under_way(subject: &Subject<'_>) -> Result<bool> {
    let before = subject.cluster.metric(STREAMED)?;
    Ok(subject.runtime.block_on(subject.cluster.comes_to(STREAMED, NEXT_CALL, |bytes| bytes > before)))
}

/// Waits for the end of the rebuild: how long it took, and what it brought.
fn told_at_the_end(subject: &Subject<'_>, lost: &Lost) -> Result<String> {
    let meanwhile = subject.cluster.metric(REBUILT)?;
    await_metric(subject, WITHDRAWN, |vnodes| vnodes < 1.0)?;
    let took = lost.started.elapsed().as_secs_f64();
    Ok(format!(
        "in the last round the node was rebuilt {took:.0} s after its start without files: {} rows, plus \
         concurrent writes; {meanwhile:.0} of {:.0} vnodes were rebuilt when the measurement ended",
        lost.rows,
        subject.cluster.metric(REBUILT)?
    ))
}

fn await_metric(subject: &Subject<'_>, name: &str, is_wanted: impl Fn(f64) -> bool) -> Result<()> {
    match subject.runtime.block_on(subject.cluster.comes_to(name, PATIENCE, is_wanted)) {
        true => Ok(()),
        false => Err(format!("the node is not rebuilt, by its {name}\n{}", subject.cluster.logs()).into()),
    }
}
