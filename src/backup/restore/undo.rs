//! Plans an undo: turns the restore of what a TRUNCATE or DROP removed into a merge with the tables that exist now.
//!
//! Cells keep their timestamps. [`super::overlap`] finds the rows in which a later write would then lose.

use std::collections::BTreeMap;

use trefoil_meta::events::aftermath::Aftermath;
use trefoil_meta::events::removal::Removal;
use trefoil_meta::metadata::{
    ClusterState, Permit, RestoreBegun, RestoredTable, RoleAction, RoleChange, Scope, Subject, UndoBegun,
};
use trefoil_model::column_match::{ColumnMatch, definition};
use trefoil_model::{InertOptions, PurgeBy, Stamp, Table, TableId, Type};
use uuid::Uuid;

use super::adapter::Adaptation;
use super::differences::definition_differences;
use super::overlap::PurgeRisk;

/// Covers clock differences and the time until the nodes stop purging, in microseconds.
const PURGE_SLACK_US: i64 = 15_000_000;

/// An undo that can be begun.
#[derive(Debug)]
pub struct UndoPlan {
    /// The body of the metadata entry.
    pub begun: UndoBegun,
    /// The live table that takes the place of each table that the restore would have created.
    pub targets: BTreeMap<TableId, TableId>,
    /// The live tables whose old rows need other column IDs.
    pub renumbered: BTreeMap<TableId, Adaptation>,
    /// The purge risk of each live table according to the logs since the removal, if they were read.
    pub purging: BTreeMap<TableId, PurgeRisk>,
    /// Warnings about data and definitions that the undo does not bring back.
    pub warnings: Vec<String>,
    /// The tables that were removed again, by removals that have not been undone.
    removed_again: Vec<RemovedAgain>,
    /// The tables that may have been removed again, because the history does not reach back far enough.
    without_history: Vec<String>,
    /// The tables that may have been removed again, because the event log has a gap.
    in_gap: Vec<InGap>,
}

/// Why the old rows of a table cannot be merged into the live one. Each `table` is a name, qualified by the keyspace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    /// The table has counters.
    #[error("table {table} has counters, which cannot be merged with later increments")]
    Counters {
        /// The table.
        table: String,
    },
    /// The old rows cannot become rows of the live table.
    #[error("table {table}: {difference}")]
    Incompatible {
        /// The table.
        table: String,
        /// The difference, in the words of [`ColumnMatch`].
        difference: String,
    },
    /// The live table lacks a column that was not dropped on purpose.
    #[error("table {table}: it lacks column {column} (ALTER TABLE can add it)")]
    MissingColumn {
        /// The table.
        table: String,
        /// The column's definition.
        column: String,
    },
}

/// A table whose later removals may be missing from the event log.
#[derive(Debug)]
struct InGap {
    /// The name, qualified by the keyspace.
    name: String,
    /// `None` if the undo creates the table.
    live: Option<TableId>,
}

/// A later removal took the deletions and overwrites that would have hidden old rows of a table.
#[derive(Debug)]
struct RemovedAgain {
    /// The name, qualified by the keyspace.
    name: String,
    /// `None` if the undo creates the table.
    live: Option<TableId>,
    /// The newest such removal.
    by: Removal,
}

