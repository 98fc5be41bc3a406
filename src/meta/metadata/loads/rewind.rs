//! Rewinds of live tables.
//!
//! A rewind is a restore into *staged* tables: copies of the live definitions under new IDs, which no name resolves to.
//! The entry that would open them instead gives each the name of its live table, and drops that as TRUNCATE does.
//!
//! ```text
//!   RewindBegun ─► loading ──Restored, or the task that completes a quorum──► complete: the IDs are swapped
//!                     └──────RestoreGivenUp──► cancelled: the live tables are untouched
//! ```
//!
//! **Invariants:**
//!
//! - While a rewind is loading, its live tables cannot be altered, truncated or dropped, so the swap cannot fail.
//! - All tables of a rewind are swapped by one entry.
//! - A table ID never returns, so late hints and proposals for a replaced table have no effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Error, KeyspaceId, Result, Stamp, Table, TableId, wire_enum, wire_struct};
use uuid::Uuid;

use super::{Kind, RunningLoads};
use crate::metadata::apply::{Applied, Verdict, already_exists, check_room_for_one};
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::schema::{KnownTable, Schema};
use crate::metadata::validate::TABLES_MAX;
use crate::metadata::{ClusterState, Entry, Level, Restore};
use crate::ring::Ring;

/// The kind of [`Entry::RewindBegun`].
pub(in crate::metadata) const KIND: u8 = 100;

/// The maximum number of rewinds that the state lists. Beyond it, the oldest finished one is evicted.
const REWINDS_MAX: usize = 64;

/// A new rewind removes the finished ones that began this much earlier, in microseconds.
const LISTED_US: i64 = 30 * 24 * 3_600 * 1_000_000;

/// The running and the recent rewinds. A record outlives its load, so that the rewind can be undone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rewinds {
    listed: Arc<Vec<(Rewind, RewindPhase)>>,
}

/// A rewind of one or more tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rewind {
    /// Random. It is also the ID of the restore that loads the tables.
    pub id: Uuid,
    /// When the rewind was planned.
    pub began_at: Stamp,
    /// The point in time that is loaded.
    pub at: Stamp,
    /// The rewind whose replaced tables it brings back, if it is an undo.
    pub undoes: Option<Uuid>,
    /// A backup from before the rewind that, with the logs after it, holds the replaced tables. Needed for an undo.
    pub undo_backup: Option<Uuid>,
    /// The tables.
    pub tables: Vec<RewoundTable>,
}

/// One table of a [`Rewind`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RewoundTable {
    /// The table's keyspace.
    pub keyspace: KeyspaceId,
    /// The keyspace's name.
    pub keyspace_name: String,
    /// The table's name.
    pub name: String,
    /// Its ID before the swap.
    pub old: TableId,
    /// The version whose columns the plan has checked.
    pub version: u64,
    /// Its ID after the swap.
    pub new: TableId,
    /// The loaded data may have cells of any column ID below this, so later columns must not get one of those.
    pub next_column: u32,
}

/// The phase of a [`Rewind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RewindPhase {
    /// The nodes load the staged tables, while the live ones serve.
    Loading,
    /// The tables were swapped.
    Complete,
    /// The staged tables were dropped.
    Cancelled,
}

wire_struct!(Rewind { id, began_at, at, undoes, undo_backup, tables });
wire_struct!(RewoundTable { keyspace, keyspace_name, name, old, version, new, next_column });
wire_enum!(RewindPhase { 1 => Loading {}, 2 => Complete {}, 3 => Cancelled {} });

impl Rewind {
    /// The most tables of one rewind.
    pub const TABLES_MAX: usize = 100;

    /// The tables, as `keyspace.name`.
    pub fn names(&self) -> Vec<String> {
        self.tables.iter().map(|table| format!("{}.{}", table.keyspace_name, table.name)).collect()
    }
}

impl Rewinds {
    /// The running and the recent rewinds, oldest first.
    pub fn all(&self) -> &[(Rewind, RewindPhase)] {
        &self.listed
    }

