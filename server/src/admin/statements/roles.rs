//! Runs the statements about roles, through the operations of `trefoil role`.

use trefoil_cql::execution::Rows;
use trefoil_cql::syntax::{RoleOptions, RoleStatement};
use trefoil_cql::{Error, Result, roles, system};
use trefoil_meta::metadata::{ClusterState, Object, Permission, Permit, Right, Role, RoleAction, Scope};
use trefoil_proto::v1;
use trefoil_proto::v1::change_role_request::Change;

use super::{Executed, StatementAdmin, StatementResult, cql_error, denied};
use crate::admin::commit::latest_state;
use crate::auth::{Call, imported};
use crate::features::security::admin::roles::NewPassword;

const SUPERUSER: Permit = Permit { permission: Permission::Right(Right::Admin), scope: Scope::Everything };

/// For a permit on a view: the view's table, and whether `role` has the permission on that.
fn on_table_of_view(state: &ClusterState, role: &str, permit: &Permit) -> Option<(String, bool)> {
    let Scope::Table(keyspace, name) = &permit.scope else { return None };
    let (table, _) = state.schema().view_named(keyspace, name)?;
    let is_held = state.roles().rights(role)?.has(permit.permission, Object::Table(keyspace, &table.name));
    Some((format!("{keyspace}.{}", table.name), is_held))
}

/// Why a grant that scripts for Cassandra contain is not needed. Fails for one that is needed, but cannot be given.
fn why_needless(state: &ClusterState, role: &str, permit: &Permit) -> Result<Option<String>> {
    if let Some((table, is_held)) = on_table_of_view(state, role, permit) {
        return match is_held {
            true => Ok(Some(format!("role {role} has that right on the view's table, {table}"))),
            false => Err(Error::invalid(format!("a view has the rights of its table; grant them on {table}"))),
        };
    }

    match &permit.scope {
        _ if permit.permission != Permission::Right(Right::Read) => Ok(None),
        Scope::Keyspace(name) | Scope::Table(name, _) if name == "system_auth" => Err(Error::invalid(
            "no grant lets a role see other roles in system_auth; make it a superuser, or remove the statement",
        )),
        Scope::Keyspace(name) | Scope::Table(name, _) if system::is_computed(state, name) => {
            Ok(Some("every role may read the system tables".to_owned()))
        }
        _ => Ok(None),
    }
}

/// The name of a statement in the audit log.
pub(super) fn operation(statement: &RoleStatement) -> &'static str {
    match statement {
        RoleStatement::Create { .. } => "Roles/CreateRole",
        RoleStatement::Alter { .. } => "Roles/AlterRole",
        RoleStatement::Drop { .. } => "Roles/DropRole",
        RoleStatement::Grant(_) | RoleStatement::GrantRole { .. } => "Roles/GrantRights",
        RoleStatement::Revoke(_) | RoleStatement::RevokeRole { .. } => "Roles/RevokeRights",
        RoleStatement::ListRoles { .. } | RoleStatement::ListUsers | RoleStatement::ListPermissions { .. } => {
            "Roles/ListRoles"
        }
    }
}