impl UndoPlan {
    /// Plans the merge of the tables of `restore` that exist `here`, given the state `before` their removal. The error
    /// says why one cannot be merged.
    pub fn new(
        mut restore: RestoreBegun,
        keyspace_options: BTreeMap<String, InertOptions>,
        before: &ClusterState,
        here: &ClusterState,
        until: Stamp,
    ) -> Result<UndoPlan, MergeError> {
        let mut merges = BTreeMap::new();
        let mut targets = BTreeMap::new();
        let mut renumbered = BTreeMap::new();
        let mut warnings = Vec::new();
        let mut counter_tables = Vec::new();
        for old in std::mem::take(&mut restore.tables) {
            let name = format!("{}.{}", old.keyspace, old.table.name);
            let Some(live) = here.schema().table_named(&old.keyspace, &old.table.name) else {
                restore.tables.push(old);
                continue;
            };
            // A node's shard starts from zero in the new table, so one of its two sums would replace the other.
            if has_counters(&old) {
                counter_tables.push(MergeError::Counters { table: name });
                continue;
            }

            let (matched, adaptation) = match_columns(&name, &old, before, live, here)?;
            warnings.extend(
                matched.dropped.iter().map(|it| format!("table {name}: column {it} was dropped, and stays so")),
            );
            warnings.extend(definition_differences(&old.table, live).iter().map(|it| format!("table {name}: {it}")));
            renumbered.extend(adaptation.map(|adaptation| (live.id, adaptation)));
            merges.insert(live.id, live.version);
            targets.insert(old.table.id, live.id);
        }

        if merges.is_empty() && restore.tables.is_empty() && !counter_tables.is_empty() {
            return Err(counter_tables.swap_remove(0));
        }
        warnings.extend(counter_tables.iter().map(|reason| {
            let advice = "`trefoil rewind table --before-event` replaces its counts with the old ones";
            format!("{reason}, and is left as it is; {advice}")
        }));

        let begun = UndoBegun { restore, keyspace_options, merges, until, grants: Vec::new(), quotas: BTreeMap::new() };
        Ok(UndoPlan {
            begun,
            targets,
            renumbered,
            purging: BTreeMap::new(),
            warnings,
            removed_again: Vec::new(),
            without_history: Vec::new(),
            in_gap: Vec::new(),
        })
    }

    /// Moves the tables that a merge would create into a restore of their own, which must begin first. The tables of a
    /// merge are open while they load, so increments and conditional writes would miss the old rows.
    pub fn take_created_tables(&mut self, restore: Uuid) -> Option<RestoreBegun> {
        let all = &mut self.begun.restore;
        if self.begun.merges.is_empty() || all.tables.is_empty() {
            return None;
        }

        let tables = std::mem::take(&mut all.tables);
        Some(RestoreBegun { restore, tables, ..all.clone() })
    }

    /// Adds the grants and quotas that a DROP took from the state `before` it, unless they exist `here`. Returns the
    /// grants that cannot come back, because their role is gone.
    pub fn add_rights(&mut self, removal: &Removal, before: &ClusterState, here: &ClusterState) -> Vec<String> {
        if removal.is_truncation {
            return Vec::new();
        }

        let created = &self.begun.restore.tables;
        let returns = |keyspace: &str, table: &str| {
            let is_created = created.iter().any(|it| it.keyspace == keyspace && it.table.name == table);
            removal.concerns((keyspace, table)) && (is_created || here.schema().table_named(keyspace, table).is_some())
        };
        let was_removed = |grant: &Permit| match &grant.scope {
            Scope::Keyspace(name) => removal.table.is_empty() && *name == removal.keyspace,
            Scope::Table(keyspace, table) => returns(keyspace, table),
            Scope::Everything | Scope::Bucket(_) => false,
        };

        let mut orphaned = Vec::new();
        for (name, role) in before.roles().iter() {
            let removed = role.permits().filter(was_removed);
            let Some(present) = here.roles().get(name) else {
                orphaned.extend(removed.map(|grant| format!("role {name}: {grant}")));
                continue;
            };
            let missing: Vec<Permit> = removed.filter(|grant| !present.holds(grant)).collect();
            if !missing.is_empty() {
                self.begun.grants.push(RoleChange { role: name.to_owned(), action: RoleAction::Grant(missing) });
            }
        }

        for (subject, quota) in &before.traffic_limits().quotas {
            if matches!(subject, Subject::Table(keyspace, table) if returns(keyspace, table))
                && !here.traffic_limits().quotas.contains_key(subject)
            {
                self.begun.quotas.insert(subject.clone(), *quota);
            }
        }
        orphaned
    }

