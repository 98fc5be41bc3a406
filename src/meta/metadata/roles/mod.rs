//! Roles: who may connect to the cluster, and with which rights.
//!
//! **Invariant:** a grant on a keyspace or table exists only while that object does. Grants hold names, so they survive
//! TRUNCATE; they are removed together with their object, so a later object of the same name does not inherit them.
//!
//! Level 3 adds memberships, the parts of the schema right, and roles that cannot log in. A role has either the schema
//! right on a scope or some of its parts: all parts are stored as the right.
//!
//! `grant.rs` and `permit.rs` define what can be granted, `members.rs` memberships, and `rights.rs` the index of
//! effective rights. `password.rs` and `revocations.rs` are about credentials, and `creator.rs` grants a new object's
//! rights to its creator.

pub(super) mod creator;
mod encoding;
mod grant;
mod members;
mod password;
mod permit;
pub(super) mod revocations;
mod rights;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::apply::{absent, already_exists, check_room_for_one, no_keyspace};
use super::level::Admission;
use super::schema::Schema;
use super::{Applied, ClusterState, Level, Reason, Refusal, Revocations, Verdict, validate};

pub(super) use encoding::{
    KINDS, put_additions, put_change, put_role, put_section, read_additions, read_change, read_section,
};
pub use grant::{BucketPath, Grant, Object, Right, Scope};
pub use password::PasswordHash;
pub use permit::{Permission, Permit};
pub use rights::Rights;
use rights::RoleIndex;

/// The maximum number of roles per cluster.
const ROLES_MAX: usize = 1_000;

/// The maximum number of grants of all roles together.
const GRANTS_MAX: usize = 10_000;

/// All roles of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Roles {
    by_name: Arc<BTreeMap<String, Role>>,
    /// Derived from `by_name`.
    index: Arc<RoleIndex>,
}

/// An identity and its rights.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Role {
    password: Option<PasswordHash>,
    grants: BTreeSet<Grant>,
    /// Its parts of the schema right.
    parts: BTreeSet<Permit>,
    /// The roles that are granted to it.
    member_of: BTreeSet<String>,
    login: Option<bool>,
    /// Certificates that were issued up to this time, in seconds since 1970, belong to an earlier role of its name.
    pub(super) outdated_s: Option<i64>,
    life: RoleLife,
}

/// Distinguishes a role from earlier and later roles of the same name, within one process. It is not stored, so the
/// roles of a decoded state all count as new, and it does not affect the equality of roles.
#[derive(Debug, Clone, Default)]
pub struct RoleLife(Arc<()>);

impl RoleLife {
    /// Whether `role` is the role that this was taken from, whatever has changed in it since.
    pub fn is_of(&self, role: &Role) -> bool {
        Arc::ptr_eq(&self.0, &role.life.0)
    }
}

impl PartialEq for RoleLife {
    fn eq(&self, _: &RoleLife) -> bool {
        true
    }
}

impl Eq for RoleLife {}

/// A change of one role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleChange {
    /// The role's name.
    pub role: String,
    /// The change.
    pub action: RoleAction,
}

/// The action of a [`RoleChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleAction {
    /// Creates the role, without rights.
    Create {
        /// `None`: only a certificate can identify the role.
        password: Option<PasswordHash>,
        /// Whether an existing role is left unchanged instead of being an error.
        if_not_exists: bool,
        /// Whether it may log in, if the request says so.
        login: Option<bool>,
    },
    /// Drops the role.
    Drop {
        /// Whether a missing role is accepted.
        if_exists: bool,
    },
    /// Replaces or removes its password.
    SetPassword(Option<PasswordHash>),
    /// Adds all of these permits, or none.
    Grant(Vec<Permit>),
    /// Removes all of these permits, or none. Revoking a part of the schema right leaves the other parts.
    Revoke(Vec<Permit>),
    /// Sets whether the role may log in, with a password or a certificate.
    SetLogin(bool),
    /// Makes the role a member of this one.
    GrantRole(String),
    /// Ends its membership in this role.
    RevokeRole(String),
}

