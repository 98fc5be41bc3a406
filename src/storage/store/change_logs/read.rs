//! Reads the changes of one vnode by ranges of mutation IDs.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::change_log::{Change, PartKey, rows_of};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    ClusteringKey, Corrupt, Direction, Error, Fragment, Merge, MutationId, PartitionKey, ReadCost, Result, Slice,
    Stamp, Stream, TableId, Vnode,
};

use super::{newest, partition_of};
use crate::sstable::{Access, FragmentStream};
use crate::store::Store;
use crate::store::read::digest::whole_rows;
use crate::store::tables::table::Table;
use crate::store::tables::view::{LiveFile, View};

/// One view of one vnode of a change log. It has the changes of all IDs that were received before it was opened.
pub struct ChangeReader<'a> {
    store: &'a Store,
    table: Arc<Table>,
    view: Arc<View>,
    key: &'a PartitionKey,
}

/// A position among the changes that [`ChangeReader::seek`] has selected.
pub struct Changes(Merge<EncodedRow, FragmentStream>);

impl<'a> ChangeReader<'a> {
    /// Fails if the store may lack changes of the vnode.
    pub fn open(store: &'a Store, log: TableId, vnode: Vnode) -> Result<ChangeReader<'a>> {
        let table = store.memory.tables.load().get(&log).cloned().ok_or(Error::UnknownTable { table: log })?;
        let key = partition_of(&store.memory, vnode).ok_or(Error::Withdrawn { table: log, vnode })?;

        let view = table.view();
        store.reader().admit(table.spec().keyspace, &view, &whole_rows(log, store.identity.vnode_bits.range(vnode)))?;
        Ok(ChangeReader { store, table, view, key })
    }

    /// Selects ascending ranges of IDs. Changes up to the HLC timestamp `settled` may be left out. Blocks.
    pub fn seek(&self, ids: &[RangeInclusive<MutationId>], settled: Stamp) -> Result<Changes> {
        let sources = self.sources(ids, settled).map_err(|error| self.on_failure(error))?;
        Ok(Changes(Merge::new(sources, Direction::Forward)))
    }

    /// The next change in the order of IDs. Blocks.
    pub fn next_change(&self, changes: &mut Changes) -> Result<Option<Change>> {
        assemble(&mut changes.0).map_err(|error| self.on_failure(error))
    }

    fn on_failure(&self, error: Error) -> Error {
        self.store.quarantines().on_failed_read(&self.table, error, Access::Disk)
    }

    fn sources(&self, ids: &[RangeInclusive<MutationId>], mut settled: Stamp) -> Result<Vec<FragmentStream>> {
        let slices: Vec<Slice> = ids.iter().map(rows_of).collect::<Result<_>>()?;
        let mut sources: Vec<FragmentStream> = Vec::new();
        for memtable in self.view.memtables() {
            sources.extend(memtable.partition(self.key, &slices, Direction::Forward)?);
        }
        let needs_files = |settled: Stamp| self.view.files.first().is_some_and(|file| newest(file) > settled);

        // Usually a memtable has the first ID, and no later change of its incarnation is older.
        if let Some(first) = first_of_one_incarnation(ids).filter(|_| needs_files(settled)) {
            let first = [rows_of(&(first..=first))?];
            for memtable in self.view.memtables() {
                raise(&mut settled, memtable.partition(self.key, &first, Direction::Forward)?)?;
            }
        }
        if !needs_files(settled) {
            return Ok(sources);
        }

        // `settled` stalls while a replica is down. Any earlier change of the same incarnation is a bound too.
        let earlier = preceding(ids).as_ref().map(rows_of).transpose()?;
        if earlier.is_some() {
            for memtable in self.view.memtables() {
                raise(&mut settled, memtable.partition(self.key, earlier.as_slice(), Direction::Reverse)?)?;
            }
        }

        // The newest come first.
        for file in &self.view.files {
            if newest(file) <= settled {
                break;
            }
            sources.extend(self.rows(file, &slices, Direction::Forward)?);
            if earlier.is_some() {
                raise(&mut settled, self.rows(file, earlier.as_slice(), Direction::Reverse)?)?;
            }
        }
        Ok(sources)
    }

    fn rows(&self, file: &LiveFile, slices: &[Slice], direction: Direction) -> Result<Option<FragmentStream>> {
        let found = file.sstable.partition(self.key, slices, &[], direction, Access::Disk, &mut ReadCost::default())?;
        Ok(found.map(|found| found.fragments))
    }
}

/// The first of `ids`, if all are of one incarnation.
fn first_of_one_incarnation(ids: &[RangeInclusive<MutationId>]) -> Option<MutationId> {
    let first = *ids.first()?.start();
    let last = *ids.last()?.end();
    ((first.origin, first.incarnation) == (last.origin, last.incarnation)).then_some(first)
}

/// If all of `ids` are of one incarnation, its IDs before them.
fn preceding(ids: &[RangeInclusive<MutationId>]) -> Option<RangeInclusive<MutationId>> {
    let first = first_of_one_incarnation(ids).filter(|first| first.sequence > 1)?;
    Some(MutationId { sequence: 1, ..first }..=MutationId { sequence: first.sequence - 1, ..first })
}

/// Raises `settled` to just below the timestamp of the first row.
fn raise(settled: &mut Stamp, rows: Option<FragmentStream>) -> Result<()> {
    if let Some(mut rows) = rows
        && let Some((_, row)) = next_row(&mut *rows)?
    {
        *settled = Stamp(settled.0.max(row.newest_timestamp()?.0.saturating_sub(1)));
    }
    Ok(())
}

fn next_row(rows: &mut dyn Stream<EncodedRow>) -> Result<Option<(ClusteringKey, EncodedRow)>> {
    while let Some(fragment) = rows.next()? {
        if let Fragment::Row(key, row) = fragment {
            return Ok(Some((key, row)));
        }
    }
    Ok(None)
}

/// Joins the parts of the next change. One that lacks parts is skipped: they have expired, or a fill ended before it
/// adopted the ID.
fn assemble(rows: &mut dyn Stream<EncodedRow>) -> Result<Option<Change>> {
    let mut current = None;
    let mut values: Vec<Bytes> = Vec::new();
    while let Some((key, row)) = next_row(rows)? {
        let invalid = || Error::from(Corrupt::new("change log", "a row is not a part of a change"));
        let PartKey { id, parts, .. } = PartKey::decode(key.bytes()).ok_or_else(invalid)?;
        let (_, cell) = row.decode()?.cells.pop().ok_or_else(invalid)?;

        if current.replace(id) != Some(id) {
            values.clear();
        }
        values.push(cell.bytes_at(0).ok_or_else(invalid)?);

        if values.len() == usize::from(parts) {
            // Always a copy, so that a waiting change holds no block or memtable batch.
            let values: Vec<&[u8]> = values.iter().map(|value| &value[..]).collect();
            return Ok(Some(Change { id, stamp: Stamp(cell.timestamp.0), mutation: values.concat().into() }));
        }
    }
    Ok(None)
}
