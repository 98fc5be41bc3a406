//! The results of LIST ROLES, LIST USERS and LIST PERMISSIONS.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Object, Right, Role, Scope};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Type, Value};

use super::grants::{scope, word};
use crate::Result;
use crate::execution::{ColumnSpec, Rows};
use crate::syntax::{Permission, Resource};
use crate::system::auth::{can_log_in, is_superuser, permissions};

/// Lists `roles`. As in Cassandra, `super` is not inherited here.
pub fn list_roles(roles: &[(&str, &Role)]) -> Result<Rows> {
    let options = Type::Map { key: Arc::new(Type::Text), value: Arc::new(Type::Text), frozen: true };
    let no_options = Some(Value::Map(Vec::new()).encode(&options)?);
    let columns = [
        ("role", Type::Text),
        ("super", Type::Boolean),
        ("login", Type::Boolean),
        ("options", options),
        ("datacenters", Type::Text),
    ];

    let values = roles.iter().flat_map(|(name, role)| {
        [text(name), boolean(is_superuser(role)), boolean(can_log_in(role)), no_options.clone(), text("ALL")]
    });
    Ok(rows("roles", columns, values.collect()))
}

/// Lists the roles among `roles` that can log in. The members of a superuser are superusers.
pub fn list_users(state: &ClusterState, roles: &[(&str, &Role)]) -> Rows {
    let is_super =
        |name: &str| state.roles().rights(name).is_some_and(|rights| rights.may(Right::Admin, Object::Cluster));
    let columns = [("name", Type::Text), ("super", Type::Boolean), ("datacenters", Type::Text)];
    let users = roles.iter().filter(|(_, role)| can_log_in(role));
    rows("users", columns, users.flat_map(|(name, _)| [text(name), boolean(is_super(name)), text("ALL")]).collect())
}

/// Lists the `wanted` permissions of `roles`; all if it is empty. With a resource, lists only the permissions on it and,
/// if `recursive`, on what contains it.
pub fn list_permissions(
    roles: &[(&str, &Role)],
    wanted: &[Permission],
    resource: Option<&Resource>,
    recursive: bool,
    keyspace: Option<&str>,
) -> Result<Rows> {
    let asked = resource.map(|resource| scope(resource, keyspace)).transpose()?;
    let is_wanted = |permission: &str| wanted.is_empty() || wanted.iter().any(|wanted| word(*wanted) == permission);

    let mut values = Vec::new();
    for (name, role) in roles {
        let mut grants: Vec<_> = role.permits().collect();
        grants.retain(|grant| match &asked {
            Some(asked) => {
                grant.scope == *asked || (recursive && grant.whole().allows(grant.permission.right(), asked.object()))
            }
            None => true,
        });
        grants.cold_sort_by_key(|grant| (grant.scope.clone(), grant.permission.right() != Right::Schema));

        for grant in grants {
            let resource = match &grant.scope {
                Scope::Keyspace(keyspace) => format!("<keyspace {keyspace}>"),
                Scope::Table(keyspace, table) => format!("<table {keyspace}.{table}>"),
                Scope::Everything | Scope::Bucket(_) => "<all keyspaces>".to_owned(),
            };
            for permission in
                permissions(grant.permission, &grant.scope).iter().filter(|permission| is_wanted(permission))
            {
                values.extend([text(name), text(name), text(&resource), text(permission)]);
            }
        }
    }

    Ok(rows("permissions", ["role", "username", "resource", "permission"].map(|name| (name, Type::Text)), values))
}

fn rows<const N: usize>(table: &str, columns: [(&str, Type); N], values: Vec<Option<Bytes>>) -> Rows {
    let column = |(name, ty): (&str, Type)| ColumnSpec {
        keyspace: "system_auth".into(),
        table: table.into(),
        name: name.to_owned(),
        ty,
    };
    Rows::new(columns.into_iter().map(column).collect(), values)
}

fn text(text: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}

fn boolean(value: bool) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(&[u8::from(value)]))
}
