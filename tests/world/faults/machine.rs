//! Faults of disks and clocks that destroy no data.

use rand::RngExt;

use super::injector::Injector;
use crate::cluster::{Extent, Knob};

/// Other faults may meanwhile crash the node, which then has more unsynced writes to lose.
pub async fn slow_disk(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let delay = injector.draw_ms(&[2..30, 30..300]);
    let _fault = injector.begin(Extent::node(&node), format!("{node} by {delay:?}"));

    node.machine.set(Knob::SlowMs, delay.as_millis() as i64);
    injector.hold_ms(&[2_000..15_000, 15_000..60_000]).await;
    node.machine.set(Knob::SlowMs, 0);
    Some(())
}

pub async fn hang_disk(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let _fault = injector.begin(Extent::node(&node), &node);

    node.machine.set(Knob::IsHung, 1);
    injector.hold().await;
    node.machine.set(Knob::IsHung, 0);
    Some(())
}

/// A node cannot start on a full disk, so this one has finished its start and is not restarted.
pub async fn fill_disk(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let _control = node.control.lock().await;
    injector.cluster.http(&node, "/healthz").await.ok()?;
    let _fault = injector.begin(Extent::node(&node), &node);

    node.machine.set(Knob::IsFull, 1);
    injector.hold().await;
    node.machine.set(Knob::IsFull, 0);
    Some(())
}

/// Moves all clocks apart, within what the manual asks of NTP.
pub async fn skew_clocks(injector: &mut Injector) -> Option<()> {
    let nodes = injector.cluster.nodes();
    let max_us = injector.cluster.settings.clock_skew_max.as_micros() as i64;
    let skews_us: Vec<i64> = nodes.iter().map(|_| injector.random.random_range(-max_us..=max_us)).collect();
    let _fault = injector.begin(Extent::Nothing, format!("{skews_us:?} µs"));

    nodes.iter().zip(skews_us).for_each(|(node, skew_us)| node.machine.set(Knob::SkewUs, skew_us));
    injector.hold_ms(&[5_000..30_000, 30_000..120_000]).await;
    nodes.iter().for_each(|node| node.machine.set(Knob::SkewUs, 0));
    Some(())
}

/// A node keeps its previous time through a step of over ten seconds, so its timestamps must stay right. It would
/// accept the step in a restart.
pub async fn step_clock(injector: &mut Injector) -> Option<()> {
    let node = injector.free_node()?;
    let _control = node.control.lock().await;
    injector.cluster.http(&node, "/healthz").await.ok()?;

    let size_us = injector.draw_ms(&[11_000..60_000, 60_000..86_400_000]).as_micros() as i64;
    let step_us = if injector.random.random() { size_us } else { -size_us };
    let _fault = injector.begin(Extent::node(&node), format!("{node} by {} s", step_us / 1_000_000));

    node.machine.set(Knob::StepUs, step_us);
    injector.hold().await;
    node.machine.set(Knob::StepUs, 0);
    Some(())
}
