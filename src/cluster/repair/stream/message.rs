//! The requests and answers of streaming, and their encoding (`docs/formats.md`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::compress::{put_block, read_block};
use trefoil_model::codec::mutation::{MutationParts, decode_mutation, encode_mutation};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    Bound, KeyspaceId, Mutation, NodeId, PagePosition, PartitionKey, Result, Stamp, TableId, Vnode, wire_enum,
    wire_struct,
};
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::store::StreamedFile;

use super::sketch::{Summary, Tally};
use crate::coordinator::Digest;

/// The highest compression ratio that lz4 can reach.
const COMPRESSION_RATIO_MAX: usize = 256;

/// The maximum unpacked size of the mutations of one answer, in bytes. It is the size limit of an uncompressed answer.
const UNPACKED_BYTES_MAX: usize = 2 << 30;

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
    /// Begins a fill. Answered with a [`Survey`].
    Survey { vnode: Vnode, placement: u64, watermark: Stamp },
    /// Answered with a [`Measure`].
    Measure { chunk: Chunk, watermark: Stamp },
    /// Answered with [`Missing`].
    Compare { chunk: Chunk, summary: Summary },
    /// Hashes tables of one vnode in turn, from a position in the first up to one in the last, until `limit_bytes` are
    /// read. Answered with [`Sums`].
    Sum { tables: Vec<(Scope, Filter)>, from: Option<Position>, to: Option<Position>, limit_bytes: u64 },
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
    /// The source's mutation IDs of the vnode; `None` while the vnode awaits a rebuild.
    pub(super) reported: Option<ReportedState>,
    pub(super) reconciled: Stamp,
    pub(super) purged: Stamp,
    /// The vnode's approximate size in SSTables, in bytes.
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum PageReply {
    /// The table no longer exists.
    Dropped,
    /// `end` is `None` after the vnode's last page. `static_bytes` is the size of the static row that the next page
    /// repeats.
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
    pub(super) vnodes: BTreeMap<Vnode, (ReportedState, Stamp)>,
    /// The number of purge suspensions of each table, after the files were pinned.
    pub(super) suspensions: BTreeMap<TableId, u32>,
    pub(super) files: Vec<StreamedFile>,
}

/// A source's mutation IDs of one vnode, and where the data of those above the receiver's watermark is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Survey {
    /// Metadata of this epoch have every table that the IDs refer to.
    pub(super) epoch: Epoch,
    pub(super) incarnation: u64,
    pub(super) reported: ReportedState,
    /// The tables in which the receiver may lack something.
    pub(super) tables: BTreeMap<TableId, Filter>,
}

/// Selects the data of a table that a fill compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Filter {
    /// Data with a lower timestamp is left out.
    pub(super) floor_us: i64,
    /// Tombstones and expired cells below this timestamp are left out too.
    pub(super) purgeable_us: Option<i64>,
    /// Values that have expired by this time are not hashed.
    pub(super) now_s: i64,
}

/// A place between the rows of a table. A partition's header follows its lowest bound.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) partition: PartitionKey,
    pub(super) bound: Bound,
}

/// The data of one table in one vnode between two positions. An absent side is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chunk {
    pub(super) scope: Scope,
    pub(super) filter: Filter,
    pub(super) from: Option<Position>,
    pub(super) to: Option<Position>,
    /// Reading stops early after this many bytes.
    pub(super) limit_bytes: u64,
}

/// A source's items of a chunk, up to `cut` if it has stopped early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Measure {
    pub(super) cut: Option<Position>,
    pub(super) tally: Tally,
    /// The size of the items, in bytes.
    pub(super) bytes: u64,
    /// The items that are partition or range tombstones above the watermark; see [`pack`].
    pub(super) deletions: Bytes,
}

/// The hash of each table that a source has reached.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Sums {
    pub(super) sums: Vec<u64>,
    /// Where the source has stopped, if that is within the last of those tables.
    pub(super) cut: Option<Cut>,
    /// The number of bytes that the source has read.
    pub(super) bytes: u64,
}

/// Where a scan has stopped early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cut {
    /// The position before the last fragment that was read.
    pub(super) last: Position,
    /// The position before the first fragment that was not read.
    pub(super) next: Position,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Missing {
    /// The summary is too small for the differences.
    TooMany,
    /// The items that the summary lacks, up to `cut` if the source has stopped early; see [`pack`].
    Items { cut: Option<Position>, mutations: Bytes },
}

