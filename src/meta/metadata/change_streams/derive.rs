//! Derives the change streams from two successive cluster states, whatever the entry between them was.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::{KeyspaceId, NodeId, Stamp, Table, TableId, Vnode};
use uuid::Uuid;

use super::{ChangeStream, ChangeStreams, FormerRetention, Resets, Round, UNCONFIRMED, count_reread, losses};
use crate::metadata::{ClusterState, Level};

/// The maximum number of former retentions per stream. Beyond it, the shortest one takes over the period of the next.
const FORMER_RETENTIONS_MAX: usize = 8;

/// Brings the streams and the change logs of `after` up to date.
pub(in crate::metadata) fn update(before: &ClusterState, after: &mut ClusterState) {
    if after.change_streams.last_number == 0 && after.schema().tables().all(|table| table.options.changes_kept_s() == 0)
    {
        return;
    }

    let streams = Step::new(before, after).streams();
    if streams != *after.change_streams {
        after.change_streams = Arc::new(streams);
        after.schema.internal = after.schema.derive_internal_tables(after.level, &after.change_streams);
    }
    losses::update(before, after);
}

/// The difference that one entry has made.
struct Step<'a> {
    before: &'a ClusterState,
    after: &'a ClusterState,
    /// The vnodes with a new placement version.
    replaced: Vec<Vnode>,
    /// Whether some node has lost or given up a vnode. It may have passed on mutation IDs without change rows to nodes
    /// that had confirmed already, and can no longer answer for them.
    has_holder_left: bool,
    /// The tables whose load has just reached a quorum.
    loaded_by_quorum: BTreeSet<TableId>,
    /// The holders of each keyspace, once they are needed.
    holders: BTreeMap<KeyspaceId, BTreeSet<NodeId>>,
}

impl<'a> Step<'a> {
    fn new(before: &'a ClusterState, after: &'a ClusterState) -> Step<'a> {
        let old = &before.ring;
        let new = &after.ring;
        let replaced: Vec<Vnode> = new.vnodes().filter(|it| old.placement(*it) != new.placement(*it)).collect();
        let has_holder_left = old.members().any(|node| !new.is_member(node.id))
            || replaced.iter().any(|vnode| !after.topology.is_clean(&after.ring, *vnode))
            || replaced.iter().any(|vnode| old.phase(*vnode).is_moving() && !new.phase(*vnode).is_moving());

