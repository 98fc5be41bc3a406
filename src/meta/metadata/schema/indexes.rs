//! CREATE and DROP INDEX: their encoding and their effect.
//!
//! ```text
//! create    keyspace text | table text | has name u8 | [name text] | column text | form | if not exists u8
//! indexes   count varint | (name text | column ID varint | form) ...         in table options, ascending by name
//! form      target u8 | kind u8 | options map
//! ```
//!
//! Indexes are part of a table's options, so they follow it through TRUNCATE, snapshots and restores, and are dropped
//! with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::cold::ColdSort;
use trefoil_model::{
    Column, ColumnId, ColumnKind, CreateIndex, DropIndex, Error, Index, IndexKind, IndexTarget, KeyspaceId, Result,
    Table, TableId, Type,
};

use super::{Schema, SchemaEditor, inert, sasi};
use crate::metadata::Level;
use crate::metadata::apply::{Applied, Verdict, absent, already_exists, no_keyspace};
use crate::metadata::encoding::parts;
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::validate::{self, NAME_MAX_CHARS};

/// The maximum number of indexes per table.
const INDEXES_MAX: usize = 100;

/// The maximum total size of the names and values of an index's options, in bytes.
const OPTIONS_BYTES_MAX: usize = 512;

/// Characters that a generated name leaves free for a number.
const SUFFIX_CHARS: usize = 8;

type Form = (IndexTarget, IndexKind, BTreeMap<String, String>);

pub(in crate::metadata) fn put_create(out: &mut Vec<u8>, ask: &CreateIndex) {
    let CreateIndex { keyspace, table, name, column, target, kind, options, if_not_exists } = ask;
    out.push(50);
    parts::put_text(out, keyspace);
    parts::put_text(out, table);
    out.push(u8::from(name.is_some()));
    if let Some(name) = name {
        parts::put_text(out, name);
    }
    parts::put_text(out, column);
    put_form(out, *target, *kind, options);
    out.push(u8::from(*if_not_exists));
}

pub(in crate::metadata) fn create(reader: &mut Reader) -> Result<CreateIndex> {
    let keyspace = reader.text()?;
    let table = reader.text()?;
    let name = if parts::flag(reader)? { Some(reader.text()?) } else { None };
    let column = reader.text()?;
    let (target, kind, options) = form(reader)?;
    Ok(CreateIndex { keyspace, table, name, column, target, kind, options, if_not_exists: parts::flag(reader)? })
}

pub(in crate::metadata) fn drop(reader: &mut Reader) -> Result<DropIndex> {
    Ok(DropIndex { keyspace: reader.text()?, name: reader.text()?, if_exists: parts::flag(reader)? })
}

pub(in crate::metadata) fn put(out: &mut Vec<u8>, indexes: &[Index]) {
    put_varint(out, indexes.len() as u64);
    for Index { name, column, target, kind, options } in indexes {
        parts::put_text(out, name);
        put_varint(out, u64::from(column.0));
        put_form(out, *target, *kind, options);
    }
}

pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<Vec<Index>> {
    let indexes = parts::ascending(reader, |reader| {
        let name = reader.text()?;
        let column = ColumnId(reader.varint_u32()?);
        let (target, kind, options) = form(reader)?;
        Ok((name.clone(), Index { name, column, target, kind, options }))
    })?;
    Ok(indexes.into_values().collect())
}

fn put_form(out: &mut Vec<u8>, target: IndexTarget, kind: IndexKind, options: &BTreeMap<String, String>) {
    out.push(match target {
        IndexTarget::Column => 1,
        IndexTarget::Keys => 2,
        IndexTarget::Values => 3,
        IndexTarget::Entries => 4,
        IndexTarget::Full => 5,
    });
    out.push(match kind {
        IndexKind::Plain => 1,
        IndexKind::Local => 2,
        IndexKind::StorageAttached => 3,
    });
    inert::put_map(out, options);
}

fn form(reader: &mut Reader) -> Result<Form> {
    let target = match reader.u8()? {
        1 => IndexTarget::Column,
        2 => IndexTarget::Keys,
        3 => IndexTarget::Values,
        4 => IndexTarget::Entries,
        5 => IndexTarget::Full,
        other => return Err(reader.corrupt(format!("unknown index target {other}")).into()),
    };

    let kind = match reader.u8()? {
        1 => IndexKind::Plain,
        2 => IndexKind::Local,
        3 => IndexKind::StorageAttached,
        other => return Err(reader.corrupt(format!("unknown index kind {other}")).into()),
    };

    Ok((target, kind, inert::map(reader)?))
}