    /// One of [`Rewinds::all`].
    pub fn get(&self, id: Uuid) -> Option<&(Rewind, RewindPhase)> {
        self.listed.iter().find(|(rewind, _)| rewind.id == id)
    }

    fn loading(&self) -> impl Iterator<Item = &Rewind> {
        self.listed.iter().filter(|(_, phase)| *phase == RewindPhase::Loading).map(|(rewind, _)| rewind)
    }

    /// Refuses to change a live table that a rewind is about to replace.
    pub(super) fn not_rewinding(&self, id: TableId) -> std::result::Result<(), Refusal> {
        for rewind in self.loading() {
            if let Some(table) = rewind.tables.iter().find(|table| table.old == id) {
                let explanation =
                    format!("it is being rewound; wait for that, or run `trefoil restore cancel {}`", rewind.id);
                return Err(Refusal::new(Reason::InUse, subject(table), explanation));
            }
        }
        Ok(())
    }

    /// Ends the rewinds whose restores have just ended.
    pub(in crate::metadata) fn finish(&mut self, schema: &mut Schema, loads: &RunningLoads) {
        let ended = self.loading().filter(|rewind| loads.kind(rewind.id) != Some(Kind::Rewind));
        let ended: Vec<Rewind> = ended.cloned().collect();
        for rewind in ended {
            let is_loaded = rewind.tables.iter().all(|table| schema.tables.contains_key(&table.new));
            if is_loaded {
                for table in &rewind.tables {
                    schema.swap(table);
                }
            }
            for (_, phase) in Arc::make_mut(&mut self.listed).iter_mut().filter(|(it, _)| it.id == rewind.id) {
                *phase = if is_loaded { RewindPhase::Complete } else { RewindPhase::Cancelled };
            }
        }
    }

    /// Checks that the staged tables are exactly those of the loading rewinds, and that each of these rewinds has its
    /// restore and its live tables.
    pub(in crate::metadata) fn check(&self, schema: &Schema, loads: &RunningLoads) -> Result<()> {
        let mut staged: BTreeSet<TableId> = schema.tables().filter(|it| it.is_staged()).map(|it| it.id).collect();
        let mut replaced = BTreeSet::new();
        let is_valid = self.loading().all(|rewind| {
            let new: BTreeSet<TableId> = rewind.tables.iter().map(|table| table.new).collect();
            loads.get(rewind.id).is_some_and(|load| load.kind == Kind::Rewind && *load.tables() == new)
                && rewind.tables.iter().all(|table| {
                    let live = schema.table_named(&table.keyspace_name, &table.name);
                    live.is_some_and(|live| live.id == table.old)
                        && replaced.insert(table.old)
                        && staged.remove(&table.new)
                })
        });

        if is_valid && staged.is_empty() {
            return Ok(());
        }
        Err(Error::invalid("cluster state", "the running rewinds do not match the tables"))
    }
}

impl Schema {
    fn stage(
        &mut self,
        ring: &Ring,
        loads: &RunningLoads,
        rewinds: &Rewinds,
        rewound: &RewoundTable,
    ) -> std::result::Result<(), Refusal> {
        let id = self.find_table(&rewound.keyspace_name, &rewound.name)?;
        loads.not_loading(ring, self, rewinds, id)?;
        self.never_used(rewound.new, &subject(rewound))?;
        check_room_for_one(self.tables.len(), TABLES_MAX, "tables", subject(rewound))?;

        let planned = (rewound.old, rewound.version, rewound.keyspace);
        let live = self.tables.get(&id).filter(|live| (id, live.table.version, live.table.keyspace) == planned);
        let Some(KnownTable { table, next_column }) = live else {
            let explanation = "it changed while the rewind was planned; run the command again";
            return Err(Refusal::new(Reason::OtherVersion, subject(rewound), explanation));
        };

        let staged = Table { name: format!("{}{}", table.name, Table::STAGED_SUFFIX), ..successor(table, rewound.new) };
        let next_column = rewound.next_column.max(*next_column);
        self.tables.insert(rewound.new, KnownTable { table: Arc::new(staged), next_column });
        Ok(())
    }

