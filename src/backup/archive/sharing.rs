//! Decides which SSTables a node leaves out of a backup, because another replica in its region uploads the same data.
//!
//! The *supplier* of a keyspace vnode in a region is the holder in its first zone, by name. The others *borrow*. If a
//! move gives that zone two holders, the one with the lower ID supplies.
//!
//! ```text
//!   every node   marks its log position and its clock
//!   supplier     waits until its reconciled watermark has passed all marks ─► snapshot ─► part, with its watermarks
//!   borrower     waits for that part ─► snapshot ─► uploads what it cannot borrow ─► part, with its log from the mark
//! ```
//!
//! Every mutation before a mark is then in the supplier's SSTables, and every later one that the borrower has is in its
//! own log. Restored data, and tombstones that backdated writes need, have no mutation IDs; their tables are not
//! borrowed.
//!
//! A new replica in Joint has also copied SSTables, which are in no log and may be later than its mark. But a watermark
//! beyond that mark rests on reports that all old and new replicas sent in Joint, and the supplier has every mutation
//! that they list. The mark thus serves as the barrier of the move (decision 0158). In Learn, nothing is shared.
//!
//! **Invariant:** a node omits data only on the evidence of a part that is in the bucket. The waits merely make that
//! likely, so they may end at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Phase;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{KeyspaceId, NodeId, Result, Stamp, TableId, Vnode};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::Slice;
use trefoil_storage::snapshot::Snapshot;
use trefoil_storage::sstable::SstableMeta;
use trefoil_storage::store::Store;

use crate::objects::formats::sections::PartSections;
use crate::objects::formats::sharing::{Sharing, Watermarks};
use crate::objects::{Holding, Part, Scope, StoredFile};

/// A node's log position and clock at the time it learned of a backup.
pub struct Mark {
    /// No record before the mark has a later HLC timestamp, and the node had closed none that late.
    pub stamp: Stamp,
    position: Position,
    made_at_us: i64,
    state: Arc<ClusterState>,
    /// The vnodes that this node supplies to another replica.
    supplies: Vec<Slice>,
    /// The vnodes that this node may borrow, each with its supplier.
    borrows: BTreeMap<Slice, NodeId>,
}

/// The SSTables that a node uploads, and the borrowed ones that its part also lists.
#[derive(Clone)]
pub struct Share {
    /// The snapshot without the omitted SSTables. If any vnode is borrowed, it has the mark's position and time.
    pub snapshot: Arc<Snapshot>,
    borrowed: Vec<StoredFile>,
    highest: Stamp,
}

impl Mark {
    /// Marks the log of `node`. `clock` returns a new HLC timestamp.
    pub fn take(
        node: NodeId,
        store: &Store,
        state: Arc<ClusterState>,
        scope: Scope,
        wall_us: i64,
        clock: impl FnOnce() -> Stamp,
    ) -> Mark {
        let position = store.replication_log().inserted_position();
        let stamp = store.last_stamp().max(clock());

        let ring = state.ring();
        let mut supplies = Vec::new();
        let mut borrows = BTreeMap::new();
        let in_scope: BTreeSet<KeyspaceId> = scope.keyspaces(&state).map(|keyspace| keyspace.id).collect();
        let held = Holding::of(node, &state);
        // A learner holds the watermark back, and a new region loads a part's own SSTables. In a vnode that is
        // uncompared or has a conflict, equal mutation IDs do not imply equal data.
        let is_steady = |slice: &Slice| {
            let has_conflict = state.repairs().conflicts().in_slice(&state, *slice).next().is_some();
            ring.phase(slice.1) != Phase::Learn && state.ids_imply_data(*slice) && !has_conflict
        };

        for slice in held.slices().filter(|slice| in_scope.contains(&slice.0) && is_steady(slice)) {
            let mut local = holders(&state, slice);
            local.retain(|other| ring.region_of(*other) == ring.region_of(node));
            match local.iter().copied().min_by_key(|other| ring.node(*other).map(|it| (&it.zone, it.id))) {
                Some(supplier) if supplier != node => borrows.extend([(slice, supplier)]),
                _ if local.len() > 1 => supplies.push(slice),
                _ => {}
            }
        }

        Mark { stamp, position, made_at_us: wall_us, state, supplies, borrows }
    }

