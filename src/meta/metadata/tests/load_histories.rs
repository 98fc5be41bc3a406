//! Random histories of restores, rewinds and undos, compared with the lists that releases keep and store.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::proptest;
use proptest::sample::select;
use trefoil_model::codec::varint::put_bytes;
use trefoil_model::{DropTable, NodeId, Stamp, TableId, TruncateTable};
use uuid::Uuid;

use super::at;
use super::loads::{cluster, restore, rewind, undo};
use crate::metadata::{
    Applied, CatchUp, ClusterState, Entry, Level, Restore, RestoreBegun, RewindPhase, TopologyChange, apply,
};

/// The lists of a stored state, under the rules of release 48f3a47e.
#[derive(Debug, Clone, PartialEq, Default)]
struct Released {
    restores: BTreeMap<Uuid, Restore>,
    catch_ups: BTreeMap<Uuid, CatchUp>,
    undos: BTreeMap<Uuid, bool>,
    instants: BTreeSet<Uuid>,
    rewinds: BTreeMap<Uuid, RewindPhase>,
}

impl Released {
    /// Applies an entry about load `id` and `node` that was not refused. Only the ring and schema of `state` are read.
    fn apply(&mut self, state: &ClusterState, entry: &Entry, id: Uuid, node: NodeId) {
        let pending: BTreeSet<NodeId> = state.ring().data_nodes().map(|node| node.id).collect();
        let mut tables = BTreeSet::from([TableId(id)]);
        let is_running = self.restores.contains_key(&id) || self.catch_ups.contains_key(&id);
        let first = self.restores.get(&id).map(|known| CatchUp {
            plan: known.plan.clone(),
            tables: known.tables.clone(),
            pending: pending.clone(),
        });
        let progress = self.catch_ups.get(&id).cloned().or(first);
        let keyspaces = BTreeSet::new();

        match entry {
            Entry::RestoreBegun { begun: RestoreBegun { plan, .. }, .. } if !is_running => {
                self.restores.insert(id, Restore { plan: plan.clone(), tables, keyspaces });
            }
            Entry::RewindBegun { plan, .. } if !is_running && !self.rewinds.contains_key(&id) => {
                self.restores.insert(id, Restore { plan: plan.clone(), tables, keyspaces });
                self.rewinds.insert(id, RewindPhase::Loading);
            }
            Entry::UndoBegun(undo) if !is_running => {
                tables.extend(undo.merges.keys());
                self.catch_ups.insert(id, CatchUp { plan: undo.restore.plan.clone(), tables, pending });
                self.undos.insert(id, false);
            }
            Entry::RestoreOpened(_) if self.restores.contains_key(&id) => {
                self.leave_closed(id, RewindPhase::Complete);
                self.catch_ups.insert(id, progress.unwrap());
                self.instants.insert(id);
            }
            Entry::RestoreSwitched { plan, .. } => self.catch_ups.get_mut(&id).unwrap().plan = plan.clone(),
            Entry::RestoreGivenUp(_) => {
                self.leave_closed(id, RewindPhase::Cancelled);
                self.undos.entry(id).and_modify(|is_cancelled| *is_cancelled = true);
            }
            Entry::Restored(whole) if *whole == id => {
                self.leave_closed(id, RewindPhase::Complete);
                self.catch_ups.remove(&id);
            }
            Entry::Restored(_) => {
                if let Some(mut progress) = progress
                    && progress.pending.remove(&node)
                {
                    if state.needed_for_quorum(&progress.tables, &progress.pending).is_empty() {
                        self.leave_closed(id, RewindPhase::Complete);
                    }
                    self.catch_ups.insert(id, progress);
                }
            }
            Entry::Withdrawn { .. } if state.ring().is_member(node) => self.repeat_undos(node),
            // Node 1 inherits the vnodes of node 5.
            Entry::Topology(_) if state.ring().is_member(NodeId(5)) => {
                for catch_up in self.catch_ups.values_mut() {
                    catch_up.pending.remove(&NodeId(5));
                }
                self.forget_finished(state);
                self.repeat_undos(NodeId(1));
            }
            _ => {}
        }
    }

