//! CREATE, ALTER and DROP MATERIALIZED VIEW: their encoding and their effect.
//!
//! Views are part of a table's options, so they follow it through TRUNCATE, snapshots, restores and rewinds. They refer
//! to columns by name: while a table has views, its columns cannot be dropped, and renaming one changes the views too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{Column, ColumnKind, Error, KeyspaceId, Order, Result, Table, Type, View, ViewAction, ViewChange};

use super::indexes::free_name;
use super::{Schema, SchemaEditor};
use crate::metadata::apply::{Applied, Verdict, absent, already_exists};
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::validate;

/// The kind of [`crate::metadata::Entry::View`].
pub(in crate::metadata) const KIND: u8 = 130;

/// The maximum number of views per table. Each adds an index term to every row that is written.
const VIEWS_MAX: usize = 32;

/// The largest encoding of a view, in bytes.
const VIEW_BYTES_MAX: usize = 32 << 10;

/// Appends kind and body of the entry.
pub(in crate::metadata) fn put_change(out: &mut Vec<u8>, change: &ViewChange) {
    out.push(KIND);
    Wire::put(change, out);
}

pub(in crate::metadata) fn read_change(reader: &mut Reader) -> Result<Box<ViewChange>> {
    ViewChange::read(reader).map(Box::new)
}

/// Reads the views in a table's options.
pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<Vec<View>> {
    let views = Vec::<View>::read(reader)?;
    if views.is_empty() || !views.is_sorted_by(|left, right| left.name < right.name) {
        return Err(reader.corrupt("a list of views is empty, or not in ascending order").into());
    }
    Ok(views)
}

impl Schema {
    /// The view called `name` in the keyspace called `keyspace`, and its table.
    pub fn view_named(&self, keyspace: &str, name: &str) -> Option<(&Arc<Table>, &View)> {
        let mut tables = self.tables_in(self.keyspace_named(keyspace)?);
        tables.find_map(|table| Some((table, table.options.views.iter().find(|view| view.name == name)?)))
    }

    /// Refuses a table statement whose name refers to a view.
    pub(super) fn not_a_view(&self, keyspace: &str, name: &str) -> Result<(), Refusal> {
        if self.view_named(keyspace, name).is_none() {
            return Ok(());
        }
        let explanation = "it is a materialized view; use its table, or ALTER or DROP MATERIALIZED VIEW";
        Err(Refusal::new(Reason::UnknownTable, format!("{keyspace}.{name}"), explanation))
    }

    /// Renames the views of a table being restored if their names are taken, as happens when it is restored beside its
    /// original.
    pub(in crate::metadata) fn name_restored_views(&self, table: &mut Table) {
        if table.options.views.is_empty() {
            return;
        }

        let mut taken: BTreeSet<String> = self.names_in(table.keyspace).cloned().collect();
        taken.insert(table.name.clone());
        let mut views = std::mem::take(&mut table.options.views);
        views.retain(|view| check(table, view).is_ok());
        for view in &mut views {
            if taken.contains(&view.name) {
                view.name = free_name(&view.name, &taken);
            }
            taken.insert(view.name.clone());
        }

        views.cold_sort_by(|one, other| one.name.cmp(&other.name));
        table.options.views = views;
    }

    /// The names of a keyspace's tables and views.
    fn names_in(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &String> {
        self.tables().filter(move |table| table.keyspace == keyspace).flat_map(|table| names_of(table))
    }

    /// Checks that every view fits its table, and has a name that is unique in its keyspace.
    pub(in crate::metadata) fn check_views(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        for table in self.tables().filter(|table| !table.is_staged()) {
            let is_valid = table.options.views.iter().all(|view| check(table, view).is_ok());
            if !is_valid || !names_of(table).all(|name| names.insert((table.keyspace, name))) {
                let reason = format!("a view does not fit table {}, or a name is used twice", table.name);
                return Err(Error::invalid("cluster state", reason));
            }
        }
        Ok(())
    }
}

impl SchemaEditor<'_> {
    pub(in crate::metadata) fn change_view(&mut self, ask: &ViewChange) -> Verdict {
        let subject = format!("materialized view {}.{}", ask.keyspace, ask.name());
        let (base, new) = match (&ask.action, self.schema.view_named(&ask.keyspace, ask.name())) {
            (ViewAction::Create { table, view, inherits_order }, known) => {
                let id = self.schema.find_table(&ask.keyspace, table)?;
                let Some(base) = self.schema.table(id).filter(|_| known.is_none()) else {
                    return already_exists(ask.is_conditional, subject);
                };
                if self.schema.table_named(&ask.keyspace, &view.name).is_some() {
                    return Err(Refusal::new(Reason::BadName, subject, "a table has this name"));
                }
                (base.clone(), Some(created(&subject, base, view, *inherits_order)?))
            }
            (_, None) => {
                return absent(ask.is_conditional, Refusal::new(Reason::UnknownTable, subject, "no such view"));
            }
            (ViewAction::Alter { comment, inert, .. }, Some((base, old))) => {
                let mut view = View { comment: comment.as_ref().unwrap_or(&old.comment).clone(), ..old.clone() };
                view.inert.extend(inert.clone());
                if view == *old {
                    return Ok(Applied::AlreadySo);
                }
                (base.clone(), Some(view))
            }
            (ViewAction::Drop { .. }, Some((base, _))) => (base.clone(), None),
        };

        self.loads.not_under_restore(self.schema, self.rewinds, base.id)?;
        if let Some(view) = &new {
            check_size(&subject, &base, view)?;
        }

        let Some(known) = self.schema.tables.get_mut(&base.id) else { return Ok(Applied::AlreadySo) };
        let table = Arc::make_mut(&mut known.table);
        table.options.views.retain(|view| view.name != ask.name());
        table.options.views.extend(new);
        table.options.views.cold_sort_by(|one, other| one.name.cmp(&other.name));
        table.version = table.version.saturating_add(1);
        Ok(Applied::Changed)
    }
}