wire_struct!(Request { from, epoch, keyspace, question });
wire_enum!(Question {
    0 => Status { vnodes },
    1 => Page { scope, after, limit_bytes, known },
    2 => Give { scope, records },
    3 => Open { incarnation, placements, piece_bytes },
    4 => Piece { session, file, piece },
    5 => Close { session },
    6 => Survey { vnode, placement, watermark },
    7 => Measure { chunk, watermark },
    8 => Compare { chunk, summary },
    9 => Sum { tables, from, to, limit_bytes },
});
wire_struct!(Scope { table, vnode, placement, incarnation, suspensions });
wire_struct!(Status { epoch, incarnation, closed, vnodes });
wire_struct!(Held { placement, reported, reconciled, purged, bytes });
wire_enum!(PageReply {
    0 => Dropped {},
    1 => Digest { digest, end, bytes, static_bytes },
    2 => Page { entries, end },
});
wire_struct!(Offer { session, epoch, vnodes, suspensions, files });
wire_struct!(Survey { epoch, incarnation, reported, tables });
wire_struct!(Filter { floor_us, purgeable_us, now_s });
wire_struct!(Position { partition, bound });
wire_struct!(Chunk { scope, filter, from, to, limit_bytes });
wire_struct!(Measure { cut, tally, bytes, deletions });
wire_struct!(Sums { sums, cut, bytes });
wire_struct!(Cut { last, next });
wire_enum!(Missing { 0 => TooMany {}, 1 => Items { cut, mutations } });
wire_struct!(Digest { 0 });

pub(super) const WHAT: &str = "streaming message";

impl Request {
    /// The table whose rows the answer reads.
    pub fn table(&self) -> Option<TableId> {
        match &self.question {
            Question::Page { scope, .. } => Some(scope.table),
            Question::Measure { chunk, .. } | Question::Compare { chunk, .. } => Some(chunk.scope.table),
            Question::Sum { tables, .. } => tables.first().map(|(scope, _)| scope.table),
            _ => None,
        }
    }

    /// Reads the body of a [`super::Call`].
    pub fn decode(body: Bytes) -> Result<Request> {
        Request::from_wire(WHAT, body)
    }

    /// The source refuses the request unless its metadata have reached this epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether the request asks for blocks. Such a call may be repeated.
    pub fn is_piece(&self) -> bool {
        matches!(self.question, Question::Piece { .. })
    }

    /// Whether the request reads table data. A receiver makes many such calls at once, and the source should run only a
    /// few.
    pub fn is_read(&self) -> bool {
        matches!(self.question, Question::Page { .. } | Question::Piece { .. } | Question::Sum { .. }) || self.is_fill()
    }

    /// Whether the request belongs to a [`super::Fill`].
    pub fn is_fill(&self) -> bool {
        matches!(self.question, Question::Survey { .. } | Question::Measure { .. } | Question::Compare { .. })
    }
}

/// A list of mutations as one compressed block.
pub(super) fn pack(mutations: &[Mutation]) -> Bytes {
    let encode = |mutation: &Mutation| {
        let mut bytes = Vec::new();
        encode_mutation(mutation, &mut bytes);
        Bytes::from(bytes)
    };

    let (encoded, mut block): (Vec<Bytes>, Vec<u8>) = (mutations.iter().map(encode).collect(), Vec::new());
    put_block(&mut block, &encoded.to_wire());
    block.into()
}

/// Reads the output of [`pack`].
pub(super) fn unpack(block: Bytes) -> Result<Vec<Mutation>> {
    let bytes_max = block.len().saturating_mul(COMPRESSION_RATIO_MAX).min(UNPACKED_BYTES_MAX);
    let mut mutations = Vec::new();
    for encoded in Vec::<Bytes>::from_wire(WHAT, read_block(block, None, bytes_max)?)? {
        let MutationParts { table, key, deletion, static_row, rows: encoded_rows, ranges } = decode_mutation(encoded)?;
        let static_row = static_row.map(|row| row.decode()).transpose()?;
        let mut rows = Vec::new();
        for (clustering, row) in encoded_rows {
            rows.push((clustering, row.decode()?));
        }
        mutations.push(Mutation { table, key, deletion, static_row, rows, ranges });
    }
    Ok(mutations)
}

/// Decodes `bytes` as a request and as each kind of answer, and encodes again whichever succeed. For fuzzing.
pub fn reencode(bytes: &Bytes) -> Vec<Vec<u8>> {
    fn again<T: Wire>(bytes: &Bytes) -> Option<Vec<u8>> {
        T::from_wire(WHAT, bytes.clone()).ok().map(|message| message.to_wire())
    }

    // These parts are opaque in their messages, and have no canonical encoding.
    if let Ok(Missing::Items { mutations, .. }) = Missing::from_wire(WHAT, bytes.clone()) {
        drop(unpack(mutations));
    }
    if let Ok(Request { question: Question::Compare { summary, .. }, .. }) = Request::decode(bytes.clone()) {
        drop(summary.missing(&BTreeSet::from([1])));
    }

    let streaming = [again::<Request>, again::<Status>, again::<PageReply>, again::<Offer>, again::<Sums>];
    let filling = [again::<Survey>, again::<Measure>, again::<Missing>];
    streaming.iter().chain(&filling).filter_map(|again| again(bytes)).collect()
}