    fn leave_closed(&mut self, id: Uuid, outcome: RewindPhase) {
        if self.restores.remove(&id).is_some() {
            self.rewinds.entry(id).and_modify(|phase| *phase = outcome);
        }
    }

    fn repeat_undos(&mut self, node: NodeId) {
        for (id, _) in self.undos.iter().filter(|(_, is_cancelled)| !**is_cancelled) {
            self.catch_ups.get_mut(id).unwrap().pending.insert(node);
        }
    }

    fn forget_finished(&mut self, state: &ClusterState) {
        self.catch_ups.retain(|_, catch_up| {
            catch_up.tables.retain(|table| state.schema().table(*table).is_some());
            !catch_up.tables.is_empty() && !catch_up.pending.is_empty()
        });
        self.undos.retain(|id, _| self.catch_ups.contains_key(id));
        self.instants.retain(|id| self.catch_ups.contains_key(id));
    }

    fn check_accessors(&self, state: &ClusterState, node: NodeId) {
        let open = self.catch_ups.iter().filter(|(id, _)| !self.restores.contains_key(id));
        let open: BTreeMap<Uuid, &CatchUp> = open.map(|(id, catch_up)| (*id, catch_up)).collect();
        assert_eq!(state.loads().closed(), &self.restores);
        assert_eq!(Vec::from_iter(state.loads().catch_ups()), Vec::from_iter(open.clone()));

        for id in (0..LOADS).map(load_id) {
            assert_eq!(state.loads().catch_up(id), open.get(&id).copied());
            assert_eq!(state.loads().is_undo(id), self.undos.contains_key(&id));
            assert_eq!(state.loads().is_undo_cancelled(id), self.undos.get(&id) == Some(&true));
            assert_eq!(state.loads().is_instant(id), self.instants.contains(&id));
            assert_eq!(state.rewinds().get(id).map(|(_, phase)| phase), self.rewinds.get(&id));
            let has_loaded = self.catch_ups.get(&id).is_some_and(|catch_up| !catch_up.pending.contains(&node));
            assert_eq!(state.loads().has_loaded(id, node), has_loaded);
        }

        let loading = state.loading_tables();
        for table in state.schema().tables().map(|table| table.id) {
            let closed = self.restores.iter().find(|(_, known)| known.tables.contains(&table)).map(|(id, _)| *id);
            let found = open.iter().find(|(_, catch_up)| catch_up.tables.contains(&table));
            let is_undo = found.is_some_and(|(id, _)| self.undos.contains_key(id));
            let is_instant = found.is_some_and(|(id, _)| self.instants.contains(id));
            let is_behind = !is_undo && found.is_some_and(|(_, catch_up)| catch_up.pending.contains(&node));
            let lacks_quorum =
                found.is_some_and(|(_, it)| !state.needed_for_quorum(&it.tables, &it.pending).is_empty());
            let gate = if found.is_some() { Stamp(i64::MAX) } else { state.purge_gate(table) };

            assert_eq!(state.loads().restore_of(table), closed);
            assert_eq!(state.loads().is_hydrating(table), is_instant);
            assert_eq!(state.loads().is_catching_up(node, table), is_behind);
            assert_eq!(state.loads().tables_to_catch_up(node).any(|other| other == table), is_behind);
            assert_eq!(loading.contains(&table), closed.is_some() || ((is_undo || is_instant) && lacks_quorum));
            assert_eq!(state.purge_rule(table).0, gate);
        }
    }

