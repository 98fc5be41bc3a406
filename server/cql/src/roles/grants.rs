//! The grants that GRANT adds and that REVOKE removes.

use trefoil::metadata::{Grant, Right, Scope};

use crate::syntax::{self, Permission, Resource};
use crate::system::auth::permissions;
use crate::{Error, Result};

const DATA_RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Schema];

/// The grants of a GRANT, with `keyspace` in use.
pub fn granted(statement: &syntax::Grant, keyspace: Option<&str>) -> Result<Vec<Grant>> {
    let grants = revoked(statement, keyspace)?;
    let Some(Grant { scope, .. }) = grants.iter().find(|grant| grant.right == Right::Schema) else { return Ok(grants) };
    if matches!(statement.resource, Resource::AllTables(_)) {
        return Err(Error::invalid(
            "only SELECT and MODIFY can be granted ON ALL TABLES; grant the others ON KEYSPACE",
        ));
    }
    let parts = permissions(Right::Schema, scope);
    let is_named = |part: &&str| statement.permissions.iter().any(|permission| word(*permission) == *part);
    if !statement.permissions.is_empty() && !parts.iter().all(is_named) {
        let parts = parts.join(", ");
        return Err(Error::invalid(format!("{parts} are one right; grant them together: GRANT {parts} ON ...")));
    }
    Ok(grants)
}

/// The grants that include any permission of a REVOKE.
pub fn revoked(statement: &syntax::Grant, keyspace: Option<&str>) -> Result<Vec<Grant>> {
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
            None => Err(Error::invalid("no keyspace is in use; run USE, or write KEYSPACE.TABLE")),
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
