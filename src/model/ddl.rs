//! Requested schema changes, parsed from CQL or received over gRPC, and not yet validated against the current schema.
//! The metadata log turns them into [`super::Keyspace`]s and [`super::Table`]s, or rejects them.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use super::compaction::CompactionOptions;
use super::inert::COMPACTION;
use super::purge::PurgeBy;
use super::schema::{ColumnKind, Durability, TableOptions, Timestamps};
use super::types::Type;
use super::usertype::{Field, UserType};

/// One change of the schema. Names are fully qualified: a table's name always comes with its keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DdlStatement {
    /// CREATE KEYSPACE
    CreateKeyspace(CreateKeyspace),
    /// DROP KEYSPACE
    DropKeyspace(DropKeyspace),
    /// CREATE TABLE
    CreateTable(CreateTable),
    /// DROP TABLE
    DropTable(DropTable),
    /// ALTER TABLE
    AlterTable(AlterTable),
    /// TRUNCATE
    TruncateTable(TruncateTable),
    /// CREATE TYPE
    CreateType(CreateType),
    /// ALTER TYPE
    AlterType(AlterType),
    /// DROP TYPE
    DropType(DropType),
}

/// Creates a keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateKeyspace {
    /// The keyspace's name.
    pub name: String,
    /// Copies per region; empty: one copy per zone in every region. See [`super::Keyspace::replication`].
    pub replication: BTreeMap<String, u32>,
    /// IF NOT EXISTS: succeed without effect if a keyspace of that name exists, whatever its definition.
    pub if_not_exists: bool,
}

/// Drops a keyspace with all of its tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropKeyspace {
    /// The keyspace's name.
    pub name: String,
    /// IF EXISTS: succeed without effect if the keyspace does not exist.
    pub if_exists: bool,
}

/// Creates a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTable {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name.
    pub name: String,
    /// In the order of [`super::Table::columns`]: partition key by position, clustering by position, then the others as
    /// they were declared.
    pub columns: Vec<ColumnDefinition>,
    /// The options of the `WITH` clause, with defaults for those that it omits.
    pub options: TableOptions,
    /// IF NOT EXISTS: succeed without effect if a table of that name exists, whatever its definition.
    pub if_not_exists: bool,
}

/// The definition of a new column: a [`super::Column`] without its ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnDefinition {
    /// Its name, which is case-sensitive.
    pub name: String,
    /// The type of its values.
    pub ty: Type,
    /// Whether it is a partition key, clustering, static or regular column.
    pub kind: ColumnKind,
}

/// Drops a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropTable {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name.
    pub name: String,
    /// IF EXISTS: succeed without effect if the table does not exist.
    pub if_exists: bool,
}

/// Changes a table atomically: columns are renamed, then dropped, then added, and then options are set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlterTable {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name.
    pub name: String,
    /// The version that the table must have for the change to apply; `None` for any.
    pub expected_version: Option<NonZeroU64>,
    /// The primary key columns to rename, as old and new name.
    pub rename: Vec<(String, String)>,
    /// The static and regular columns to drop, with all their data. A column of the same name that is added afterwards,
    /// or by the same change, is another column and begins empty.
    pub drop: Vec<String>,
    /// The static and regular columns to add after the existing ones.
    pub add: Vec<ColumnDefinition>,
    /// The options to set.
    pub set: OptionChanges,
    /// IF EXISTS: succeed without effect if the table does not exist.
    pub if_exists: bool,
}

/// The table options to set. An option that is `None` keeps its value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OptionChanges {
    /// See [`TableOptions::default_ttl_s`]. Data that was written before keeps its TTL.
    pub default_ttl_s: Option<u32>,
    /// See [`TableOptions::durability`].
    pub durability: Option<Durability>,
    /// See [`TableOptions::comment`].
    pub comment: Option<String>,
    /// See [`TableOptions::compaction`].
    pub compaction: Option<CompactionOptions>,
    /// See [`TableOptions::lateness_s`].
    pub lateness_s: Option<u32>,
    /// See [`TableOptions::timestamps`].
    pub timestamps: Option<Timestamps>,
    /// See [`TableOptions::purge_by`].
    pub purge_by: Option<PurgeBy>,
    /// When the same statement drops its columns, in microseconds since 1970. The node sets it.
    pub dropped_at_us: Option<i64>,
    /// See [`TableOptions::changes_kept_s`]. Only for statements: a metadata entry has it among the inert options.
    pub changes_kept_s: Option<u32>,
}

impl OptionChanges {
    /// The options after the change.
    pub fn apply_to(&self, options: &TableOptions) -> TableOptions {
        let OptionChanges { default_ttl_s, durability, comment, compaction, lateness_s, timestamps, purge_by, .. } =
            self;
        let mut inert = options.inert.clone();
        if compaction.is_some() {
            inert.remove(COMPACTION);
        }
        TableOptions {
            default_ttl_s: default_ttl_s.unwrap_or(options.default_ttl_s),
            durability: durability.unwrap_or(options.durability),
            comment: comment.as_ref().unwrap_or(&options.comment).clone(),
            compaction: compaction.as_ref().unwrap_or(&options.compaction).clone(),
            lateness_s: lateness_s.unwrap_or(options.lateness_s),
            timestamps: timestamps.unwrap_or(options.timestamps),
            inert,
            indexes: options.indexes.clone(),
            purge_by: purge_by.unwrap_or(options.purge_by),
            views: options.views.clone(),
        }
    }

    /// Whether it sets `lateness`, `timestamps` or `purge_by`.
    pub fn affects_purging(&self) -> bool {
        self.lateness_s.is_some() || self.timestamps.is_some() || self.purge_by.is_some()
    }
}

/// Empties a table. It keeps its name, columns and options, and gets a new ID, so that earlier writes cannot reappear.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TruncateTable {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name.
    pub name: String,
}

/// Creates a user-defined type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateType {
    /// The type. Its fields refer to other user-defined types by name only.
    pub definition: UserType,
    /// IF NOT EXISTS: succeed without effect if a type of that name exists, whatever its fields.
    pub if_not_exists: bool,
}

/// Changes a user-defined type, and with it every table and type that uses it: fields are renamed, then added. A field
/// is never removed, because its position in stored values stays occupied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlterType {
    /// The keyspace's name.
    pub keyspace: String,
    /// The type's name.
    pub name: String,
    /// The fields to rename, as old and new name.
    pub rename: Vec<(String, String)>,
    /// The fields to add after the existing ones. They are null in values that were written before.
    pub add: Vec<Field>,
}

/// Drops a user-defined type that nothing uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropType {
    /// The keyspace's name.
    pub keyspace: String,
    /// The type's name.
    pub name: String,
    /// IF EXISTS: succeed without effect if the type does not exist.
    pub if_exists: bool,
}
