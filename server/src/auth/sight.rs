//! The definitions that a role may see.

use trefoil_meta::metadata::{ClusterState, Object, Right, Rights};
use trefoil_model::Type;

/// The rights that allow seeing a definition, also in part. `trefoil verify` needs all definitions for keys.
const SEEING_RIGHTS: [Right; 5] = [Right::Read, Right::Write, Right::Schema, Right::Repair, Right::Admin];

/// Whether a role sees `object` with everything in it.
pub(crate) fn sees_all_of(rights: Rights<'_>, object: Object<'_>) -> bool {
    rights.has_any(object, |held| SEEING_RIGHTS.contains(&held.right()))
}

/// Whether a role sees the definition of `object`. A right on a table shows its keyspace.
pub(crate) fn sees(rights: Rights<'_>, object: Object<'_>) -> bool {
    sees_all_of(rights, object) || matches!(object, Object::Keyspace(name) if rights.tables_in(name).next().is_some())
}

/// Whether a role sees a user-defined type, which need not exist. A right on a table shows the types that it uses.
pub(super) fn sees_type(rights: Rights<'_>, state: &ClusterState, keyspace: &str, name: &str) -> bool {
    let tables = rights.tables_in(keyspace).filter_map(|table| state.schema().table_named(keyspace, table));
    let mut is_wanted = |ty: &Type| matches!(ty, Type::User { definition, .. } if definition.name == name);
    sees_all_of(rights, Object::Keyspace(keyspace))
        || tables.flat_map(|table| &table.columns).any(|column| column.ty.any(&mut is_wanted))
}
