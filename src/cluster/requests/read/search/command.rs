//! The command that a search sends to one replica, and the answer. `docs/formats.md` describes their encoding.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::ring::Ring;
use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    ClusteringKey, PagePosition, PartitionKey, Result, Row, Slice, TableId, Target, Timestamp, Token, TokenRange,
    Vnode, VnodeBits, wire_as, wire_enum, wire_struct,
};
use trefoil_storage::index::{Candidate, Predicate, Shortlist, ViewRange, ViewTerms};

use super::narrowing::Narrowing;
use super::position::Position;
use crate::coordinator::{LargeRow, ResultRow};

/// A search of all vnodes that share their replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) struct SearchCommand {
    pub(super) table: TableId,
    pub(super) scope: Scope,
    /// The clustering ranges to search in each partition: ascending and not overlapping. Empty means all rows.
    pub(super) slices: Vec<Slice>,
    pub(super) predicates: Vec<Predicate>,
    pub(super) now_s: i64,
    /// The replica stops once it has about this many candidates or rows, or this many bytes of them.
    pub(super) limit_rows: u32,
    pub(super) limit_bytes: u32,
    pub(super) method: Method,
    /// Only for [`Method::Filter`].
    pub(super) narrowing: Narrowing,
}

/// The remaining part of a target, restricted to some vnodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) target: Target,
    pub(super) vnodes: VnodeSet,
    pub(super) start: Position,
}

/// How a replica searches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Method {
    /// The replica nominates keys by the first predicate.
    Nominate,
    /// The replica merges its data and applies all predicates.
    Filter {
        /// The IDs of the columns to return; `None` for all.
        columns: Option<Vec<u32>>,
        wants_rows: bool,
        wants_digest: bool,
        /// See [`crate::coordinator::Unseen::below`].
        purged_below: Option<Timestamp>,
        row_bytes_warn: u64,
    },
    /// The replica nominates the terms of the materialized view with this hash. [`Found::rows`] has the answer: the
    /// [`ViewTerms`], unless the view is not built.
    View { hash: u64, range: ViewRange },
    /// The replica nominates the keys whose vectors score highest by the first predicate: see [`Found::shortlist`].
    Nearest,
    /// Like [`Method::View`], but without the terms that the replica's merged rows do not have any more.
    LiveView { hash: u64, range: ViewRange },
    /// The replica reads these rows: see [`Found::fetched`]. The other fields are those of [`Method::Filter`].
    Fetch {
        keys: Vec<(PartitionKey, Vec<Slice>)>,
        columns: Option<Vec<u32>>,
        wants_rows: bool,
        purged_below: Option<Timestamp>,
        row_bytes_warn: u64,
    },
}

/// A replica's answer. It travels as the entries of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Found {
    /// The answer is complete up to this position.
    pub(super) end: Position,
    /// Whether at least half of the rows match, so that filtering is cheaper than reading candidates.
    pub(super) is_dense: bool,
    pub(super) candidates: Vec<Candidate>,
    /// Encoded [`SentRow`]s, one after the other; or the encoded answer to a [`Method`] whose comment says so.
    pub(super) rows: Bytes,
    /// A digest of all data that the filter has read, including the rows that it has rejected.
    pub(super) digest: [u8; 16],
    pub(super) skipped_tombstones: u64,
    pub(super) large_row: Option<LargeRow>,
}

/// A row that has passed the filter. `row` and the static row are `None` if they have no content.
pub(super) struct SentRow {
    /// The key and the static row, unless the previous row has the same.
    pub(super) partition: Option<(PartitionKey, Option<Row>)>,
    pub(super) clustering: Option<ClusteringKey>,
    pub(super) row: Option<Row>,
}

wire_as!(Box<SearchCommand>, |command, out| SearchCommand::put(command, out), |reader| SearchCommand::read(reader)
    .map(Box::new));