impl StatementAdmin {
    pub(super) async fn run_role_statement(
        &self,
        call: &Call,
        keyspace: Option<&str>,
        statement: &RoleStatement,
    ) -> Result<Executed> {
        call.require_identity().map_err(|denial| denied(&self.cluster, denial))?;
        let state = self.cluster.log.state();
        let listed = |rows: Rows| {
            let warnings = call.visible_superusers().iter().map(|name| superuser_warning(name)).collect();
            Ok(Executed { result: StatementResult::Rows(rows), warnings })
        };

        let warnings = match statement {
            RoleStatement::Create { name, options, if_not_exists } => {
                self.create_role_with(call, name, options, *if_not_exists).await?
            }
            RoleStatement::Alter { name, options, if_exists } => {
                self.alter_role(call, name, options, *if_exists).await?
            }
            RoleStatement::Drop { name, if_exists } => {
                self.require_admin(call)?;
                if is_own(call, name) {
                    return Err(Error::invalid("a role cannot drop itself"));
                }
                let request = v1::DropRoleRequest { role: name.clone(), if_exists: *if_exists };
                self.role_warnings(self.roles.drop_role(call, request).await)?
            }
            RoleStatement::Grant(grant) => {
                self.grant_to_role(call, &grant.role, roles::permits_to_grant(grant, keyspace)?).await?
            }
            RoleStatement::Revoke(grant) => {
                self.require_admin(call)?;
                let state = latest_state(&self.cluster).await.map_err(|error| cql_error(&self.cluster, error))?;
                self.revoke_from_role(call, &state, &grant.role, roles::permits_to_revoke(grant, keyspace)?).await?
            }
            RoleStatement::GrantRole { role, grantee } => {
                self.change_as_admin(call, grantee, Change::GrantRole(role.clone())).await?
            }
            RoleStatement::RevokeRole { role, grantee } => {
                self.change_as_admin(call, grantee, Change::RevokeRole(role.clone())).await?
            }
            RoleStatement::ListRoles { of, recursive } => {
                // Without OF, an administrator lists all roles, and any other role its own.
                let own = call.role().filter(|_| !call.may(Right::Admin, Object::Cluster)).map(|own| &**own);
                let visible = self.visible_roles(call, &state, of.as_deref().or(own), *recursive)?;
                return listed(roles::list_roles(&visible)?);
            }
            RoleStatement::ListUsers => {
                return listed(roles::list_users(&state, &self.visible_roles(call, &state, None, true)?));
            }
            // As in Cassandra, NORECURSIVE concerns only the resource here.
            RoleStatement::ListPermissions { permissions, resource, of, recursive } => {
                let visible = self.visible_roles(call, &state, of.as_deref(), true)?;
                let on = resource.as_ref();
                return listed(roles::list_permissions(&visible, permissions, on, *recursive, keyspace)?);
            }
        };
        Ok(Executed { result: StatementResult::Void, warnings })
    }

    /// Without LOGIN and PASSWORD, a certificate can identify the role, as after `trefoil role create`.
    async fn create_role_with(
        &self,
        call: &Call,
        name: &str,
        options: &RoleOptions,
        if_not_exists: bool,
    ) -> Result<Vec<String>> {
        name_options(call, name, options);
        self.require_admin(call)?;

        let password = password(options)?;
        let login = match (password.is_some(), options.login) {
            (true, Some(true)) => None,
            (true, _) => Some(false),
            (false, login) => login,
        };

        let mut changed = self.roles.add_role(call, name.to_owned(), password, if_not_exists, login).await;
        let mut warnings: Vec<String> =
            changed.iter().map(|created| created.warning.clone()).filter(|text| !text.is_empty()).collect();
        if options.superuser == Some(true) && changed.as_ref().is_ok_and(|created| created.applied) {
            changed = self.roles.change_permits(call, name, RoleAction::Grant, vec![SUPERUSER]).await;
        }
        warnings.extend(self.role_warnings(changed)?);
        Ok(warnings)
    }