impl Schema {
    /// The table that has the index `name` of a keyspace.
    pub fn table_with_index(&self, keyspace: &str, name: &str) -> Option<&Arc<Table>> {
        let mut tables = self.tables_in(self.keyspace_named(keyspace)?);
        tables.find(|table| table.options.indexes.iter().any(|index| index.name == name))
    }

    fn change_indexes(&mut self, id: TableId, change: impl FnOnce(&mut Vec<Index>)) {
        let Some(known) = self.tables.get_mut(&id) else { return };
        let table = Arc::make_mut(&mut known.table);
        change(&mut table.options.indexes);
        table.options.indexes.cold_sort_by(|one, other| one.name.cmp(&other.name));
        table.version = table.version.saturating_add(1);
    }

    /// Renames the indexes of a table being restored if their names are taken, as happens when it is restored beside
    /// its original.
    pub(in crate::metadata) fn name_restored_indexes(&self, table: &mut Table) {
        if table.options.indexes.is_empty() {
            return;
        }

        let mut taken = self.index_names_in(table.keyspace);
        table.options.indexes.retain(|index| table.columns.iter().any(|column| column.id == index.column));
        for index in &mut table.options.indexes {
            if taken.contains(&index.name) {
                index.name = free_name(&index.name, &taken);
            }
            taken.insert(index.name.clone());
        }
        table.options.indexes.cold_sort_by(|one, other| one.name.cmp(&other.name));
    }

    fn index_names_in(&self, keyspace: KeyspaceId) -> BTreeSet<String> {
        let tables = self.tables().filter(|table| table.keyspace == keyspace);
        tables.flat_map(|table| &table.options.indexes).map(|index| index.name.clone()).collect()
    }

    /// Checks that every index has a column, and a name that is unique in its keyspace.
    pub(in crate::metadata) fn check_indexes(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        for table in self.tables().filter(|table| !table.is_staged()) {
            for index in &table.options.indexes {
                if table.column_by_id(index.column).is_none() || !names.insert((table.keyspace, &index.name)) {
                    let reason = format!("index {} has no column, or its name is used twice", index.name);
                    return Err(Error::invalid("cluster state", reason));
                }
            }
        }
        Ok(())
    }
}

