//! The change streams of tables with the option `changes_kept_s`.
//!
//! ```text
//!   a new table ID with the option ─────────────────────────────────────────────────► ready
//!   ALTER TABLE turns it on ──► pending ──ChangeStreamsConfirmed, by every holder ──► ready
//! ```
//!
//! Only confirmations (`confirmations.rs`), healed vnodes (`healing.rs`) and losses without an audit have entries.
//! Everything else is derived from the states before and after each entry (`derive.rs`, and `losses.rs` at level 5).
//!
//! **Invariants:**
//!
//! - A table has a stream exactly while it has the option.
//! - A stream has one table ID and one change log for life, and its number is never reused.
//! - The [`Resets`] of a stream never decrease, except that the count of [`REREAD`] wraps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Error, KeyspaceId, NodeId, Result, Stamp, TableId, Vnode, wire_struct};
use uuid::Uuid;

use super::{Applied, ClusterState, Epoch, Level};
use crate::ring::Ring;

mod confirmations;
mod derive;
mod healing;
pub(super) mod losses;

pub(super) use confirmations::{KIND, put_entry, read_entry};
pub(super) use derive::update;

/// The end of a former retention that some holder may still use.
const UNCONFIRMED: Stamp = Stamp(i64::MAX);

/// The increment of [`Resets::gap`], from level 5 on, when only rows that replicas have recorded as changed can differ.
/// Other causes are counted in the lower bits.
pub const REREAD: u64 = 1 << 48;

/// The change stream of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeStream {
    keyspace: KeyspaceId,
    number: u32,
    lineage: Uuid,
    kept_s: u32,
    /// Earlier retentions that were shorter than `kept_s`, ascending in both fields.
    former: Vec<FormerRetention>,
    /// Whether a mutation ID without a change row may still reach a replica that lacks it.
    is_pending: bool,
    /// Whether a restore has yet to open the table.
    is_closed: bool,
    round: Option<Round>,
    /// The resets that apply to all vnodes.
    resets: Resets,
    /// How often audits have healed each vnode.
    healed: BTreeMap<Vnode, u64>,
    /// The replicas that may be writing healed rows to a vnode, each with the epoch of its latest mark.
    healing: BTreeMap<(NodeId, Vnode), Epoch>,
}

/// Counters that rise when rows may have changed without a change row. A consumer needs a new snapshot of a vnode when
/// they differ from those of its last one. They need not start at 0, and are comparable only within one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Resets {
    /// An undo or a restore has loaded rows.
    pub loaded: u64,
    /// A column was dropped.
    pub column_dropped: u64,
    /// Replicas were audited after a loss, healed by a repair job or merged after backdated writes, a region was loaded
    /// from a backup, or the metadata was recovered by force.
    pub gap: u64,
}

/// Some replica may have removed changes by this retention until `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FormerRetention {
    kept_s: u32,
    until: Stamp,
}

/// The confirmations that a pending stream, or one with a raised retention, waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Round {
    /// Only confirmations of this or later metadata count.
    since: Epoch,
    /// The latest time in any confirmation.
    at: Stamp,
    awaited: BTreeSet<NodeId>,
}

/// The change streams of all tables.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeStreams {
    /// The number of the latest stream.
    last_number: u32,
    streams: BTreeMap<TableId, ChangeStream>,
    /// The lineages of the tables whose stream was turned off.
    ended: BTreeMap<TableId, Uuid>,
    /// How often a vnode has lost mutation IDs. All streams share this.
    losses: BTreeMap<Vnode, u64>,
}

wire_struct!(ChangeStream {
    keyspace,
    number,
    lineage,
    kept_s,
    former,
    is_pending,
    is_closed,
    round,
    resets,
    healed,
    healing
});
wire_struct!(Resets { loaded, column_dropped, gap });
wire_struct!(FormerRetention { kept_s, until });
wire_struct!(Round { since, at, awaited });
wire_struct!(ChangeStreams { last_number, streams, ended, losses });

impl Resets {
    /// Whether rereading the recorded changed rows is enough to bring a consumer's copy from these counters to `later`.
    pub fn allows_rereads(self, later: Resets) -> bool {
        let of_snapshots = |resets: Resets| Resets { gap: resets.gap % REREAD, ..resets };
        of_snapshots(self) == of_snapshots(later)
    }
}

impl ChangeStream {
    /// The ID of its change log.
    pub fn log(&self) -> TableId {
        TableId::change_log(self.keyspace, self.number)
    }

    /// The keyspace of the table and its change log.
    pub fn keyspace(&self) -> KeyspaceId {
        self.keyspace
    }

    /// The stream's number, unique in the cluster and counted from 1. TRUNCATE, a rewind, and turning the option off
    /// and on all give a higher one.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Shared by the successive streams of a table. A table that is created or restored starts a new lineage.
    pub fn lineage(&self) -> Uuid {
        self.lineage
    }

    /// Whether consumers may take received sets and snapshots. A stream that is ready stays so.
    pub fn is_ready(&self) -> bool {
        !self.is_pending && !self.is_closed
    }

