//! Remembers when each vnode of a change log last got a change, so that an idle poll visits no vnode.
//!
//! **Invariant:** an arrival is counted under the lock that receives its mutation ID, and so before it is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::{Error, KeyspaceId, Result, TableId, Vnode};

use crate::commitlog::Position;
use crate::received::Slice;
use crate::store::Store;
use crate::store::tables::memory::Tables;

/// The arrivals of changes since the store was opened, numbered from 1.
#[derive(Debug, Default)]
pub(in crate::store) struct Arrivals {
    count: u64,
    /// By change log, with the end of the last record.
    derived: BTreeMap<TableId, (Latest, Position)>,
    /// IDs without records may belong to any table of their keyspace.
    adopted: BTreeMap<KeyspaceId, Latest>,
}

/// The numbers of the latest arrivals.
#[derive(Debug, Default)]
struct Latest {
    of_all: u64,
    by_vnode: BTreeMap<Vnode, u64>,
}

impl Latest {
    fn set(&mut self, vnode: Vnode, number: u64) {
        self.of_all = number;
        self.by_vnode.insert(vnode, number);
    }
}

impl Arrivals {
    pub(in crate::store) fn on_derived(&mut self, log: TableId, vnode: Vnode, end: Position) {
        self.count += 1;
        let (latest, last_end) = self.derived.entry(log).or_default();
        latest.set(vnode, self.count);
        *last_end = end;
    }

    pub(in crate::store) fn on_adopted(&mut self, (keyspace, vnode): Slice) {
        self.count += 1;
        self.adopted.entry(keyspace).or_default().set(vnode, self.count);
    }

    /// Forgets the change logs and keyspaces that are gone.
    pub(in crate::store) fn retain(&mut self, tables: &Tables) {
        let keyspaces: BTreeSet<KeyspaceId> = tables.keys().filter_map(|id| id.internal_keyspace()).collect();
        self.derived.retain(|log, _| tables.contains_key(log));
        self.adopted.retain(|keyspace, _| keyspaces.contains(keyspace));
    }
}

/// The state of one change log at one moment.
pub struct Activity {
    /// The keyspace of the change log.
    pub keyspace: KeyspaceId,
    /// Identifies the moment, until the store is opened again.
    pub count: u64,
    /// The vnodes that may have got changes after the earlier moment, ascending; `None` without such a moment.
    pub changed: Option<Vec<Vnode>>,
    /// Whether some changes enter the received sets only with the next sync.
    pub needs_sync: bool,
}

impl Activity {
    /// `since` is an earlier [`Activity::count`].
    pub fn of(store: &Store, log: TableId, since: Option<u64>) -> Result<Activity> {
        let keyspace = log.internal_keyspace().ok_or(Error::UnknownTable { table: log })?;

        let ids = store.memory.mutation_ids.lock();
        let count = ids.arrivals.count;
        let derived = ids.arrivals.derived.get(&log);
        let needs_sync = derived.is_some_and(|(_, end)| *end > ids.synced());
        let mut changed = since.filter(|since| *since <= count).map(|since| {
            let all = derived.map(|(latest, _)| latest).into_iter().chain(ids.arrivals.adopted.get(&keyspace));
            let vnodes = all.filter(|latest| latest.of_all > since).flat_map(|latest| &latest.by_vnode);
            vnodes.filter(|(_, number)| **number > since).map(|(vnode, _)| *vnode).collect::<Vec<Vnode>>()
        });
        drop(ids);

        // Last, because the arrivals of a change log are forgotten when it ends.
        if !log.is_change_log() || !store.is_open(log) {
            return Err(Error::UnknownTable { table: log });
        }

        if let Some(changed) = &mut changed {
            changed.sort();
            changed.dedup();
        }
        Ok(Activity { keyspace, count, changed, needs_sync })
    }
}
