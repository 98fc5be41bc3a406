//! Tables being restored. One entry creates them, each node loads its own data, and they stay closed until another
//! entry records that all nodes, or a quorum (`catch_up.rs`), have finished.
//!
//! ```text
//! begun     restore 16 | plan bytes | keyspaces varint | (name text | replication) ... | types varint | type ... | tables varint | table ...
//! table     keyspace text | table, as in a snapshot          its keyspace number is that of no keyspace
//! restored  restore 16
//! given up  restore 16
//! ```
//!
//! A restored table keeps its column IDs, because its data refers to columns by ID. It gets a new table ID, so that
//! nothing recorded about the old table applies to it.
//!
//! **Invariant:** a table is in at most one restore, and cannot be read, written, altered or dropped meanwhile. Loaded
//! data therefore counts as having always been there, and needs no mutation IDs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::usertype::resolved;
use trefoil_model::{ColumnKind, Field, InertOptions, Keyspace, KeyspaceId, Result, Table, TableId, UserType};
use uuid::Uuid;

use super::rewind::Rewinds;
use super::{Kind, RunningLoads};
use crate::metadata::apply::{Applied, Verdict, already_exists, check_room_for_one};
use crate::metadata::encoding::parts;
use crate::metadata::encoding::snapshot::{put_table, table};
use crate::metadata::level::Admission;
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::schema::{KnownTable, Schema, types};
use crate::metadata::validate::{self, KEYSPACES_MAX, TABLES_MAX};
use crate::metadata::{ClusterState, Level};
use crate::ring::Ring;

/// The placeholder for a table's keyspace ID in an entry, which identifies the keyspace by name.
const NO_KEYSPACE: KeyspaceId = KeyspaceId(0);

/// The objects that a restore creates, and the source of its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreBegun {
    /// The restore's random ID.
    pub restore: Uuid,
    /// The encoded plan, which says where the data comes from. It is opaque to the metadata.
    pub plan: Bytes,
    /// The keyspaces to create unless they exist: their names, and their replication factors by region.
    pub keyspaces: Vec<(String, BTreeMap<String, u32>)>,
    /// The types to create unless they exist. Their fields refer to other types by name only.
    pub types: Vec<UserType>,
    /// The tables to create.
    pub tables: Vec<RestoredTable>,
}

/// A table that a restore creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredTable {
    /// The name of its keyspace.
    pub keyspace: String,
    /// The table, with its new ID and name. Its keyspace ID is ignored.
    pub table: Table,
    /// The ID of its next column.
    pub next_column: u32,
}

/// A running restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// The encoded plan, which says where the data comes from.
    pub plan: Bytes,
    /// The tables that it loads.
    pub tables: BTreeSet<TableId>,
    /// The keyspaces that it has created.
    pub keyspaces: BTreeSet<KeyspaceId>,
}

/// Appends kind and body of an entry that ends a restore.
pub(in crate::metadata) fn put_end(out: &mut Vec<u8>, kind: u8, restore: Uuid) {
    out.push(kind);
    out.extend_from_slice(restore.as_bytes());
}

/// Appends kind and body of an entry that begins a restore.
pub(in crate::metadata) fn put_begun(out: &mut Vec<u8>, kind: u8, begun: &RestoreBegun) {
    out.push(kind);
    out.extend_from_slice(begun.restore.as_bytes());
    put_bytes(out, &begun.plan);

    put_varint(out, begun.keyspaces.len() as u64);
    for (name, replication) in &begun.keyspaces {
        parts::put_text(out, name);
        parts::put_replication(out, replication);
    }

    put_varint(out, begun.types.len() as u64);
    for definition in &begun.types {
        types::put_definition(out, definition);
    }

    put_varint(out, begun.tables.len() as u64);
    for RestoredTable { keyspace, table, next_column } in &begun.tables {
        parts::put_text(out, keyspace);
        let table = Arc::new(Table { keyspace: NO_KEYSPACE, ..table.clone() });
        put_table(out, &KnownTable { table, next_column: *next_column });
    }
}

/// Reads what [`put_begun`] wrote.
pub(in crate::metadata) fn begun(reader: &mut Reader) -> Result<RestoreBegun> {
    Ok(RestoreBegun {
        restore: parts::uuid(reader)?,
        plan: reader.bytes()?,
        keyspaces: parts::list(reader, |reader| Ok((reader.text()?, parts::replication(reader)?)))?,
        types: parts::list(reader, types::definition)?,
        tables: parts::list(reader, |reader| {
            let keyspace = reader.text()?;
            let (_, KnownTable { table, next_column }) = table(reader)?;
            if table.keyspace != NO_KEYSPACE {
                return Err(reader.corrupt("a restored table carries a keyspace ID").into());
            }
            Ok(RestoredTable { keyspace, table: Arc::unwrap_or_clone(table), next_column })
        })?,
    })
}

