//! The tables of `system_auth`, and roles in Cassandra's terms.

use std::collections::BTreeMap;

use trefoil_meta::metadata::{Object, Permission, Right, Role, Scope};
use trefoil_model::Value;

use super::Facts;
use super::fields::{Fields, Group, text, texts};

/// Whether the role's login is enabled or, if that was never set, it has a password.
pub(crate) fn can_log_in(role: &Role) -> bool {
    role.login().unwrap_or(role.password().is_some())
}

/// Whether the role has all rights by a grant of its own.
pub(crate) fn is_superuser(role: &Role) -> bool {
    role.may(Right::Admin, Object::Cluster)
}

/// Cassandra's permissions that make up a right on a scope; none for the rights that CQL cannot express.
pub(crate) fn permissions(permission: Permission, scope: &Scope) -> &'static [&'static str] {
    match (permission, scope) {
        (Permission::Right(Right::Read), _) => &["SELECT"],
        (Permission::Right(Right::Write), _) => &["MODIFY"],
        (Permission::Right(Right::Schema), Scope::Table(..)) => &["ALTER", "DROP"],
        (Permission::Right(Right::Schema), _) => &["CREATE", "ALTER", "DROP"],
        (Permission::Create, _) => &["CREATE"],
        (Permission::Alter, _) => &["ALTER"],
        (Permission::Drop, _) => &["DROP"],
        (Permission::Right(_), _) => &[],
    }
}

pub(super) fn roles(facts: &Facts<'_>) -> Vec<Fields> {
    let row = |(name, role): (&str, &Role)| {
        let can_login = Value::Boolean(can_log_in(role));
        let is_superuser = Value::Boolean(is_superuser(role));
        let member_of = Value::Set(texts(role.member_of()));
        vec![("role", text(name)), ("can_login", can_login), ("is_superuser", is_superuser), ("member_of", member_of)]
    };
    facts.state.roles().iter().filter(|(name, _)| facts.viewer.sees_role(name)).map(row).collect()
}

/// A role that is visible shows the roles that are granted to it, but not their other members.
pub(super) fn role_members<'a>(facts: &Facts<'a>) -> Vec<Group<'a>> {
    let mut members = BTreeMap::<&'a str, Vec<&'a str>>::new();
    for (name, role) in facts.state.roles().iter().filter(|(name, _)| facts.viewer.sees_role(name)) {
        for granted in role.member_of() {
            members.entry(granted).or_default().push(name);
        }
    }

    let group = |(granted, members): (&'a str, Vec<&'a str>)| {
        Group::new(vec![("role", text(granted))], move || {
            members.iter().map(|name| vec![("member", text(name))]).collect()
        })
    };
    members.into_iter().map(group).collect()
}

pub(super) fn role_permissions<'a>(facts: &Facts<'a>) -> Vec<Group<'a>> {
    let visible = facts.state.roles().iter().filter(|(name, _)| facts.viewer.sees_role(name));
    visible.map(|(name, role)| Group::new(vec![("role", text(name))], move || resources(role))).collect()
}

fn resources(role: &Role) -> Vec<Fields> {
    let mut granted = BTreeMap::<String, Vec<&str>>::new();
    for grant in role.permits() {
        let resource = match &grant.scope {
            Scope::Everything => "data".to_owned(),
            Scope::Keyspace(keyspace) => format!("data/{keyspace}"),
            Scope::Table(keyspace, table) => format!("data/{keyspace}/{table}"),
            Scope::Bucket(_) => continue,
        };
        granted.entry(resource).or_default().extend(permissions(grant.permission, &grant.scope));
    }

    let rows = granted.into_iter().filter(|(_, names)| !names.is_empty());
    rows.map(|(resource, names)| vec![("resource", text(resource)), ("permissions", Value::Set(texts(names)))])
        .collect()
}
