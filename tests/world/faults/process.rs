//! Processes that end or stand still.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::injector::Injector;
use crate::cluster::{Extent, Knob, Node};
use crate::simulator::Signal;
use crate::swarm::Switch;
use crate::trace::trace;

const BLACKOUT_S: Range<u64> = 60..90;

/// Kills a node, or sometimes all of them.
pub async fn crash(injector: &mut Injector) -> Option<()> {
    let one = injector.free_node()?;
    let nodes = if injector.random.random_ratio(1, 6) { injector.free_nodes() } else { vec![one] };
    let _controls: Vec<_> = nodes.iter().map(|node| node.control.try_lock().unwrap()).collect();
    let _fault = injector.begin(Extent::nodes(&nodes), names(&nodes));

    // The second crash interrupts the recovery from the first.
    let crashes = if injector.random.random_ratio(1, 4) { 2 } else { 1 };
    for crash in 1..=crashes {
        if injector.switch == Switch::PowerLoss {
            cut_power(injector, &nodes).await;
        } else {
            nodes.iter().for_each(|node| node.kill());
        }

        if nodes.len() == 1 && crash == 1 {
            injector.hold().await;
        }
        nodes.iter().for_each(|node| node.start());

        if crash < crashes {
            injector.hold_ms(&[0..50, 50..2_000]).await;
        }
    }
    Some(())
}

/// A calm does not shorten it.
pub async fn black_out(injector: &mut Injector) -> Option<()> {
    injector.free_node()?;
    let nodes = injector.free_nodes();
    let _controls: Vec<_> = nodes.iter().map(|node| node.control.try_lock().unwrap()).collect();
    let _fault = injector.begin(Extent::nodes(&nodes), names(&nodes));

    nodes.iter().for_each(|node| node.kill());
    tokio::time::sleep(Duration::from_secs(injector.random.random_range(BLACKOUT_S))).await;
    nodes.iter().for_each(|node| node.start());
    Some(())
}

fn names(nodes: &[Arc<Node>]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Syncs stall first, because at a random moment hardly any write is unsynced.
async fn cut_power(injector: &mut Injector, nodes: &[Arc<Node>]) {
    nodes.iter().for_each(|node| node.machine.set(Knob::StallsSyncs, 1));
    injector.hold_ms(&[0..50, 50..1_500]).await;

    nodes.iter().for_each(|node| node.kill());
    for node in nodes {
        node.machine.set(Knob::StallsSyncs, 0);
        trace!("fault: {node} loses {} writes", node.machine.lose_unsynced_writes(&mut injector.random));
    }
}

pub async fn restart(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let _control = node.control.lock().await;
    injector.cluster.http(&node, "/healthz").await.ok()?;
    let _fault = injector.begin(Extent::node(&node), &node);

    node.stop().await;
    injector.hold().await;
    node.start();
    Some(())
}

pub async fn pause(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let _control = node.control.lock().await;
    let _fault = injector.begin(Extent::node(&node), &node);

    node.signal(Signal::Stop);
    injector.hold().await;
    node.signal(Signal::Continue);
    Some(())
}