    fn swap(&mut self, rewound: &RewoundTable) {
        if let Some(live) = self.tables.remove(&rewound.old)
            && let Some(staged) = self.tables.get_mut(&rewound.new)
        {
            staged.table = Arc::new(successor(&live.table, rewound.new));
            self.dropped.insert(rewound.old);
        }
    }
}

impl ClusterState {
    pub(in crate::metadata) fn begin_rewind(&mut self, rewind: &Rewind, plan: &Bytes) -> Verdict {
        let id = rewind.id;
        let subject = format!("rewind {}", rewind.id);
        if self.rewinds().get(id).is_some() || self.loads.get(id).is_some() {
            return already_exists(true, subject);
        }
        let distinct: BTreeSet<TableId> = rewind.tables.iter().map(|table| table.old).collect();
        if distinct.len() != rewind.tables.len() || !(1..=Rewind::TABLES_MAX).contains(&distinct.len()) {
            let explanation = format!("must have 1 to {} different tables", Rewind::TABLES_MAX);
            return Err(Refusal::new(Reason::TooMany, subject, explanation));
        }

        let mut next = self.clone();
        next.pause_plan()?;
        rewind.tables.iter().try_for_each(|table| next.schema.stage(&next.ring, &next.loads, &next.rewinds, table))?;
        let tables = rewind.tables.iter().map(|table| table.new).collect();
        next.loads.begin(id, Kind::Rewind, Restore { plan: plan.clone(), tables, keyspaces: BTreeSet::new() });

        let listed = Arc::make_mut(&mut next.rewinds.listed);
        listed.retain(|(other, phase)| {
            *phase == RewindPhase::Loading || rewind.began_at.0.saturating_sub(other.began_at.0) < LISTED_US
        });
        if listed.len() >= REWINDS_MAX
            && let Some(oldest) = listed.iter().position(|(_, phase)| *phase != RewindPhase::Loading)
        {
            listed.remove(oldest);
        }
        check_room_for_one(listed.len(), REWINDS_MAX, "running rewinds", subject)?;
        listed.push((rewind.clone(), RewindPhase::Loading));

        *self = next;
        Ok(Applied::Changed)
    }
}

/// The definition under a new ID. Requests and clients follow a higher version, as after TRUNCATE.
fn successor(live: &Table, id: TableId) -> Table {
    Table { id, version: live.version.saturating_add(1), ..live.clone() }
}

fn subject(table: &RewoundTable) -> String {
    format!("table {}.{}", table.keyspace_name, table.name)
}

/// Appends kind and body of [`Entry::RewindBegun`].
pub(in crate::metadata) fn put_begun(out: &mut Vec<u8>, rewind: &Rewind, plan: &Bytes) {
    out.push(KIND);
    Wire::put(rewind, out);
    Wire::put(plan, out);
}

pub(in crate::metadata) fn begun(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::RewindBegun { rewind: Wire::read(reader)?, plan: Wire::read(reader)? })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.rewinds.listed.is_empty() {
        Wire::put(&*state.rewinds.listed, out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let rewinds: Vec<(Rewind, RewindPhase)> = Wire::read(reader)?;
    let ids: BTreeSet<Uuid> = rewinds.iter().map(|(rewind, _)| rewind.id).collect();
    if state.level < Level::THREE || rewinds.len() > REWINDS_MAX || ids.len() != rewinds.len() {
        return Err(reader.corrupt("the list of rewinds is invalid").into());
    }

    for (rewind, _) in rewinds.iter().filter(|(_, phase)| *phase == RewindPhase::Loading) {
        if let Some(restore) = state.loads().closed().get(&rewind.id).cloned() {
            state.loads.begin(rewind.id, Kind::Rewind, restore);
        }
    }
    state.rewinds.listed = Arc::new(rewinds);
    Ok(())
}