    /// Encodes the lists as `docs/formats.md` describes them. Every number fits in one byte.
    fn check_bytes(&self, bytes: &[u8]) {
        let has = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
        let head = |id: &Uuid, plan: &[u8], tables: &BTreeSet<TableId>| {
            let mut out = id.as_bytes().to_vec();
            put_bytes(&mut out, plan);
            out.push(tables.len() as u8);
            out.extend(tables.iter().flat_map(|table| table.0.into_bytes()));
            out
        };

        let mut lists = vec![self.restores.len() as u8];
        for (id, restore) in &self.restores {
            lists.extend(head(id, &restore.plan, &restore.tables));
            lists.push(0);
        }
        if !self.catch_ups.is_empty() {
            // The empty list of compared vnodes lies in between.
            lists.extend([0, self.catch_ups.len() as u8]);
        }
        for (id, catch_up) in &self.catch_ups {
            lists.extend(head(id, &catch_up.plan, &catch_up.tables));
            lists.push(catch_up.pending.len() as u8);
            lists.extend(catch_up.pending.iter().map(|node| node.0 as u8));
        }
        assert!(has(&lists));

        let mut undos = vec![19, 1 + 17 * self.undos.len() as u8, self.undos.len() as u8];
        for (id, is_cancelled) in &self.undos {
            undos.extend(id.into_bytes());
            undos.push(u8::from(*is_cancelled));
        }
        assert!(self.undos.is_empty() || has(&undos));

        let mut instants = vec![27, 1 + 16 * self.instants.len() as u8, self.instants.len() as u8];
        instants.extend(self.instants.iter().flat_map(|id| id.into_bytes()));
        assert!(self.instants.is_empty() || has(&instants));
    }
}

/// The loads of one history. Few, so that entries are often late or repeated.
const LOADS: u8 = 4;

/// Far apart, because the task IDs of an undo vary in the low bits.
fn load_id(number: u8) -> Uuid {
    Uuid::from_u128(u128::from(number + 1) << 32)
}

/// `None` if no table is left.
fn entry(state: &ClusterState, action: u8, id: Uuid, node: NodeId) -> Option<Entry> {
    let tables: Vec<_> = state.schema().tables().filter(|table| !table.is_staged()).collect();
    let table = *tables.iter().cycle().nth(node.0 as usize)?;
    let (keyspace, name) = ("ks".to_owned(), table.name.clone());
    let ring = state.ring();

    Some(match action {
        0 | 1 => Entry::from(restore(id, table)),
        2 | 3 => rewind(id, table),
        4 | 5 => undo(restore(id, table), Some(table)),
        6 | 7 => Entry::RestoreOpened(id),
        8 => Entry::RestoreSwitched { restore: id, plan: name.into() },
        9 => Entry::RestoreGivenUp(id),
        10 => Entry::Restored(id),
        11 => Entry::DropTable(DropTable { keyspace, name, if_exists: false }),
        12 => {
            let id = TableId(Uuid::from_u128(state.epoch().index.into()));
            Entry::TruncateTable { id, table: TruncateTable { keyspace, name } }
        }
        13 => Entry::Withdrawn { node, vnodes: ring.vnodes().map(|vnode| (vnode, ring.placement(vnode))).collect() },
        14 => Entry::Topology(TopologyChange::Remove { node: NodeId(5), spare: None }),
        _ => state.task_finished(id, node),
    })
}

proptest! {
    #[test]
    fn loads_keep_the_bytes_verdicts_and_accessors_of_releases(
        level in select(vec![Level::ONE, Level::TWO, Level::THREE, Level::THREE, Level::FOUR]),
        steps in vec((0..32_u8, 0..LOADS, 1..=5_u32), 0..120),
    ) {
        let mut state = cluster(level);
        let mut released = Released::default();
        for (action, load, node) in steps {
            let (id, node) = (load_id(load), NodeId(node));
            let Some(entry) = entry(&state, action, id, node) else { break };
            let (next, verdict) = apply(&state, at(state.epoch().index + 1), &entry);

            let before = released.clone();
            if verdict.is_ok() {
                released.apply(&state, &entry, id, node);
                released.forget_finished(&next);
            }
            let expected = if released == before { Applied::AlreadySo } else { Applied::Changed };
            match entry {
                Entry::Restored(_) | Entry::RestoreGivenUp(_) => assert_eq!(verdict, Ok(expected)),
                Entry::RestoreOpened(_) if level >= Level::THREE => assert_eq!(verdict, Ok(expected)),
                Entry::RestoreSwitched { .. } => {
                    assert_eq!(verdict.ok(), before.instants.contains(&id).then_some(expected));
                }
                _ => {}
            }

            let bytes = next.encode();
            released.check_bytes(&bytes);
            released.check_accessors(&next, node);
            assert_eq!(ClusterState::decode(bytes.into()).unwrap(), next);
            state = next;
        }
    }
}