impl SchemaEditor<'_> {
    pub(in crate::metadata) fn create_index(&mut self, ask: &CreateIndex) -> Verdict {
        let id = self.schema.find_table(&ask.keyspace, &ask.table)?;
        self.loads.not_under_restore(self.schema, self.rewinds, id)?;
        let Some(table) = self.schema.table(id) else { return Ok(Applied::AlreadySo) };

        let taken = self.schema.index_names_in(table.keyspace);
        if let Some(name) = &ask.name {
            validate::index_name(name)?;
            if taken.contains(name) {
                return already_exists(ask.if_not_exists, format!("index {}.{name}", ask.keyspace));
            }
        }

        let subject = format!("table {}.{}", ask.keyspace, ask.table);
        let Some(column) = table.column(&ask.column) else {
            return Err(Refusal::new(Reason::UnknownColumn, subject, format!("column {} does not exist", ask.column)));
        };
        let target = target_of(table, column, ask.target).map_err(|why| {
            Refusal::new(Reason::BadType, subject.as_str(), format!("cannot index column {}: {why}", column.name))
        })?;

        let option_bytes: usize = ask.options.iter().map(|(key, value)| key.len() + value.len()).sum();
        if option_bytes > OPTIONS_BYTES_MAX || ask.options.values().any(|value| value.contains(char::is_control)) {
            let why = format!("index options must have at most {OPTIONS_BYTES_MAX} bytes, and no control characters");
            return Err(Refusal::new(Reason::BadOption, subject, why));
        }

        let default_name = || {
            let name = format!("{}_{}_idx", table.name, column.name);
            free_name(&name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', ""), &taken)
        };
        let name = ask.name.clone().unwrap_or_else(default_name);
        let mut index = Index { name, column: column.id, target, kind: ask.kind, options: ask.options.clone() };
        let spelling = index.options.remove_entry(Index::SPELLING).filter(|_| self.level >= Level::FIVE);
        if index.is_sasi() {
            sasi::check(&index, column).map_err(|why| Refusal::new(Reason::BadOption, subject.as_str(), why))?;
        }

        let chooses_search = index.options.contains_key(Index::SEARCH);
        if chooses_search && !index.is_sasi() && !index.can_have_codes(table) {
            let why = "the index option 'search' needs a vector of floats that is neither static nor in the key";
            return Err(Refusal::new(Reason::BadOption, subject, why));
        }
        let takes_default = !chooses_search && self.level >= Level::FOUR && index.can_have_codes(table);

        // A statement that does not choose the search is satisfied by either kind.
        let is_same = |other: &&Index| {
            let mut other = Index { name: index.name.clone(), ..(*other).clone() };
            other.options.retain(|key, _| key != Index::SPELLING && (!takes_default || key != Index::SEARCH));
            other == index
        };
        if let Some(same) = table.options.indexes.iter().find(is_same) {
            let subject = format!("the equal index {}.{}", ask.keyspace, same.name);
            return already_exists(ask.if_not_exists, subject);
        }
        if table.options.indexes.len() >= INDEXES_MAX {
            return Err(Refusal::new(Reason::TooMany, subject, format!("has the limit of {INDEXES_MAX} indexes")));
        }

        index.options.extend(takes_default.then(|| (Index::SEARCH.to_owned(), Index::EXACT.to_owned())));
        index.options.extend(spelling);
        self.schema.change_indexes(id, |indexes| indexes.push(index));
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn drop_index(&mut self, ask: &DropIndex) -> Verdict {
        if !self.schema.names.contains_key(&ask.keyspace) {
            return absent(ask.if_exists, no_keyspace(&ask.keyspace));
        }
        let Some(id) = self.schema.table_with_index(&ask.keyspace, &ask.name).map(|table| table.id) else {
            let subject = format!("index {}.{}", ask.keyspace, ask.name);
            return absent(ask.if_exists, Refusal::new(Reason::UnknownIndex, subject, "no such index"));
        };

        self.loads.not_under_restore(self.schema, self.rewinds, id)?;
        self.schema.change_indexes(id, |indexes| indexes.retain(|index| index.name != ask.name));
        Ok(Applied::Changed)
    }
}

/// `name`, or the first of `name_1`, `name_2`, ... that is not taken.
pub(super) fn free_name(name: &str, taken: &BTreeSet<String>) -> String {
    let base: String = name.chars().take(NAME_MAX_CHARS - SUFFIX_CHARS).collect();
    let mut name = base.clone();
    let mut number = 0;
    while taken.contains(&name) {
        number += 1;
        name = format!("{base}_{number}");
    }
    name
}

/// The target to store for `asked`, or why Cassandra would refuse the index too.
fn target_of(table: &Table, column: &Column, asked: IndexTarget) -> Result<IndexTarget, &'static str> {
    let ty = &column.ty;
    if table.columns.iter().any(|column| column.ty == Type::Counter) {
        return Err("counter tables cannot have indexes");
    }
    if column.kind == ColumnKind::PartitionKey && table.partition_key().count() == 1 {
        return Err("it is the whole partition key");
    }
    if ty.any(&mut |part| *part == Type::Duration) {
        return Err("durations cannot be indexed");
    }

    let is_collection = matches!(ty, Type::List { .. } | Type::Set { .. } | Type::Map { .. });
    match (asked, ty) {
        (_, Type::User { frozen: false, .. }) => Err("a user-defined type must be frozen to be indexed"),
        (IndexTarget::Column, _) if !is_collection => Ok(asked),
        _ if !is_collection => Err("KEYS, VALUES, ENTRIES and FULL are only for collections"),
        (IndexTarget::Full, _) if !ty.is_complex() => Ok(asked),
        _ if !ty.is_complex() => Err("a frozen collection is indexed with FULL(column)"),
        (IndexTarget::Full, _) => Err("FULL is only for frozen collections"),
        (IndexTarget::Column | IndexTarget::Values, _) => Ok(IndexTarget::Values),
        (IndexTarget::Keys | IndexTarget::Entries, Type::Map { .. }) => Ok(asked),
        (IndexTarget::Keys | IndexTarget::Entries, _) => Err("KEYS and ENTRIES are only for maps"),
    }
}
