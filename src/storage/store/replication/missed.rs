//! Bounds the write timestamps of the data that another replica may have missed, so that a fill can skip older files.
//!
//! **Invariant:** take a mutation whose ID was in a received set here before the call, and which a replica with the
//! given reconciled watermark lacks. None of its timestamps is below its table's *floor*, unless that part was
//! superseded here by data that is not below the floor, or that the replica has.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Direction, Result, ScanRange, Stamp, TableId, Timestamp, Vnode};

use super::stream::StreamSender;
use super::withdraw::holds_any;
use crate::compaction::least_timestamp;
use crate::received::Slice;
use crate::store::read::base::IfMissing;
use crate::store::read::digest::whole_rows;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

/// The floor that skips nothing.
pub(in crate::store) const NO_FLOOR: Timestamp = Timestamp(i64::MIN);

impl StreamSender<'_> {
    /// The floor of each table in which a replica may lack data of `slice`. `watermark` is that replica's reconciled
    /// watermark, and `started` is above the closed timestamps of this node's earlier runs. Reads no file.
    pub fn missed_floors(
        &self,
        slice: Slice,
        watermark: Stamp,
        started: Stamp,
    ) -> Result<BTreeMap<TableId, Timestamp>> {
        // The data of adopted IDs came in repair records, whose HLC timestamps say nothing about those of the mutations.
        // A watermark above the closed timestamp at an adoption shows that every replica has its IDs.
        let adopted = self.memory.mutation_ids.lock().adoptions.get(&slice).copied();
        let adopted = adopted.filter(|(closed, _)| watermark <= *closed).map(|(_, floor)| floor);
        let adopted = if watermark <= started { Some(NO_FLOOR) } else { adopted };

        let mut watermarks = BTreeMap::new();
        for (id, table) in self.memory.tables.load_full().iter().filter(|(_, table)| table.spec().keyspace == slice.0) {
            if let Some(floor) = self.missed_floor(table, slice.1, watermark, adopted)? {
                // The timestamps of a change log are the HLC timestamps of its mutations.
                let floor = if id.is_change_log() { floor.max(watermark.timestamp()) } else { floor };
                watermarks.insert(*id, floor);
            }
        }
        Ok(watermarks)
    }

    /// `adopted` is the floor of the IDs that came without their records, if the replica may lack any of them.
    fn missed_floor(
        &self,
        table: &Table,
        vnode: Vnode,
        watermark: Stamp,
        adopted: Option<Timestamp>,
    ) -> Result<Option<Timestamp>> {
        let ((view, unflushed), spec) = (table.view_with_unflushed_stamp(), table.spec());
        let tokens = self.memory.vnode_bits.range(vnode);
        let vnodes = BTreeSet::from([vnode]);
        // Restored data has no mutation IDs.
        self.reader.admit_with_base(spec.keyspace, &view, &whole_rows(spec.id, tokens), IfMissing::Ignore)?;

        let floor_of_file = |file: &LiveFile| {
            let (oldest, newest) = file.sstable.stats().timestamps?;
            let logged = (file.meta.stamps.1 > watermark).then_some(oldest);
            let adopted = adopted.filter(|floor| newest >= *floor);
            logged.into_iter().chain(adopted).min().filter(|_| holds_any(file, &vnodes))
        };
        let mut watermarks: Vec<Timestamp> = view.files.iter().filter_map(|file| floor_of_file(file)).collect();

        let is_new = unflushed.is_some_and(|last| last > watermark);
        for memtable in view.memtables().filter(|_| is_new || adopted.is_some()) {
            let mut all =
                memtable.scan(ScanRange { after: None, tokens }, &[trefoil_model::Slice::all()], Direction::Forward);
            if let Some(oldest) = least_timestamp(&mut all)? {
                watermarks.extend(is_new.then_some(oldest).into_iter().chain(adopted));
            }
        }
        Ok(watermarks.into_iter().min())
    }
}
