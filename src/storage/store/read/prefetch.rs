//! Prefetches the memtable and SSTable memory that a batch of reads will touch.

use smallvec::SmallVec;
use trefoil_model::{ReadCommand, Target};

use super::point;
use crate::memtable::{Intent, PREFETCHED};
use crate::store::Store;
use crate::store::tables::table::Table;

/// One value for each read of a prefetched batch.
type OfEach<T> = SmallVec<T, PREFETCHED>;

/// The most files that are prefetched for one read. It rarely needs more than the newest few.
const FILES_PER_READ_MAX: usize = 16;

impl Store {
    /// Prefetches memory for reads that this thread is about to run one after another. Changes nothing and reads no
    /// block. See [`Memtable::prefetch`](crate::memtable::Memtable::prefetch) and
    /// [`Sstable::prefetch`](crate::sstable::Sstable::prefetch).
    pub fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a ReadCommand>) {
        let mut commands = commands.peekable();
        while let Some(id) = commands.peek().map(|command| command.table) {
            let neighbours = std::iter::from_fn(|| commands.next_if(|command| command.table == id));
            let neighbours: OfEach<&ReadCommand> = neighbours.take(PREFETCHED).collect();
            // Prefetching only pays if several cache misses can overlap.
            if neighbours.len() > 1
                && let Some(table) = self.memory.tables.load().get(&id)
            {
                prefetch(table, &neighbours);
            }
        }
    }
}

fn prefetch(table: &Table, commands: &[&ReadCommand]) {
    let view = table.view();
    let tokens = commands.iter().filter_map(|command| match &command.target {
        Target::Partition(key) => Some(key.token()),
        Target::Scan(_) => None,
    });
    view.active.prefetch(&tokens.collect::<OfEach<_>>(), Intent::Read);

    if !view.files.is_empty() {
        let spec = table.spec();
        let points: OfEach<_> =
            commands.iter().filter_map(|command| point::sought(command, &spec.clustering)).collect();
        if view.files.are_few() {
            for file in view.files.iter() {
                file.sstable.prefetch(&points);
            }
            return;
        }

        let mut files: Vec<_> = points.iter().flat_map(|point| view.files.at(point).take(FILES_PER_READ_MAX)).collect();
        files.sort_unstable_by_key(|file| file.meta.id);
        files.dedup_by_key(|file| file.meta.id);
        for file in &files {
            file.sstable.prefetch(&points);
        }
    }
}