/// Appends the restores of a state.
pub(in crate::metadata) fn put_restores(out: &mut Vec<u8>, restores: &BTreeMap<Uuid, Restore>) {
    put_varint(out, restores.len() as u64);
    for (id, Restore { plan, tables, keyspaces }) in restores {
        out.extend_from_slice(id.as_bytes());
        put_bytes(out, plan);

        put_varint(out, tables.len() as u64);
        for table in tables {
            out.extend_from_slice(table.0.as_bytes());
        }

        put_varint(out, keyspaces.len() as u64);
        for keyspace in keyspaces {
            put_varint(out, u64::from(keyspace.0));
        }
    }
}

/// Reads what [`put_restores`] wrote.
pub(in crate::metadata) fn restores(reader: &mut Reader) -> Result<BTreeMap<Uuid, Restore>> {
    parts::ascending(reader, |reader| {
        let id = parts::uuid(reader)?;
        let plan = reader.bytes()?;
        let tables = parts::ascending(reader, |reader| Ok((TableId(parts::uuid(reader)?), ())))?;
        let keyspaces = parts::ascending(reader, |reader| Ok((KeyspaceId(reader.varint_u32()?), ())))?;
        let tables = tables.into_keys().collect();
        let keyspaces = keyspaces.into_keys().collect();
        Ok((id, Restore { plan, tables, keyspaces }))
    })
}

impl RunningLoads {
    /// The restore that is loading this table and has not opened it yet.
    pub fn restore_of(&self, table: TableId) -> Option<Uuid> {
        self.closed().iter().find(|(_, restore)| restore.tables.contains(&table)).map(|(id, _)| *id)
    }

    pub(in crate::metadata) fn end_restore(&mut self, ring: &Ring, schema: &Schema, restore: Uuid) -> Verdict {
        if self.end(restore) { Ok(Applied::Changed) } else { self.end_task(ring, schema, restore) }
    }

    /// Removes the tables and keyspaces that the restore has created, or cancels an undo. A keyspace stays if it has
    /// other tables.
    pub(in crate::metadata) fn give_up_restore(&mut self, schema: &mut Schema, restore: Uuid) -> Verdict {
        let Some(Restore { tables, keyspaces, .. }) = self.give_up(restore) else {
            return Ok(if self.cancel_undo(restore) { Applied::Changed } else { Applied::AlreadySo });
        };

        for id in tables {
            schema.tables.remove(&id);
            schema.dropped.insert(id);
        }

        for id in keyspaces {
            let is_used = schema.tables.values().any(|known| known.table.keyspace == id);
            if !is_used && let Some(keyspace) = schema.keyspaces.remove(&id) {
                schema.types.retain(|(of, _), _| *of != keyspace.name);
            }
        }
        Ok(Applied::Changed)
    }

    /// Refuses a change to a table that a restore is loading, or that a rewind is about to replace.
    pub(in crate::metadata) fn not_under_restore(
        &self,
        schema: &Schema,
        rewinds: &Rewinds,
        table: TableId,
    ) -> std::result::Result<(), Refusal> {
        let Some(restore) = self.restore_of(table) else { return rewinds.not_rewinding(table) };
        let name = schema.table(table).map_or_else(|| table.to_string(), |table| table.name.clone());
        let explanation = format!("restore {restore} is loading this table; wait for the restore or cancel it");
        Err(Refusal::new(Reason::InUse, format!("table {name}"), explanation))
    }
}

impl Schema {
    fn restore_keyspace(
        &mut self,
        ring: &Ring,
        name: &str,
        replication: &BTreeMap<String, u32>,
    ) -> std::result::Result<KeyspaceId, Refusal> {
        validate::keyspace_name(name)?;
        validate::replication(name, replication, ring)?;
        check_room_for_one(self.keyspaces.len(), KEYSPACES_MAX, "keyspaces", format!("keyspace {name}"))?;

        let id = KeyspaceId(self.next_keyspace);
        self.next_keyspace += 1;
        let keyspace = Keyspace { id, name: name.to_owned(), replication: replication.clone() };
        self.keyspaces.insert(id, Arc::new(keyspace));
        Ok(id)
    }

