//! The operator's commands, described by what the manual promises that they do to tables.

use std::collections::BTreeSet;

use super::loss::Loss;
use super::request::Key;
use super::revert::Revert;
use super::time::Span;
use crate::tables::{Part, Table};

/// A command that the ledger has recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId(pub(super) usize);

/// What a command does to one table, which is named as `keyspace.name`. A command may have several effects: the loss
/// of the cluster drops every table, and `restore run --all` restores each.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Creates a table that does not exist, without any [`Part`]. A name must always have the same definition.
    Create(Table),
    Truncate {
        table: String,
    },
    Drop {
        table: String,
    },
    AddPart {
        table: String,
        part: Part,
    },
    DropPart {
        table: String,
        part: Part,
    },
    /// Brings back the rows that `removal` truncated or dropped, and the table if it is missing. It is done once all
    /// rows are loaded.
    Undo {
        table: String,
        removal: CommandId,
        merge: Merge,
        /// The keys whose old rows it has listed as left out, once they are known.
        kept: Option<BTreeSet<Key>>,
    },
    /// Replaces the rows and keeps the schema. The undo of a rewind is a rewind to [`Point::Before`] it.
    Rewind {
        table: String,
        to: Point,
    },
    RewindPartitions {
        table: String,
        partitions: BTreeSet<i64>,
        to: Point,
    },
    Revert {
        table: String,
        revert: Revert,
    },
    /// Creates `table` with the schema and the rows that `source` had, if that existed.
    Restore {
        table: String,
        source: String,
        to: Point,
    },
    /// List it after the command's other effects.
    AcceptLoss {
        table: String,
        loss: Loss,
    },
}

/// The point in time that a command returns to.
#[derive(Debug, Clone, Copy)]
pub enum Point {
    /// `--at`, a backup's cut or the time that `--latest` chose, in microseconds since 1970.
    At(i64),
    /// Everything up to the first time and anything up to the second, as after `--salvage` or `--from-regions`.
    Between(i64, i64),
    /// Everything that this TRUNCATE, DROP or table rewind removed.
    Before(CommandId),
}

/// The option `--merge` of an undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    None,
    Plain,
    Conditional,
    All,
}

/// One effect in the history of a table.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub command: CommandId,
    pub effect: Effect,
    /// It takes effect within this time, which is open while the command may still act.
    pub span: Span,
    pub is_done: bool,
}

impl Step {
    pub fn rewinds_partition(&self, key: Key) -> bool {
        matches!(self.effect, Effect::RewindPartitions { .. } | Effect::Revert { .. })
            && self.effect.changes(key.partition)
    }
}

impl Effect {
    pub fn table(&self) -> &str {
        match self {
            Effect::Create(table) => &table.name,
            Effect::Truncate { table }
            | Effect::Drop { table }
            | Effect::AddPart { table, .. }
            | Effect::DropPart { table, .. }
            | Effect::Undo { table, .. }
            | Effect::Rewind { table, .. }
            | Effect::RewindPartitions { table, .. }
            | Effect::Revert { table, .. }
            | Effect::Restore { table, .. }
            | Effect::AcceptLoss { table, .. } => table,
        }
    }

    /// Whether nodes load rows from the bucket for it.
    pub fn is_load(&self) -> bool {
        matches!(self, Effect::Undo { .. } | Effect::Rewind { .. } | Effect::Restore { .. })
    }

    /// Whether none of the table's rows stay.
    pub(super) fn replaces_rows(&self) -> bool {
        matches!(self, Effect::Truncate { .. } | Effect::Drop { .. } | Effect::Rewind { .. } | Effect::Restore { .. })
    }

    /// Whether it can remove or bring back anything in `partition`.
    pub(super) fn changes(&self, partition: i64) -> bool {
        match self {
            Effect::Create(_) | Effect::AddPart { .. } => false,
            Effect::DropPart { part, .. } => *part == Part::Column,
            Effect::RewindPartitions { partitions, .. } => partitions.contains(&partition),
            Effect::Revert { revert, .. } => revert.partitions.as_ref().is_none_or(|it| it.contains(&partition)),
            Effect::AcceptLoss { loss, .. } => loss.may_concern(partition),
            _ => true,
        }
    }
}