wire_enum!(Method {
    1 => Nominate {},
    2 => Filter { columns, wants_rows, wants_digest, purged_below, row_bytes_warn },
    3 => View { hash, range },
    4 => Nearest {},
    5 => LiveView { hash, range },
    6 => Fetch { keys, columns, wants_rows, purged_below, row_bytes_warn },
});
wire_struct!(Found { end, is_dense, candidates, rows, digest, skipped_tombstones, large_row });
wire_struct!(SentRow { partition, clustering, row });

impl SearchCommand {
    /// A description of the requested data, for a trace.
    pub(in crate::requests) fn purpose(&self) -> &'static str {
        match self.method {
            Method::Nominate => "candidates from an index",
            Method::Filter { wants_rows: true, .. } => "filtered rows",
            Method::Filter { .. } => "the digest of a filtered read",
            Method::View { .. } => "candidates from a view",
            Method::Nearest => "the keys of the nearest vectors",
            Method::LiveView { .. } => "live candidates from a view",
            Method::Fetch { wants_rows: true, .. } => "the rows of candidates",
            Method::Fetch { .. } => "the digests of candidates",
        }
    }
}

impl SentRow {
    /// Appends the next part of an encoded `SentRow`, given the bytes of a key or of an encoded row.
    pub(super) fn put_part(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
        bytes.is_some().put(out);
        if let Some(bytes) = bytes {
            put_bytes(out, bytes);
        }
    }
}

impl Wire for SearchCommand {
    fn put(&self, out: &mut Vec<u8>) {
        self.table.put(out);
        self.scope.put(out);
        self.slices.put(out);
        self.predicates.put(out);
        self.now_s.put(out);
        self.limit_rows.put(out);
        self.limit_bytes.put(out);
        self.method.put(out);
        if self.narrowing != Narrowing::default() {
            self.narrowing.put(out);
        }
    }

    /// The command must be the last part of its message, because any remaining bytes are read as the narrowing.
    fn read(reader: &mut Reader) -> Result<SearchCommand> {
        let mut command = SearchCommand {
            table: Wire::read(reader)?,
            scope: Wire::read(reader)?,
            slices: Wire::read(reader)?,
            predicates: Wire::read(reader)?,
            now_s: Wire::read(reader)?,
            limit_rows: Wire::read(reader)?,
            limit_bytes: Wire::read(reader)?,
            method: Wire::read(reader)?,
            narrowing: Narrowing::default(),
        };

        if reader.remaining() > 0 {
            command.narrowing = Wire::read(reader)?;
            if command.narrowing == Narrowing::default() {
                return Err(reader.corrupt("a search ends with an empty narrowing").into());
            }
        }
        Ok(command)
    }
}

impl Wire for Scope {
    fn put(&self, out: &mut Vec<u8>) {
        match &self.target {
            Target::Partition(key) => (0u8, key.clone()).put(out),
            Target::Scan(range) => (1u8, (range.after.map(|it| it.0), range.up_to.map(|it| it.0))).put(out),
        }
        self.vnodes.put(out);
        self.start.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Scope> {
        let target = match reader.u8()? {
            0 => Target::Partition(PartitionKey::read(reader)?),
            1 => {
                let (after, up_to) = <(Option<i64>, Option<i64>)>::read(reader)?;
                Target::Scan(TokenRange { after: after.map(Token), up_to: up_to.map(Token) })
            }
            other => return Err(reader.corrupt(format!("unknown search target {other}")).into()),
        };
        Ok(Scope { target, vnodes: VnodeSet::read(reader)?, start: Position::read(reader)? })
    }
}

impl Scope {
    /// The placement version of the scope's vnodes, computed as in [`Ring::placement_in`].
    pub(super) fn placement(&self, ring: &Ring) -> u64 {
        let of_run =
            |(first, last): (Vnode, Vnode)| ring.placements().iter().take(last.0 as usize + 1).skip(first.0 as usize);
        self.vnodes.runs().flat_map(of_run).fold(0, |sum, placement| sum.wrapping_add(*placement))
    }

