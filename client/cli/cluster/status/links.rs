//! The table of links in `trefoil status`: which nodes receive each other's heartbeats.

use trefoil_proto::v1::{NodeStatus, PeerView};

use crate::terminal::output::{self, Align, count};

/// In a cluster with more nodes than this, the table appears only on request.
const UNASKED_NODES_MAX: usize = 12;

/// Whether the overview shows the table: a node that answers is not heard by another, or is on probation.
pub(super) fn is_notable(nodes: &[NodeStatus]) -> bool {
    let answers = |id: u32| views(nodes).any(|(observer, _)| observer == id);
    let is_odd = |peer: &PeerView| !peer.probation.is_empty() || (peer.state != "alive" && answers(peer.node));
    nodes.len() <= UNASKED_NODES_MAX && views(nodes).flat_map(|(_, peers)| peers).any(is_odd)
}

/// One row for each node that has sent a report.
pub(super) fn table(nodes: &[NodeStatus]) -> String {
    let row = |(observer, peers): (u32, &[PeerView])| {
        let list = |is_heard: bool| {
            let chosen = peers.iter().filter(|peer| (peer.state == "alive") == is_heard);
            chosen.map(describe).reduce(|list, next| format!("{list}, {next}")).unwrap_or_else(|| "-".to_owned())
        };
        vec![format!("node {observer}"), list(false), list(true)]
    };
    let columns = ["links of", "does not hear", "hears"].map(|name| (name, Align::Left));
    output::table(&columns, views(nodes).map(row).collect())
}

fn views(nodes: &[NodeStatus]) -> impl Iterator<Item = (u32, &[PeerView])> {
    nodes.iter().filter_map(|status| Some((status.node.as_ref()?.id, &status.report.as_ref()?.peers[..])))
}

fn describe(peer: &PeerView) -> String {
    let round_trip_us = peer.round_trip_us.filter(|_| peer.state == "alive");
    let details = [
        round_trip_us.map(|us| format!("{:.1} ms", us as f64 / 1e3)),
        (peer.reconnects > 0).then(|| count(peer.reconnects, "reconnect")),
        (!peer.probation.is_empty()).then(|| "probation".to_owned()),
    ];
    let details: Vec<String> = details.into_iter().flatten().collect();
    if details.is_empty() { peer.node.to_string() } else { format!("{} ({})", peer.node, details.join(", ")) }
}
