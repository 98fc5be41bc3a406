//! The tables of `system_auth`, and roles in Cassandra's terms.

use std::collections::BTreeMap;

use trefoil::metadata::{Object, Right, Role, Scope};
use trefoil::model::Value;

use super::Facts;
use super::fields::{Fields, Group, text, texts};

/// Whether the role has all rights.
pub(crate) fn is_superuser(role: &Role) -> bool {
    role.may(Right::Admin, Object::Cluster)
}

/// Cassandra's permissions that make up a right on a scope; none for the rights that CQL cannot express.
pub(crate) fn permissions(right: Right, scope: &Scope) -> &'static [&'static str] {
    match (right, scope) {
        (Right::Read, _) => &["SELECT"],
        (Right::Write, _) => &["MODIFY"],
        (Right::Schema, Scope::Table(..)) => &["ALTER", "DROP"],
        (Right::Schema, _) => &["CREATE", "ALTER", "DROP"],
        _ => &[],
    }
}

pub(super) fn roles(facts: &Facts<'_>) -> Vec<Fields> {
    let row = |(name, role): (&str, &Role)| {
        let (can_login, is_superuser) = (Value::Boolean(role.password().is_some()), Value::Boolean(is_superuser(role)));
        vec![("role", text(name)), ("can_login", can_login), ("is_superuser", is_superuser)]
    };
    facts.state.roles().filter(|(name, _)| facts.viewer.sees_role(name)).map(row).collect()
}

pub(super) fn role_permissions<'a>(facts: &Facts<'a>) -> Vec<Group<'a>> {
    let visible = facts.state.roles().filter(|(name, _)| facts.viewer.sees_role(name));
    visible.map(|(name, role)| Group::new(vec![("role", text(name))], move || resources(role))).collect()
}

fn resources(role: &Role) -> Vec<Fields> {
    let mut granted = BTreeMap::<String, Vec<&str>>::new();
    for grant in role.grants() {
        let resource = match &grant.scope {
            Scope::Everything => "data".to_owned(),
            Scope::Keyspace(keyspace) => format!("data/{keyspace}"),
            Scope::Table(keyspace, table) => format!("data/{keyspace}/{table}"),
            Scope::Bucket(_) => continue,
        };
        granted.entry(resource).or_default().extend(permissions(grant.right, &grant.scope));
    }
    let rows = granted.into_iter().filter(|(_, names)| !names.is_empty());
    rows.map(|(resource, names)| vec![("resource", text(resource)), ("permissions", Value::Set(texts(names)))])
        .collect()
}