fn names_of(table: &Table) -> impl Iterator<Item = &String> {
    std::iter::once(&table.name).chain(table.options.views.iter().map(|view| &view.name))
}

/// Refuses `what` on a table that has views.
pub(in crate::metadata) fn has_none(subject: &str, table: &Table, what: &str) -> Result<(), Refusal> {
    let Some(view) = table.options.views.first() else { return Ok(()) };
    let explanation = format!("cannot {what} while it has materialized views; drop {} first", view.name);
    Err(Refusal::new(Reason::InUse, subject, explanation))
}

/// Applies the renames of a table's columns to its views.
pub(super) fn rename_columns(views: &mut [View], renames: &[(String, String)]) {
    let renames: BTreeMap<&String, &String> = renames.iter().map(|(old, new)| (old, new)).collect_map();
    for View { columns, conditions, partition_key, clustering, .. } in views {
        let restricted = conditions.iter_mut().flat_map(|condition| &mut condition.columns);
        let key = partition_key.iter_mut().chain(clustering.iter_mut().map(|(name, _)| name));
        for name in columns.iter_mut().chain(restricted).chain(key) {
            if let Some(new) = renames.get(&*name) {
                name.clone_from(*new);
            }
        }
    }
}

/// The view to store for `asked`.
fn created(subject: &str, base: &Table, asked: &View, inherits_order: bool) -> Result<View, Refusal> {
    validate::table_name(&asked.name)?;
    if base.options.views.len() >= VIEWS_MAX {
        let explanation = format!("table {} has the limit of {VIEWS_MAX} views", base.name);
        return Err(Refusal::new(Reason::TooMany, subject, explanation));
    }

    let refuse = |explanation: String| Refusal::new(Reason::BadKey, subject, explanation);
    check(base, asked).map_err(refuse)?;
    // A static column that is added later is left out instead.
    if let Some(column) = base.columns.iter().find(|it| it.kind == ColumnKind::Static && asked.columns.is_empty()) {
        return Err(refuse(format!("SELECT * includes the static column {}; list the other columns", column.name)));
    }

    let mut view = asked.clone();
    for (name, order) in view.clustering.iter_mut().filter(|_| inherits_order) {
        *order = base.clustering().find(|(column, _)| column.name == *name).map_or(Order::Ascending, |(_, own)| own);
    }
    Ok(view)
}

fn check_size(subject: &str, base: &Table, view: &View) -> Result<(), Refusal> {
    validate::options_of(subject, &[], &view.as_table(base).options)?;
    if view.to_wire().len() <= VIEW_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::new(Reason::TooMany, subject, format!("its definition takes more than {VIEW_BYTES_MAX} bytes")))
}

/// Checks Cassandra's rules for views. Under them, a row's primary key and at most one of its cells decide its place in
/// the view.
fn check(base: &Table, view: &View) -> Result<(), String> {
    if base.columns.iter().any(|column| column.ty == Type::Counter) {
        return Err("counter tables cannot have views".to_owned());
    }

    let column = |name: &String| base.column(name).ok_or_else(|| format!("table {} has no column {name}", base.name));
    for name in view.columns.iter().chain(view.key()) {
        if column(name)?.kind == ColumnKind::Static {
            return Err(format!("it cannot include the static column {name}"));
        }
    }

    let mut key = BTreeSet::new();
    for name in view.key() {
        if let Some(reason) = column(name)?.ty.refused_in_key() {
            return Err(format!("column {name} cannot be part of a primary key: {reason}"));
        }
        if !key.insert(name) || !(view.columns.is_empty() || view.columns.contains(name)) {
            return Err(format!("the key column {name} is not selected, or appears in the key twice"));
        }
    }

    if let Some(missing) = base.columns.iter().find(|column| is_key(column) && !key.contains(&column.name)) {
        return Err(format!("its primary key must include {}, a key column of table {}", missing.name, base.name));
    }
    if view.partition_key.is_empty() || key.len() > base.columns.iter().filter(|column| is_key(column)).count() + 1 {
        return Err("its primary key needs a partition key, and may add only one column to that of the table".into());
    }

    for condition in &view.conditions {
        for name in &condition.columns {
            key.remove(name);
            if !is_key(column(name)?) && condition.is_filter() {
                return Err(format!("{name} is not a key column of the table, and can only be required IS NOT NULL"));
            }
        }
    }

    key.first().map_or(Ok(()), |name| Err(format!("the key column {name} must be restricted; add {name} IS NOT NULL")))
}

fn is_key(column: &Column) -> bool {
    matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_))
}