    /// The nodes whose parts this one waits for. They precede it by zone and ID, so no two wait for each other.
    pub fn suppliers(&self) -> BTreeSet<NodeId> {
        self.borrows.values().copied().collect()
    }

    /// Whether a snapshot taken now supplies all that it can. `through` is the latest mark, once all nodes have one.
    /// The watermark of a vnode with an `absent` replica is not waited for.
    pub fn can_supply(
        &self,
        through: Option<Stamp>,
        absent: &BTreeSet<NodeId>,
        reconciled: impl Fn(Slice) -> Stamp,
    ) -> bool {
        let is_stalled = |slice: Slice| holders(&self.state, slice).iter().any(|node| absent.contains(node));
        let is_ready = |slice: Slice| through.is_some_and(|at| reconciled(slice) >= at || is_stalled(slice));
        self.supplies.iter().all(|slice| is_ready(*slice))
    }

    /// Reads the reconciled watermarks of the vnodes that this node supplies. Call it before the snapshot.
    pub fn before_snapshot(&self, reconciled: impl Fn(Slice) -> Stamp) -> Vec<(Slice, Stamp)> {
        self.supplies.iter().map(|slice| (*slice, reconciled(*slice))).collect()
    }

    /// Divides a `snapshot`, which was taken in `state` and has the token bounds in `sections`, and records the result
    /// there. `before` is from [`Mark::before_snapshot`], `purged` returns the present purge watermarks, and `parts`
    /// are those of the suppliers that the bucket has.
    pub fn share(
        &self,
        snapshot: &Snapshot,
        state: &ClusterState,
        before: Vec<(Slice, Stamp)>,
        purged: impl Fn(Slice) -> Stamp,
        parts: &[Part],
        sections: &mut PartSections,
    ) -> Result<Share> {
        let mut sharing = Sharing::default();
        for (slice, reconciled) in before {
            let watermarks = Watermarks { reconciled, purged: purged(slice) };
            if watermarks.purged <= reconciled && self.has_same_placement(state, slice.1) {
                sharing.supplied.insert(slice, watermarks);
            }
        }

        for part in parts {
            self.borrow(state, part, &mut sharing)?;
        }

        let mut own = snapshot.clone();
        let mut borrowed = Vec::new();
        let mut highest = snapshot.last_stamp().unwrap_or_default();
        if !sharing.borrowed.is_empty() {
            let lent: BTreeSet<(NodeId, KeyspaceId)> =
                sharing.borrowed.iter().map(|(slice, (supplier, _))| (*supplier, slice.0)).collect();
            let keyspaces: BTreeMap<TableId, KeyspaceId> =
                snapshot.tables.iter().map(|table| (table.id, table.keyspace)).collect_map();
            let lends = |part: &Part, table: &TableId| {
                keyspaces.get(table).is_some_and(|keyspace| lent.contains(&(part.node, *keyspace)))
            };

            sharing.own_tables.extend(unsteady_tables(&self.state).into_iter().chain(unsteady_tables(state)));
            for part in parts {
                let is_listed = |id: &TableId| part.tables.binary_search_by_key(id, |table| table.id).is_ok();
                sharing.own_tables.extend(keyspaces.keys().filter(|id| lends(part, id) && !is_listed(id)));
            }
            sharing.own_tables.retain(|table| !table.is_internal());

            for part in parts {
                let offered = &part.sections;
                for file in part.files.iter().filter(|file| lends(part, &file.meta.table)) {
                    let SstableMeta { id, table, stamps, .. } = file.meta;
                    let is_own = table.is_internal() || sharing.own_tables.contains(&table);
                    if !is_own && !offered.sharing.suppliers.contains_key(&id) {
                        sharing.suppliers.insert(id, part.node);
                        sections.token_bounds.extend(offered.token_bounds.get_key_value(&id));
                        borrowed.push(file.clone());
                        highest = highest.max(stamps.1);
                    }
                }
                for (index, sstable) in &offered.index_files {
                    if sharing.suppliers.get(sstable) == Some(&part.node) {
                        sharing.suppliers.insert(*index, part.node);
                        sections.index_files.insert(*index, *sstable);
                        borrowed.extend(part.file(*index).cloned());
                    }
                }
            }

            omit(&mut own, state, &sharing, sections);
            sharing.snapshot_position = snapshot.position;
            (own.position, own.made_at_us) = (self.position, self.made_at_us);
        }

        sections.sharing = sharing;
        Ok(Share { snapshot: Arc::new(own), borrowed, highest })
    }

