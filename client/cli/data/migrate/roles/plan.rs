//! Decides which roles, memberships and grants are added to the target, and reports those that do not carry over.
//!
//! **Invariant:** without an option that asks for it, no role gets a right or a login that it lacks in the source, and
//! no role of the target changes. The target reveals no hash, so a role of the same name may be somebody else's.

use std::collections::BTreeSet;

use trefoil_meta::metadata::{PasswordHash, Permission, Permit, Scope};
use trefoil_model::cold::ColdSort;

use super::accounts::{ADMIN, Account, Accounts, READ, covers};
use super::change::{Change, NewRole};
use super::{ALL_ROLES, RoleOptions};
use crate::data::migrate::report::{Finding, Level};
use crate::data::migrate::source::catalog::{Catalog, is_system};

const DEFAULT_SUPERUSER: &str = "cassandra";

// The limits that the target enforces.
const NAME_CHARS_MAX: usize = 64;
const ROLES_MAX: usize = 1_000;
const GRANTS_MAX: usize = 10_000;
const MEMBERSHIPS_MAX: usize = 10_000;

/// The planned changes, and the findings.
#[derive(Default)]
pub struct Plan {
    /// The changes, ordered so that each group comes before its members.
    pub changes: Vec<Change>,
    pub findings: Vec<Finding>,
}

impl Plan {
    fn report(&mut self, level: Level, role: &str, text: impl Into<String>) {
        self.findings.push(Finding::new(level, format!("role {role}"), text));
    }
}

/// The inputs of a plan.
pub struct Planner<'a> {
    pub source: &'a Accounts,
    pub target: &'a Accounts,
    /// Whether the source asks for a login, but lets every role do everything.
    pub source_ignores_permissions: bool,
    /// The chosen keyspaces and tables.
    pub catalog: &'a Catalog,
    pub options: &'a RoleOptions,
    pub drops_masks: bool,
}

