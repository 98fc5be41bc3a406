//! The texts of a trace's steps. They name tables, tokens and nodes, but never a key or a value.

use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Replicas;
use trefoil_model::codec::PaxosTag;
use trefoil_model::{NodeId, Page, ReadCost, Target, TokenRange};

use crate::coordinator::{Consistency, FailureReason, bit};
use crate::requests::failure::Failure;
use crate::requests::host::{Callers, ReadMetric, Refusal, SerialMetric, Takeover};
use crate::requests::messages::wire::{Body, Message};
use crate::requests::messages::{Reply, ToPeer};
use crate::requests::operation::{ResultPage, TableView};
use crate::requests::write::Write;

/// A request is sent to a peer.
pub fn request(NodeId(to): NodeId, request: ToPeer<'_>) -> String {
    match request {
        ToPeer::Write(record) | ToPeer::Hint(record) => {
            format!("Sending the write to node {to} ({})", count(record.len() as u64, "byte"))
        }
        ToPeer::Relay { others, .. } => {
            format!("Sending the write to node {to}, which relays it to {}", nodes(others.iter().copied()))
        }
        ToPeer::Read(_, None) => format!("Asking node {to} for data"),
        ToPeer::Read(_, Some(_)) => format!("Asking node {to} for a digest"),
        ToPeer::Sync => format!("Asking node {to} to sync its commit log"),
        ToPeer::Forward(_) => format!("Forwarding the write to node {to}"),
        ToPeer::Serial(message) => match Message::decode(message.clone()).map(|message| message.body) {
            Ok(Body::Prepare { .. }) => format!("Asking node {to} for a promise"),
            Ok(Body::Lead { .. }) => format!("Forwarding the operation to node {to}, the partition's leader"),
            Ok(Body::Search { command }) => format!("Asking node {to} for {}", command.purpose()),
            Ok(_) | Err(_) => format!("Forwarding the write to node {to}"),
        },
    }
}

/// A request could not be sent.
pub fn unsent(NodeId(to): NodeId, reason: FailureReason) -> String {
    format!("Cannot send to node {to}: {}", reason.name())
}

/// An event of a read.
pub fn read_event(metric: ReadMetric) -> &'static str {
    match metric {
        ReadMetric::DigestMismatch => "Digest mismatch; waiting for the data of all live replicas",
        ReadMetric::Repair => "Read repair: a replica lacks data",
        ReadMetric::Speculated => "A replica is late; starting a speculative read",
        ReadMetric::SpeculationWon => "The speculative read answered first",
    }
}

/// An event of a conditional write or a logged batch.
pub fn serial_event(metric: SerialMetric) -> &'static str {
    match metric {
        SerialMetric::BallotFailed => "The ballot failed; pausing before the next",
        SerialMetric::ProposalAdopted => "Finishing an earlier proposal first",
        SerialMetric::BatchReplayed => "Replaying a logged batch",
        SerialMetric::BatchPartDropped => "Dropping a part of a logged batch that is too old",
    }
}

/// A write is sent to another region once more.
pub fn takeover(reason: Takeover) -> &'static str {
    match reason {
        Takeover::Failed => "The relay in another region has failed",
        Takeover::Slow => "The relay in another region is late",
        Takeover::Unreachable => "The relay in another region cannot reach a replica",
    }
}

