//! The schema as one client sees it: the system keyspaces, and the definitions that its role may see.

use trefoil_meta::metadata::{ClusterState, Object};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Keyspace, Table, Type, UserType, View};

use super::catalog;

/// The rights of a client to see definitions and roles.
pub trait Viewer {
    /// Whether it may see the definition of a keyspace or table.
    fn sees(&self, object: Object<'_>) -> bool;
    /// Whether it may see every definition in a keyspace.
    fn sees_all_of(&self, keyspace: &str) -> bool;
    /// Whether it may see a role and its grants.
    fn sees_role(&self, name: &str) -> bool;
}

/// A keyspace with its visible types and tables, both by ascending name.
pub(crate) struct KeyspaceView<'a> {
    pub(crate) name: &'a str,
    pub(crate) kind: Kind<'a>,
    pub(crate) types: Vec<&'a UserType>,
    pub(crate) tables: Vec<&'a Table>,
}

impl<'a> KeyspaceView<'a> {
    /// The materialized views of its tables, each with its table.
    pub(crate) fn views(&self) -> impl Iterator<Item = (&'a Table, &'a View)> {
        self.tables.iter().flat_map(|&table| table.options.views.iter().map(move |view| (table, view)))
    }
}

/// The kinds of keyspaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    User(&'a Keyspace),
    /// Listed in `system_schema`.
    System,
    /// Listed in `system_virtual_schema`.
    Virtual,
}

impl<'a> Kind<'a> {
    /// The keyspace, unless it is one of the system's.
    pub(crate) fn user(self) -> Option<&'a Keyspace> {
        match self {
            Kind::User(keyspace) => Some(keyspace),
            Kind::System | Kind::Virtual => None,
        }
    }
}

/// The visible keyspaces, by ascending name.
pub(crate) fn keyspaces<'a>(state: &'a ClusterState, viewer: &dyn Viewer) -> Vec<KeyspaceView<'a>> {
    let is_visible = |name: &str| !catalog::is_keyspace(name) && viewer.sees(Object::Keyspace(name));
    let visible = state.schema().keyspaces().filter(|keyspace| is_visible(&keyspace.name));
    let mut views: Vec<_> = visible.map(|keyspace| user_keyspace(state, keyspace, viewer)).collect();
    views.extend(catalog::KEYSPACES.into_iter().filter(|name| catalog::is_computed(state, name)).map(system_keyspace));
    views.cold_sort_by_key(|view| view.name);
    views
}

pub(super) fn system_keyspace<'a>(name: &'static str) -> KeyspaceView<'a> {
    let kind = if name == catalog::VIRTUAL_SCHEMA { Kind::Virtual } else { Kind::System };
    let tables: Vec<&'static Table> = catalog::tables_in(name).collect();
    KeyspaceView { name, kind, types: Vec::new(), tables }
}

/// The visible part of a user keyspace. A right on a table also makes the types that it uses visible.
fn user_keyspace<'a>(state: &'a ClusterState, keyspace: &'a Keyspace, viewer: &dyn Viewer) -> KeyspaceView<'a> {
    let name = keyspace.name.as_str();
    let sees_all = viewer.sees_all_of(&keyspace.name);
    let tables =
        state.schema().tables_in(keyspace).filter(|table| sees_all || viewer.sees(Object::Table(name, &table.name)));
    let tables: Vec<&Table> = tables.map(|table| &**table).collect();

    let is_used = |wanted: &UserType| {
        let mut is_wanted = |ty: &Type| matches!(ty, Type::User { definition, .. } if definition.name == wanted.name);
        tables.iter().flat_map(|table| &table.columns).any(|column| column.ty.any(&mut is_wanted))
    };
    let types = state.schema().types().map(|definition| &**definition);
    let types = types.filter(|definition| definition.keyspace == name && (sees_all || is_used(definition))).collect();

    KeyspaceView { name, kind: Kind::User(keyspace), types, tables }
}
