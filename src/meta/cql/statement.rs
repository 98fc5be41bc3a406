//! The syntax tree of a schema statement, before it is resolved against a cluster.

use std::collections::BTreeMap;

use trefoil_model::{
    AlterTable, AlterType, CreateIndex, CreateKeyspace, DdlStatement, DropIndex, InertOptions, ViewAction, ViewChange,
};

/// A schema statement. Every name is complete: a table always has its keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Statement {
    /// CREATE TABLE, CREATE TYPE, TRUNCATE, or DROP of a keyspace, table or type.
    Plain(DdlStatement),
    /// CREATE KEYSPACE
    CreateKeyspace {
        /// The keyspace's name.
        name: String,
        /// The keyspace's replication.
        replication: Replication,
        /// Its other options.
        inert: InertOptions,
        /// IF NOT EXISTS
        if_not_exists: bool,
    },
    /// ALTER KEYSPACE
    AlterKeyspace {
        /// The keyspace's name.
        name: String,
        /// The replication, if it is given.
        replication: Option<Replication>,
        /// The other options to set.
        inert: InertOptions,
        /// IF EXISTS
        if_exists: bool,
    },
    /// ALTER TABLE
    AlterTable {
        /// The change.
        alter: AlterTable,
        /// The inert options to set.
        inert: InertOptions,
        /// ADD IF NOT EXISTS, DROP IF EXISTS or RENAME IF EXISTS: columns that fail the condition are skipped.
        conditional: bool,
    },
    /// ALTER TYPE
    AlterType {
        /// The change.
        alter: AlterType,
        /// Do nothing if the type does not exist.
        if_exists: bool,
        /// ADD IF NOT EXISTS or RENAME IF EXISTS: fields that fail the condition are skipped.
        conditional: bool,
    },
    /// CREATE INDEX
    CreateIndex {
        /// The index.
        index: CreateIndex,
        /// The columns that a local index lists as the partition key; otherwise empty.
        partition_key: Vec<String>,
    },
    /// DROP INDEX
    DropIndex(DropIndex),
    /// CREATE, ALTER or DROP MATERIALIZED VIEW
    View(Box<ViewChange>),
}

/// The `replication` option of a keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replication {
    /// Without a class: the factor of each region, taken exactly. Empty: one replica in every zone.
    Exact(BTreeMap<String, u32>),
    /// SimpleStrategy, with its `replication_factor`.
    Simple(Option<u32>),
    /// NetworkTopologyStrategy
    Topology {
        /// `replication_factor`: the factor of the regions that are not listed.
        default: Option<u32>,
        /// The factor of each listed datacenter; may be 0.
        datacenters: BTreeMap<String, u32>,
    },
}

impl Statement {
    /// The same statement as a [`DdlStatement`], if that can express it.
    pub fn to_plain(&self) -> Option<DdlStatement> {
        match self.clone() {
            Statement::Plain(plain) => Some(plain),
            Statement::CreateKeyspace { name, replication: Replication::Exact(replication), inert, if_not_exists }
                if inert.is_empty() =>
            {
                Some(DdlStatement::CreateKeyspace(CreateKeyspace { name, replication, if_not_exists }))
            }
            Statement::AlterTable { alter, inert, conditional: false } if inert.is_empty() => {
                Some(DdlStatement::AlterTable(alter))
            }
            Statement::AlterType { alter, if_exists: false, conditional: false } => {
                Some(DdlStatement::AlterType(alter))
            }
            _ => None,
        }
    }

    /// The keyspace, and the table, type, index or view, that the statement is about. The second is empty for a
    /// keyspace, and the table for CREATE INDEX.
    pub fn subject(&self) -> (&str, &str) {
        let (_, keyspace, name) = self.parts();
        (keyspace, name)
    }

    /// The table that the statement names, if any.
    pub fn table(&self) -> Option<&str> {
        match self {
            Statement::Plain(
                DdlStatement::CreateTable(_)
                | DdlStatement::AlterTable(_)
                | DdlStatement::DropTable(_)
                | DdlStatement::TruncateTable(_),
            )
            | Statement::AlterTable { .. }
            | Statement::CreateIndex { .. } => Some(self.subject().1),
            Statement::View(change) => match &change.action {
                ViewAction::Create { table, .. } => Some(table),
                ViewAction::Alter { .. } | ViewAction::Drop { .. } => None,
            },
            _ => None,
        }
    }

    /// Its first words, such as `CREATE TABLE shop.orders`.
    pub fn title(&self) -> String {
        match (self, self.parts()) {
            (Statement::CreateIndex { index: CreateIndex { name: Some(name), .. }, .. }, (_, keyspace, _)) => {
                format!("CREATE INDEX {keyspace}.{name}")
            }
            (_, (words, keyspace, "")) => format!("{words} {keyspace}"),
            (_, (words, keyspace, name)) => format!("{words} {keyspace}.{name}"),
        }
    }

    fn parts(&self) -> (&'static str, &str, &str) {
        match self {
            Statement::Plain(DdlStatement::CreateKeyspace(CreateKeyspace { name, .. }))
            | Statement::CreateKeyspace { name, .. } => ("CREATE KEYSPACE", name, ""),
            Statement::AlterKeyspace { name, .. } => ("ALTER KEYSPACE", name, ""),
            Statement::Plain(DdlStatement::DropKeyspace(drop)) => ("DROP KEYSPACE", &drop.name, ""),
            Statement::Plain(DdlStatement::CreateTable(create)) => ("CREATE TABLE", &create.keyspace, &create.name),
            Statement::Plain(DdlStatement::AlterTable(alter)) | Statement::AlterTable { alter, .. } => {
                ("ALTER TABLE", &alter.keyspace, &alter.name)
            }
            Statement::Plain(DdlStatement::DropTable(drop)) => ("DROP TABLE", &drop.keyspace, &drop.name),
            Statement::Plain(DdlStatement::TruncateTable(table)) => ("TRUNCATE", &table.keyspace, &table.name),
            Statement::Plain(DdlStatement::CreateType(create)) => {
                ("CREATE TYPE", &create.definition.keyspace, &create.definition.name)
            }
            Statement::Plain(DdlStatement::AlterType(alter)) | Statement::AlterType { alter, .. } => {
                ("ALTER TYPE", &alter.keyspace, &alter.name)
            }
            Statement::Plain(DdlStatement::DropType(drop)) => ("DROP TYPE", &drop.keyspace, &drop.name),
            Statement::CreateIndex { index, .. } => ("CREATE INDEX ON", &index.keyspace, &index.table),
            Statement::DropIndex(drop) => ("DROP INDEX", &drop.keyspace, &drop.name),
            Statement::View(change) => {
                let words = match change.action {
                    ViewAction::Create { .. } => "CREATE MATERIALIZED VIEW",
                    ViewAction::Alter { .. } => "ALTER MATERIALIZED VIEW",
                    ViewAction::Drop { .. } => "DROP MATERIALIZED VIEW",
                };
                (words, &change.keyspace, change.name())
            }
        }
    }
}
