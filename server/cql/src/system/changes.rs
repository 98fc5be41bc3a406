//! The schema version, and the differences between two schemas as they are reported to drivers.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::cql::spelling;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::varint::put_bytes;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, Table, TableOptions, View, fingerprint};
use uuid::{Builder, Uuid};

use super::catalog::is_keyspace;
use super::options::is_simple;
use super::tokens::routing_factors;
use super::view::{self, Viewer};

/// A SCHEMA_CHANGE: the result of a statement, or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaChange {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The keyspace of the object.
    pub keyspace: String,
    /// The object.
    pub object: SchemaObject,
}

/// The kind of a change to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// CREATED
    Created,
    /// UPDATED
    Updated,
    /// DROPPED
    Dropped,
}

/// The object of a change. A change of an index counts as a change of its table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaObject {
    /// The keyspace itself.
    Keyspace,
    /// A table or a materialized view, by name.
    Table(String),
    /// A user-defined type, by name.
    Type(String),
}

/// A hash that is equal on all nodes of a cluster that have the same schema.
pub fn schema_version(state: &ClusterState) -> Uuid {
    let mut bytes = state.cluster().as_bytes().to_vec();
    for keyspace in state.schema().keyspaces() {
        bytes.extend(keyspace.id.0.to_be_bytes());
        put_bytes(&mut bytes, keyspace_options(state, keyspace).as_bytes());
    }

    for table in state.schema().tables() {
        bytes.extend(table.id.0.as_bytes());
        bytes.extend(table.version.to_be_bytes());
    }

    for definition in state.schema().types() {
        put_bytes(&mut bytes, format!("{}.{}", definition.keyspace, definition.name).as_bytes());
        for field in &definition.fields {
            put_bytes(&mut bytes, format!("{} {}", field.name, field.ty).as_bytes());
        }
    }

    Builder::from_custom_bytes(fingerprint(&bytes).to_be_bytes()).into_uuid()
}

/// The changes from `old` to `new`: keyspaces before their types, and those before their tables. The objects of a
/// dropped keyspace are left out. TRUNCATE does not count as a change.
pub fn schema_changes(old: &ClusterState, new: &ClusterState) -> Vec<SchemaChange> {
    let mut changes = Vec::new();
    for (kind, name) in differences(keyspaces(old), keyspaces(new), |old, new| old == new) {
        changes.push(SchemaChange { kind, keyspace: name.to_owned(), object: SchemaObject::Keyspace });
    }

    let types = [old, new]
        .map(|state| state.schema().types().map(|it| ((it.keyspace.as_str(), it.name.as_str()), it)).collect_map());
    let [old_types, new_types] = types;
    for (kind, (keyspace, name)) in differences(old_types, new_types, |old, new| old == new) {
        changes.push(SchemaChange { kind, keyspace: keyspace.to_owned(), object: SchemaObject::Type(name.to_owned()) });
    }

    for (kind, (keyspace, name)) in differences(tables(old), tables(new), |old, new| is_same_table(*old, *new)) {
        changes.push(SchemaChange {
            kind,
            keyspace: keyspace.to_owned(),
            object: SchemaObject::Table(name.to_owned()),
        });
    }

    changes.retain(|change| {
        !is_keyspace(&change.keyspace)
            && (change.object == SchemaObject::Keyspace || new.schema().keyspace_named(&change.keyspace).is_some())
    });
    changes
}

/// The [`schema_changes`] between two states as one client sees them, given its rights in each. An object that comes
/// into its view is created, and one that leaves it is dropped.
pub fn visible_changes(
    changes: &[SchemaChange],
    old: (&ClusterState, &dyn Viewer),
    new: (&ClusterState, &dyn Viewer),
) -> Vec<SchemaChange> {
    let before = visible(old.0, old.1);
    let after = visible(new.0, new.1);
    let changed: BTreeSet<_> = changes.iter().map(Named::of).collect();

    let change = |object: &Named<'_>| {
        let kind = match (before.contains(object), after.contains(object)) {
            (true, true) => changed.contains(object).then_some(ChangeKind::Updated)?,
            (true, false) => ChangeKind::Dropped,
            (false, _) => ChangeKind::Created,
        };
        let (keyspace, object) = match *object {
            Named::Keyspace(keyspace) => (keyspace, SchemaObject::Keyspace),
            Named::Type(keyspace, name) => (keyspace, SchemaObject::Type(name.to_owned())),
            Named::Table(keyspace, name) => (keyspace, SchemaObject::Table(name.to_owned())),
        };
        let is_needed = object == SchemaObject::Keyspace || after.contains(&Named::Keyspace(keyspace));
        is_needed.then(|| SchemaChange { kind, keyspace: keyspace.to_owned(), object })
    };

    before.union(&after).filter_map(change).collect()
}