impl RoleAction {
    /// The permits that the action grants; `None` if it is not a grant.
    pub fn granted(&self) -> Option<&[Permit]> {
        match self {
            RoleAction::Grant(permits) => Some(permits),
            _ => None,
        }
    }

    /// The lowest cluster level at which it is allowed.
    pub(super) fn level(&self) -> Level {
        match self {
            RoleAction::Create { password: Some(hash), .. } | RoleAction::SetPassword(Some(hash))
                if hash.is_bcrypt() =>
            {
                Level::FOUR
            }
            RoleAction::Grant(permits) | RoleAction::Revoke(permits) if has_parts(permits) => Level::THREE,
            RoleAction::Create { login: None, .. }
            | RoleAction::Drop { .. }
            | RoleAction::SetPassword(_)
            | RoleAction::Grant(_)
            | RoleAction::Revoke(_) => Level::TWO,
            RoleAction::Create { login: Some(_), .. }
            | RoleAction::SetLogin(_)
            | RoleAction::GrantRole(_)
            | RoleAction::RevokeRole(_) => Level::THREE,
        }
    }
}

fn has_parts(permits: &[Permit]) -> bool {
    permits.iter().any(Permit::is_part)
}

impl Role {
    /// The hash of its password, if it has one.
    pub fn password(&self) -> Option<&PasswordHash> {
        self.password.as_ref()
    }

    /// Its grants, in ascending order.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter()
    }

    /// Whether one of its own grants gives `right` on `object`. Inherited rights do not count.
    pub fn may(&self, right: Right, object: Object<'_>) -> bool {
        self.grants.iter().any(|grant| grant.allows(right, object))
    }

    /// Its grants, and then its parts of the schema right.
    pub fn permits(&self) -> impl Iterator<Item = Permit> {
        self.grants.iter().cloned().map(Permit::from).chain(self.parts.iter().cloned())
    }

    /// Whether `permit` is granted to it on exactly that scope, alone or as a part of the schema right.
    pub fn holds(&self, permit: &Permit) -> bool {
        self.parts.contains(permit) || self.grants.contains(&permit.whole())
    }

    /// The roles that are granted to it directly, by ascending name.
    pub fn member_of(&self) -> impl Iterator<Item = &str> {
        self.member_of.iter().map(String::as_str)
    }

    /// Whether it may log in, if that was ever set. Otherwise it may.
    pub fn login(&self) -> Option<bool> {
        self.login
    }

    /// The time up to which certificates with its name belong to a dropped role, in seconds since 1970.
    pub fn outdated_s(&self) -> Option<i64> {
        self.outdated_s
    }

    /// Whether a certificate with its name, issued at this time in seconds since 1970, belongs to a dropped role.
    pub fn is_outdated(&self, issued_s: i64) -> bool {
        self.outdated_s >= Some(issued_s)
    }

    /// The identity that distinguishes it from other roles of the same name.
    pub fn life(&self) -> RoleLife {
        self.life.clone()
    }

    fn add(&mut self, permit: &Permit) {
        if permit.is_part() {
            self.parts.insert(permit.clone());
            if !Permit::parts_on(&permit.scope).all(|part| self.holds(&part)) {
                return;
            }
        }
        self.remove_parts(permit);
        self.grants.insert(permit.whole());
    }

    fn remove(&mut self, permit: &Permit) {
        let had_whole = self.grants.remove(&permit.whole());
        if !permit.is_part() {
            self.remove_parts(permit);
        } else if had_whole {
            self.parts.extend(Permit::parts_on(&permit.scope));
        }
        self.parts.remove(permit);
    }

    /// Removes all parts of the right to which `permit` belongs.
    fn remove_parts(&mut self, permit: &Permit) {
        if permit.permission.right() == Right::Schema {
            for part in Permit::parts_on(&permit.scope) {
                self.parts.remove(&part);
            }
        }
    }
}

