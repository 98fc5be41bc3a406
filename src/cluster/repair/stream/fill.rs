//! Fills in the mutations of an intact vnode that no commit log has, from one replica.
//!
//! ```text
//!   survey    the source's mutation IDs, and for each table with new data a floor of its timestamps
//!   then, for one chunk of such a table after the other:
//!     measure   the source reads its items at or above the floor, and returns their tally             items.rs
//!     scan      this node reads the same range; equal tallies end the chunk
//!     compare   the source gets a summary of these items, and returns the ones that are missing       sketch.rs
//!   adopt     the IDs of the survey, in one manifest edit
//! ```
//!
//! The source keeps no state (`fill_source.rs`). No progress is saved either, but a repeated fill moves no row twice.
//!
//! **Invariant:** the IDs are read before the data, and adopted only if this node has had, for every chunk, all items
//! of one reading at the source, under one placement version and without a restart of the source.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::wire::Wire;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::tie::HeldValues;
use trefoil_model::{NodeId, Stamp, TableId, Timestamp};
use trefoil_storage::received::Slice;

use super::error::{FillError, TIED};
use super::items::scan;
use super::message::{Chunk, Measure, Missing, Position, Question, Request, Scope, Survey, WHAT, unpack};
use super::sketch::{Summary, Tally};
use super::{Local, Standing};
use crate::coordinator::read_repair::pieces;

/// This node stops reading a chunk once it has this many hashes, which is more than the source's chunk can have.
const OWN_HASHES_MAX: usize = 1 << 17;

/// The action that the caller of [`Fill::step`] performs before the next step.
#[derive(Debug)]
pub enum FillAction {
    /// Send this [`Request`] to the source, and pass its answer to the next step.
    Call(Bytes),
    /// Wait until this node serves by metadata of this epoch.
    AwaitMetadata(Epoch),
    /// Log these records, if any, and wait until they are durable and visible.
    Log(Vec<CheckedRecord>),
    /// The source's mutation IDs are adopted.
    Done,
}

/// One attempt at one keyspace vnode. The caller pins the vnode's purge watermark meanwhile, and drops the fill after
/// any error, its own included.
pub struct Fill {
    slice: Slice,
    source: NodeId,
    chunk_bytes: u64,
    placement: u64,
    /// This node has every mutation up to this timestamp.
    watermark: Stamp,
    /// The source's survey. It keeps only the tables that are left, of which the first is being compared.
    survey: Survey,
    /// The lowest floor of all tables.
    floor: Timestamp,
    /// Where the next chunk begins.
    from: Option<Position>,
    accepts_ties: bool,
    stage: Stage,
}

enum Stage {
    Start,
    Surveying,
    NextChunk,
    Measuring(Box<Chunk>),
    Scanning(Box<Comparison>),
    Comparing(Box<Comparison>),
}

struct Comparison {
    chunk: Chunk,
    /// The tally and the size of the source's items.
    tally: Tally,
    bytes: u64,
    /// The hashes of this node's items so far, and the part of the chunk that it has not read.
    own: BTreeSet<u64>,
    unread: Chunk,
    /// The values of those items.
    held: HeldValues,
    /// The number of differences for which the last summary was made.
    differences: u64,
}

impl Fill {
    /// The data that a source reads for one answer, in bytes, unless a test wants less.
    pub const CHUNK_BYTES: u64 = 1 << 20;

    /// The error of a fill that could overwrite a value with a corrupted copy of it.
    pub const TIED: &str = TIED;

    /// A fill of `slice` from `source`.
    pub fn new(slice: Slice, source: NodeId, chunk_bytes: u64) -> Fill {
        Fill {
            slice,
            source,
            chunk_bytes,
            placement: 0,
            watermark: Stamp::default(),
            survey: Survey::default(),
            floor: Timestamp(i64::MAX),
            from: None,
            accepts_ties: true,
            stage: Stage::Start,
        }
    }

    /// Sets whether the fill merges a value that has the same timestamp as a different value on this node. If not, the
    /// fill fails with [`Fill::TIED`].
    #[must_use]
    pub fn accepting_ties(self, accepts_ties: bool) -> Fill {
        Fill { accepts_ties, ..self }
    }

    /// The table that is being compared.
    pub fn table(&self) -> Option<TableId> {
        self.survey.tables.keys().next().copied()
    }

