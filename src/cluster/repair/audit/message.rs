//! The requests and replies of an audit.
//!
//! A request is a list of questions, and an answer has one *part* for each. A replica may leave out the last parts when
//! it reaches a limit of time or size, but never the first; the driver asks again.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{KeyspaceId, NodeId, PartitionKey, Result, Stamp, TableId, wire_struct};

use super::content::Content;
use super::items::{Item, Span};
use super::plan::{Plan, Unit};
use super::problem::Problem;
use super::selection::{Key, Selection};
use super::wire::{Body, Hash, Vnodes};
use crate::repair::outcome::LinkBytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) session: Hash,
    /// If not empty, the receiver passes the request to these replicas of its region and merges their answers.
    pub(super) relay: Vec<NodeId>,
    /// An encoded [`Request`].
    pub(super) request: Bytes,
}

/// Each variant names the type of its parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    /// One part: a reconciled watermark for each vnode, run-length encoded.
    Watermarks((KeyspaceId, Vnodes)),
    /// Opens the session, and continues as [`Request::Scan`].
    Begin(Plan),
    /// One part: `None` while the scan is incomplete, then the root and the [`Problems`].
    Scan,
    /// One part: the partitions and the items of each unit.
    Counts,
    /// The sum of each range of units.
    Sums(Vec<(Unit, Unit)>),
    /// The branches of each span at a rank.
    Split(Vec<(Span, u8)>),
    /// The version of each item, if the replica has any.
    Inspect(Vec<Item>),
    /// Offers items, each with its [`Offered::is_attested`], to these replicas: a [`Pushed`] for each.
    Push((Vec<NodeId>, Vec<(Item, bool)>)),
    /// The sender's clock in seconds, and its rows: a [`Verdict`] for each.
    Offer((i64, Vec<Offered>)),
    /// The number of rows and the digest of each partition, if the replica has it.
    Describe(Vec<(Unit, PartitionKey)>),
    /// Closes the session, unless it belongs to a job. One part: the [`Problems`].
    End,
    /// The [`Evidence`](super::ties::Evidence) for each item.
    Evidence(Vec<Item>),
    /// An incremental audit of level 5, with the lowest write timestamp to compare in each table. It is refused.
    BeginAbove((Plan, BTreeMap<TableId, i64>)),
    /// Opens the session of a repair job, and continues as [`Request::Scan`].
    BeginJob((Plan, JobTerms)),
    /// The start of a page, and the changes in it that the driver knows. One part: the replica's other changes.
    Changes((Key, Selection)),
    /// Selects the known changes of the preceding `Changes` request and these additions, and continues as a new
    /// [`Request::Scan`].
    Select(Selection),
    /// Closes the session of a job, and names the ranges of units that are proven on all replicas. One part: the bytes
    /// that were read, and the oldest proof from which changes were listed.
    Close(Vec<(Unit, Unit)>),
}

/// The repair job that an audit belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JobTerms {
    pub(super) job: u64,
    pub(super) started_at: Stamp,
    pub(super) is_incremental: bool,
}

/// Ranges of units that a replica cannot vouch for, and why.
pub(super) type Problems = Vec<((Unit, Unit), Problem)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offered {
    pub(super) item: Item,
    pub(super) content: Content,
    /// The sender's reconciled watermark before it read the item, in microseconds after the plan's.
    pub(super) ahead_us: i64,
    /// Whether enough replicas have this live data to rule out that it was deleted.
    pub(super) is_attested: bool,
}

/// A replica's answer to an [`Offered`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Verdict {
    /// The replica still lacked some of the item's data after the grace period, and has written it unless that is
    /// forbidden.
    pub(super) lacked: bool,
    /// The missing data may have been deleted, so it was not written.
    pub(super) withheld: bool,
    pub(super) has_more: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pushed {
    /// The hash of the version that was offered; `None` if the item is gone.
    pub(super) version: Option<Hash>,
    /// In the order of the targets; empty if the item is gone.
    pub(super) verdicts: Vec<Result<Verdict, Problem>>,
}

/// An encoded answer to one question, or why its unit cannot be proven.
pub(super) type Part = Result<Bytes, Problem>;

/// The parts of each replica, or why it has not answered.
pub(super) type Answers = BTreeMap<NodeId, Result<Vec<Part>, Problem>>;

/// The traffic that calls have caused.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Traffic {
    pub(super) streamed: u64,
    /// The bytes per link, keyed by the numbers of the sending and the receiving region.
    pub(super) links: Vec<((u32, u32), LinkBytes)>,
}

/// [`Answers`], with equal parts sent once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Reply {
    failed: Vec<(NodeId, Problem)>,
    parts: Vec<Vec<(Vec<NodeId>, Part)>>,
    pub(super) traffic: Traffic,
}