/// Applies changes of roles and of certificates. They belong together, because dropping a role outdates its
/// certificates.
pub(super) struct RoleEditor<'a> {
    roles: &'a mut Roles,
    revocations: &'a mut Arc<Revocations>,
    schema: &'a Schema,
}

impl ClusterState {
    pub(super) fn edit_roles(&mut self) -> RoleEditor<'_> {
        RoleEditor { roles: &mut self.roles, revocations: &mut self.revocations, schema: &self.schema }
    }
}

impl Roles {
    pub(super) fn by_name(&self) -> &BTreeMap<String, Role> {
        &self.by_name
    }

    /// All roles, by ascending name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.by_name.iter().map(|(name, role)| (name.as_str(), role))
    }

    /// The role called `name`.
    pub fn get(&self, name: &str) -> Option<&Role> {
        self.by_name.get(name)
    }

    fn granted(&self, schema: &Schema, subject: &str, role: &Role, permits: &[Permit]) -> Result<Role, Refusal> {
        let mut count: usize = self.by_name.values().map(|role| role.grants.len() + role.parts.len()).sum();
        let mut role = role.clone();
        for permit in permits {
            check_part(subject, permit)?;
            check_grant(schema, subject, &permit.whole())?;
            if !role.holds(permit) {
                check_room_for_one(count, GRANTS_MAX, "grants", subject.to_owned())?;
                role.add(permit);
                count += 1;
            }
        }
        Ok(role)
    }

    /// Removes the grants whose keyspace or table no longer exists.
    pub(super) fn forget_orphaned_grants(&mut self, schema: &Schema) {
        let is_orphaned = |scope: &Scope| match scope {
            Scope::Everything | Scope::Bucket(_) => false,
            Scope::Keyspace(name) => !schema.names.contains_key(name),
            Scope::Table(keyspace, table) => schema.names.get(keyspace).is_none_or(|of| !of.tables.contains_key(table)),
        };
        let has_orphans = |role: &Role| {
            role.grants.iter().map(|it| &it.scope).chain(role.parts.iter().map(|it| &it.scope)).any(is_orphaned)
        };

        if self.by_name.values().any(has_orphans) {
            for role in Arc::make_mut(&mut self.by_name).values_mut() {
                role.grants.retain(|grant| !is_orphaned(&grant.scope));
                role.parts.retain(|part| !is_orphaned(&part.scope));
            }
        }
    }

    /// Rebuilds the role index, unless the roles are the same as `before`.
    pub(super) fn update_index(&mut self, before: &Roles) {
        if !Arc::ptr_eq(&self.by_name, &before.by_name) {
            self.rebuild_index();
        }
    }

    pub(super) fn rebuild_index(&mut self) {
        self.index = Arc::new(RoleIndex::new(&self.by_name));
    }

    /// Checks that every role and grant is one that an entry could have made.
    pub(super) fn check(&self, level: Level, schema: &Schema) -> Result<(), Refusal> {
        for (name, role) in self.iter() {
            validate::role_name(name)?;
            if role.password().is_some_and(PasswordHash::is_bcrypt) {
                level.require(Level::FOUR, &format!("the bcrypt hash of role {name}"))?;
            }
            role.permits().try_for_each(|permit| check_grant(schema, name, &permit.whole()))?;
            for part in &role.parts {
                check_part(name, part)?;
                if !part.is_part() || Permit::parts_on(&part.scope).all(|other| role.holds(&other)) {
                    return Err(Refusal::new(Reason::BadOption, name, format!("{part} is not in its canonical form")));
                }
            }
        }

        self.check_memberships()
    }
}

