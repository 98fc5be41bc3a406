//! The sending side of a fill (`fill.rs`). Every answer comes from one reading, and nothing is kept between calls.

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{COMMIT_WINDOW_US, Stamp, TableId, Timestamp, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::Fill;
use super::error::Refusal;
use super::items::{Item, Scanned, scan};
use super::message::{Chunk, Filter, Measure, Missing, Survey, pack};
use super::sketch::{Summary, Tally};
use super::source::Source;

/// The maximum number of bytes that a receiver may ask this node to read for one answer.
const CHUNK_BYTES_MAX: u64 = 2 * Fill::CHUNK_BYTES;

impl Source<'_> {
    /// Answers the survey that begins a fill. `watermark` is the receiver's.
    pub(super) fn survey(&self, vnode: Vnode, placement: u64, watermark: Stamp) -> Result<Survey, Refusal> {
        let local = self.local;
        let slice = (self.keyspace, vnode);
        let incarnation = (local.standing)(slice).incarnation;
        let watermarks = self.intact(vnode, placement, incarnation)?.watermarks.unwrap_or_default();
        let reported = ReportedState::new(local.store.received_of(slice), watermarks);

        let started = Stamp(i64::try_from(incarnation).unwrap_or(i64::MAX));
        let tables = local.store.stream_sender().missed_floors(slice, watermark, started)?;

        // The metadata are read after the IDs, so that they have every table and every suspension of those mutations.
        let purged = self.intact(vnode, placement, incarnation)?.purged;
        let state = (local.state)();
        let filter = |(table, floor): (TableId, Timestamp)| {
            // The receiver may lack the late commit of a conditional deletion, however old its timestamp is.
            let purgeable_us = purgeable_below(&state, table, purged)
                .filter(|_| !local.store.purge_rules().awaits_commits(slice.0, table));
            (table, Filter { floor_us: floor.0, purgeable_us, now_s: local.wall.seconds() })
        };
        Ok(Survey { epoch: state.epoch(), incarnation, reported, tables: tables.into_iter().map(filter).collect() })
    }

    pub(super) fn measure(&self, chunk: Chunk, watermark: Stamp) -> Result<Measure, Refusal> {
        let table = chunk.scope.table;
        let mut scanned = self.read_chunk(chunk)?;
        let cut = scanned.cut.take();
        let tally = Tally::of(&scanned.hashes());
        let bytes = scanned.bytes;
        let deletions = self.export(table, scanned, |item| item.deletes_rows_after(watermark.timestamp()))?;
        Ok(Measure { cut, tally, bytes, deletions })
    }

    pub(super) fn compare(&self, chunk: Chunk, summary: &Summary) -> Result<Missing, Refusal> {
        let table = chunk.scope.table;
        let mut scanned = self.read_chunk(chunk)?;
        let Some(missing) = summary.missing(&scanned.hashes()) else { return Ok(Missing::TooMany) };
        let cut = scanned.cut.take();
        Ok(Missing::Items { cut, mutations: self.export(table, scanned, |item| missing.contains(&item.hash))? })
    }

    fn read_chunk(&self, mut chunk: Chunk) -> Result<Scanned, Refusal> {
        self.check(&chunk.scope)?;
        chunk.limit_bytes = chunk.limit_bytes.min(CHUNK_BYTES_MAX);
        let scanned = scan(self.local, &chunk)?;
        // Check again, because the vnode may have been lost, or a suspension may have begun, during the read.
        self.check(&chunk.scope)?;
        Ok(scanned)
    }

    /// Packs the chosen items. The store is synced first, because the receiver must not get a write that this node can
    /// still lose.
    fn export(&self, table: TableId, scanned: Scanned, is_chosen: impl Fn(&Item) -> bool) -> Result<Bytes, Refusal> {
        let mutations = scanned.into_mutations(table, is_chosen);
        if !mutations.is_empty() {
            self.local.store.sync()?;
        }
        Ok(pack(&mutations))
    }
}

/// The timestamp below which a fill leaves a table's tombstones out, given this node's purge watermark. Otherwise each
/// one that only one side has purged would be a difference. It trails the horizon, because a conditional deletion from
/// [`COMMIT_WINDOW_US`] below the watermark can still be adopted, and is then committed with its old timestamp.
pub(super) fn purgeable_below(state: &ClusterState, table: TableId, purged: Stamp) -> Option<i64> {
    let settled = Stamp(purged.0.saturating_sub(COMMIT_WINDOW_US));
    state.purged_below(state.schema().table(table)?, settled).map(|bound| bound.0)
}