    /// Whether the partition is in the target and in the vnodes.
    pub(super) fn covers(&self, bits: VnodeBits, partition: &PartitionKey) -> bool {
        let is_in_target = match &self.target {
            Target::Partition(key) => key == partition,
            Target::Scan(range) => range.contains(partition.token()),
        };
        is_in_target && self.vnodes.contains(bits.vnode(partition.token()))
    }

    /// The target without the tokens before the start.
    pub(super) fn remaining(&self) -> Target {
        let Target::Scan(range) = &self.target else { return self.target.clone() };
        let before = self.start.token().map_or(Some(i64::MAX), |token| token.0.checked_sub(1));
        Target::Scan(TokenRange { after: range.after.max(before.map(Token)), up_to: range.up_to })
    }

    /// The plain reads that cover the scope, one for each run of consecutive vnodes, and where each starts.
    pub(super) fn runs(&self, bits: VnodeBits) -> Vec<(Target, Option<PagePosition>)> {
        let Target::Scan(range) = self.remaining() else {
            return vec![(self.target.clone(), self.start.within().cloned())];
        };

        let runs = self.vnodes.runs().filter_map(|(first, last)| {
            let after = bits.range(first).after.max(range.after);
            let up_to = bits.range(last).up_to.into_iter().chain(range.up_to).min();
            (after < Some(up_to.unwrap_or(Token(i64::MAX)))).then_some(TokenRange { after, up_to })
        });

        let start_in = |run: TokenRange| self.start.within().filter(|it| run.contains(it.partition.token())).cloned();
        runs.map(|run| (Target::Scan(run), start_in(run))).collect()
    }
}

/// The position after all of a target.
pub(super) fn end_of(target: &Target) -> Position {
    match target {
        Target::Partition(_) => Position::End,
        Target::Scan(range) => Position::behind(range.up_to),
    }
}

impl Found {
    /// An answer without matches.
    pub(super) fn nothing(end: Position) -> Found {
        let candidates = Vec::new();
        let rows = Bytes::new();
        Found { end, is_dense: false, candidates, rows, digest: [0; 16], skipped_tombstones: 0, large_row: None }
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Found> {
        Found::from_wire("search answer", bytes)
    }

    /// The answer to [`Method::Nearest`]; `None` if the replica's data is still in a bucket.
    pub(super) fn shortlist(&self) -> Result<Option<Shortlist>> {
        Wire::from_wire("nearest keys", self.rows.clone())
    }

    /// The answer to [`Method::Fetch`]: one `Found` per key, for a prefix of the requested keys.
    pub(super) fn fetched(&self) -> Result<Vec<Found>> {
        Wire::from_wire("rows of candidates", self.rows.clone())
    }

    pub(super) fn decode_rows(&self) -> Result<Vec<ResultRow>> {
        let mut reader = Reader::new("search answer", self.rows.clone());
        let mut rows = Vec::<ResultRow>::new();
        while reader.remaining() > 0 {
            let SentRow { partition, clustering, row } = SentRow::read(&mut reader)?;
            let (partition, static_row) = match (partition, rows.last()) {
                (Some((key, static_row)), _) => (key, static_row.map(Arc::new)),
                (None, Some(last)) => (last.partition.clone(), last.static_row.clone()),
                (None, None) => return Err(reader.corrupt("the first row has no partition").into()),
            };
            rows.push(ResultRow { partition, clustering, static_row, row: row.unwrap_or_default() });
        }
        Ok(rows)
    }
}

/// Decodes an answer with its rows, and encodes it again. For fuzzing.
pub(in crate::requests) fn reencode_found(bytes: Bytes) -> Result<Bytes> {
    let found = Found::decode(bytes)?;
    if found.shortlist().is_ok()
        || found.fetched().is_ok()
        || Option::<ViewTerms>::from_wire("terms of a view", found.rows.clone()).is_ok()
    {
        return Ok(found.to_wire().into());
    }
    found.decode_rows().map(|_| found.to_wire().into())
}
