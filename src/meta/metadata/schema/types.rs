//! CREATE, ALTER and DROP TYPE: their encoding in the metadata log, and their effect on types and on the tables that
//! use them.
//!
//! ```text
//! create   keyspace text | name text | fields varint | (name text | type) ... | if not exists u8
//! alter    keyspace text | name text | renames varint | (old text | new text) ... | added varint | (name text | type) ...
//! ```
//!
//! Entries and snapshots refer to nested types by name. In memory, every type and column carries the resolved fields of
//! the types that it uses. Altering a type updates all its users and increments the affected tables' versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::types::{UserTypes as Said, put_fields, take_fields, take_type};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::usertype::resolved;
use trefoil_model::{
    AlterType, ColumnKind, CreateType, DropType, Error, Field, Result, Table, TableId, Type, UserType, UserTypes,
};

use super::{KnownTable, Schema, SchemaEditor};
use crate::metadata::Level;
use crate::metadata::apply::{Applied, Verdict, absent, already_exists, check_room_for_one, no_keyspace};
use crate::metadata::encoding::parts;
use crate::metadata::level::Admission;
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::validate::{self, TYPES_MAX};

type Refusable<T> = std::result::Result<T, Refusal>;

/// Appends the body of an entry that creates a type.
pub(in crate::metadata) fn put_create(out: &mut Vec<u8>, ask: &CreateType) {
    put_definition(out, &ask.definition);
    out.push(u8::from(ask.if_not_exists));
}

/// Reads what [`put_create`] wrote.
pub(in crate::metadata) fn create(reader: &mut Reader) -> Result<CreateType> {
    Ok(CreateType { definition: definition(reader)?, if_not_exists: parts::flag(reader)? })
}

/// Appends a type's definition. Its fields refer to other types by name only.
pub(in crate::metadata) fn put_definition(out: &mut Vec<u8>, definition: &UserType) {
    parts::put_text(out, &definition.keyspace);
    parts::put_text(out, &definition.name);
    put_fields(out, &definition.fields, Said::Named);
}

/// Reads what [`put_definition`] wrote.
pub(in crate::metadata) fn definition(reader: &mut Reader) -> Result<UserType> {
    Ok(UserType { keyspace: reader.text()?, name: reader.text()?, fields: take_fields(reader, Said::Named)? })
}

/// Appends the body of an entry that changes a type.
pub(in crate::metadata) fn put_alter(out: &mut Vec<u8>, ask: &AlterType) {
    let AlterType { keyspace, name, rename, add } = ask;
    parts::put_text(out, keyspace);
    parts::put_text(out, name);
    put_varint(out, rename.len() as u64);
    for (old, new) in rename {
        parts::put_text(out, old);
        parts::put_text(out, new);
    }
    put_fields(out, add, Said::Named);
}

/// Reads what [`put_alter`] wrote.
pub(in crate::metadata) fn alter(reader: &mut Reader) -> Result<AlterType> {
    Ok(AlterType {
        keyspace: reader.text()?,
        name: reader.text()?,
        rename: parts::list(reader, |reader| Ok((reader.text()?, reader.text()?)))?,
        add: parts::list(reader, |reader| Ok(Field { name: reader.text()?, ty: take_type(reader, Said::Named)? }))?,
    })
}

impl Schema {
    fn find_type(&self, keyspace: &str, name: &str) -> Refusable<Arc<UserType>> {
        if !self.names.contains_key(keyspace) {
            return Err(no_keyspace(keyspace));
        }
        self.types
            .get(&(keyspace.to_owned(), name.to_owned()))
            .cloned()
            .ok_or_else(|| Refusal::new(Reason::UnknownType, subject(keyspace, name), "no such user-defined type"))
    }

    /// Refuses to add a field to a type that is used in a partition key or a view's key; in a clustering column it
    /// needs level 3.
    ///
    /// A key keeps its bytes when its type gains a field, because trailing null fields are omitted. But drivers hash
    /// those fields too, which Cassandra prevents in the same way, and a view would be unreadable until it is rebuilt.
    fn not_in_a_key(&self, level: Level, known: &UserType, subject: &str) -> Refusable<()> {
        for table in self.tables() {
            for column in table.columns.iter().filter(|column| contains_type(&column.ty, known)) {
                let view = table.options.views.iter().find(|view| view.key().any(|name| *name == column.name));
                let user = match (view, column.kind) {
                    (Some(view), _) => format!("view {}.{}", known.keyspace, view.name),
                    (None, ColumnKind::PartitionKey) => format!("table {}.{}", known.keyspace, table.name),
                    (None, ColumnKind::Clustering(_)) => {
                        let feature = format!("{subject} (adding a field to a type in a clustering column)");
                        level.require(Level::THREE, &feature)?;
                        continue;
                    }
                    (None, ColumnKind::Static | ColumnKind::Regular) => continue,
                };
                let explanation =
                    format!("cannot add a field: the type is used by primary key column {} of {user}", column.name);
                return Err(Refusal::new(Reason::InUse, subject, explanation));
            }
        }
        Ok(())
    }

