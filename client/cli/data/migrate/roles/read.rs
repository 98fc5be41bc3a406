//! Reads the roles of both clusters.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use trefoil_driver::Client;
use trefoil_meta::cql::spelling::quoted;
use trefoil_meta::metadata::{Permission, Permit, Scope};
use trefoil_proto::convert::role::{grant_to_model, permit_to_model};

use super::accounts::{ADMIN, Account, Accounts, PERMISSIONS};
use crate::data::migrate::source::Source;
use crate::data::migrate::source::catalog::Catalog;
use crate::terminal::error::{Error, Result};

/// The tables that Cassandra 4 and 5 have added to `system_auth`.
const NEWER_TABLES: [&str; 3] = ["network_permissions", "cidr_permissions", "identity_to_role"];

/// A row of `roles`. It has no `Debug`, which would print the hash.
#[derive(Deserialize)]
pub struct RoleRow {
    role: String,
    can_login: Option<bool>,
    is_superuser: Option<bool>,
    member_of: Option<Vec<String>>,
    salted_hash: Option<String>,
}

/// A row of `role_permissions`, or of one of [`NEWER_TABLES`].
#[derive(Deserialize)]
pub struct DetailRow {
    role: Option<String>,
    resource: Option<String>,
    permissions: Option<Vec<String>>,
    dcs: Option<Vec<String>>,
    cidr_groups: Option<Vec<String>>,
    identity: Option<String>,
}

/// The source's roles. ScyllaDB 6 has moved them to `system`, and may keep an outdated `system_auth`.
pub async fn source(source: &Source, catalog: &Catalog) -> Result<Accounts> {
    let exists = |keyspace: &str, table: &str| !catalog.columns_of(keyspace, table).is_empty();
    if exists("system", "roles") {
        let roles: Vec<RoleRow> = rows(source, "system", "roles").await?;
        if !roles.is_empty() || !exists("system_auth", "roles") {
            return Ok(from_rows(roles, rows(source, "system", "role_permissions").await?));
        }
    }

    let roles = rows(source, "system_auth", "roles").await?;
    let mut details: Vec<DetailRow> = Vec::new();
    // Older ScyllaDB creates the table of permissions only together with its authorizer.
    for table in std::iter::once("role_permissions").chain(NEWER_TABLES) {
        if exists("system_auth", table) || (table == "role_permissions" && !exists("system_auth", "roles")) {
            details.extend(rows::<DetailRow>(source, "system_auth", table).await?);
        }
    }
    Ok(from_rows(roles, details))
}

async fn rows<T: DeserializeOwned>(source: &Source, keyspace: &str, table: &str) -> Result<Vec<T>> {
    let reason = match source.consistent_json(&format!("* FROM {keyspace}.{table}")).await {
        Ok(Some(rows)) => return Ok(rows),
        Ok(None) => format!("the source refuses to read {keyspace}.{table}"),
        Err(error) => error.to_string(),
    };

    let role = source.role().map_or_else(|| "your role".to_owned(), quoted);
    Err(Error::Migration(format!(
        "{reason}; in the source, run GRANT SELECT ON KEYSPACE {keyspace} TO {role}, and check that the keyspace has \
         the live replicas for --source-consistency"
    )))
}

/// Joins the rows of the source's tables.
pub fn from_rows(roles: Vec<RoleRow>, details: Vec<DetailRow>) -> Accounts {
    let mut accounts = Accounts::default();
    for row in roles {
        let account = accounts.0.entry(row.role).or_default();
        account.can_login = row.can_login == Some(true);
        account.hash = row.salted_hash.filter(|hash| !hash.is_empty());
        account.has_password = account.hash.is_some();
        account.groups.extend(row.member_of.unwrap_or_default());
        account.permits.extend((row.is_superuser == Some(true)).then_some(ADMIN));
    }

    for row in details {
        let Some(account) = accounts.0.get_mut(&row.role.unwrap_or_default()) else { continue };
        account.networks.extend(row.dcs.into_iter().chain(row.cidr_groups).flatten());
        account.has_identity |= row.identity.is_some();
        // A superuser needs none of the grants that it has got by creating something.
        if !account.permits.contains(&ADMIN) {
            for word in row.permissions.unwrap_or_default() {
                add_permission(account, row.resource.as_deref().unwrap_or_default(), &word);
            }
        }
    }
    accounts
}

fn add_permission(account: &mut Account, resource: &str, word: &str) {
    let path: Vec<&str> = resource.split('/').collect();
    let scope = match path[..] {
        ["data"] => Scope::Everything,
        ["data", keyspace] | ["data", keyspace, "*"] => Scope::Keyspace(keyspace.to_owned()),
        ["data", keyspace, table] => Scope::Table(keyspace.to_owned(), table.to_owned()),
        _ => {
            let kind = match path[0] {
                "data" => resource,
                "mbean" => "MBeans",
                other => other,
            };
            account.unsupported.insert(format!("permissions on {kind}"));
            return;
        }
    };

    match (PERMISSIONS.into_iter().find(|(own, _)| *own == word), word) {
        // These have no effect: nothing is created within a table, and Trefoil masks nothing.
        (_, "CREATE") if matches!(scope, Scope::Table(..)) => {}
        (_, "SELECT_MASKED") => {}
        (_, "UNMASK") => account.unmasked.push(scope),
        (Some((_, permission)), _) => {
            let permit = Permit { permission, scope };
            let is_wider = permit.is_part() && resource.ends_with("/*");
            let permits = if is_wider { &mut account.on_all_tables } else { &mut account.permits };
            permits.insert(permit);
        }
        (None, _) => {
            account.unsupported.insert(word.to_owned());
        }
    }
}

/// The target's roles, as far as the caller sees them.
pub async fn target(client: &Client) -> Result<Accounts> {
    let mut accounts = Accounts::default();
    for role in client.roles().await? {
        let account = accounts.0.entry(role.name).or_default();
        account.can_login = !role.login_disabled;
        account.has_password = role.has_password;
        account.groups.extend(role.member_of);

        let whole = role.grants.into_iter().map(|grant| grant_to_model(grant).map(Permit::from));
        for permit in whole.chain(role.schema_parts.into_iter().map(permit_to_model)) {
            let permit = permit.map_err(trefoil_driver::Error::from)?;
            if permit.permission == Permission::SCHEMA {
                account.permits.extend(Permit::parts_on(&permit.scope));
            } else {
                account.permits.insert(permit);
            }
        }
    }

    Ok(accounts)
}