    /// Borrows the vnodes of which a supplier's part has everything before the mark.
    fn borrow(&self, state: &ClusterState, part: &Part, sharing: &mut Sharing) -> Result<()> {
        let theirs = ClusterState::decode(part.state.clone())?;
        sharing.own_tables.extend(unsteady_tables(&theirs));
        // The supplier's upload may have outlasted a whole restore, undo or suspension, which neither state shows.
        let has_changed = |id: &TableId| {
            theirs.schema().table(*id).is_none()
                || theirs.suspensions().suspension_count(*id) != state.suspensions().suspension_count(*id)
        };
        sharing.own_tables.extend(state.schema().stored_tables().map(|table| table.id).filter(has_changed));

        for (slice, watermarks) in &part.sections.sharing.supplied {
            let is_unmoved = self.has_same_placement(state, slice.1) && self.has_same_placement(&theirs, slice.1);
            if self.borrows.get(slice) == Some(&part.node) && is_unmoved && watermarks.reconciled >= self.stamp {
                sharing.borrowed.insert(*slice, (part.node, *watermarks));
            }
        }
        Ok(())
    }

    fn has_same_placement(&self, other: &ClusterState, vnode: Vnode) -> bool {
        other.ring().placement(vnode) == self.state.ring().placement(vnode)
    }
}

impl Share {
    /// Adds the borrowed SSTables to the part for [`Share::snapshot`].
    pub fn complete(&self, part: &mut Part) {
        part.files.extend(self.borrowed.iter().cloned());
        part.files.cold_sort_by_key(|file| file.meta.id);
        part.highest = part.highest.max(self.highest);
    }
}

fn holders(state: &ClusterState, (keyspace, vnode): Slice) -> Vec<NodeId> {
    let Some(keyspace) = state.schema().keyspace(keyspace) else { return Vec::new() };
    state.ring().holders_of(keyspace, vnode).replicas.nodes.iter().map(|replica| replica.node).collect()
}

/// The tables whose replicas may differ although they have the same mutation IDs.
fn unsteady_tables(state: &ClusterState) -> BTreeSet<TableId> {
    let mut tables: BTreeSet<TableId> = state.loads().iter().flat_map(|(_, load)| load.tables()).copied().collect();
    tables.extend(state.suspensions().suspended_tables().map(|suspended| suspended.table));
    tables
}

/// Removes the SSTables that hold only borrowed vnodes, or leftovers. One without token bounds may hold any vnode.
fn omit(snapshot: &mut Snapshot, state: &ClusterState, sharing: &Sharing, sections: &mut PartSections) {
    let held = Holding::of(snapshot.owner.node, state);
    let own: BTreeSet<Slice> = held.slices().filter(|slice| !sharing.borrowed.contains_key(slice)).collect();
    let bits = state.ring().vnode_bits();

    snapshot.files.retain(|file| {
        let is_shared = !file.table.is_internal() && !sharing.own_tables.contains(&file.table);
        let Some(table) = state.schema().table(file.table).filter(|_| is_shared) else { return true };
        let bounds = sections.token_bounds.get(&file.id).map(|(first, last)| (bits.vnode(*first), bits.vnode(*last)));
        let (first, last) = bounds.unwrap_or((Vnode(0), Vnode(u32::MAX)));
        let is_needed = own.range((table.keyspace, first)..=(table.keyspace, last)).next().is_some();
        if !is_needed {
            sections.token_bounds.remove(&file.id);
        }
        is_needed
    });
}