        let loaded_by_quorum = if before.loads.undos().next().is_some() {
            &before.loading_tables() - &after.loading_tables()
        } else {
            BTreeSet::new()
        };
        Step { before, after, replaced, has_holder_left, loaded_by_quorum, holders: BTreeMap::new() }
    }

    fn streams(mut self) -> ChangeStreams {
        let after = self.after;
        let mut next = ChangeStreams { last_number: after.change_streams.last_number, ..ChangeStreams::default() };

        for table in after.schema().tables() {
            let lineage = self.lineage(table);
            if table.options.changes_kept_s() == 0 {
                next.ended.extend(lineage.map(|lineage| (table.id, lineage)));
                continue;
            }

            let mut stream = match after.change_streams().get(table.id) {
                Some(stream) => self.continued(table, stream.clone()),
                None => {
                    next.last_number = next.last_number.saturating_add(1);
                    self.started(table, next.last_number)
                }
            };
            stream.lineage = lineage.unwrap_or(table.id.0);
            stream.is_closed = !after.loads.may_write(table.id);
            self.update_round(&mut stream);
            next.streams.insert(table.id, stream);
        }

        if !next.streams.is_empty() {
            next.losses = self.losses();
        }
        next
    }

    /// The lineage of the table that had this name before. Only TRUNCATE and a rewind pass a name on in one entry.
    fn lineage(&self, table: &Table) -> Option<Uuid> {
        let keyspace = self.before.schema().keyspace(table.keyspace)?;
        let id = self.before.schema().table_named(&keyspace.name, &table.name)?.id;

        let running = self.before.change_streams().get(id).map(ChangeStream::lineage);
        running.or_else(|| self.before.change_streams.ended.get(&id).copied())
    }

    fn started(&self, table: &Table, number: u32) -> ChangeStream {
        ChangeStream {
            keyspace: table.keyspace,
            number,
            lineage: table.id.0,
            kept_s: table.options.changes_kept_s(),
            former: Vec::new(),
            // No replica takes a write for a new table ID before it knows the option.
            is_pending: self.before.schema.tables.contains_key(&table.id),
            is_closed: false,
            round: None,
            resets: Resets::default(),
            healed: BTreeMap::new(),
            healing: BTreeMap::new(),
        }
    }

    fn continued(&self, table: &Table, mut stream: ChangeStream) -> ChangeStream {
        set_retention(&mut stream, table.options.changes_kept_s());

        let before = self.before;
        let after = self.after;
        let id = table.id;
        let has_load_ended = !before.loads.is_settled(id) && after.loads.is_settled(id);
        // An undo does not end while a node is down.
        let has_undo_quorum = before.loads.is_under_undo(id) && self.loaded_by_quorum.contains(&id);
        count(&mut stream.resets.loaded, has_load_ended || has_undo_quorum);

        let old = before.schema().table(id).filter(|old| old.version != table.version);
        let has_lost_column = old.is_some_and(|old| old.columns.iter().any(|it| table.column_by_id(it.id).is_none()));
        count(&mut stream.resets.column_dropped, has_lost_column);

        // Also if the merge copied nothing: a consumer may hold a tombstone that all replicas had purged.
        let is_merged = before.suspensions().suspended(id).is_some() && after.suspensions().suspended(id).is_none();
        // The cursors and recorded changed rows of level 4 do not suffice for rereads.
        let is_in_doubt = after.suspensions().suspended(id).is_some() || !stream.healing.is_empty();
        let is_upgraded_in_doubt = before.level < Level::FIVE && after.level >= Level::FIVE && is_in_doubt;
        if is_upgraded_in_doubt || self.has_seeded(table.keyspace) {
            count(&mut stream.resets.gap, true);
        } else if is_merged {
            count_reread(&mut stream.resets.gap, after.level);
        }

        stream.end_abandoned_healing(after);
        stream
    }

    /// Whether a plan that loaded replicas from a backup has ended or was reversed. They have mutation IDs without
    /// change rows, and may pass them on to any region. After the plan's barriers, every holder has those IDs.
    fn has_seeded(&self, keyspace: KeyspaceId) -> bool {
        let is_over = self.after.topology().plan().is_none_or(|plan| plan.is_reversed);
        let Some(plan) = self.before.topology().plan().filter(|_| is_over) else { return false };
        let Some(factors) = self.after.schema().keyspace(keyspace).map(|it| &it.replication) else { return false };
        plan.seeded.iter().any(|region| factors.is_empty() || factors.contains_key(region))
    }

    fn update_round(&mut self, stream: &mut ChangeStream) {
        if !stream.needs_confirmations() {
            stream.round = None;
        } else if self.has_holder_left || stream.round.as_ref().is_none_or(|round| round.awaited.is_empty()) {
            let after = self.after;
            let keyspace = stream.keyspace;
            let awaited = self.holders.entry(keyspace).or_insert_with(|| holders(after, keyspace)).clone();
            stream.round = Some(Round { since: after.epoch, at: Stamp::default(), awaited });
        }
    }

    /// The updated loss counts per vnode. A further loss before any audit has ended is not counted, because one
    /// snapshot covers both.
    fn losses(&self) -> BTreeMap<Vnode, u64> {
        let keyspaces: BTreeSet<KeyspaceId> = self.before.change_streams().iter().map(|(_, it)| it.keyspace).collect();
        let mut losses = self.after.change_streams.losses.clone();
        if self.after.level >= Level::FIVE {
            return losses;
        }

        for vnode in &self.replaced {
            let mut slices = keyspaces.iter().map(|keyspace| (*keyspace, *vnode));
            if slices.any(|slice| self.before.ids_imply_data(slice) && !self.after.ids_imply_data(slice)) {
                count(losses.entry(*vnode).or_default(), true);
            }
        }
        losses
    }
}

/// A lower retention counts at once. A higher one needs a new round of confirmations.
fn set_retention(stream: &mut ChangeStream, kept_s: u32) {
    if kept_s > stream.kept_s {
        stream.former.push(FormerRetention { kept_s: stream.kept_s, until: UNCONFIRMED });
        stream.round = None;
    }
    stream.kept_s = kept_s;
    stream.former.retain(|former| former.kept_s < kept_s);

    if stream.former.len() > FORMER_RETENTIONS_MAX {
        let second = stream.former.remove(1);
        stream.former[0].until = stream.former[0].until.max(second.until);
    }
}

fn count(counter: &mut u64, has_happened: bool) {
    *counter = counter.saturating_add(u64::from(has_happened));
}

/// The members that hold any vnode of a keyspace. A node that becomes a holder later knows this state by then.
fn holders(state: &ClusterState, keyspace: KeyspaceId) -> BTreeSet<NodeId> {
    let mut holders = BTreeSet::new();
    let Some(keyspace) = state.schema().keyspace(keyspace) else { return holders };

    for vnode in state.ring.vnodes() {
        holders.extend(state.ring.holders_of(keyspace, vnode).replicas.nodes.iter().map(|replica| replica.node));
    }
    holders.retain(|node| state.ring.is_member(*node));
    holders
}