    /// Takes the next step. `answer` is ignored unless the last action was a call. It blocks on the disk.
    pub fn step(&mut self, local: &Local<'_>, answer: Bytes) -> Result<FillAction, String> {
        self.advance(local, answer).map_err(|error| error.to_string())
    }

    /// Like [`Fill::step`], with a typed error.
    pub fn advance(&mut self, local: &Local<'_>, answer: Bytes) -> Result<FillAction, FillError> {
        let Standing { placement, watermarks, reconciled, purged, .. } = (local.standing)(self.slice);
        if matches!(self.stage, Stage::Start) {
            // The source's watermark would not do: after an undetected rollback, this node lacks mutations below it.
            (self.placement, self.watermark) = (placement, reconciled.max(purged));
        }
        if watermarks.is_none() || placement != self.placement {
            return Err(FillError::Changed);
        }

        match std::mem::replace(&mut self.stage, Stage::NextChunk) {
            Stage::Start => {
                self.stage = Stage::Surveying;
                Ok(self.call(local, Question::Survey { vnode: self.slice.1, placement, watermark: self.watermark }))
            }
            Stage::Surveying => {
                self.survey = self.read(answer)?;
                let watermarks = self.survey.tables.values().map(|filter| Timestamp(filter.floor_us));
                self.floor = watermarks.fold(self.floor, Timestamp::min);
                Ok(FillAction::AwaitMetadata(self.survey.epoch))
            }
            Stage::NextChunk => self.next_chunk(local),
            Stage::Measuring(chunk) => self.on_measure(local, *chunk, answer),
            Stage::Scanning(comparison) => self.scan_own(local, comparison),
            Stage::Comparing(comparison) => self.on_missing(local, comparison, answer),
        }
    }

    fn next_chunk(&mut self, local: &Local<'_>) -> Result<FillAction, FillError> {
        let state = (local.state)();
        // Otherwise a table that is not known yet would be taken for a dropped one.
        if state.epoch() < self.survey.epoch {
            return Err(FillError::MetadataBehind(self.survey.epoch));
        }

        while self.survey.tables.keys().next().is_some_and(|table| state.schema().table(*table).is_none()) {
            self.move_to(None);
        }
        let Some((&table, &filter)) = self.survey.tables.first_key_value() else {
            local.store.replication_state().adopt_from_floor(self.slice, self.survey.reported.set(), self.floor)?;
            return Ok(FillAction::Done);
        };

        let incarnation = self.survey.incarnation;
        let suspensions = state.suspensions().suspension_count(table);
        let scope = Scope { table, vnode: self.slice.1, placement: self.placement, incarnation, suspensions };
        let chunk = Chunk { scope, filter, from: self.from.clone(), to: None, limit_bytes: self.chunk_bytes };
        self.stage = Stage::Measuring(Box::new(chunk.clone()));
        Ok(self.call(local, Question::Measure { chunk, watermark: self.watermark }))
    }

    /// Processes the source's measure of a chunk. New partition and range tombstones are logged first. Otherwise each
    /// row under them would be a difference.
    fn on_measure(&mut self, local: &Local<'_>, mut chunk: Chunk, answer: Bytes) -> Result<FillAction, FillError> {
        let Measure { cut, tally, bytes, deletions } = self.read(answer)?;
        self.shorten(&mut chunk, cut)?;
        let records = self.records(local, &chunk, deletions, &HeldValues::default())?;

        if bytes == 0 {
            self.move_to(chunk.to);
        } else {
            let own = BTreeSet::new();
            let unread = chunk.clone();
            let held = HeldValues::default();
            self.stage =
                Stage::Scanning(Box::new(Comparison { chunk, tally, bytes, own, unread, held, differences: 0 }));
        }
        Ok(FillAction::Log(records))
    }