    /// Describes the grants and quotas of the entry for the operator, one per line.
    pub fn rights(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for RoleChange { role, action } in &self.begun.grants {
            lines.extend(action.granted().into_iter().flatten().map(|grant| format!("role {role}: {grant}")));
        }
        lines.extend(self.begun.quotas.iter().map(|(subject, quota)| format!("quota of {subject}: {quota}")));
        lines
    }

    /// The names of the tables that may have lost a tombstone from after the `removal` by `now`, to purging or to a
    /// later removal. The purge watermark trails the clock by more than `purge_after_us`.
    pub fn purged_tables(
        &self,
        removal: &Removal,
        here: &ClusterState,
        now: Stamp,
        purge_after_us: i64,
    ) -> Vec<String> {
        let watermark = watermark_max(now, purge_after_us);
        let may_have_purged = |table: &Table| {
            // The lateness counts from a tombstone's timestamp, which a client may set to before the removal.
            let risk = self.purging.get(&table.id).copied().unwrap_or_default();
            let is_by_timestamp = risk.was_by_timestamp || table.options.purge_by == PurgeBy::Timestamp;
            let earliest = risk.earliest.filter(|_| is_by_timestamp);
            let since = earliest.map_or(removal.at.0, |earliest| earliest.0.min(removal.at.0));

            let lateness_s = here.lateness_at(table, now).min(risk.former_lateness_s.unwrap_or(u32::MAX));
            let lateness_us = i64::from(lateness_s) * 1_000_000;
            removal.at < watermark && since.saturating_add(lateness_us) < watermark.0
        };

        let tables = self.begun.merges.keys().filter_map(|id| here.schema().table(*id));
        let purged = tables.filter(|table| may_have_purged(table));
        let mut names: Vec<String> = purged.map(|table| format!("{}.{}", removal.keyspace, table.name)).collect();

        names.extend(self.with_lost_writes().map(|it| it.name.clone()));
        names.extend(self.with_unknown_history().cloned());
        names.sort();
        names.dedup();
        names
    }

    /// Whether [`UndoPlan::purged_tables`] depends on the logs.
    pub fn needs_logs(&self, removal: &Removal, here: &ClusterState, now: Stamp, purge_after_us: i64) -> bool {
        let purged = self.purged_tables(removal, here, now, purge_after_us);
        let mut merged = self.begun.merges.keys().filter_map(|id| here.schema().table(*id));
        let is_undecided = merged.any(|table| !purged.contains(&format!("{}.{}", removal.keyspace, table.name)));

        let may_be_removed_again = !self.removed_again.is_empty() || !self.in_gap.is_empty();
        is_undecided && (removal.at < watermark_max(now, purge_after_us) || may_be_removed_again)
    }

    /// The newest removal that must be undone before this one, or else deleted rows may return.
    pub fn must_follow(&self) -> Option<&Removal> {
        self.with_lost_writes().map(|it| &it.by).max_by_key(|removal| removal.at)
    }

    /// Whether it is unknown what has happened to the tables since the removal.
    pub fn lacks_history(&self) -> bool {
        self.with_unknown_history().next().is_some()
    }

    /// A gap in the events is harmless if the commit logs show that no removal can have taken a write.
    fn with_unknown_history(&self) -> impl Iterator<Item = &String> {
        let in_gap = self.in_gap.iter().filter(move |it| self.may_have_lost_writes(it.live));
        self.without_history.iter().chain(in_gap.map(|it| &it.name))
    }

    fn with_lost_writes(&self) -> impl Iterator<Item = &RemovedAgain> {
        self.removed_again.iter().filter(move |it| self.may_have_lost_writes(it.live))
    }

    /// The logs are searched only for the writes of tables that still exist.
    fn may_have_lost_writes(&self, live: Option<TableId>) -> bool {
        live.is_none_or(|live| self.purging.get(&live).is_some_and(|risk| risk.has_former_writes))
    }