impl Planner<'_> {
    /// Builds the plan, without I/O.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan::default();
        for role in self.options.skip_role.iter().filter(|role| !self.source.0.contains_key(*role)) {
            plan.report(Level::Problem, role, "--skip-role names no role of the source; names are case-sensitive");
        }

        for role in self.chosen_roles() {
            if role == DEFAULT_SUPERUSER && !self.options.with_default_superuser {
                plan.report(Level::Note, role, "the default superuser is copied only with --with-default-superuser");
            } else if is_valid_name(role) {
                self.add_role(&mut plan, role, &self.source.0[role]);
            } else {
                let rule = format!("a name must have 1 to {NAME_CHARS_MAX} ASCII letters, digits, _, -, . or @");
                plan.report(Level::Omitted, role, format!("{rule}; create another role, and pass --skip-role"));
            }
        }

        self.check_limits(&mut plan);
        if !plan.changes.is_empty() {
            let text = "set auth.cassandra_rights = true on all nodes if the application alters or drops what it has \
                        created, or truncates tables with only MODIFY";
            plan.findings.push(Finding::new(Level::Note, ALL_ROLES, text));
        }

        if self.hides_hashes() && self.source.0.keys().any(|role| role != DEFAULT_SUPERUSER) {
            let text = "the source shows no password hashes; if it is Trefoil, only a superuser sees all its roles";
            plan.findings.push(Finding::new(Level::Warning, ALL_ROLES, text));
        }
        plan
    }

    fn hides_hashes(&self) -> bool {
        self.source.0.values().all(|account| account.hash.is_none())
    }

    /// The roles to copy, each after its groups. Roles that have rights only on keyspaces and tables that are not
    /// migrated are left out.
    fn chosen_roles(&self) -> Vec<&str> {
        let is_skipped = |role: &str| self.options.skip_role.iter().any(|skipped| skipped == role);
        let mut chosen: BTreeSet<&str> = BTreeSet::new();
        for role in self.source.0.keys().filter(|role| !is_skipped(role)) {
            let lineage = self.source.lineage(role);
            let permits: Vec<&Permit> = lineage.values().flat_map(|it| it.permits.union(&it.on_all_tables)).collect();
            let is_needed = permits.iter().any(|permit| self.is_chosen(&permit.scope));
            if is_needed || !permits.iter().any(|permit| self.is_left_behind(&permit.scope)) {
                chosen.extend(lineage.into_keys().filter(|role| !is_skipped(role)));
            }
        }

        // A member inherits from more roles than any of its groups.
        let mut ranked = Vec::from_iter(chosen.into_iter().map(|role| (self.source.lineage(role).len(), role)));
        ranked.cold_sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, role)| role).collect()
    }

    /// Whether a scope is migrated. Views and system tables never count: a view is read with the right on its table,
    /// and a system table without any right.
    fn is_chosen(&self, scope: &Scope) -> bool {
        match scope {
            Scope::Everything => true,
            Scope::Keyspace(keyspace) => self.catalog.keyspaces.iter().any(|it| it.keyspace_name == *keyspace),
            Scope::Table(keyspace, table) => self.catalog.tables.iter().any(|it| it.is(keyspace, table)),
            Scope::Bucket(_) => false,
        }
    }

    /// Whether a scope is an application's keyspace or table that is not migrated.
    fn is_left_behind(&self, scope: &Scope) -> bool {
        let views = &self.catalog.views;
        match scope {
            Scope::Table(of, name) if views.iter().any(|it| it.keyspace_name == *of && it.view_name == *name) => false,
            Scope::Keyspace(keyspace) | Scope::Table(keyspace, _) => !is_system(keyspace) && !self.is_chosen(scope),
            Scope::Everything | Scope::Bucket(_) => false,
        }
    }

    fn add_role(&self, plan: &mut Plan, role: &str, account: &Account) {
        self.check_login(plan, role, account);
        self.check_lost_rights(plan, role, account);

        let new = (!self.target.0.contains_key(role)).then(|| NewRole {
            can_login: account.can_login && account.networks.is_empty(),
            is_superuser: account.permits.contains(&ADMIN),
            hash: account.bcrypt_hash().map(str::to_owned),
        });
        let groups = self.missing_groups(plan, role, account);
        let permits = self.missing_permits(plan, role, account);
        let mut change = Change { role: role.to_owned(), new, groups, permits };

        let grants = change.grants().join("; ");
        if change.new.is_none() && !self.options.extend_roles && !grants.is_empty() {
            let text =
                format!("this cluster has a role of its name; if it is the same, pass --extend-roles to run {grants}");
            plan.report(Level::Omitted, role, text);
            change.groups.clear();
            change.permits.clear();
        }
        if change.permits.iter().any(|permit| permit.scope == Scope::Everything) {
            plan.report(Level::Warning, role, "its grants on ALL KEYSPACES also cover this cluster's other keyspaces");
        }

        plan.changes.push(change);
    }

    fn check_login(&self, plan: &mut Plan, role: &str, account: &Account) {
        if !account.can_login {
            return;
        }
        let existing = self.target.0.get(role);

        if !existing.map_or(account.networks.is_empty(), |it| it.can_login) {
            let reason = match account.networks.join(", ").as_str() {
                "" => String::new(),
                networks => format!(", because it cannot be limited to the datacenters or CIDR groups {networks}"),
            };
            let text = format!("its login is off here{reason}; to allow it, run `trefoil role login {role} on`");
            plan.report(Level::Omitted, role, text);
        }
        if account.has_identity {
            let text =
                "its certificate identities are not copied; issue a certificate with the role as its common name";
            plan.report(if existing.is_some() { Level::Warning } else { Level::Omitted }, role, text);
        }

        let has_password = existing.map_or(account.bcrypt_hash().is_some(), |it| it.has_password);
        let cost_max = *PasswordHash::BCRYPT_COSTS.end();
        let reason = match (account.bcrypt_hash(), account.has_password) {
            _ if has_password => return,
            (_, false) if account.has_identity => return,
            (_, false) => "the source shows no password hash, as with LDAP or Kerberos".to_owned(),
            (None, true) => format!("its password hash is not bcrypt with a cost of at most {cost_max}"),
            (Some(_), true) => "it exists here without a password".to_owned(),
        };
        let level = if self.hides_hashes() { Level::Warning } else { Level::Omitted };
        plan.report(level, role, format!("{reason}; set its password with `trefoil role password {role}`"));
    }

    fn check_lost_rights(&self, plan: &mut Plan, role: &str, account: &Account) {
        if account.permits.contains(&ADMIN) && self.target.0.contains_key(role) && !self.target.may(role, &ADMIN) {
            let text = format!("it is a superuser only in the source; run `trefoil role grant {role} admin`");
            plan.report(Level::Omitted, role, text);
        }

        if self.source_ignores_permissions
            && account.can_login
            && !self.source.may(role, &ADMIN)
            && self.target.permits(role).is_empty()
        {
            let text =
                "the source checks no permissions, but Trefoil does; give it its rights with `trefoil role grant`";
            plan.report(Level::Omitted, role, text);
        }

        for permit in account.on_all_tables.iter().filter(|permit| self.is_chosen(&permit.scope)) {
            if !self.source.may(role, permit) && !self.target.may(role, permit) {
                let text =
                    format!("only SELECT and MODIFY can be limited to ALL TABLES; grant the wider right {permit}");
                plan.report(Level::Omitted, role, text);
            }
        }

        // A role gets such permissions by creating a keyspace, a table or a role, and few applications use them.
        if !account.unsupported.is_empty() {
            let lost = Vec::from_iter(account.unsupported.iter().map(String::as_str)).join(", ");
            plan.report(Level::Warning, role, format!("not supported, and not copied: {lost}"));
        }
    }

    fn missing_groups(&self, plan: &mut Plan, role: &str, account: &Account) -> Vec<String> {
        let inherited = self.target.lineage(role);
        let mut groups = Vec::new();
        for group in account.groups.iter().filter(|group| !inherited.contains_key(group.as_str())) {
            let surplus = self.target.permits(group).into_iter().find(|permit| !self.source.may(group, permit));
            if !plan.changes.iter().any(|change| change.role == *group) {
                let level = if self.options.skip_role.contains(group) { Level::Warning } else { Level::Omitted };
                plan.report(level, role, format!("it loses the rights of {group}, which is not copied"));
            } else if let Some(permit) = surplus.filter(|_| !self.options.extend_roles) {
                let text = format!("its group {group} has {permit} only here; pass --extend-roles to join it anyway");
                plan.report(Level::Omitted, role, text);
            } else {
                groups.push(group.clone());
            }
        }
        groups
    }

    /// The permits that the role lacks in the target. A SELECT that would reveal masked values is narrowed to the
    /// tables without masks.
    fn missing_permits(&self, plan: &mut Plan, role: &str, account: &Account) -> BTreeSet<Permit> {
        let masks = self.catalog.masks.iter().filter(|_| !self.drops_masks);
        let masked = masks.filter_map(|mask| Some(Scope::Table(mask.keyspace_name.clone(), mask.table_name.clone()?)));
        let masked: Vec<Scope> = masked.filter(|table| !self.source.may_unmask(role, table)).collect();

        let mut permits = BTreeSet::new();
        for permit in &account.permits {
            if *permit == ADMIN || !self.is_chosen(&permit.scope) || self.target.may(role, permit) {
                continue;
            }
            if permit.permission != READ || !masked.iter().any(|table| covers(&permit.scope, table)) {
                permits.insert(permit.clone());
                continue;
            }

            let text = format!("{permit} would reveal masked values, so it gets only tables without masks");
            plan.report(Level::Omitted, role, format!("{text}; pass --drop-masks to grant it anyway"));
            let tables =
                self.catalog.tables.iter().map(|it| Scope::Table(it.keyspace_name.clone(), it.table_name.clone()));
            let tables = tables.filter(|table| covers(&permit.scope, table) && !masked.contains(table));
            permits
                .extend(tables.map(|scope| Permit { permission: READ, scope }).filter(|it| !self.target.may(role, it)));
        }
        permits
    }

    fn check_limits(&self, plan: &mut Plan) {
        let mut roles = self.target.0.len();
        let mut grants: usize = self.target.0.values().map(|account| stored_grants(&account.permits)).sum();
        let mut memberships: usize = self.target.0.values().map(|account| account.groups.len()).sum();
        for Change { new, groups, permits, .. } in &plan.changes {
            roles += usize::from(new.is_some());
            grants += stored_grants(permits) + usize::from(new.as_ref().is_some_and(|new| new.is_superuser));
            memberships += groups.len();
        }

        let limits = [
            (roles, ROLES_MAX, "roles"),
            (grants, GRANTS_MAX, "grants"),
            (memberships, MEMBERSHIPS_MAX, "memberships"),
        ];
        for (number, limit, noun) in limits.into_iter().filter(|(number, limit, _)| number > limit) {
            let text =
                format!("{number} {noun} exceed the limit of {limit}; name fewer keyspaces, or pass --skip-role");
            plan.findings.push(Finding::new(Level::Problem, ALL_ROLES, text));
        }
    }
}

fn is_valid_name(role: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&role.len()) && role.chars().all(|c| c.is_ascii_alphanumeric() || "_-.@".contains(c))
}

/// The number of grants that the target stores for these permits. All parts of the schema right are stored as one
/// grant, for which DROP stands here.
fn stored_grants(permits: &BTreeSet<Permit>) -> usize {
    let is_merged = |it: &Permit| it.is_part() && Permit::parts_on(&it.scope).all(|part| permits.contains(&part));
    permits.iter().filter(|permit| permit.permission == Permission::Drop || !is_merged(permit)).count()
}
