//! What a write costs in larger clusters: three copies whatever their size, each on one node of its zone.
//!
//! With more nodes the same callers spread over more streams, and fewer operations travel together in a message. So each
//! size is measured twice: with the callers of the smallest, and with as many more as it has nodes.

use super::grpc::USUAL_IN_FLIGHT;
use super::subject::{ALL_MIB, Subject, WRITTEN};
use crate::cluster::load::Load;
use crate::plan::Plan;
use crate::report::{Goal, Report};
use crate::yardstick::echo;
use crate::{Result, cluster};

/// Nodes in each of the three zones.
const NODES_PER_ZONE: [usize; 3] = [1, 2, 4];

/// What a node has logged that has left its first, short file and is at the first of full length. It fills two of these with zeros
/// meanwhile, many times what it has taken: later it fills as much as it takes, or uses old ones again.
const BEGUN_BYTES: f64 = 10.0 * 1024.0 * 1024.0;

const TITLE: &str = "Writes by size of the cluster: 3 zones, 3 copies, QUORUM, periodic";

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
        let subject = Subject::start(plan, &binary, &runtime, (nodes_per_zone, ALL_MIB))?;
        Ok(Seen { subject, nodes: 3 * nodes_per_zone, same_callers: Load::new()?, more_callers: Load::new()? })
    };
    let mut sizes = NODES_PER_ZONE.into_iter().map(start).collect::<Result<Vec<Seen<'_>>>>()?;
    for seen in &mut sizes {
        while seen.subject.cluster.metric("trefoil_log_bytes")? < seen.nodes as f64 * BEGUN_BYTES {
            seen.subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut Load::new()?)?;
        }
    }
    for seen in &sizes {
        seen.subject.cluster.await_idle()?;
    }
    for _ in 0..plan.rounds {
        for (seen, nodes_per_zone) in sizes.iter_mut().zip(NODES_PER_ZONE) {
            seen.subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut seen.same_callers)?;
            seen.subject.write(WRITTEN, USUAL_IN_FLIGHT * nodes_per_zone, &mut seen.more_callers)?;
        }
    }
    let table = report.table(TITLE);
    for (seen, nodes_per_zone) in sizes.iter().zip(NODES_PER_ZONE) {
        for (load, callers) in
            [(&seen.same_callers, USUAL_IN_FLIGHT), (&seen.more_callers, USUAL_IN_FLIGHT * nodes_per_zone)]
        {
            let what = format!("{} nodes, {callers} in flight", seen.nodes);
            table.row_with_latency(what, &load.series, load.percentiles());
        }
    }
    let Some((smallest, larger)) = sizes.split_first() else { return Ok(()) };
    for seen in larger {
        let what = format!("QUORUM write at {} nodes ÷ at 3, CPU, in flight as many more as nodes", seen.nodes);
        report.goals(
            what,
            seen.more_callers.series.cpu_over(&smallest.more_callers.series),
            [1.5, 1.25].map(Goal::AtMost),
        );
        let what = format!("QUORUM write at {} nodes ÷ at 3, CPU, 256 in flight", seen.nodes);
        report.ratio(what, seen.same_callers.series.cpu_over(&smallest.same_callers.series));
    }
    Ok(())
}
