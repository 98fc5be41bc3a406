//! `trefoil migrate roles`: copies roles with their password hashes, memberships and grants.
//!
//! `read` gets the `accounts` of both clusters, `plan` decides, and this file runs the statements.

pub(super) mod accounts;
pub(super) mod change;
pub(super) mod plan;
pub(super) mod read;

use clap::Args;
use serde_json::json;
use trefoil_driver::Client;

use self::change::Change;
use self::plan::{Plan, Planner};
use super::clusters::Clusters;
use super::ddl::find;
use super::options::SourceOptions;
use super::report::{Finding, Level, print};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::count;

/// The subject of findings about all roles.
const ALL_ROLES: &str = "system_auth";

/// Arguments of `trefoil migrate roles`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it as an administrator, after `migrate copy --schema-only`. --source-user needs SELECT on system_auth.
Roles that have grants only on other keyspaces and tables are left out. A role that exists in this cluster keeps its
password, login and superuser flag, and nothing is revoked. It exits with 1 if a login or a right on data is missing.")]
pub struct RolesCommand {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    roles: RoleOptions,
    /// Also grant SELECT on masked tables to roles without UNMASK, which then read the true values
    #[arg(long)]
    drop_masks: bool,
}

/// Which roles are copied.
#[derive(Debug, Default, Args)]
pub struct RoleOptions {
    /// Leave out this role of the source; may be repeated
    #[arg(long, value_name = "ROLE")]
    pub skip_role: Vec<String>,
    /// Treat this cluster's roles as the source's of the same names: give them the missing grants and memberships
    #[arg(long)]
    pub extend_roles: bool,
    /// Include the role `cassandra`, whose password is often still the default
    #[arg(long)]
    pub with_default_superuser: bool,
}

impl RolesCommand {
    pub(super) async fn run(&self, global: &Global) -> Result<()> {
        let clusters = Clusters::connect(global, &self.source).await?;
        require_schema(&clusters).await?;
        let Plan { changes, findings } = review(&clusters, &self.roles, self.drop_masks).await?;

        findings.iter().try_for_each(|finding| finding.print(global.json))?;
        let found = |level: Level| findings.iter().filter(|finding| finding.level == level).count();
        if found(Level::Problem) > 0 {
            let problems = count(found(Level::Problem), "problem");
            return Err(Error::Migration(format!("found {problems}, and changed nothing")));
        }

        for change in &changes {
            apply(&clusters.client, change).await?;
            print_change(global, change)?;
        }

        match found(Level::Omitted) {
            0 => Ok(()),
            omitted => Err(Error::Migration(format!("copied the roles with {}", count(omitted, "omission")))),
        }
    }
}

/// The findings of `check` about the roles. The copy needs no right to read roles, so a failure is only a warning.
pub async fn findings(clusters: &Clusters, options: &RoleOptions, drops_masks: bool) -> Vec<Finding> {
    let Plan { changes, mut findings } = match review(clusters, options, drops_masks).await {
        Ok(plan) => plan,
        Err(error) => return vec![Finding::new(Level::Warning, ALL_ROLES, format!("roles were not checked: {error}"))],
    };

    let pending = changes.iter().filter(|change| !change.statements().is_empty()).count();
    if pending > 0 {
        let text = format!("`trefoil migrate roles` would copy {}", count(pending, "role"));
        findings.push(Finding::new(Level::Note, ALL_ROLES, text));
    }
    findings
}

async fn review(clusters: &Clusters, options: &RoleOptions, drops_masks: bool) -> Result<Plan> {
    let Clusters { source, catalog, client, .. } = clusters;
    let planner = Planner {
        source: &read::source(source, catalog).await?,
        target: &read::target(client).await?,
        source_ignores_permissions: source.ignores_permissions().await,
        catalog,
        options,
        drops_masks,
    };
    Ok(planner.plan())
}

/// Fails if the target lacks a chosen keyspace or table, which a grant would need.
async fn require_schema(Clusters { catalog, client, .. }: &Clusters) -> Result<()> {
    let present = client.schema().await?;
    let mut keyspaces = catalog.keyspaces.iter().map(|keyspace| keyspace.keyspace_name.clone());
    let keyspace = keyspaces.find(|name| !present.keyspaces.iter().any(|other| other.name == *name));
    let table = catalog.tables.iter().find(|table| find(&present, table).is_none());

    let Some(name) = keyspace.or(table.map(|table| table.name())) else { return Ok(()) };
    Err(Error::Migration(format!("{name}: only in the source; use `trefoil migrate copy --schema-only` first")))
}

async fn apply(client: &Client, change: &Change) -> Result<()> {
    for statement in change.statements() {
        if let Err(error) = client.query(statement).send().await {
            let mut reason = error.to_string();
            if let Some(hash) = change.hash() {
                reason = reason.replace(hash, "...");
            }
            let advice = "run the command again, with --extend-roles if the role has been created";
            return Err(Error::Migration(format!("cannot copy role {}: {reason}; {advice}", change.role)));
        }
    }
    Ok(())
}

fn print_change(global: &Global, change: &Change) -> Result<()> {
    let Change { role, new, groups, permits } = change;
    let grants: Vec<String> = permits.iter().map(ToString::to_string).collect();
    let json = json!({
        "role": role, "created": new.is_some(), "password_copied": change.hash().is_some(),
        "added_grants": grants, "added_memberships": groups,
    });

    let state = match new {
        Some(new) if new.is_superuser => "created as a superuser",
        Some(_) => "created",
        None => "exists, and keeps its password and flags",
    };
    let added = format!("{} and {}", count(grants.len(), "grant"), count(groups.len(), "membership"));
    print(global.json, &json, &format!("role {role}: {state}; added {added}"))
}