    /// The next versions of the tables whose columns change when they are resolved against `types`.
    fn tables_with(&self, types: &UserTypes, subject: &str) -> Refusable<Vec<(TableId, KnownTable)>> {
        let mut changed = Vec::new();
        for (id, KnownTable { table, next_column }) in &self.tables {
            let mut columns = table.columns.clone();
            for column in &mut columns {
                // Every type that a column uses is still in `types`.
                column.ty = column.ty.resolved(types).map_err(|unknown| {
                    Refusal::new(Reason::UnknownType, subject, format!("column {}: {unknown}", column.name))
                })?;
                if let Some(why) = column.ty.refused() {
                    let explanation = format!("column {} of table {} would be invalid: {why}", column.name, table.name);
                    return Err(Refusal::new(Reason::BadType, subject, explanation));
                }
            }

            if columns != table.columns {
                let version = table.version.saturating_add(1);
                let table = Arc::new(Table { version, columns, ..Table::clone(table) });
                changed.push((*id, KnownTable { table, next_column: *next_column }));
            }
        }
        Ok(changed)
    }

    /// Checks that every type belongs to a keyspace, and that all types and columns carry the resolved fields of the
    /// types that they use.
    pub(in crate::metadata) fn check_types(&self) -> Result<()> {
        let broken = |reason: String| Err(Error::invalid("cluster state", reason));
        for ((keyspace, name), definition) in &self.types {
            if !self.names.contains_key(keyspace) {
                return broken(format!("the keyspace of type {name} does not exist"));
            }
            if (keyspace, name) != (&definition.keyspace, &definition.name) {
                return broken(format!("type {name} is stored under a different name"));
            }
            if definition.resolved(&self.types).ok().as_ref() != Some(&**definition) {
                return broken(format!("type {name} has unresolved field types"));
            }
        }

        for table in self.tables() {
            if let Some(column) =
                table.columns.iter().find(|column| column.ty.resolved(&self.types).ok().as_ref() != Some(&column.ty))
            {
                return broken(format!("column {} of table {} has an unresolved type", column.name, table.name));
            }
        }
        Ok(())
    }

    /// Refuses to rename a field of a type that a view filters by: the filter is stored as text, which names the
    /// fields.
    fn keeps_view_filters(&self, ask: &AlterType) -> Refusable<()> {
        let Some(known) = self.find_type(&ask.keyspace, &ask.name).ok().filter(|_| !ask.rename.is_empty()) else {
            return Ok(());
        };

        for table in self.tables() {
            for view in &table.options.views {
                let filtered = view.conditions.iter().filter(|it| it.is_filter()).flat_map(|it| &it.columns);
                if let Some(column) =
                    filtered.filter_map(|name| table.column(name)).find(|it| contains_type(&it.ty, &known))
                {
                    let explanation = format!(
                        "cannot rename a field: view {}.{} filters column {} by this type; drop the view first",
                        ask.keyspace, view.name, column.name
                    );
                    return Err(Refusal::new(Reason::InUse, subject(&ask.keyspace, &ask.name), explanation));
                }
            }
        }
        Ok(())
    }
}