impl RoleEditor<'_> {
    pub(super) fn change_role(&mut self, RoleChange { role: name, action }: &RoleChange) -> Verdict {
        validate::role_name(name)?;
        let subject = format!("role {name}");
        let next = match (action, self.roles.get(name)) {
            (RoleAction::Create { if_not_exists, .. }, Some(_)) => {
                return already_exists(*if_not_exists, subject);
            }
            (RoleAction::Create { password, login, .. }, None) => {
                return self.create_role(name, password.clone(), *login);
            }
            (RoleAction::Drop { if_exists }, None) => return absent(*if_exists, no_role(name)),
            (_, None) => return Err(no_role(name)),
            (RoleAction::Drop { .. }, Some(_)) => return Ok(self.drop_role(name)),
            (RoleAction::SetPassword(password), Some(role)) => Role { password: password.clone(), ..role.clone() },
            (RoleAction::SetLogin(login), Some(role)) => Role { login: Some(*login), ..role.clone() },
            (RoleAction::Grant(permits), Some(role)) => self.roles.granted(self.schema, &subject, role, permits)?,
            (RoleAction::Revoke(permits), Some(role)) => revoked(&subject, role, permits)?,
            (RoleAction::GrantRole(granted), Some(role)) => self.roles.with_membership(name, role, granted)?,
            (RoleAction::RevokeRole(taken), Some(role)) => members::without_membership(name, role, taken)?,
        };

        if Some(&next) == self.roles.get(name) {
            return Ok(Applied::AlreadySo);
        }
        Arc::make_mut(&mut self.roles.by_name).insert(name.clone(), next);
        Ok(Applied::Changed)
    }

    fn create_role(&mut self, name: &str, password: Option<PasswordHash>, login: Option<bool>) -> Verdict {
        check_room_for_one(self.roles.by_name.len(), ROLES_MAX, "roles", format!("role {name}"))?;
        let role = Role { password, login, outdated_s: self.take_time_of_drop(name), ..Role::default() };
        Arc::make_mut(&mut self.roles.by_name).insert(name.to_owned(), role);
        Ok(Applied::Changed)
    }

    /// Drops a role and all memberships in it, so that a later role of its name has no members. Its outdated
    /// certificates stay outdated.
    fn drop_role(&mut self, name: &str) -> Applied {
        let roles = Arc::make_mut(&mut self.roles.by_name);
        let outdated_s = roles.remove(name).and_then(|role| role.outdated_s);
        for role in roles.values_mut() {
            role.member_of.remove(name);
        }
        if let Some(at_s) = outdated_s {
            self.outdate_certificates(name, at_s);
        }
        Applied::Changed
    }
}

fn check_grant(schema: &Schema, subject: &str, grant: &Grant) -> Result<(), Refusal> {
    grant.check().map_err(|reason| Refusal::new(Reason::BadOption, subject, reason))?;
    match &grant.scope {
        Scope::Everything | Scope::Bucket(_) => Ok(()),
        Scope::Keyspace(name) => {
            validate::keyspace_name(name)?;
            schema.keyspace_named(name).map(drop).ok_or_else(|| no_keyspace(name))
        }
        Scope::Table(keyspace, table) => {
            validate::keyspace_name(keyspace)?;
            validate::table_name(table)?;
            schema.find_table(keyspace, table).map(drop)
        }
    }
}

fn check_part(subject: &str, permit: &Permit) -> Result<(), Refusal> {
    if permit.is_part() && !Permission::parts_on(permit.scope.object()).contains(&permit.permission) {
        let explanation = "create applies to a keyspace or to all keyspaces, not to a table";
        return Err(Refusal::new(Reason::BadOption, subject, explanation));
    }
    Ok(())
}

pub(super) fn no_role(name: &str) -> Refusal {
    Refusal::new(Reason::UnknownRole, format!("role {name}"), "no such role; see `trefoil role list`")
}

/// Revoking a grant that the role lacks is an error: the role may still have the right through a wider grant.
fn revoked(subject: &str, role: &Role, permits: &[Permit]) -> Result<Role, Refusal> {
    let mut next = role.clone();
    for permit in permits {
        check_part(subject, permit)?;
        if !role.holds(permit) {
            let explanation = format!("has no grant of {permit}; revoke grants as `trefoil role list` shows them");
            return Err(Refusal::new(Reason::BadOption, subject, explanation));
        }
        next.remove(permit);
    }
    Ok(next)
}
