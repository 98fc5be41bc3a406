//! The encoding of Raft's data. The files of `metadata/` and the messages between voters use the same one.
//!
//! ```text
//!  log id      term varint | node varint | index varint          optional values: 0, or 1 and the value
//!  vote        term varint | node varint | committed u8
//!  membership  configs: list of lists of node | nodes: list of node
//!  entry       log id | 0                       written by a new leader
//!              log id | 1 | bytes               a metadata entry
//!              log id | 2 | membership
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EmptyNode, EntryPayload};
use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::cold::CollectMap;

use super::types::{
    Ballot, Entry, LogId, Membership, Proposal, Snapshot, SnapshotMeta, StoredMembership, Types, Vote, VoterId,
};

/// A type with one binary encoding.
pub(super) trait Wire: Sized {
    /// The type's name in decoding errors.
    const WHAT: &'static str;

    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader) -> Result<Self>;

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }

    fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(Self::WHAT, bytes);
        let value = Self::read(&mut reader)?;
        reader.end()?;
        Ok(value)
    }
}

pub(super) fn read_flag(reader: &mut Reader) -> Result<bool> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
    }
}

fn read_list<T>(reader: &mut Reader, mut read: impl FnMut(&mut Reader) -> Result<T>) -> Result<Vec<T>> {
    let count = reader.varint()?;
    if count > reader.remaining() as u64 {
        return Err(reader
            .corrupt(format!("a list of {count} items cannot fit in {} bytes", reader.remaining()))
            .into());
    }
    (0..count).map(|_| read(reader)).collect()
}

impl<T: Wire> Wire for Option<T> {
    const WHAT: &'static str = T::WHAT;

    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(if read_flag(reader)? { Some(T::read(reader)?) } else { None })
    }
}

impl<T: Wire> Wire for Vec<T> {
    const WHAT: &'static str = T::WHAT;

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for value in self {
            value.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        read_list(reader, T::read)
    }
}

impl Wire for LogId {
    const WHAT: &'static str = "raft log id";

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.leader_id.term);
        put_varint(out, u64::from(self.leader_id.node_id.0));
        put_varint(out, self.index);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let leader = Ballot { term: read_number(reader)?, node_id: read_id(reader)? };
        Ok(LogId::new(leader, read_number(reader)?))
    }
}

impl Wire for Vote {
    const WHAT: &'static str = "raft vote";

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.leader_id.term);
        put_varint(out, u64::from(self.leader_id.node_id.0));
        out.push(u8::from(self.committed));
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let mut vote = Vote::new(read_number(reader)?, read_id(reader)?);
        vote.committed = read_flag(reader)?;
        Ok(vote)
    }
}

/// Reads a term or an index. The maximum value is rejected, because it could not be incremented.
fn read_number(reader: &mut Reader) -> Result<u64> {
    match reader.varint()? {
        u64::MAX => Err(reader.corrupt("a term or index is at its maximum value").into()),
        number => Ok(number),
    }
}

fn read_id(reader: &mut Reader) -> Result<VoterId> {
    Ok(VoterId(reader.varint_u32()?))
}

fn put_ids<'a>(out: &mut Vec<u8>, ids: impl ExactSizeIterator<Item = &'a VoterId>) {
    put_varint(out, ids.len() as u64);
    for id in ids {
        put_varint(out, u64::from(id.0));
    }
}

/// Reads a set of IDs that [`put_ids`] has written.
fn read_ids(reader: &mut Reader) -> Result<BTreeSet<VoterId>> {
    let ids = read_list(reader, read_id)?;
    if !ids.is_sorted_by(|one, next| one < next) {
        return Err(reader.corrupt("node ids are not in ascending order").into());
    }
    Ok(ids.into_iter().collect())
}

impl Wire for Membership {
    const WHAT: &'static str = "raft membership";

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.get_joint_config().len() as u64);
        for config in self.get_joint_config() {
            put_ids(out, config.iter());
        }
        let nodes: Vec<VoterId> = self.nodes().map(|(id, _)| *id).collect();
        put_ids(out, nodes.iter());
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let configs: Vec<BTreeSet<VoterId>> = read_list(reader, read_ids)?;
        let nodes: BTreeMap<VoterId, EmptyNode> =
            read_ids(reader)?.into_iter().map(|id| (id, EmptyNode {})).collect_map();
        Membership::new(configs, nodes)
            .map_err(|stranger| reader.corrupt(format!("voter {} is not among the nodes", stranger.node_id)).into())
    }
}

impl Wire for StoredMembership {
    const WHAT: &'static str = "raft stored membership";

