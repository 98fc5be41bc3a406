//! The commands of `trefoil chaos` as the cluster receives them; `client/cli/testing/chaos/control.rs` sends them.
//!
//! A command names nodes, zones and regions, never a process or an address, so it affects only this cluster.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::DevError;
use super::control::Control;
use super::shape::Place;

const FILE: &str = "chaos-control.json";

/// One command.
#[derive(Debug, Deserialize)]
pub(super) struct Order {
    pub verb: Verb,
    pub nodes: Vec<u32>,
    /// `ZONE`, or `REGION/ZONE`.
    pub zones: Vec<String>,
    /// The regions whose buckets it stops or heals. It then names no nodes.
    #[serde(default)]
    pub buckets: Vec<String>,
    /// For the event log.
    pub cause: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verb {
    Status,
    Kill,
    Stop,
    Pause,
    /// Milliseconds in each direction.
    Delay(u16),
    Cut,
    CutPair,
    BlockInbound,
    BlockOutbound,
    StallLarge,
    /// Mbit/s in each direction of each link.
    Throttle(u16),
    /// Percent of the packets.
    Loss(u8),
    Stutter,
    StallLog,
    /// Ends the faults of the named nodes or buckets, or of all.
    Heal,
}

/// The cluster after a command.
#[derive(Debug, Serialize)]
pub(super) struct View {
    /// Whether links can be delayed and cut.
    pub has_proxies: bool,
    pub nodes: Vec<NodeView>,
    pub buckets: Vec<BucketView>,
}

#[derive(Debug, Serialize)]
pub(super) struct BucketView {
    /// The regions whose nodes back up to it.
    pub regions: Vec<String>,
    pub endpoint: String,
    /// Up or stopped.
    pub state: State,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeView {
    pub node: u32,
    pub region: String,
    pub zone: String,
    pub endpoint: String,
    pub pid: Option<u32>,
    pub state: State,
    /// Why a node is not ready.
    pub reason: Option<String>,
    pub delay_ms: u16,
    pub cut: bool,
    /// Descriptions of its other faults.
    pub faults: Vec<String>,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Up,
    /// It runs, but its health check fails.
    Unready,
    Paused,
    Killed,
    /// The process has received SIGTERM, and still runs.
    Stopping,
    Stopped,
    /// The process has ended for another reason, or was not started.
    Exited,
}

/// A command, and the channel for its result.
pub(super) type Request = (Order, oneshot::Sender<Result<View, String>>);

/// Listens for commands to the cluster in `directory`.
pub(super) async fn listen(directory: &Path) -> Result<(Control, mpsc::Receiver<Request>), DevError> {
    let (sender, requests) = mpsc::channel(1);
    let forward = move |order: Order| {
        let sender = sender.clone();
        async move {
            let (reply, replied) = oneshot::channel();
            let _ = sender.send((order, reply)).await;
            replied.await.unwrap_or_else(|_| Err("the cluster is stopping".to_owned()))
        }
    };
    Ok((Control::serve(directory, FILE, forward).await?, requests))
}

impl Order {
    /// The numbers of the named nodes and of the nodes of the named zones, in order.
    pub(super) fn select(&self, places: &[&Place]) -> Result<Vec<u32>, String> {
        let numbers = || places.iter().map(|place| place.number);
        if let Some(unknown) = self.nodes.iter().find(|node| !numbers().any(|number| number == **node)) {
            return Err(format!("there is no node {unknown}; the cluster has {}", nodes(numbers())));
        }

        let mut selected = self.nodes.clone();
        for zone in &self.zones {
            let members: Vec<_> = places.iter().filter(|it| it.zone == *zone || zone_name(it) == *zone).collect();
            let Some(first) = members.first() else {
                let mut zones: Vec<String> = places.iter().map(|place| zone_name(place)).collect();
                zones.sort();
                zones.dedup();
                return Err(format!("there is no zone {zone:.80?}; the zones are {}", zones.join(", ")));
            };
            if members.iter().any(|member| member.region != first.region) {
                return Err(format!("several regions have a zone {zone}; name one, like {}", zone_name(first)));
            }
            selected.extend(members.iter().map(|member| member.number));
        }

        selected.sort_unstable();
        selected.dedup();
        Ok(selected)
    }

    /// The entry for the event log, once the command has changed these nodes.
    pub(super) fn event(&self, changed: &[u32]) -> String {
        let nodes = nodes(changed.iter().copied());
        let is_by_zone = self.nodes.is_empty() && !self.zones.is_empty();
        let target = if is_by_zone { format!("zone {} ({nodes})", self.zones.join(", ")) } else { nodes };
        match self.verb {
            Verb::Kill => format!("chaos: killed {target}"),
            Verb::Stop => format!("chaos: stopped {target}"),
            Verb::Pause => format!("chaos: paused {target}"),
            Verb::Delay(ms) => format!("chaos: delayed {target} by {ms} ms"),
            Verb::Cut => format!("chaos: cut off {target}"),
            Verb::CutPair => format!("chaos: cut the link between {target}"),
            Verb::BlockInbound => format!("chaos: blocked peer connections to {target}"),
            Verb::BlockOutbound => format!("chaos: blocked peer connections from {target}"),
            Verb::StallLarge => format!("chaos: stalled large messages of {target}"),
            Verb::Throttle(mbit) => format!("chaos: throttled {target} to {mbit} Mbit/s"),
            Verb::Loss(percent) => format!("chaos: started {percent}% packet loss on {target}"),
            Verb::Stutter => format!("chaos: started repeated freezes of {target}"),
            Verb::StallLog => format!("chaos: stalled the log of {target}"),
            Verb::Heal | Verb::Status => format!("chaos: healed {target}"),
        }
    }
}

fn zone_name(place: &Place) -> String {
    format!("{}/{}", place.region, place.zone)
}

fn nodes(numbers: impl Iterator<Item = u32>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    format!("node{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}