    /// Reads the next part of the chunk on this node, where the chunk can be much larger than at the source.
    fn scan_own(&mut self, local: &Local<'_>, mut comparison: Box<Comparison>) -> Result<FillAction, FillError> {
        comparison.unread.limit_bytes = self.chunk_bytes.saturating_mul(2);
        let scanned = scan(local, &comparison.unread)?;
        comparison.own.extend(scanned.items.iter().map(|item| item.hash));

        if scanned.cut.is_some() && comparison.own.len() < OWN_HASHES_MAX {
            scanned.add_values_to(&mut comparison.held);
            comparison.unread.from = scanned.cut;
            self.stage = Stage::Scanning(comparison);
            return Ok(FillAction::Log(Vec::new()));
        }

        let tally = Tally::of(&comparison.own);
        if tally == comparison.tally {
            self.move_to(comparison.chunk.to);
            return self.next_chunk(local);
        }

        scanned.add_values_to(&mut comparison.held);
        comparison.differences = tally.differences(&comparison.tally);
        Ok(self.compare(local, comparison))
    }

    fn compare(&mut self, local: &Local<'_>, comparison: Box<Comparison>) -> FillAction {
        let summary = Summary::of(&comparison.own, comparison.differences, comparison.bytes);
        // The range may have grown at the source since it was measured.
        let chunk = Chunk { limit_bytes: self.chunk_bytes.saturating_mul(2), ..comparison.chunk.clone() };
        self.stage = Stage::Comparing(comparison);
        self.call(local, Question::Compare { chunk, summary })
    }

    fn on_missing(
        &mut self,
        local: &Local<'_>,
        mut comparison: Box<Comparison>,
        answer: Bytes,
    ) -> Result<FillAction, FillError> {
        match self.read::<Missing>(answer)? {
            Missing::Items { cut, mutations } => {
                self.shorten(&mut comparison.chunk, cut)?;
                let records = self.records(local, &comparison.chunk, mutations, &comparison.held)?;
                self.move_to(comparison.chunk.to);
                Ok(FillAction::Log(records))
            }
            // The last summary was a list, which always suffices.
            Missing::TooMany if comparison.differences >= comparison.own.len() as u64 => {
                Err(FillError::ListRefused(self.source))
            }
            Missing::TooMany => {
                comparison.differences = 2 * comparison.differences + 4;
                Ok(self.compare(local, comparison))
            }
        }
    }

    /// Ends a chunk where the source has stopped reading it.
    fn shorten(&self, chunk: &mut Chunk, cut: Option<Position>) -> Result<(), FillError> {
        let Some(cut) = cut else { return Ok(()) };
        if Some(&cut) <= chunk.from.as_ref() || chunk.to.as_ref().is_some_and(|to| cut > *to) {
            return Err(FillError::OutOfRange(self.source));
        }
        chunk.to = Some(cut);
        Ok(())
    }

    /// Continues at `from`, or with the next table.
    fn move_to(&mut self, from: Option<Position>) {
        if from.is_none() {
            self.survey.tables.pop_first();
        }
        self.from = from;
    }

    /// Converts packed mutations from the source to repair records, which are known through the watermark. The
    /// watermark was reconciled before the source read its data, so the source had every tombstone up to it.
    fn records(
        &self,
        local: &Local<'_>,
        chunk: &Chunk,
        packed: Bytes,
        held: &HeldValues,
    ) -> Result<Vec<CheckedRecord>, FillError> {
        let kind = RecordKind::Nameless { composer: local.node, known_through: self.watermark };
        let state = (local.state)();
        let bits = state.ring().vnode_bits();
        let mut records = Vec::new();

        for mutation in unpack(packed).map_err(|error| FillError::Undecodable(self.source, error))? {
            if mutation.table != chunk.scope.table || bits.vnode(mutation.key.token()) != self.slice.1 {
                return Err(FillError::ForeignRow(self.source));
            }

            let Some(mut mutation) = state.repairs().conflicts().withhold(mutation) else { continue };
            if !self.accepts_ties && held.withhold_ties(&mut mutation) {
                return Err(FillError::Tied);
            }
            for piece in pieces(mutation) {
                records.push(CheckedRecord::encode(kind, self.slice.0, local.wall, &piece));
            }
        }
        Ok(records)
    }

    fn call(&self, local: &Local<'_>, question: Question) -> FillAction {
        let request = Request { from: local.node, epoch: (local.state)().epoch(), keyspace: self.slice.0, question };
        FillAction::Call(request.to_wire().into())
    }

    fn read<T: Wire>(&self, answer: Bytes) -> Result<T, FillError> {
        T::from_wire(WHAT, answer).map_err(|error| FillError::Undecodable(self.source, error))
    }
}
