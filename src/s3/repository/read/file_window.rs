//! Finds and opens the SSTables of a [lean](crate::repository::Repository::lean) point in time, which lists none.
//!
//! The parts are read again for each window of vnodes. A window that is full leaves its last vnodes to the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;

use futures_util::StreamExt;
use trefoil_backup::objects::{ListedPart, Part, StoredFile};
use trefoil_backup::restore::{both, vnodes_in};
use trefoil_model::{NodeId, Result, Token, TokenRange, Vnode};
use trefoil_storage::sstable::{FragmentStream, Sstable};
use uuid::Uuid;

use crate::concurrent::concurrently;
use crate::repository::{AT_ONCE, TableAt, core_error};

/// A window has this many times fewer entries than a pass of verify or mirror. Each takes about 200 bytes.
const WINDOWS_PER_PASS: usize = 16;

/// The maximum number of SSTables that stay open for later vnodes. A single vnode may need more.
const OPEN_MAX: usize = 256;

/// The SSTables of consecutive vnodes.
pub(in crate::repository) struct FileWindow {
    files: BTreeMap<(Vnode, Uuid), StoredFile>,
    /// The number of files that had an entry.
    distinct: usize,
    /// The first vnode of the next window.
    next: Option<Vnode>,
    open: BTreeMap<Uuid, Arc<Sstable>>,
}

impl FileWindow {
    pub(in crate::repository) fn new() -> FileWindow {
        FileWindow { files: BTreeMap::new(), distinct: 0, next: Some(Vnode(0)), open: BTreeMap::new() }
    }

    /// A scan of each SSTable of a vnode. Call it for every vnode of `range`, in ascending order.
    pub(in crate::repository) fn scans(
        &mut self,
        table: &TableAt,
        vnode: Vnode,
        range: TokenRange,
    ) -> Result<Vec<FragmentStream>> {
        let tokens = both(table.bits().range(vnode), range);
        if self.next.is_some_and(|next| vnode >= next) {
            *self = FileWindow { next: None, ..FileWindow::new() };
            let left = TokenRange { after: tokens.after, ..range };
            table.runtime.block_on(self.fill(table, left)).map_err(|error| core_error(&error))?;
        }

        let later = self.files.split_off(&(Vnode(vnode.0 + 1), Uuid::nil()));
        let files = replace(&mut self.files, later);
        let open_max = (OPEN_MAX / table.readers).max(files.len());
        let unopened = files.keys().filter(|(_, id)| !self.open.contains_key(id)).count();
        if self.open.len() + unopened > open_max {
            self.open.retain(|id, _| files.contains_key(&(vnode, *id)));
        }

        let mut scans = Vec::new();
        for file in files.values() {
            let sstable = match self.open.get(&file.meta.id) {
                Some(sstable) => Some(sstable.clone()),
                None => table.open_unlisted(file, open_max.min(self.distinct))?,
            };
            let Some(sstable) = sstable else { continue };
            scans.extend(table.scan(file, &sstable, tokens)?);
            self.open.insert(file.meta.id, sstable);
        }
        Ok(scans)
    }

    async fn fill(&mut self, table: &TableAt, range: TokenRange) -> crate::Result<()> {
        let moment = &table.moment;
        let mut writers: BTreeSet<NodeId> = BTreeSet::new();
        for vnode in vnodes_in(table.bits(), range) {
            writers.extend(table.copies.of(vnode));
        }

        // The SSTables of a node without a part are listed by the nodes that borrowed them.
        let reads_all = writers.iter().any(|node| !moment.sources.contains_key(node));
        let listed: Vec<&ListedPart> =
            moment.manifest.parts.iter().filter(|listed| reads_all || writers.contains(&listed.node)).collect();

        let repository = &table.repository;
        let backup = moment.manifest.backup;
        let mut parts = concurrently(AT_ONCE, listed.into_iter().map(|it| repository.part(backup, it)));
        while let Some(read) = parts.next().await {
            self.add_part(table, &read?, range);
        }
        Ok(())
    }

    fn add_part(&mut self, table: &TableAt, part: &Part, range: TokenRange) {
        let sections = &part.sections;
        let bits = table.bits();
        for file in part.files.iter().filter(|file| file.meta.table == table.table) {
            let id = file.meta.id;
            let writer = match sections.sharing.suppliers.get(&id) {
                None => part.node,
                Some(supplier) if table.moment.sources.contains_key(supplier) => continue,
                Some(supplier) => *supplier,
            };
            let bounds = sections.token_bounds.get(&id).map_or(TokenRange::ALL, |(first, last)| TokenRange {
                after: first.0.checked_sub(1).map(Token),
                up_to: Some(*last),
            });

            let before = self.files.len();
            for vnode in vnodes_in(bits, both(bounds, range)) {
                if self.next.is_some_and(|next| vnode >= next) {
                    break;
                }
                if table.copies.of(vnode).contains(&writer) && sections.may_overlap(id, both(bits.range(vnode), range))
                {
                    self.files.insert((vnode, id), file.clone());
                }
            }
            self.distinct += usize::from(self.files.len() > before);
            self.shrink(table.repository.files_max / WINDOWS_PER_PASS / table.readers);
        }
    }

    /// Leaves the last vnodes to the next window, but never the only one.
    fn shrink(&mut self, entries_max: usize) {
        while self.files.len() > entries_max {
            let first = self.files.first_key_value().map(|(key, _)| key.0);
            let last = self.files.last_key_value().map(|(key, _)| key.0);
            let Some(last) = last.filter(|last| Some(*last) != first) else { return };
            drop(self.files.split_off(&(last, Uuid::nil())));
            self.next = Some(last);
        }
    }
}
