//! The grants that GRANT adds and that REVOKE removes.

use trefoil_meta::metadata::{self, Grant, Permit, Right, Scope};

use crate::syntax::{self, Permission, Resource};
use crate::{Error, Result};

const DATA_RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Schema];

/// The permits of a GRANT, with `keyspace` in use. All parts of the schema right become that right.
pub fn permits_to_grant(statement: &syntax::Grant, keyspace: Option<&str>) -> Result<Vec<Permit>> {
    let mut permits = Vec::new();
    for grant in named_grants(statement, keyspace)? {
        if grant.right == Right::Schema && matches!(statement.resource, Resource::AllTables(_)) {
            return Err(Error::invalid(
                "only SELECT and MODIFY can be granted ON ALL TABLES; grant the others ON KEYSPACE",
            ));
        }
        match named_parts(statement, &grant) {
            Some(parts) if parts.is_empty() => {
                return Err(Error::invalid("CREATE cannot be granted on a table; grant it ON KEYSPACE"));
            }
            Some(parts) => permits.extend(parts),
            None => permits.push(grant.into()),
        }
    }
    Ok(permits)
}

/// The permits of a REVOKE. CREATE on a table, which does not exist by itself, stands for the schema right.
pub fn permits_to_revoke(statement: &syntax::Grant, keyspace: Option<&str>) -> Result<Vec<Permit>> {
    let narrowed = |grant: Grant| {
        named_parts(statement, &grant).filter(|parts| !parts.is_empty()).unwrap_or_else(|| vec![grant.into()])
    };
    Ok(named_grants(statement, keyspace)?.into_iter().flat_map(narrowed).collect())
}

/// The parts of `grant` that a statement names; `None` if it names the whole grant.
fn named_parts(statement: &syntax::Grant, grant: &Grant) -> Option<Vec<Permit>> {
    let is_named =
        |part: &Permit| statement.permissions.iter().any(|it| word(*it).eq_ignore_ascii_case(part.permission.name()));
    let parts: Vec<Permit> = Permit::parts_on(&grant.scope).filter(is_named).collect();
    let is_whole =
        statement.permissions.is_empty() || parts.len() == metadata::Permission::parts_on(grant.scope.object()).len();
    (grant.right == Right::Schema && !is_whole).then_some(parts)
}

/// The grants that include any permission of a statement.
fn named_grants(statement: &syntax::Grant, keyspace: Option<&str>) -> Result<Vec<Grant>> {
    let scope = scope(&statement.resource, keyspace)?;
    let mut rights = statement.permissions.iter().map(|permission| right(*permission)).collect::<Result<Vec<_>>>()?;
    if rights.is_empty() {
        rights = DATA_RIGHTS.to_vec();
    }
    rights.sort_unstable();
    rights.dedup();
    Ok(rights.into_iter().map(|right| Grant { right, scope: scope.clone() }).collect())
}

pub(super) fn scope(resource: &Resource, keyspace: Option<&str>) -> Result<Scope> {
    match resource {
        Resource::AllKeyspaces => Ok(Scope::Everything),
        Resource::Keyspace(name) | Resource::AllTables(name) => Ok(Scope::Keyspace(name.clone())),
        Resource::Table(table) => match table.keyspace.as_deref().or(keyspace) {
            Some(keyspace) => Ok(Scope::Table(keyspace.to_owned(), table.name.clone())),
            None => Err(Error::invalid("No keyspace has been specified; run USE, or write KEYSPACE.TABLE")),
        },
        Resource::AllRoles | Resource::Role(_) => {
            Err(Error::invalid("permissions on roles are not supported; only a superuser manages roles"))
        }
    }
}

fn right(permission: Permission) -> Result<Right> {
    match permission {
        Permission::Select => Ok(Right::Read),
        Permission::Modify => Ok(Right::Write),
        Permission::Create | Permission::Alter | Permission::Drop => Ok(Right::Schema),
        other => Err(Error::invalid(format!(
            "the permission {} is not supported; use SELECT, MODIFY, CREATE, ALTER, DROP or ALL",
            word(other)
        ))),
    }
}

pub(super) fn word(permission: Permission) -> &'static str {
    match permission {
        Permission::Create => "CREATE",
        Permission::Alter => "ALTER",
        Permission::Drop => "DROP",
        Permission::Select => "SELECT",
        Permission::Modify => "MODIFY",
        Permission::Authorize => "AUTHORIZE",
        Permission::Describe => "DESCRIBE",
        Permission::Execute => "EXECUTE",
        Permission::Unmask => "UNMASK",
        Permission::SelectMasked => "SELECT_MASKED",
    }
}