    /// The nodes that have yet to confirm the stream, or a raise of its retention.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.round.iter().flat_map(|round| round.awaited.iter().copied())
    }

    /// The table's `changes_kept_s`.
    pub fn kept_s(&self) -> u32 {
        self.kept_s
    }

    /// The retention that is certain for all changes from `since` on, in seconds. A raise does not count for changes
    /// that had expired before all holders confirmed it.
    pub fn kept_s_since(&self, since: Stamp) -> u32 {
        let expiry = |kept_s: u32| Stamp(since.0.saturating_add(i64::from(kept_s) * 1_000_000));
        let former = self.former.iter().filter(|former| expiry(former.kept_s) < former.until);
        former.map(|former| former.kept_s).fold(self.kept_s, u32::min)
    }

    /// The counters of one vnode. `state` is the one that this stream is from.
    pub fn resets(&self, state: &ClusterState, vnode: Vnode) -> Resets {
        // Below level 5, a loss raises `losses` and clears `audited`, so their sum rises only when its audit ends.
        let slice = (self.keyspace, vnode);
        let losses = state.change_streams.losses.get(&vnode).copied().unwrap_or(0);
        let audited = u64::from(state.level >= Level::FIVE || state.ids_imply_data(slice));

        // Above any count that a cursor has from entries that a forced recovery discarded.
        let recoveries = u64::from(state.epoch.generation) << 32;

        let healed = self.healed.get(&vnode).copied().unwrap_or(0);
        let parts = [losses, audited, recoveries, healed, state.stream_losses.gaps(slice)];
        Resets { gap: parts.into_iter().fold(self.resets.gap, u64::wrapping_add), ..self.resets }
    }

    /// The vnodes of the stream of `table` whose counter is yet to rise by [`REREAD`].
    pub fn vnodes_in_doubt(&self, state: &ClusterState, table: TableId) -> BTreeSet<Vnode> {
        if state.suspensions().suspended(table).is_some() {
            return state.ring.vnodes().collect();
        }
        self.healing.keys().map(|(_, vnode)| *vnode).chain(state.stream_losses.unaudited(self.keyspace)).collect()
    }

    /// Whether a confirmation by `node` of the metadata at `epoch` would count.
    pub fn awaits(&self, node: NodeId, epoch: Epoch) -> bool {
        self.round.as_ref().is_some_and(|round| round.since <= epoch && round.awaited.contains(&node))
    }

    fn needs_confirmations(&self) -> bool {
        self.is_pending || self.former.iter().any(|former| former.until == UNCONFIRMED)
    }
}

impl ChangeStreams {
    /// The change stream of a table that has the option `changes_kept_s`.
    pub fn get(&self, table: TableId) -> Option<&ChangeStream> {
        self.streams.get(&table)
    }

    /// All change streams, by ascending table ID. They include those of the tables that a rewind is loading.
    pub fn iter(&self) -> impl Iterator<Item = (TableId, &ChangeStream)> {
        self.streams.iter().map(|(table, stream)| (*table, stream))
    }

    /// Resets `vnodes` in all streams.
    pub(super) fn count_loss(self: &mut Arc<Self>, ring: &Ring, vnodes: &BTreeSet<Vnode>) -> Applied {
        let mut applied = Applied::AlreadySo;
        if self.streams.is_empty() {
            return applied;
        }

        let losses = &mut Arc::make_mut(self).losses;
        for vnode in vnodes.range(..Vnode(ring.vnode_bits().count())) {
            let times = losses.entry(*vnode).or_default();
            *times = times.saturating_add(1);
            applied = Applied::Changed;
        }
        applied
    }
}

/// Counts an event after which only the recorded changed rows may differ.
fn count_reread(gaps: &mut u64, level: Level) {
    *gaps = gaps.wrapping_add(if level >= Level::FIVE { REREAD } else { 1 });
}

/// Whether `id` is the change log of a stream that has ended.
pub(super) fn has_ended(state: &ClusterState, id: TableId) -> bool {
    id.change_log_number().is_some_and(|number| number <= state.change_streams.last_number)
        && !state.schema.internal.contains_key(&id)
}

/// Checks that the streams match the tables.
pub(super) fn check(state: &ClusterState) -> Result<()> {
    let ChangeStreams { last_number, streams, ended, losses } = &*state.change_streams;

    let mut numbers = BTreeSet::new();
    let are_streams_valid = streams.iter().all(|(id, stream)| {
        state.schema.tables.get(id).is_some_and(|known| known.table.keyspace == stream.keyspace)
            && stream.kept_s > 0
            && (1..=*last_number).contains(&stream.number)
            && numbers.insert(stream.number)
            && stream.round.is_some() == stream.needs_confirmations()
    });
    let are_options_equal = state
        .schema()
        .tables()
        .all(|table| table.options.changes_kept_s() == streams.get(&table.id).map_or(0, ChangeStream::kept_s));
    let is_rest_valid = ended.keys().all(|id| state.schema.tables.contains_key(id) && !streams.contains_key(id))
        && losses.keys().all(|vnode| vnode.0 < state.ring.vnode_bits().count());

    if are_streams_valid && are_options_equal && is_rest_valid {
        return Ok(());
    }
    Err(Error::invalid("cluster state", "the change streams do not match the tables"))
}

pub(super) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.change_streams.last_number > 0 {
        Wire::put(&*state.change_streams, out);
    }
}

pub(super) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let streams = ChangeStreams::read(reader)?;

    // The change logs are derived before the state is checked.
    let has_its_option = |(id, stream): (&TableId, &ChangeStream)| {
        let option = state.schema.tables.get(id).map_or(0, |known| known.table.options.changes_kept_s());
        option > 0 && option == stream.kept_s
    };
    if state.level < Level::FOUR || !streams.streams.iter().all(has_its_option) {
        return Err(reader.corrupt("a change stream lacks cluster level 4 or its table's option").into());
    }

    state.change_streams = streams.into();
    Ok(())
}