    fn put(&self, out: &mut Vec<u8>) {
        self.log_id().put(out);
        self.membership().put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let log_id = Option::read(reader)?;
        Ok(StoredMembership::new(log_id, Membership::read(reader)?))
    }
}

impl Wire for Entry {
    const WHAT: &'static str = "raft entry";

    fn put(&self, out: &mut Vec<u8>) {
        self.log_id.put(out);
        match &self.payload {
            EntryPayload::Blank => out.push(0),
            EntryPayload::Normal(Proposal(bytes)) => {
                out.push(1);
                put_bytes(out, bytes);
            }
            EntryPayload::Membership(membership) => {
                out.push(2);
                membership.put(out);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let log_id = LogId::read(reader)?;
        let payload = match reader.u8()? {
            0 => EntryPayload::Blank,
            1 => EntryPayload::Normal(Proposal(reader.bytes()?)),
            2 => EntryPayload::Membership(Membership::read(reader)?),
            other => return Err(reader.corrupt(format!("unknown entry kind {other}")).into()),
        };
        Ok(Entry { log_id, payload })
    }
}

impl Wire for AppendEntriesRequest<Types> {
    const WHAT: &'static str = "raft append";

    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
        self.prev_log_id.put(out);
        self.entries.put(out);
        self.leader_commit.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(AppendEntriesRequest {
            vote: Vote::read(reader)?,
            prev_log_id: Option::read(reader)?,
            entries: Vec::read(reader)?,
            leader_commit: Option::read(reader)?,
        })
    }
}

/// A voter's answer to an append.
///
/// `0` | `2` | `3`, vote. The tag `1` is reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendReply {
    /// The voter has all entries of the request.
    Success,
    /// The voter lacks the entry before them.
    Conflict,
    /// The voter has accepted a later vote than the leader's.
    HigherVote(Vote),
}

impl From<AppendResult<Types>> for AppendReply {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        }
    }
}

impl Wire for AppendReply {
    const WHAT: &'static str = "raft append answer";

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            AppendReply::Success => out.push(0),
            AppendReply::Conflict => out.push(2),
            AppendReply::HigherVote(vote) => {
                out.push(3);
                vote.put(out);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(match reader.u8()? {
            0 => AppendReply::Success,
            2 => AppendReply::Conflict,
            3 => AppendReply::HigherVote(Vote::read(reader)?),
            other => return Err(reader.corrupt(format!("unknown reply kind {other}")).into()),
        })
    }
}

impl Wire for VoteRequest<Types> {
    const WHAT: &'static str = "raft vote request";

    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
        self.last_log_id.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(VoteRequest::new(Vote::read(reader)?, Option::read(reader)?))
    }
}

impl Wire for VoteResponse<Types> {
    const WHAT: &'static str = "raft vote answer";

    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
        out.push(u8::from(self.vote_granted));
        self.last_log_id.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(VoteResponse {
            vote: Vote::read(reader)?,
            vote_granted: read_flag(reader)?,
            last_log_id: Option::read(reader)?,
        })
    }
}

impl Wire for SnapshotResponse<Types> {
    const WHAT: &'static str = "raft snapshot answer";

    fn put(&self, out: &mut Vec<u8>) {
        self.vote.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(SnapshotResponse::new(Vote::read(reader)?))
    }
}

/// A message with a whole snapshot from the leader.
pub(super) struct SnapshotMessage {
    pub(super) vote: Vote,
    pub(super) snapshot: Snapshot,
}

impl Wire for SnapshotMessage {
    const WHAT: &'static str = "raft snapshot";

    fn put(&self, out: &mut Vec<u8>) {
        let SnapshotMeta { last_log_id, last_membership } = &self.snapshot.meta;
        self.vote.put(out);
        last_log_id.put(out);
        last_membership.put(out);
        put_bytes(out, snapshot_id(*last_log_id).as_bytes());
        put_bytes(out, &self.snapshot.snapshot);
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        let vote = Vote::read(reader)?;
        let meta =
            SnapshotMeta { last_log_id: Option::read(reader)?, last_membership: StoredMembership::read(reader)? };
        if reader.text()? != snapshot_id(meta.last_log_id) {
            return Err(reader.corrupt("the snapshot's ID is not the index of its last entry").into());
        }
        Ok(SnapshotMessage { vote, snapshot: Snapshot { meta, snapshot: reader.bytes()? } })
    }
}

fn snapshot_id(last: Option<LogId>) -> String {
    last.map_or(0, |last| last.index).to_string()
}