    /// A role may set its own password. Everything else needs the admin right. The login is disabled first and enabled
    /// last, so that a statement which fails halfway opens nothing.
    async fn alter_role(&self, call: &Call, name: &str, options: &RoleOptions, if_exists: bool) -> Result<Vec<String>> {
        if let (None, Some(login)) = (options.superuser, options.login) {
            call.about(format_args!("role {name}: login = {login}"));
        }
        name_options(call, name, options);
        if !is_own(call, name) || options.superuser.is_some() || options.login.is_some() {
            self.require_admin(call)?;
        }

        let state = latest_state(&self.cluster).await.map_err(|error| cql_error(&self.cluster, error))?;
        let is_inherited = !call.is_unrestricted() && call.inherits(name);
        if options.superuser.is_some() && (is_own(call, name) || is_inherited) {
            return Err(Error::unauthorized("a role cannot change its own superuser status, or that of its roles"));
        }
        let password = password(options)?;
        let Some(role) = state.roles().get(name) else {
            return if if_exists { Ok(Vec::new()) } else { Err(unknown(name)) };
        };

        if [options.login, options.superuser].contains(&Some(false)) && call.auth().is_superuser(name) {
            return Err(Error::invalid(format!("{}; remove it there first", superuser_warning(name))));
        }

        let mut warnings = Vec::new();
        if options.login == Some(false) {
            warnings = self.change_as_admin(call, name, Change::Login(false)).await?;
        }
        if password.is_some() {
            warnings.extend(self.role_warnings(self.roles.replace_password(call, name.to_owned(), password).await)?);
        }
        match options.superuser {
            Some(true) => warnings.extend(self.grant_to_role(call, name, vec![SUPERUSER]).await?),
            Some(false) if role.holds(&SUPERUSER) => {
                warnings.extend(self.revoke_from_role(call, &state, name, vec![SUPERUSER]).await?);
            }
            _ => {}
        }

        // The right is not checked again, because a new password of the caller's own has ended its identity.
        if options.login == Some(true) {
            let changed = self.roles.change_access(call, name.to_owned(), Change::Login(true)).await;
            warnings.extend(self.role_warnings(changed)?);
        }

        warnings.sort();
        warnings.dedup();
        Ok(warnings)
    }

    async fn change_as_admin(&self, call: &Call, name: &str, change: Change) -> Result<Vec<String>> {
        self.require_admin(call)?;
        self.role_warnings(self.roles.change_access(call, name.to_owned(), change).await)
    }

    async fn grant_to_role(&self, call: &Call, name: &str, permits: Vec<Permit>) -> Result<Vec<String>> {
        self.require_admin(call)?;
        let is_on_view = |it: &Permit| match &it.scope {
            Scope::Table(keyspace, name) => self.cluster.log.state().schema().view_named(keyspace, name).is_some(),
            _ => false,
        };
        if permits.iter().any(is_on_view) {
            // A table may have taken the view's name.
            latest_state(&self.cluster).await.map_err(|error| cql_error(&self.cluster, error))?;
        }

        let state = self.cluster.log.state();
        let reasons: Option<Vec<String>> =
            permits.iter().map(|it| why_needless(&state, name, it)).collect::<Result<_>>()?;
        if let Some([reason, ..]) = reasons.as_deref() {
            state.roles().get(name).ok_or_else(|| unknown(name))?;
            return Ok(vec![format!("nothing was granted: {reason}")]);
        }
        self.role_warnings(self.roles.change_permits(call, name, RoleAction::Grant, permits).await)
    }

    /// As in Cassandra, revoking a permission that was not granted is only worth a warning, unless the role has it.
    async fn revoke_from_role(
        &self,
        call: &Call,
        state: &ClusterState,
        name: &str,
        permits: Vec<Permit>,
    ) -> Result<Vec<String>> {
        self.require_admin(call)?;
        if let Some((table, _)) = permits.iter().filter_map(|it| on_table_of_view(state, name, it)).find(|it| it.1) {
            return Err(Error::invalid(format!("a view has the rights of its table; revoke them on {table}")));
        }

        let rights = state.roles().rights(name).ok_or_else(|| unknown(name))?;
        let effective = permits.iter().find(|it| rights.has(it.permission, it.scope.object())).cloned();
        let (held, mut warnings) = held_by(name, rights.role(), permits);
        if let Some(permit) = effective.filter(|_| held.is_empty()) {
            return Err(Error::invalid(format!(
                "role {name} has no grant of {permit}, but has that right by a wider grant or through another role; \
                 revoke the one that `LIST ALL PERMISSIONS OF {name}` shows"
            )));
        }

        if !held.is_empty() {
            warnings.extend(self.role_warnings(self.roles.change_permits(call, name, RoleAction::Revoke, held).await)?);
        }
        warnings.extend(call.auth().is_superuser(name).then(|| superuser_warning(name)));
        Ok(warnings)
    }

