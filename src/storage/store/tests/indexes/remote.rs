//! Lookups in the base of an instant restore, with intact, damaged and missing index files; and their pins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{Error, Result, TableId, TokenRange, Vnode};

use super::{Indexed, NUMBER, between, candidate, equals, index, int, query, sorted, views};
use crate::index::NominateCommand;
use crate::naive::TABLE;
use crate::sstable::{BlockCache, Sstable};
use crate::store::tables::view::LiveFile;
use crate::store::{Access, Base, BaseFiles, Content, Extent, PinnedIndexes, index_binding, tokens_between};

const ROWS: i32 = 200;

/// Another store's files as a base.
struct Remote {
    /// By their first keys.
    files: Vec<Arc<LiveFile>>,
    index_files: Mutex<BTreeMap<TableId, Arc<Sstable>>>,
    opened: Mutex<BTreeSet<usize>>,
}

impl BaseFiles for Remote {
    fn extents(&self, _: TokenRange) -> Vec<Extent> {
        let extent = |(index, file): (usize, &Arc<LiveFile>)| {
            let (first, last) = file.sstable.stats().keys.as_ref().unwrap();
            Extent { index, meta: file.meta.clone(), tokens: tokens_between(first.token(), last.token()) }
        };
        self.files.iter().enumerate().map(extent).collect()
    }

    fn open(&self, extent: &Extent) -> Result<Arc<Sstable>> {
        self.opened.lock().insert(extent.index);
        Ok(self.files[extent.index].sstable.clone())
    }

    fn has_index(&self, extent: &Extent, hash: u64) -> bool {
        self.index_files.lock().contains_key(&index_binding(&extent.meta, hash))
    }

    fn open_index(&self, extent: &Extent, hash: u64) -> Result<Option<Arc<Sstable>>> {
        Ok(self.index_files.lock().get(&index_binding(&extent.meta, hash)).cloned())
    }

    fn discard_index(&self, extent: &Extent, hash: u64) {
        self.index_files.lock().remove(&index_binding(&extent.meta, hash));
    }

    fn in_parallel(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }
}

/// Fills `source` with ten SSTables, and makes them the base of `target`.
fn attach(source: &mut Indexed, target: &Indexed) -> Arc<Remote> {
    for start in (0..ROWS).step_by(20) {
        source.fill(start..start + 20);
        source.node.flush();
    }
    let mut files = source.node.store.memory.tables.load()[&TABLE].view().files.to_vec();
    files.sort_by_key(|file| file.sstable.stats().keys.clone());
    let index_files = source.files("idx").into_iter().map(|path| {
        let file = Sstable::open(&*source.node.vfs, &path, Arc::new(BlockCache::new(0))).unwrap();
        (file.stats().table, Arc::new(file))
    });
    let remote = Arc::new(Remote { files, index_files: Mutex::new(index_files.collect()), opened: Mutex::default() });

    let (store, command) = (&target.node.store, equals(NUMBER, int(0)));
    let mut loading = target.node.tables.clone();
    loading[0].content = Content::Loading;
    store.table_lifecycle().set_tables(&loading).unwrap();
    store.follow_bases(|_| true);
    assert!(matches!(store.nominate(&command, Access::Disk), Err(Error::NotLoaded { .. })));
    let missing = (0..store.identity.vnode_bits.count()).map(Vnode).collect();
    store.attach_base(TABLE, Base { missing, files: Some(remote.clone()) }).unwrap();
    assert!(matches!(store.nominate(&command, Access::CachedOnly), Err(Error::NotCached)));
    remote
}

#[test]
fn an_instant_restore_nominates_the_rows_of_its_base() {
    let (mut source, target) = (Indexed::new(vec![index(NUMBER)]), Indexed::new(vec![index(NUMBER)]));
    let remote = attach(&mut source, &target);
    let check = || {
        for limit_keys in [3, u32::MAX] {
            let command = NominateCommand { limit_keys, ..query(NUMBER, between(int(0), int(150), true)) };
            assert_eq!(target.find(command), sorted((0..=150).map(|number| candidate(number, 0))));
        }
    };

    let (found, cost) = target.pages(equals(NUMBER, int(77)));
    assert_eq!((found, cost.rows, target.unindexed_bytes()), (vec![candidate(77, 0)], 1, 0));
    check();

    source.files("idx").iter().for_each(|path| source.flip(path, 40));
    check();
    assert!(target.unindexed_bytes() > 0);

    remote.index_files.lock().clear();
    check();
    assert_eq!(target.unindexed_bytes(), source.node.store.status().sstable_bytes);
}

#[test]
fn a_view_of_a_base_opens_only_the_sstables_without_an_intact_index_file() {
    let [mut source, target] = [(); 2].map(|()| {
        let mut indexed = Indexed::new(Vec::new());
        views::declare(&mut indexed);
        indexed
    });
    let remote = attach(&mut source, &target);
    views::assert_finds(&target, ROWS);
    assert!(remote.opened.lock().is_empty());

    // The first two are those of one SSTable.
    for path in &source.files("idx")[..2] {
        let file = source.node.vfs.open(path).unwrap();
        file.write_at(&vec![0; file.len().unwrap() as usize], 0).unwrap();
    }
    views::assert_finds(&target, ROWS);
    assert_eq!(remote.opened.lock().len(), 1);
}

#[test]
fn a_pinned_index_file_outlives_a_compaction_and_a_damaged_one_is_left_out() {
    let mut indexed = Indexed::new(vec![index(NUMBER)]);
    for start in [0, 20] {
        indexed.fill(start..start + 20);
        indexed.node.flush();
    }
    // The hashes of these two files are forgotten, and that of the third is known.
    let mut indexed = indexed.restart();
    indexed.flip(&indexed.files("idx")[0], 40);
    indexed.fill(40..60);
    indexed.node.flush();
    let (store, mut pinned) = (&indexed.node.store, PinnedIndexes::default());
    pinned.add_live(store);
    indexed.node.compact();

    let metas = Vec::from_iter(pinned.files().iter().filter_map(|(_, file)| file.meta().unwrap()));
    assert_eq!(metas.len(), 2);
    for meta in &metas {
        let bytes = store.open_sealed(meta.id).unwrap().unwrap().map(0, meta.bytes as usize).unwrap();
        assert_eq!(Sha256::of(&bytes), meta.hash);
    }
    drop(pinned);
    assert!(store.open_sealed(metas[0].id).unwrap().is_none());
}