/// An object by keyspace and name, in the order in which drivers need their events.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Named<'a> {
    Keyspace(&'a str),
    Type(&'a str, &'a str),
    Table(&'a str, &'a str),
}

impl<'a> Named<'a> {
    fn of(SchemaChange { keyspace, object, .. }: &'a SchemaChange) -> Named<'a> {
        match object {
            SchemaObject::Keyspace => Named::Keyspace(keyspace),
            SchemaObject::Type(name) => Named::Type(keyspace, name),
            SchemaObject::Table(name) => Named::Table(keyspace, name),
        }
    }
}

fn visible<'a>(state: &'a ClusterState, viewer: &dyn Viewer) -> BTreeSet<Named<'a>> {
    let mut objects = BTreeSet::new();
    for view in view::keyspaces(state, viewer) {
        let keyspace = view.name;
        objects.insert(Named::Keyspace(keyspace));
        objects.extend(view.views().map(|(_, own)| Named::Table(keyspace, &own.name)));
        objects.extend(view.types.into_iter().map(|definition| Named::Type(keyspace, &definition.name)));
        objects.extend(view.tables.into_iter().map(|table| Named::Table(keyspace, &table.name)));
    }
    objects
}

/// A table, or one of its views.
type TableOrView<'a> = (&'a Table, Option<&'a View>);

/// Whether a table or a view is unchanged. A change of a view does not count as a change of its table.
fn is_same_table((old, old_view): TableOrView<'_>, (new, new_view): TableOrView<'_>) -> bool {
    let options = |table: &Table| TableOptions { views: Vec::new(), ..table.options.clone() };
    match old_view {
        _ if old_view != new_view || old.name != new.name => false,
        _ if std::ptr::eq(old, new) => true,
        Some(view) => view.as_table(old).columns == view.as_table(new).columns,
        None => old.columns == new.columns && options(old) == options(new),
    }
}

fn keyspaces(state: &ClusterState) -> BTreeMap<&str, String> {
    state.schema().keyspaces().map(|keyspace| (keyspace.name.as_str(), keyspace_options(state, keyspace))).collect_map()
}

fn tables(state: &ClusterState) -> BTreeMap<(&str, &str), TableOrView<'_>> {
    let mut all = BTreeMap::new();
    for keyspace in state.schema().keyspaces() {
        for table in state.schema().tables_in(keyspace) {
            let keyspace = keyspace.name.as_str();
            let table = &**table;
            all.insert((keyspace, table.name.as_str()), (table, None));
            all.extend(table.options.views.iter().map(|view| ((keyspace, view.name.as_str()), (table, Some(view)))));
        }
    }
    all
}

/// The options as text. The factors also change with the ring, in a keyspace that has a replica in every zone.
fn keyspace_options(state: &ClusterState, keyspace: &Keyspace) -> String {
    let factors = routing_factors(state.ring(), keyspace).into_iter().map(|(region, n)| format!("{region} = {n}"));
    let inert = state.schema().keyspace_options(keyspace.id).into_iter().flatten().map(spelling::inert_option);
    let simple = is_simple(state, keyspace).then(|| "simple".to_owned());
    factors.chain(inert).chain(simple).collect::<Vec<_>>().join(", ")
}

fn differences<K: Ord, V>(
    mut old: BTreeMap<K, V>,
    new: BTreeMap<K, V>,
    is_same: impl Fn(&V, &V) -> bool,
) -> Vec<(ChangeKind, K)> {
    let mut found = Vec::new();
    for (key, value) in new {
        match old.remove(&key) {
            None => found.push((ChangeKind::Created, key)),
            Some(before) if !is_same(&before, &value) => found.push((ChangeKind::Updated, key)),
            Some(_) => {}
        }
    }
    found.extend(old.into_keys().map(|key| (ChangeKind::Dropped, key)));
    found
}