    /// The role `of` with the roles that are granted to it; or else all roles that the caller may see.
    fn visible_roles<'a>(
        &self,
        call: &Call,
        state: &'a ClusterState,
        of: Option<&str>,
        recursive: bool,
    ) -> Result<Vec<(&'a str, &'a Role)>> {
        let Some(of) = of else { return Ok(state.roles().iter().filter(|(name, _)| call.sees_role(name)).collect()) };
        if !call.sees_role(of) {
            self.require_admin(call)?;
        }
        let rights = state.roles().rights(of).ok_or_else(|| unknown(of))?;
        let is_direct = |name: &str| name == of || rights.role().member_of().any(|granted| granted == name);
        Ok(rights.roles().filter(|(name, _)| recursive || is_direct(name)).collect())
    }

    fn require_admin(&self, call: &Call) -> Result<()> {
        call.require(Right::Admin, Object::Cluster).map_err(|denial| denied(&self.cluster, denial))
    }

    /// The warnings about a change of a role, or its error.
    fn role_warnings(&self, changed: Result<v1::RoleChanged, v1::Error>) -> Result<Vec<String>> {
        let behind = changed.map_err(|error| cql_error(&self.cluster, error))?.nodes_behind;
        Ok(behind.iter().map(|node| format!("node {node} has not applied the change yet")).collect())
    }
}

/// Returns those of `permits` that `role` holds, and warnings about the others and about a schema right that it keeps
/// in part.
fn held_by(name: &str, role: &Role, permits: Vec<Permit>) -> (Vec<Permit>, Vec<String>) {
    let mut held = Vec::new();
    let mut warnings = Vec::new();
    for permit in &permits {
        let parts: Vec<Permit> = Permit::parts_on(&permit.scope).filter(|part| role.holds(part)).collect();
        if role.holds(permit) {
            held.push(permit.clone());
        } else if permit.permission == Permission::SCHEMA && !parts.is_empty() {
            held.extend(parts);
        } else {
            warnings.push(format!("role {name} has no grant of {permit}"));
        }
    }

    if let Some(split) = held.iter().find(|permit| permit.is_part() && role.holds(&Permit::from(permit.whole()))) {
        let kept = Permit::parts_on(&split.scope).filter(|part| !held.contains(part));
        warnings.extend(kept.map(|part| format!("role {name} keeps {part}")));
    }
    (held, warnings)
}

/// Names the SUPERUSER and LOGIN options in the audit record. A statement may make several changes, and the record
/// would otherwise name only the first.
fn name_options(call: &Call, name: &str, options: &RoleOptions) {
    match (options.superuser, options.login) {
        (Some(is_superuser), Some(false)) => {
            call.about(format_args!("role {name}: SUPERUSER = {is_superuser}, no login"))
        }
        (Some(is_superuser), _) => call.about(format_args!("role {name}: SUPERUSER = {is_superuser}")),
        (None, _) => {}
    }
}

fn superuser_warning(name: &str) -> String {
    format!("the certificate {name} has all rights, because auth.superusers names it")
}

fn is_own(call: &Call, name: &str) -> bool {
    call.role().is_some_and(|own| **own == *name)
}

fn unknown(name: &str) -> Error {
    Error::invalid(format!("role {name} does not exist"))
}

/// The new password in a statement's options. It is checked before the first of the statement's changes is made.
fn password(options: &RoleOptions) -> Result<Option<NewPassword>> {
    let Some(hash) = &options.hashed_password else {
        return Ok(options.password.as_ref().map(|secret| NewPassword::Plain(secret.0.clone())));
    };
    Ok(Some(NewPassword::Imported(imported::parse(&hash.0).map_err(Error::invalid)?)))
}
