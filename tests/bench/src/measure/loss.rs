//! What a cluster does while one of its nodes is down, and while that one gets the writes it has missed.

use super::seen::{LOST, Seen};
use super::subject::{ALL_MIB, Subject};
use crate::plan::Plan;
use crate::report::Report;
use crate::yardstick::echo;
use crate::{Result, cluster};

const TITLE: &str = "One of three nodes down and back: 3 replicas, QUORUM, periodic, 256 in flight";

/// What the nodes count of hints that wait.
const HINT_BYTES: &str = "trefoil_hint_bytes";

/// A cluster of its own for each round, so that all begin alike.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let (binary, runtime) = (cluster::binary()?, echo::single_threaded()?);
    let (mut whole, mut without, mut back) = (Seen::nothing()?, Seen::nothing()?, Seen::nothing()?);
    let mut hinted = (0.0, 0.0);
    for _ in 0..plan.rounds {
        let mut subject = Subject::start(plan, &binary, &runtime, (1, ALL_MIB))?;
        whole.round(&mut subject)?;
        subject.cluster.kill_node(LOST)?;
        without.round(&mut subject)?;
        subject.cluster.start_node(LOST)?;
        runtime.block_on(subject.cluster.await_alive(&subject.client))?;
        let waiting = subject.cluster.metric(HINT_BYTES)?;
        back.round(&mut subject)?;
        hinted = (waiting, subject.cluster.metric(HINT_BYTES)?);
    }
    report.fact(format!(
        "in the last round {:.0} MB of hints were pending when the node returned, {:.0} MB after the measurement",
        hinted.0 / 1e6,
        hinted.1 / 1e6
    ));
    let after = [("one node down", &without), ("during hint delivery", &back)];
    for (what, seen) in after {
        seen.compare(what, &whole, report);
    }
    let table = report.table(TITLE);
    whole.list("all nodes", table);
    for (what, seen) in after {
        seen.list(what, table);
    }
    Ok(())
}