/// A reply has arrived on the node `own`. A replica's error message is left out, because it may quote data.
pub(in crate::requests) fn reply(own: NodeId, from: NodeId, reply: &Reply) -> String {
    let who = if from == own { "The local replica".to_owned() } else { format!("Node {}", from.0) };
    match reply {
        Reply::Acknowledged => format!("{who} acknowledged the write"),
        Reply::Relayed(relayed) => {
            let answer = |(node, answer): &(NodeId, Result<(), FailureReason>)| match answer {
                Ok(()) => format!("node {} acknowledged the write", node.0),
                Err(reason) => format!("node {} failed ({})", node.0, reason.name()),
            };
            format!("{who} reports: {}", relayed.answers.iter().map(answer).collect::<Vec<_>>().join(", "))
        }
        Reply::Page(page, cost, _) => returned(&who, page, cost),
        Reply::Digest(_, cost) => format!("{who} returned a digest {}", work(cost)),
        Reply::Synced => format!("{who} synced its commit log"),
        Reply::Forwarded(Ok(_)) => format!("{who} completed the forwarded write"),
        Reply::Forwarded(Err(_)) => format!("{who} could not complete the forwarded operation"),
        Reply::Serial(_) => format!("{who} answered"),
        Reply::Stale(_) => format!("{who} refused: its metadata differs, or it does not serve the vnode yet"),
        Reply::Failed(FailureReason::Lagging | FailureReason::Overtaken, _) => {
            format!("{who} stored the write, but may have a conditional one with a later timestamp")
        }
        Reply::Failed(reason, _) => format!("{who} failed: {}", reason.name()),
    }
}

/// A command of a read starts.
pub(in crate::requests) fn read(table: &TableView, level: Consistency, target: &Target, replicas: &Replicas) -> String {
    let target = match target {
        Target::Partition(key) => format!("token {}", key.token()),
        Target::Scan(TokenRange { after, up_to }) => {
            format!("tokens ({}, {}]", after.map_or(i64::MIN, |token| token.0), up_to.map_or(i64::MAX, |token| token.0))
        }
    };
    let replicas = nodes(replicas.nodes.iter().map(|replica| replica.node));
    format!("Reading {} at {level}: {target} on {replicas}", table.name())
}

/// The node's own replica was asked to read, and may have answered at once.
pub(in crate::requests) fn local_read(result: Option<&Result<(Page, ReadCost), Refusal>>) -> String {
    match result {
        None => "Passing the local read to a reader thread".to_owned(),
        Some(Ok((page, cost))) => returned("The local replica", page, cost),
        Some(Err((reason, _))) => format!("The local replica failed: {}", reason.name()),
    }
}

/// A read has ended.
pub(in crate::requests) fn read_ended(result: &Result<ResultPage, Failure>, cost: &ReadCost) -> String {
    let tombstones = count(cost.tombstones, "tombstone");
    match result {
        Ok(page) => format!("Read {} and {tombstones}", count(page.rows.len() as u64, "live row")),
        Err(_) if cost.tombstones > 0 => format!("The read failed after {tombstones}"),
        Err(_) => "The read failed".to_owned(),
    }
}

/// An attempt of a write starts.
pub(in crate::requests) fn write<C: Callers>(state: &Arc<ClusterState>, write: &Write<C>) -> String {
    let table = write.record.table();
    let name = TableView::of(state, table).map_or_else(|| "a dropped table".to_owned(), |table| table.name());
    let action = match write.record.paxos_tag() {
        Some(PaxosTag::Proposal(..)) => "Paxos accept".to_owned(),
        Some(PaxosTag::Commit) => format!("Paxos commit to {name}"),
        None if table.is_internal() => "Writing to the batch log".to_owned(),
        None => format!("Writing to {name}"),
    };

    let all = || write.replicas.nodes.iter().map(|replica| replica.node);
    let mut text = format!("{action} at {}: token {} on {}", write.level, write.record.token(), nodes(all()));
    let down: Vec<_> = all().enumerate().filter(|(at, _)| write.op.targets() & bit(*at) == 0).collect();
    if !down.is_empty() {
        text += &format!("; down: {}", nodes(down.into_iter().map(|(_, node)| node)));
    }
    text
}

fn returned(who: &str, page: &Page, cost: &ReadCost) -> String {
    format!("{who} returned {} {}", count(page.entries.len() as u64, "byte"), work(cost))
}

fn work(cost: &ReadCost) -> String {
    let rows = count(cost.rows, "row version");
    let files = count(cost.sstables_read, "SSTable");
    format!("({rows}, {files}, {} cached and {} read)", count(cost.blocks_cached, "block"), cost.blocks_read)
}

fn nodes(nodes: impl Iterator<Item = NodeId>) -> String {
    let ids: Vec<String> = nodes.map(|node| node.0.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// A number with its noun: "1 row", "2 rows".
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
