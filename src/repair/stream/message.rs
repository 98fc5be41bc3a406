//! The requests and answers of streaming, and their encoding (`docs/formats.md`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Result;
use crate::codec::position::{put_position, read_position};
use crate::codec::wire::{Wire, wire_as, wire_enum, wire_struct};
use crate::coordinator::Digest;
use crate::metadata::Epoch;
use crate::model::{KeyspaceId, NodeId, PagePosition, Stamp, TableId, Vnode};
use crate::received::told::Told;
use crate::store::StreamedFile;

/// A receiver's call to a source.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    pub(super) from: NodeId,
    pub(super) epoch: Epoch,
    pub(super) keyspace: KeyspaceId,
    pub(super) question: Question,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Question {
    /// Answered with a [`Status`].
    Status { vnodes: BTreeSet<Vnode> },
    /// Answered with a [`PageReply`]: a digest if `known` is `None` or lists the page's, and otherwise the page.
    Page { scope: Scope, after: Option<PagePosition>, limit_bytes: u32, known: Option<Vec<Digest>> },
    /// Repair records to log. Answered with no bytes, once they are durable and visible.
    Give { scope: Scope, records: Vec<Bytes> },
    /// Answered with an [`Offer`].
    Open { incarnation: u64, placements: BTreeMap<Vnode, u64>, piece_bytes: u64 },
    /// Answered with the piece.
    Piece { session: SessionId, file: u32, piece: u32 },
    /// Answered with no bytes.
    Close { session: SessionId },
}

/// One table in one vnode, and the versions under which a source may read or write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) table: TableId,
    pub(super) vnode: Vnode,
    pub(super) placement: u64,
    /// The source's incarnation in its [`Status`].
    pub(super) incarnation: u64,
    pub(super) suspensions: u32,
}

/// The source's incarnation, and a number that it has not used in that incarnation.
pub(super) type SessionId = (u64, u64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Status {
    /// Metadata of this epoch have every table that the IDs refer to.
    pub(super) epoch: Epoch,
    pub(super) incarnation: u64,
    pub(super) closed: Stamp,
    pub(super) vnodes: BTreeMap<Vnode, Held>,
}

/// A source's state of one vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) placement: u64,
    /// `None` while it awaits a rebuild.
    pub(super) told: Option<Told>,
    pub(super) reconciled: Stamp,
    pub(super) purged: Stamp,
    /// Its approximate size in SSTables.
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum PageReply {
    /// The table no longer exists.
    Dropped,
    /// `end` is `None` after the vnode's last page. `static_bytes` is the static row that the next page repeats.
    Digest {
        digest: Digest,
        end: Option<PagePosition>,
        bytes: u64,
        static_bytes: u32,
    },
    Page {
        entries: Bytes,
        end: Option<PagePosition>,
    },
}

/// The pinned files of a session, and the state that belongs to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) session: SessionId,
    /// Metadata of this epoch have every table and column of the files and IDs.
    pub(super) epoch: Epoch,
    /// The IDs from before the files were pinned, and the purge watermark from after that.
    pub(super) vnodes: BTreeMap<Vnode, (Told, Stamp)>,
    /// The number of purge suspensions of each table, after the files were pinned.
    pub(super) suspensions: BTreeMap<TableId, u32>,
    pub(super) files: Vec<StreamedFile>,
}

wire_struct!(Request { from, epoch, keyspace, question });
wire_enum!(Question {
    0 => Status { vnodes },
    1 => Page { scope, after, limit_bytes, known },
    2 => Give { scope, records },
    3 => Open { incarnation, placements, piece_bytes },
    4 => Piece { session, file, piece },
    5 => Close { session },
});
wire_struct!(Scope { table, vnode, placement, incarnation, suspensions });
wire_struct!(Status { epoch, incarnation, closed, vnodes });
wire_struct!(Held { placement, told, reconciled, purged, bytes });
wire_enum!(PageReply {
    0 => Dropped {},
    1 => Digest { digest, end, bytes, static_bytes },
    2 => Page { entries, end },
});
wire_struct!(Offer { session, epoch, vnodes, suspensions, files });
wire_struct!(Digest { 0 });
wire_as!(PagePosition, |position, out| put_position(out, position), |reader| read_position(reader));
wire_as!(Told, |told, out| told.encode(out), |reader| Told::decode(reader));

pub(super) const WHAT: &str = "streaming message";

impl Request {
    /// Reads the body of a [`super::Call`].
    pub fn decode(body: Bytes) -> Result<Request> {
        Request::from_wire(WHAT, body)
    }

    /// The source refuses the request unless its metadata have reached this epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether it asks for blocks. Such a call may be repeated.
    pub fn is_piece(&self) -> bool {
        matches!(self.question, Question::Piece { .. })
    }

    /// Whether it reads table data. A receiver makes many such calls at once, and the source should run only a few.
    pub fn is_read(&self) -> bool {
        matches!(self.question, Question::Page { .. } | Question::Piece { .. })
    }
}

/// Decodes `bytes` as a request and as each kind of answer, and encodes again whichever succeed. For fuzzing.
#[doc(hidden)]
pub fn reencode(bytes: &Bytes) -> Vec<Vec<u8>> {
    fn again<T: Wire>(bytes: &Bytes) -> Option<Vec<u8>> {
        T::from_wire(WHAT, bytes.clone()).ok().map(|message| message.to_wire())
    }
    [again::<Request>, again::<Status>, again::<PageReply>, again::<Offer>]
        .iter()
        .filter_map(|again| again(bytes))
        .collect()
}
