//! What a write costs in larger clusters: three copies whatever their size, each on one node of its zone.
//!
//! With more nodes the same callers spread over more streams, and fewer operations travel together in a message. So each
//! size is measured twice: with the callers of the smallest, and with as many more as it has nodes.
//!
//! On one machine more nodes are also more processes that take turns and push each other out of the caches. Small clusters side by side
//! pay for that alone: what the largest costs beyond them is what its size costs.

use super::grpc::USUAL_IN_FLIGHT;
use super::subject::{ALL_MIB, Subject, WRITTEN};
use crate::cluster::load::Load;
use crate::plan::Plan;
use crate::report::{Goal, Report};
use crate::yardstick::echo;
use crate::{Result, cluster};

/// Nodes in each of the three zones.
const NODES_PER_ZONE: [usize; 3] = [1, 2, 4];

/// Clusters of the smallest size that have as many nodes together as the largest.
const APART: usize = NODES_PER_ZONE[2];

/// What a node has logged that has left its first, short file and is at the first of full length. It fills two of these with zeros
/// meanwhile, many times what it has taken: later it fills as much as it takes, or uses old ones again.
const BEGUN_BYTES: f64 = 10.0 * 1024.0 * 1024.0;

const TITLE: &str = "Writes by size of the cluster: 3 zones, 3 replicas, QUORUM, periodic";

/// A cluster, and what was seen of it.
struct Seen<'a> {
    subject: Subject<'a>,
    nodes: usize,
    same_callers: Load,
    more_callers: Load,
}

/// All sizes in turn, all clusters there at once.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let (binary, runtime) = (cluster::binary()?, echo::single_threaded()?);
    let start = |nodes_per_zone: usize| {
        let mut subject = Subject::start(plan, &binary, &runtime, (nodes_per_zone, ALL_MIB))?;
        while subject.cluster.metric("trefoil_log_bytes")? < 3.0 * nodes_per_zone as f64 * BEGUN_BYTES {
            subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut Load::new()?)?;
        }
        subject.cluster.await_idle().map(|()| subject)
    };
    let seen = |nodes_per_zone: usize| {
        let subject = start(nodes_per_zone)?;
        Ok(Seen { subject, nodes: 3 * nodes_per_zone, same_callers: Load::new()?, more_callers: Load::new()? })
    };
    let mut sizes = NODES_PER_ZONE.into_iter().map(seen).collect::<Result<Vec<Seen<'_>>>>()?;
    let (mut small, mut apart) = ((0..APART).map(|_| start(1)).collect::<Result<Vec<_>>>()?, Load::new()?);
    for _ in 0..plan.many_rounds() {
        for (seen, nodes_per_zone) in sizes.iter_mut().zip(NODES_PER_ZONE) {
            seen.subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut seen.same_callers)?;
            seen.subject.write(WRITTEN, USUAL_IN_FLIGHT * nodes_per_zone, &mut seen.more_callers)?;
        }
        Subject::write_to_all(&mut small, USUAL_IN_FLIGHT * APART, &mut apart)?;
    }
    tell(&sizes, &apart, report);
    Ok(())
}

fn tell(sizes: &[Seen<'_>], apart: &Load, report: &mut Report) {
    let table = report.table(TITLE);
    for (seen, nodes_per_zone) in sizes.iter().zip(NODES_PER_ZONE) {
        for (load, callers) in
            [(&seen.same_callers, USUAL_IN_FLIGHT), (&seen.more_callers, USUAL_IN_FLIGHT * nodes_per_zone)]
        {
            let what = format!("{} nodes, {callers} in flight", seen.nodes);
            table.row_with_latency(what, &load.series, load.percentiles());
        }
    }
    let what = format!("{APART} clusters of 3 nodes, {} in flight", USUAL_IN_FLIGHT * APART);
    table.row_with_latency(what, &apart.series, apart.percentiles());
    let [smallest, .., largest] = sizes else { return };
    for seen in &sizes[1..] {
        let what = format!("QUORUM write at {} nodes ÷ at 3, CPU, in flight scaled with nodes", seen.nodes);
        report.goals(
            what,
            seen.more_callers.series.cpu_over(&smallest.more_callers.series),
            [1.5, 1.25].map(Goal::AtMost),
        );
        let what = format!("QUORUM write at {} nodes ÷ at 3, CPU, 256 in flight", seen.nodes);
        report.ratio(what, seen.same_callers.series.cpu_over(&smallest.same_callers.series));
    }
    let what = format!("QUORUM write at {} nodes ÷ at {APART} clusters of 3 side by side, CPU", largest.nodes);
    report.ratio(what, largest.more_callers.series.cpu_over(&apart.series));
}