wire_struct!(Envelope { session, relay, request });
wire_struct!(JobTerms { job, started_at, is_incremental });
wire_struct!(Offered { item, content, ahead_us, is_attested });
wire_struct!(Verdict { lacked, withheld, has_more });
wire_struct!(Pushed { version, verdicts });
wire_struct!(LinkBytes { hashes, rows });
wire_struct!(Traffic { streamed, links });
wire_struct!(Reply { failed, parts, traffic });

impl Wire for Request {
    fn put(&self, out: &mut Vec<u8>) {
        fn tagged(out: &mut Vec<u8>, kind: u8, body: &impl Wire) {
            out.push(kind);
            body.put(out);
        }

        match self {
            Request::Watermarks(body) => tagged(out, 1, body),
            Request::Begin(plan) => tagged(out, 2, plan),
            Request::Scan => out.push(3),
            Request::Counts => out.push(4),
            Request::Sums(body) => tagged(out, 5, body),
            Request::Split(body) => tagged(out, 6, body),
            Request::Inspect(body) => tagged(out, 7, body),
            Request::Push(body) => tagged(out, 8, body),
            Request::Offer(body) => tagged(out, 9, body),
            Request::Describe(body) => tagged(out, 10, body),
            Request::End => out.push(11),
            Request::Evidence(body) => tagged(out, 12, body),
            Request::BeginAbove(body) => tagged(out, 13, body),
            Request::BeginJob(body) => tagged(out, 14, body),
            Request::Changes(body) => tagged(out, 15, body),
            Request::Select(body) => tagged(out, 16, body),
            Request::Close(body) => tagged(out, 17, body),
        }
    }

    fn read(reader: &mut Reader) -> Result<Request> {
        match reader.u8()? {
            1 => Wire::read(reader).map(Request::Watermarks),
            2 => Wire::read(reader).map(Request::Begin),
            3 => Ok(Request::Scan),
            4 => Ok(Request::Counts),
            5 => Wire::read(reader).map(Request::Sums),
            6 => Wire::read(reader).map(Request::Split),
            7 => Wire::read(reader).map(Request::Inspect),
            8 => Wire::read(reader).map(Request::Push),
            9 => Wire::read(reader).map(Request::Offer),
            10 => Wire::read(reader).map(Request::Describe),
            11 => Ok(Request::End),
            12 => Wire::read(reader).map(Request::Evidence),
            13 => Wire::read(reader).map(Request::BeginAbove),
            14 => Wire::read(reader).map(Request::BeginJob),
            15 => Wire::read(reader).map(Request::Changes),
            16 => Wire::read(reader).map(Request::Select),
            17 => Wire::read(reader).map(Request::Close),
            kind => Err(reader.corrupt(format!("unknown kind of request {kind}")).into()),
        }
    }
}

impl Traffic {
    pub(super) fn count(&mut self, link: (u32, u32), bytes: LinkBytes) {
        match self.links.iter_mut().find(|(known, _)| *known == link) {
            Some((_, total)) => {
                total.hashes = total.hashes.saturating_add(bytes.hashes);
                total.rows = total.rows.saturating_add(bytes.rows);
            }
            None => self.links.push((link, bytes)),
        }
    }

    pub(super) fn add(&mut self, other: Traffic) {
        self.streamed = self.streamed.saturating_add(other.streamed);
        for (link, bytes) in other.links {
            self.count(link, bytes);
        }
    }
}

impl Reply {
    pub(super) fn new(answers: Answers, traffic: Traffic) -> Reply {
        let mut reply = Reply { traffic, ..Reply::default() };
        for (node, answer) in answers {
            let parts = answer.unwrap_or_else(|problem| {
                reply.failed.push((node, problem));
                Vec::new()
            });

            reply.parts.resize_with(reply.parts.len().max(parts.len()), Vec::new);
            for (groups, part) in reply.parts.iter_mut().zip(parts) {
                match groups.iter_mut().find(|(_, other)| *other == part) {
                    Some((nodes, _)) => nodes.push(node),
                    None => groups.push((vec![node], part)),
                }
            }
        }
        reply
    }

    pub(super) fn answer_of(&self, node: NodeId) -> Result<Vec<Part>, Problem> {
        if let Some((_, problem)) = self.failed.iter().find(|(failed, _)| *failed == node) {
            return Err(problem.clone());
        }

        let groups = self.parts.iter().map_while(|groups| groups.iter().find(|(nodes, _)| nodes.contains(&node)));
        let parts: Vec<Part> = groups.map(|(_, part)| part.clone()).collect();
        if parts.is_empty() { Err(Problem::EmptyAnswer) } else { Ok(parts) }
    }
}

/// Decodes the body of a call, or a reply, and encodes it again. For tests of the format.
pub fn reencode(bytes: Bytes, is_reply: bool) -> Result<Bytes> {
    if is_reply {
        return Ok(Reply::decode(bytes)?.encode());
    }
    let envelope = Envelope::decode(bytes)?;
    Ok(Envelope { request: Request::decode(envelope.request.clone())?.encode(), ..envelope }.encode())
}
