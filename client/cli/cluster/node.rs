//! `trefoil node`: lists the members of the cluster, and replaces, removes, decommissions and parks them.

use clap::{Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_meta::ring::Zone;
use trefoil_meta::ring::copysets::partners_to_remove;
use trefoil_model::NodeId;
use trefoil_proto::v1::ring_goal::Change;
use trefoil_proto::v1::{
    Membership, ParkRequest, RemoveNode, ReplaceNode, ResizeRing, RingGoal, RingMember, ZoneOwners,
};

use super::ring::change::{self, Confirmation};
use super::ring::report;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes};

/// The subcommands of `trefoil node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes with their zones, states and sizes
    #[command(after_help = "\
A node is a `spare` (it owns nothing), `parked` (a spare that may be off), `joining`, `serving`,
`leaving`, `down` (declared lost; it cannot return), or the `witness`. `alive` says whether its
heartbeats arrive. Retired nodes are not listed.

Examples:
  trefoil node list
  trefoil node list --json")]
    List,
    /// Give a node's vnodes to a spare of its zone, and retire the node
    #[command(after_help = "\
A live node hands its data over. A dead node is declared lost, which cannot be undone, and the spare
rebuilds its data from the other replicas. See docs/topology.md.")]
    Replace {
        /// The node to replace
        node: u32,
        /// The spare that takes its place [default: any live spare in its zone]
        #[arg(long, value_name = "SPARE", value_parser = clap::value_parser!(u32).range(1..))]
        with: Option<u32>,
        /// Proceed even if that may lose writes of moving vnodes; the plan's warnings say which
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Declare a dead node lost, and rebuild its vnodes on the other nodes of its zone
    #[command(after_help = "This cannot be undone. For a live node, use `trefoil node decommission`.")]
    Remove {
        /// The dead node
        node: u32,
        /// Proceed even if that may lose writes of moving vnodes; the plan's warnings say which
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Move all vnodes of live nodes to the other nodes of their zones, and retire them
    Decommission {
        /// The nodes, separated by commas or spaces
        #[arg(value_name = "NODE", required_unless_present = "count", value_delimiter = ',')]
        nodes: Vec<u32>,
        /// Choose this many nodes of every zone, such that the zones stay aligned
        #[arg(long, value_name = "N", conflicts_with = "nodes", value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// Keep them as spares instead of retiring them
        #[arg(long)]
        keep_as_spares: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Mark spares as switched off on purpose; they get no data, and nothing waits for them or warns of them
    Park {
        /// The spares, separated by commas or spaces
        #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
        nodes: Vec<u32>,
    },
    /// Make parked spares available for plans and replacements again
    Unpark {
        /// The spares, separated by commas or spaces
        #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
        nodes: Vec<u32>,
    },
}

/// The options of the subcommands that change the ring.
#[derive(Debug, Args)]
pub struct Options {
    /// Only show the plan
    #[arg(long, visible_alias = "plan", conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl NodeCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let (change, accept_loss, options) = match self {
            NodeCommand::List => return list(global).await,
            NodeCommand::Park { nodes } => return park(global, ParkRequest { nodes, unpark: false }).await,
            NodeCommand::Unpark { nodes } => return park(global, ParkRequest { nodes, unpark: true }).await,
            NodeCommand::Replace { node, with, accept_loss, options } => {
                (Change::Replace(ReplaceNode { node, spare: with.unwrap_or(0) }), accept_loss, options)
            }
            NodeCommand::Remove { node, accept_loss, options } => {
                (Change::Remove(RemoveNode { node }), accept_loss, options)
            }
            NodeCommand::Decommission { nodes, count, keep_as_spares, options } => {
                let remove = match count {
                    Some(count) => partners(global, count).await?,
                    None => nodes,
                };
                (Change::Resize(ResizeRing { remove, keep_as_spares, ..ResizeRing::default() }), false, options)
            }
        };

        let goal = RingGoal { change: Some(change), accept_loss, ..RingGoal::default() };
        match options.dry_run {
            true => change::preview(global, goal).await,
            false => change::apply(global, goal, None, &options.confirmation).await,
        }
    }
}

async fn park(global: &Global, request: ParkRequest) -> Result<()> {
    let client = global.connect().await?;
    report::show(global, &change::retried_with_notes(global, || client.park(request.clone())).await?)
}

/// Chooses `count` nodes of every zone that hold the same data, for removal.
async fn partners(global: &Global, count: u32) -> Result<Vec<u32>> {
    let zones = global.connect().await?.ring().await?.zones.into_iter();
    let owners = zones.map(|ZoneOwners { region, zone, owners }| {
        (Zone { region, name: zone }, owners.into_iter().map(NodeId).collect())
    });
    Ok(partners_to_remove(&owners.collect(), count as usize).into_iter().map(|node| node.0).collect())
}

async fn list(global: &Global) -> Result<()> {
    let nodes = global.connect_for_status().await?.nodes().await?;
    if global.json {
        return nodes.iter().try_for_each(|node| output::line(&as_json(node).to_string()));
    }

    let columns = [
        ("node", Align::Right),
        ("zone", Align::Left),
        ("address", Align::Left),
        ("state", Align::Left),
        ("alive", Align::Left),
        ("voter", Align::Left),
        ("vnodes", Align::Right),
        ("size", Align::Right),
        ("disk free", Align::Right),
    ];
    output::line(&output::table(&columns, nodes.iter().map(cells).collect()))
}

fn cells(node: &RingMember) -> Vec<String> {
    let size = |size: Option<u64>| size.map_or_else(|| "-".to_owned(), bytes);
    let yes_or_no = |is_so| if is_so { "yes" } else { "no" }.to_owned();
    vec![
        node.id.to_string(),
        format!("{}/{}", node.region, node.zone),
        node.client_address.clone(),
        if node.parked { "parked" } else { membership_name(node.membership()) }.to_owned(),
        yes_or_no(node.alive),
        yes_or_no(node.voter),
        node.vnodes.to_string(),
        size(node.bytes),
        size(node.disk_free_bytes),
    ]
}

fn as_json(node: &RingMember) -> Json {
    json!({
        "node": node.id,
        "region": node.region,
        "zone": node.zone,
        "client_address": node.client_address,
        "state": membership_name(node.membership()),
        "alive": node.alive,
        "parked": node.parked,
        "voter": node.voter,
        "vnodes": node.vnodes,
        "bytes": node.bytes,
        "disk_free_bytes": node.disk_free_bytes,
    })
}

/// A node's membership in the ring, as tables and JSON show it.
pub fn membership_name(membership: Membership) -> &'static str {
    match membership {
        Membership::Spare => "spare",
        Membership::Joining => "joining",
        Membership::Serving => "serving",
        Membership::Leaving => "leaving",
        Membership::Down => "down",
        Membership::Witness => "witness",
        Membership::Unspecified => "unknown",
    }
}