    /// Adds the backup's types that the cluster lacks. Returns the existing types that have gained fields since the
    /// backup. As always, values that were written with fewer fields lack the others.
    fn restore_types(&mut self, level: Level, types: &[UserType]) -> std::result::Result<Vec<Arc<UserType>>, Refusal> {
        let mut all: Vec<UserType> = self.types.values().map(|known| UserType::clone(known)).collect();
        let known: BTreeSet<(String, String)> = self.types.keys().cloned().collect();
        let is_new = |ty: &&UserType| !known.contains(&(ty.keyspace.clone(), ty.name.clone()));
        all.extend(types.iter().filter(is_new).cloned());
        let all = resolved(all)
            .map_err(|unknown| Refusal::new(Reason::UnknownType, "types in the backup", unknown.to_string()))?;

        let mut grown = Vec::new();
        for ty in types {
            let subject = format!("type {}.{}", ty.keyspace, ty.name);
            if !self.names.contains_key(&ty.keyspace) {
                return Err(Refusal::new(Reason::UnknownKeyspace, subject, "the keyspace does not exist"));
            }
            level.admit_type_name(&subject, &ty.name)?;

            let Some(there) = self.types.get(&(ty.keyspace.clone(), ty.name.clone())) else { continue };
            // A field keeps its position forever, but may have been renamed since.
            let is_in_place = |(old, here): (&Field, &Field)| old.ty == here.ty;
            let fits = |old: UserType| {
                old.fields.len() <= there.fields.len() && old.fields.iter().zip(&there.fields).all(is_in_place)
            };
            if !ty.resolved(&all).is_ok_and(fits) {
                let explanation =
                    "a type with this name exists, and its leading fields differ from those in the backup";
                return Err(Refusal::new(Reason::Exists, subject, explanation));
            }

            if ty.fields.len() < there.fields.len() {
                grown.push(there.clone());
            }
        }

        self.types = all;
        Ok(grown)
    }

    fn restore_table(
        &mut self,
        level: Level,
        restored: &RestoredTable,
        grown: &[Arc<UserType>],
    ) -> std::result::Result<TableId, Refusal> {
        let RestoredTable { keyspace, table, next_column } = restored;
        let subject = format!("table {keyspace}.{}", table.name);
        let Some(names) = self.names.get(keyspace) else {
            return Err(Refusal::new(Reason::UnknownKeyspace, subject, "the keyspace does not exist"));
        };
        if names.tables.contains_key(&table.name) || self.view_named(keyspace, &table.name).is_some() {
            let explanation = "already exists; drop it first or restore under another name";
            return Err(Refusal::new(Reason::Exists, subject, explanation));
        }
        validate::table_name(&table.name)?;
        self.never_used(table.id, &subject)?;
        check_room_for_one(self.tables.len(), TABLES_MAX, "tables", subject.clone())?;

        let mut table = Table { keyspace: names.id, ..table.clone() };
        for column in &mut table.columns {
            column.ty = column.ty.resolved(&self.types).map_err(|unknown| {
                let explanation = format!("column {} has type {}: {unknown}", column.name, column.ty);
                Refusal::new(Reason::UnknownType, subject.as_str(), explanation)
            })?;
            level.admit_column(&subject, column.kind, &column.ty)?;

            let is_fixed = match column.kind {
                ColumnKind::PartitionKey => true,
                ColumnKind::Clustering(_) => level < Level::THREE,
                ColumnKind::Static | ColumnKind::Regular => false,
            };
            if let Some(ty) = grown.iter().find(|ty| is_fixed && types::contains_type(&column.ty, ty)) {
                let column = &column.name;
                let ty = &ty.name;
                let explanation = format!(
                    "primary key column {column} uses type {ty}, which has gained fields since the backup; the \
                     restored keys would not match"
                );
                return Err(Refusal::new(Reason::Exists, subject, explanation));
            }
        }

        let highest = table.columns.iter().map(|column| column.id.0).max().unwrap_or(0);
        if *next_column <= highest {
            return Err(Refusal::new(Reason::DuplicateColumn, subject, "a column has an unallocated ID"));
        }

        self.name_restored_indexes(&mut table);
        self.name_restored_views(&mut table);
        let id = table.id;
        self.tables.insert(id, KnownTable { table: Arc::new(table), next_column: *next_column });
        Ok(id)
    }
}

impl ClusterState {
    /// Begins a restore, and sets the options of the keyspaces that it creates. Existing keyspaces keep their own.
    pub(in crate::metadata) fn begin_restore(
        &mut self,
        begun: &RestoreBegun,
        keyspace_options: &BTreeMap<String, InertOptions>,
    ) -> Verdict {
        if self.loads().closed().contains_key(&begun.restore) {
            return already_exists(true, format!("restore {}", begun.restore));
        }

        let mut next = self.clone();
        next.pause_plan()?;
        let mut restore = Restore { plan: begun.plan.clone(), tables: BTreeSet::new(), keyspaces: BTreeSet::new() };

        for (name, replication) in &begun.keyspaces {
            if !next.schema.names.contains_key(name) {
                let id = next.schema.restore_keyspace(&next.ring, name, replication)?;
                if let Some(inert) = keyspace_options.get(name).filter(|inert| !inert.is_empty()) {
                    next.schema.keyspace_options.insert(id, inert.clone());
                }
                restore.keyspaces.insert(id);
                next.index_names();
            }
        }

        let grown = next.schema.restore_types(next.level, &begun.types)?;
        for table in &begun.tables {
            restore.tables.insert(next.schema.restore_table(next.level, table, &grown)?);
            next.index_names();
        }

        next.loads.begin(begun.restore, Kind::Restore, restore);
        *self = next;
        Ok(Applied::Changed)
    }
}
