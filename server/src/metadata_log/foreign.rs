//! Exposes every decoder that the log applies to data from disks and other nodes, for `tests/fuzz`, which is another
//! crate.
//!
//! The decoded types stay private: each decoder is exposed as a function that decodes its input and encodes the result
//! again.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
use trefoil_model::Result;

use super::held::MetadataUpdate;
use super::propose::Reply;
use super::types::{Entry, LogId, Membership, StoredMembership, Types, Vote};
use super::wire::{AppendReply, SnapshotMessage, Wire};
use super::{files, propose, pull, retired};

/// The name of a format, and a function that decodes bytes and encodes the result again.
pub type Decoder = (&'static str, fn(Bytes) -> Result<Bytes>);

/// The decoders that accept only what their encoders write.
pub const EXACT: &[Decoder] = &[
    of::<LogId>(),
    of::<Vote>(),
    of::<Membership>(),
    of::<StoredMembership>(),
    of::<Entry>(),
    of::<AppendEntriesRequest<Types>>(),
    of::<AppendReply>(),
    of::<VoteRequest<Types>>(),
    of::<VoteResponse<Types>>(),
    of::<SnapshotMessage>(),
    of::<SnapshotResponse<Types>>(),
    ("news", |bytes| MetadataUpdate::decode(bytes).map(|news| news.encode())),
    ("question for news", |bytes| pull::read_question(bytes).map(pull::question)),
    ("retired types", |bytes| retired::decode(bytes).map(|facts| retired::encode(&facts))),
    ("vote file", |payload| files::decode_vote(payload).map(|vote| files::encode_vote(&vote).into())),
    ("state file", |payload| {
        let saved = files::decode_saved(payload)?;
        Ok(files::encode_saved(saved.node, &saved.position, &saved.state, saved.pinned).into())
    }),
];

/// The decoders that tolerate some deviation: text that is not UTF-8, an excessive timeout, or a torn end.
pub const FORGIVING: &[Decoder] = &[
    ("answer to a proposal", |bytes| Reply::decode(bytes).map(|reply| reply.encode())),
    ("proposal", |bytes| propose::read_question(bytes).map(|(wait, entry, _)| propose::question(wait, &entry))),
    ("log file", |bytes| files::read_log(&bytes).map(|(logged, _)| files::encode_log(&logged).into())),
];

const fn of<T: Wire>() -> Decoder {
    (T::WHAT, |bytes| T::decode(bytes).map(|value| value.encode()))
}