    /// Records and warns of the later removals of its tables that have not been undone. Call it before
    /// [`UndoPlan::take_created_tables`].
    pub fn find_later_removals(&mut self, removal: &Removal, aftermath: &Aftermath<'_>, here: &ClusterState) {
        let merged =
            self.begun.merges.keys().filter_map(|id| here.schema().table(*id)).map(|it| (&it.name, Some(it.id)));
        // Old counts are never merged with later ones, so the order of their undos does not matter.
        let created = self.begun.restore.tables.iter().filter(|it| !has_counters(it)).map(|it| (&it.table.name, None));
        for (table, live) in merged.chain(created) {
            let name = format!("{}.{table}", removal.keyspace);
            self.without_history.extend(aftermath.is_forgotten().then(|| name.clone()));
            self.in_gap.extend(aftermath.has_gap().then(|| InGap { name: name.clone(), live }));
            let Some(by) = aftermath.open_removal(table) else { continue };

            let warning = format!(
                "{by} followed at {} and has not been undone, so the writes and deletions before it stay lost; run \
                 `trefoil undo {}` first",
                by.at, by.event
            );
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
            self.removed_again.push(RemovedAgain { name, live, by });
        }
    }

    /// Warns of each merged table whose partitions were rewound to a time after the `removal`, and returns their names.
    /// The rewind has deleted those partitions whole.
    pub fn find_rewound_tables(
        &mut self,
        removal: &Removal,
        aftermath: &Aftermath<'_>,
        here: &ClusterState,
    ) -> Vec<String> {
        let mut names = Vec::new();
        for table in self.begun.merges.keys().filter_map(|id| here.schema().table(*id)) {
            let name = format!("{}.{}", removal.keyspace, table.name);
            let Some(at) = aftermath.partition_rewind(&table.name) else { continue };

            self.warnings.push(format!(
                "partitions of {name} were rewound or reverted since (at {at}), and get no old rows; read those with `trefoil \
                 backup get --before-event {}`",
                removal.event
            ));
            names.push(name);
        }
        names
    }
}

/// An upper bound of all purge watermarks, if purging is stopped `now`.
fn watermark_max(now: Stamp, purge_after_us: i64) -> Stamp {
    Stamp(now.0.saturating_add(PURGE_SLACK_US).saturating_sub(purge_after_us))
}

fn has_counters(old: &RestoredTable) -> bool {
    old.table.columns.iter().any(|column| column.ty == Type::Counter)
}

/// Relates the columns of `old` to those of `live`, with an adaptation if the data must be renumbered. Errors call
/// the table `name`.
fn match_columns(
    name: &str,
    old: &RestoredTable,
    before: &ClusterState,
    live: &Table,
    here: &ClusterState,
) -> Result<(ColumnMatch, Option<Adaptation>), MergeError> {
    let removed = before.schema().table_named(&old.keyspace, &old.table.name).map_or(&old.table, |table| &**table);
    let matched = here
        .match_columns(live, removed, before)
        .map_err(|difference| MergeError::Incompatible { table: name.to_owned(), difference })?;
    let next_column = here.schema().next_column(live.id).map_or(0, |column| column.0);
    // A column is known if the live table has or had its name. If it had neither that nor the ID, the column was not
    // dropped on purpose.
    let is_known = |name: &str| {
        live.column(name).is_some() || here.schema().dropped_columns(live).iter().any(|it| it.name == name)
    };
    if let Some(lost) = old.table.columns.iter().find(|it| it.id.0 >= next_column && !is_known(&it.name)) {
        return Err(MergeError::MissingColumn { table: name.to_owned(), column: definition(lost) });
    }

    // A column that is added later must not get an ID that old cells have.
    if matched.keeps_ids(old.next_column) && next_column >= old.next_column {
        return Ok((matched, None));
    }
    let adaptation = Adaptation::renumbering(&matched);
    Ok((matched, Some(adaptation)))
}

#[cfg(test)]
mod tests;
