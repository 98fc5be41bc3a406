//! The definitions that a role may see.

use trefoil::metadata::{ClusterState, Grant, Object, Right, Role, Scope};
use trefoil::model::Type;

/// The rights that allow seeing a definition.
const DATA_RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Schema];

/// Whether `role` sees `object` with everything in it. The `repair` right shows all definitions, which `trefoil verify`
/// needs for keys.
pub(crate) fn sees_all_of(role: &Role, object: Object<'_>) -> bool {
    DATA_RIGHTS.iter().any(|right| role.may(*right, object)) || role.may(Right::Repair, Object::Cluster)
}

/// Whether `role` sees the definition of `object`. A right on a table shows its keyspace.
pub(crate) fn sees(role: &Role, object: Object<'_>) -> bool {
    let is_within =
        |grant: &Grant| matches!(&grant.scope, Scope::Table(keyspace, _) if object == Object::Keyspace(keyspace));
    sees_all_of(role, object) || role.grants().any(is_within)
}

/// Whether `role` sees a user-defined type, which need not exist. A right on a table shows the types that it uses.
pub(super) fn sees_type(role: &Role, state: &ClusterState, keyspace: &str, name: &str) -> bool {
    let tables = role.grants().filter_map(|grant| match &grant.scope {
        Scope::Table(of, table) if of == keyspace => state.table_named(of, table),
        _ => None,
    });
    let mut is_wanted = |ty: &Type| matches!(ty, Type::User { definition, .. } if definition.name == name);
    sees_all_of(role, Object::Keyspace(keyspace))
        || tables.flat_map(|table| &table.columns).any(|column| column.ty.any(&mut is_wanted))
}
