//! Relates the columns of a table at an earlier time to those at a later time, by name and type.
//!
//! Cells refer to columns by ID. One table never reuses an ID, but a table that is dropped and created again numbers
//! its columns anew, and `DESCRIBE` lists them in another order than they were declared in.

use std::collections::BTreeMap;

use super::{Column, ColumnId, ColumnKind, LiveColumns, Table, Type};

/// How the columns of a table have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnMatch {
    /// The columns that both tables have, by their later IDs.
    pub shared: LiveColumns,
    /// The names of the columns that only the later table has.
    pub added: Vec<String>,
    /// The names of the columns that only the earlier table has.
    pub dropped: Vec<String>,
    /// The later ID of each shared column, by its earlier one.
    pub ids: BTreeMap<ColumnId, ColumnId>,
    /// The lowest ID of an added column.
    first_added: Option<ColumnId>,
}

/// Whether ALTER has dropped a column of the earlier table from the later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The column was not dropped.
    Kept,
    /// The column was dropped, so a later column of the same name is another one.
    Dropped,
    /// The table's history does not say.
    Unknown,
}

impl ColumnMatch {
    /// Matches the columns of two tables. Fails if the rows of `old` cannot become rows of `new`.
    pub fn of(old: &Table, new: &Table) -> Result<ColumnMatch, String> {
        ColumnMatch::with_history(old, new, &|_| Fate::Unknown)
    }

    /// Like `of`, where `fate` says whether each column of `old` is known to have been dropped.
    pub fn with_history(old: &Table, new: &Table, fate: &dyn Fn(&Column) -> Fate) -> Result<ColumnMatch, String> {
        let mut ids = BTreeMap::new();
        if old.id == new.id {
            ids.extend(old.columns.iter().filter(|it| new.column_by_id(it.id).is_some()).map(|it| (it.id, it.id)));
        } else {
            let replaced = |difference: String| format!("the table was replaced by one {difference}");
            check_kind(old, new).map_err(replaced)?;
            for column in &old.columns {
                let later = successor(column, old, new, fate(column)).map_err(replaced)?;
                ids.extend(later.map(|id| (column.id, id)));
            }
        }

        let shared: LiveColumns = ids.values().copied().collect();
        let added: Vec<&Column> = new.columns.iter().filter(|it| !shared.contains(it.id)).collect();
        Ok(ColumnMatch {
            added: added.iter().map(|it| it.name.clone()).collect(),
            first_added: added.iter().map(|it| it.id).min(),
            dropped: old.columns.iter().filter(|it| !ids.contains_key(&it.id)).map(|it| it.name.clone()).collect(),
            shared,
            ids,
        })
    }

    /// Whether the later table can read the earlier one's files as they are. These may have cells of any column ID
    /// below `next_column`, also of dropped columns.
    pub fn keeps_ids(&self, next_column: u32) -> bool {
        self.ids.iter().all(|(old, new)| old == new) && self.first_added.is_none_or(|id| id.0 >= next_column)
    }
}

fn check_kind(old: &Table, new: &Table) -> Result<(), String> {
    let old_key = primary_key(old);
    let new_key = primary_key(new);
    if old_key.len() != new_key.len() || !old_key.iter().zip(&new_key).all(|(old, new)| is_same(old, new)) {
        return Err("with another primary key".to_owned());
    }

    let counts = |table: &Table| table.columns.iter().any(|column| column.ty == Type::Counter);
    if counts(old) != counts(new) {
        return Err(format!("{} counters", if counts(new) { "with" } else { "without" }));
    }
    Ok(())
}

fn primary_key(table: &Table) -> Vec<&Column> {
    table.partition_key().chain(table.clustering().map(|(column, _)| column)).collect()
}

/// The column of `new` that gets the values of `column`; `None` if it was dropped.
fn successor(column: &Column, old: &Table, new: &Table, fate: Fate) -> Result<Option<ColumnId>, String> {
    if fate == Fate::Dropped {
        return Ok(None);
    }

    let is_vacant = new.column_by_id(column.id).is_none();
    match new.column(&column.name) {
        // Only ALTER leaves such a gap in the IDs: the column was dropped, and another one added under its name.
        Some(other) if fate == Fate::Unknown && is_vacant && old.columns.iter().all(|it| it.id < other.id) => Ok(None),
        Some(other) if is_same(column, other) => Ok(Some(other.id)),
        Some(other) => Err(format!("in which column {} has become {}", definition(column), definition(other))),
        None if is_vacant => Ok(None),
        None => Err(format!("that lacks column {} (ALTER TABLE can add it)", definition(column))),
    }
}

fn is_same(old: &Column, new: &Column) -> bool {
    let has_type = old.ty == new.ty || (old.kind != ColumnKind::PartitionKey && is_readable_as(&old.ty, &new.ty));
    has_type && old.name == new.name && old.kind == new.kind
}

/// A user-defined type may have gained or renamed fields, but none may have moved.
fn is_readable_as(old: &Type, new: &Type) -> bool {
    if let (Type::User { definition: old, .. }, Type::User { definition: new, .. }) = (old, new)
        && old.fields.iter().enumerate().any(|(at, field)| new.position(&field.name).is_some_and(|now| now != at))
    {
        return false;
    }

    let old_parts = old.parts();
    let new_parts = new.parts();
    old.to_string() == new.to_string()
        && old_parts.len() <= new_parts.len()
        && old_parts.into_iter().zip(new_parts).all(|(old, new)| is_readable_as(old, new))
}

/// The column's definition as CREATE TABLE writes it.
pub fn definition(column: &Column) -> String {
    format!("{} {}{}", column.name, column.ty, if column.kind == ColumnKind::Static { " static" } else { "" })
}
