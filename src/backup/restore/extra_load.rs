//! Loads mutations that are not part of a restore's point in time: parts of open batches, and salvaged writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Result, Stamp, TableId, TokenRange, Vnode, VnodeBits};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::store::Store;

use super::adapter::Adapter;
use super::copies::holds_token;
use super::replay::{MEMORY_BYTES, expected_of, load_memtable};
use super::task::Owned;

/// Buffers mutations for one node's restored tables. Loading one twice changes nothing.
pub struct ExtraLoad<'a> {
    store: &'a Store,
    bits: VnodeBits,
    /// The restored tables, by their IDs in the backup.
    tables: BTreeMap<TableId, Table<'a>>,
    /// The tables of which only some tokens are loaded.
    only: Option<&'a BTreeMap<TableId, Vec<TokenRange>>>,
    buffered_bytes: u64,
    loaded_bytes: u64,
}

struct Table<'a> {
    id: TableId,
    vnodes: &'a [Vnode],
    adapter: Adapter,
    memtable: Arc<Memtable>,
    stamps: Option<(Stamp, Stamp)>,
}

impl<'a> ExtraLoad<'a> {
    /// `tables` has each table's ID in the backup and here, in the order of `owned`.
    pub fn new(store: &'a Store, tables: &[(TableId, TableId)], owned: &'a Owned) -> ExtraLoad<'a> {
        let tables = tables.iter().zip(&owned.vnodes).map(|(&(source, id), vnodes)| {
            let adapter = Adapter::default();
            let memtable = Arc::default();
            (source, Table { id, vnodes: vnodes.as_slice(), adapter, memtable, stamps: None })
        });
        ExtraLoad {
            store,
            bits: owned.bits,
            tables: tables.collect_map(),
            only: None,
            buffered_bytes: 0,
            loaded_bytes: 0,
        }
    }

    /// Restricts some tables, by their IDs in the backup, to ascending ranges of tokens.
    #[must_use]
    pub fn within(self, only: &'a BTreeMap<TableId, Vec<TokenRange>>) -> ExtraLoad<'a> {
        ExtraLoad { only: Some(only), ..self }
    }

    /// Adapts some tables, by their IDs in the backup.
    #[must_use]
    pub fn adapting(mut self, adapters: &BTreeMap<TableId, Adapter>) -> ExtraLoad<'a> {
        for (source, table) in &mut self.tables {
            table.adapter = adapters.get(source).cloned().unwrap_or_default();
        }
        self
    }

    /// Buffers a mutation, unless its table is not restored or its vnode is not this node's. May flush.
    pub(super) fn add(&mut self, mutation: &MutationView<'_>, stamp: Stamp) -> Result<()> {
        let Some(table) = self.tables.get_mut(&mutation.table) else { return Ok(()) };
        let token = mutation.token();
        let is_outside = self.only.and_then(|only| only.get(&mutation.table)).is_some_and(|it| !holds_token(it, token));
        if is_outside || table.vnodes.binary_search(&self.bits.vnode(token)).is_err() {
            return Ok(());
        }

        let before = table.memtable.bytes();
        table.memtable.insert(token, mutation)?;
        self.buffered_bytes = (self.buffered_bytes + table.memtable.bytes()).saturating_sub(before);
        let (least, greatest) = table.stamps.unwrap_or((stamp, stamp));
        table.stamps = Some((least.min(stamp), greatest.max(stamp)));

        if self.buffered_bytes >= MEMORY_BYTES { self.flush() } else { Ok(()) }
    }

    /// Loads all buffered mutations into the store.
    pub fn flush(&mut self) -> Result<()> {
        for table in self.tables.values_mut() {
            let Some(stamps) = table.stamps.take() else { continue };
            let memtable = std::mem::take(&mut table.memtable);
            self.loaded_bytes +=
                load_memtable(self.store, table.id, &memtable, &table.adapter, &expected_of(&memtable, stamps))?;
        }
        self.buffered_bytes = 0;
        Ok(())
    }

    /// The bytes of the SSTables that were loaded since the last call.
    pub fn take_loaded_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.loaded_bytes)
    }
}