impl SchemaEditor<'_> {
    pub(in crate::metadata) fn create_type(&mut self, ask: &CreateType) -> Verdict {
        let UserType { keyspace, name, .. } = &ask.definition;
        if !self.schema.names.contains_key(keyspace) {
            return Err(no_keyspace(keyspace));
        }
        let subject = subject(keyspace, name);
        if self.schema.types.contains_key(&(keyspace.clone(), name.clone())) {
            return already_exists(ask.if_not_exists, subject);
        }

        check_room_for_one(self.schema.types.len(), TYPES_MAX, "user-defined types", subject.clone())?;
        validate::user_type(&subject, &ask.definition)?;
        self.level.admit_type_name(&subject, name)?;

        let definition = ask.definition.resolved(&self.schema.types).map_err(|unknown| {
            Refusal::new(Reason::UnknownType, subject.as_str(), format!("a field uses an unknown type: {unknown}"))
        })?;
        check_valid(&subject, &definition)?;
        self.schema.types.insert((keyspace.clone(), name.clone()), Arc::new(definition));
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn alter_type(&mut self, ask: &AlterType) -> Verdict {
        let subject = subject(&ask.keyspace, &ask.name);
        let known = self.schema.find_type(&ask.keyspace, &ask.name)?;
        let definition = altered(&known, ask, &subject)?;
        if definition.fields == known.fields {
            return Ok(Applied::AlreadySo);
        }

        if !ask.add.is_empty() {
            self.schema.not_in_a_key(self.level, &known, &subject)?;
        }
        if self.level >= Level::FOUR {
            self.schema.keeps_view_filters(ask)?;
        }
        validate::user_type(&subject, &definition)?;

        let others =
            self.schema.types.values().filter(|other| !is_same(other, &known)).map(|other| UserType::clone(other));
        let types = resolved(others.chain([definition]).collect()).map_err(|unknown| {
            let explanation = format!("a field would use an unknown type, or the type would contain itself: {unknown}");
            Refusal::new(Reason::UnknownType, subject.as_str(), explanation)
        })?;
        types.values().try_for_each(|other| check_valid(&subject, other))?;

        let tables = self.schema.tables_with(&types, &subject)?;
        self.schema.tables.extend(tables);
        self.schema.types = types;
        Ok(Applied::Changed)
    }

    pub(in crate::metadata) fn drop_type(&mut self, ask: &DropType) -> Verdict {
        let known = match self.schema.find_type(&ask.keyspace, &ask.name) {
            Ok(known) => known,
            Err(refusal) => return absent(ask.if_exists, refusal),
        };

        let in_use = |user: String| {
            let explanation = format!("still used by {user}; drop or alter that first");
            Err(Refusal::new(Reason::InUse, subject(&ask.keyspace, &ask.name), explanation))
        };
        let others = self.schema.types.values().filter(|other| !is_same(other, &known));
        for other in others {
            if let Some(field) = other.fields.iter().find(|field| contains_type(&field.ty, &known)) {
                return in_use(format!("field {} of type {}.{}", field.name, other.keyspace, other.name));
            }
        }
        for table in self.schema.tables() {
            if let Some(column) = table.columns.iter().find(|column| contains_type(&column.ty, &known)) {
                return in_use(format!("column {} of table {}.{}", column.name, ask.keyspace, table.name));
            }
        }

        self.schema.types.remove(&(known.keyspace.clone(), known.name.clone()));
        Ok(Applied::Changed)
    }
}

fn subject(keyspace: &str, name: &str) -> String {
    format!("type {keyspace}.{name}")
}

fn is_same(one: &UserType, other: &UserType) -> bool {
    (&one.keyspace, &one.name) == (&other.keyspace, &other.name)
}

/// Whether `ty` is `known` or contains it.
pub(in crate::metadata) fn contains_type(ty: &Type, known: &UserType) -> bool {
    ty.any(&mut |part| matches!(part, Type::User { definition, .. } if is_same(definition, known)))
}

/// Checks that the type is valid: everything nested in it is frozen, and it is neither too deep nor too large.
fn check_valid(subject: &str, definition: &UserType) -> Refusable<()> {
    match (Type::User { definition: Arc::new(definition.clone()), frozen: true }).refused() {
        None => Ok(()),
        Some(why) => {
            let explanation = format!("type {}.{} would be invalid: {why}", definition.keyspace, definition.name);
            Err(Refusal::new(Reason::BadType, subject, explanation))
        }
    }
}

fn altered(known: &UserType, ask: &AlterType, subject: &str) -> Refusable<UserType> {
    let mut definition = known.clone();
    let mut renamed = BTreeSet::new();
    let mut new_names = BTreeMap::new();
    for (old, new) in &ask.rename {
        let Some(at) = known.position(old) else {
            return Err(Refusal::new(Reason::UnknownColumn, subject, format!("field {old} does not exist")));
        };
        if !renamed.insert(old) {
            return Err(Refusal::new(Reason::DuplicateColumn, subject, format!("field {old} is renamed twice")));
        }
        new_names.insert(at, new);
    }

    for (at, new) in new_names {
        definition.fields[at].name.clone_from(new);
    }

    definition.fields.extend(ask.add.iter().cloned());
    Ok(definition)
}
