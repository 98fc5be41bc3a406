//! Decides which roles, grants and settings of a backup a restore brings back.
//!
//! **Invariant:** a restore only adds. An existing role keeps its password, its login and its memberships, and gains
//! grants only on the keyspaces and tables that the restore creates. A quota or a schedule that was set here stays.
//! Join tokens and the ring are never restored.

use trefoil_meta::metadata::{
    CertificateChange, ClusterState, Entry, LimitChange, Permit, RepairChange, RepairMode, Role, RoleAction,
    RoleChange, Scope, Subject,
};
use trefoil_model::Stamp;

#[cfg(test)]
mod tests;

/// The three states that a restore of roles and settings compares.
pub struct Service<'a> {
    /// The cluster that was backed up, at the point in time.
    pub source: &'a ClusterState,
    /// This cluster.
    pub here: &'a ClusterState,
    /// This cluster once the restore has created its keyspaces and tables.
    pub begun: &'a ClusterState,
    /// A table that is restored under another name: its keyspace, its old name and its new one.
    pub renamed: Option<(&'a str, &'a str, &'a str)>,
}

/// The parts of an [`Entry::ServiceRestored`], and what they do.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServiceChanges {
    /// The entries, in order.
    pub entries: Vec<Entry>,
    /// The names of the roles that are created.
    pub roles: Vec<String>,
    /// A line for each grant, membership, revocation or setting that is restored.
    pub restored: Vec<String>,
    /// A line for each that differs here and is not restored, with the reason.
    pub skipped: Vec<String>,
}

impl Service<'_> {
    /// The roles that this cluster lacks, the grants and memberships, and the revoked certificates.
    pub fn roles(&self) -> ServiceChanges {
        let mut changes = ServiceChanges::default();
        for (name, role) in self.source.roles().iter() {
            self.add_role(&mut changes, name, role);
            self.add_certificates(&mut changes, name, role);
            self.add_grants(&mut changes, name, role);
        }

        // Only now do all roles exist. They form no cycle, because no existing role becomes a member.
        for (name, role) in self.source.roles().iter() {
            for granted in role.member_of() {
                let text = format!("role {granted} for role {name}");
                match self.here.roles().get(name) {
                    Some(existing) if existing.member_of().any(|own| own == granted) => {}
                    Some(_) => changes.skipped.push(format!(
                        "{text}: the role exists without it; use `trefoil role add-member {granted} {name}`"
                    )),
                    None => {
                        changes.entries.push(change(name, RoleAction::GrantRole(granted.to_owned())));
                        changes.restored.push(text);
                    }
                }
            }
        }

        self.add_revocations(&mut changes);
        changes
    }

    fn add_role(&self, changes: &mut ServiceChanges, name: &str, role: &Role) {
        let Some(existing) = self.here.roles().get(name) else {
            // If someone creates the role first, the whole entry is refused.
            let password = role.password().cloned();
            let if_not_exists = false;
            let action = RoleAction::Create { password, if_not_exists, login: role.login() };
            changes.entries.push(change(name, action));
            changes.roles.push(name.to_owned());
            return;
        };

        let differences = [
            ("password", existing.password() != role.password()),
            ("login", existing.login().unwrap_or(true) != role.login().unwrap_or(true)),
        ];
        for (what, _) in differences.into_iter().filter(|(_, differs)| *differs) {
            changes.skipped.push(format!("the {what} of role {name}: the role exists, and keeps its own"));
        }
    }

    /// A restored role accepts the certificates that it accepted in the backup, although it was dropped since.
    fn add_certificates(&self, changes: &mut ServiceChanges, name: &str, role: &Role) {
        let wanted = role.outdated_s();
        if let Some(existing) = self.here.roles().get(name) {
            if existing.outdated_s() > wanted {
                changes.skipped.push(format!(
                    "the certificates of role {name}: it was dropped and created again; unless a key has leaked, use \
                     `trefoil certs reinstate --role {name}`"
                ));
            }
            return;
        }

        let dropped = self.here.revocations().time_of_drop(name);
        if dropped != wanted {
            let outdate = CertificateChange::Outdate { role: name.to_owned(), at_s: wanted.unwrap_or(0) };
            changes.entries.push(Entry::Certificates(outdate));
        }
        if dropped > wanted {
            changes.restored.push(format!("the certificates of the dropped role {name}, unless they are revoked"));
        }
    }

    fn add_grants(&self, changes: &mut ServiceChanges, name: &str, role: &Role) {
        let mut grants = Vec::new();
        for grant in role.permits() {
            let Some(scope) = self.scope(&grant.scope) else {
                changes.skipped.push(format!("{grant} for role {name}: the object is not restored"));
                continue;
            };
            let grant = Permit { permission: grant.permission, scope };
            match self.here.roles().get(name) {
                Some(existing) if existing.holds(&grant) => {}
                Some(_) if !self.is_created(&grant.scope) => {
                    changes.skipped.push(format!("{grant} for role {name}: the role exists without it"));
                }
                _ => grants.push(grant),
            }
        }

        changes.restored.extend(grants.iter().map(|grant| format!("{grant} for role {name}")));
        if !grants.is_empty() {
            changes.entries.push(change(name, RoleAction::Grant(grants)));
        }
    }

    /// The revocations of nodes are left out: this cluster may run with such a certificate, and would be cut apart.
    fn add_revocations(&self, changes: &mut ServiceChanges) {
        let own = self.here.revocations().all();
        for (target, revocation) in self.source.revocations().all() {
            match revocation.node {
                _ if own.get(target).is_some_and(|it| it.at_s >= revocation.at_s) => {}
                Some(node) => changes.skipped.push(format!(
                    "the revocation of certificate {} of node {}: repeat it with `trefoil certs revoke`",
                    revocation.serial, node.0
                )),
                None => {
                    changes.restored.push(format!("the revocation of {target}"));
                    let target = target.clone();
                    let revocation = revocation.clone();
                    changes.entries.push(Entry::Certificates(CertificateChange::Revoke { target, revocation }));
                }
            }
        }

        let outdated = self.here.outdated_certificates();
        for (name, at_s) in self.source.outdated_certificates() {
            if self.here.roles().get(name).is_none()
                && self.source.roles().get(name).is_none()
                && outdated.get(name) < Some(&at_s)
            {
                changes.restored.push(format!("the revocation of the certificates of the dropped role {name}"));
                changes.entries.push(Entry::Certificates(CertificateChange::Outdate { role: name.to_owned(), at_s }));
            }
        }
    }

    /// The quotas, the adaptive limit, the repair schedule and the cluster settings. `with_roles`: the entries of
    /// [`Service::roles`] are applied first.
    pub fn settings(&self, with_roles: bool, now: Stamp) -> ServiceChanges {
        let mut changes = ServiceChanges::default();
        let old = self.source.traffic_limits();
        let own = self.here.traffic_limits();
        for (subject, quota) in &old.quotas {
            let mapped = match subject {
                Subject::Role(name) if !with_roles && self.here.roles().get(name).is_none() => None,
                Subject::Table(keyspace, table) => {
                    self.table(keyspace, table).map(|table| Subject::Table(keyspace.clone(), table))
                }
                other => Some(other.clone()),
            };
            let Some(subject) = mapped else {
                changes.skipped.push(format!("the quota of {subject}: the object is not restored"));
                continue;
            };

            let present = own.quotas.get(&subject);
            if present != Some(quota) {
                let text = format!("the quota of {subject} ({quota})");
                changes.set(present.is_none(), text, Entry::Limits(LimitChange::SetQuota(subject, *quota)));
            }
        }

        if let Some(adaptive) = old.adaptive.filter(|_| old.adaptive != own.adaptive) {
            let entry = Entry::Limits(LimitChange::SetAdaptive(Some(adaptive)));
            changes.set(own.adaptive.is_none(), format!("the adaptive limit ({adaptive})"), entry);
        }

        self.add_schedule(&mut changes, now);
        self.add_nightly_incremental(&mut changes);
        self.add_cluster_settings(&mut changes);
        changes
    }

    fn add_cluster_settings(&self, changes: &mut ServiceChanges) {
        for (name, value) in self.source.settings() {
            let present = self.here.settings().get(name);
            if present != Some(value) {
                let entry = Entry::Settings([(name.clone(), Some(value.clone()))].into());
                changes.set(present.is_none(), format!("the setting {name} ({value})"), entry);
            }
        }
    }

    fn add_schedule(&self, changes: &mut ServiceChanges, at: Stamp) {
        let source = self.source;
        let here = self.here;
        // A backup from below level 3 has no window.
        let schedule = source.repairs().schedule();
        let window_s = source.audit_window_s().or(here.audit_window_s());
        if source.repairs().has_default_schedule()
            || (schedule, window_s) == (here.repairs().schedule(), here.audit_window_s())
        {
            return;
        }

        let hour = schedule.time_of_day_s / 3_600;
        let minute = schedule.time_of_day_s / 60 % 60;
        let text = match (schedule.enabled, schedule.mode) {
            (false, _) => "the repair schedule (off)".to_owned(),
            (true, RepairMode::Audit) => format!("the repair schedule (audit at {hour:02}:{minute:02} UTC)"),
            (true, RepairMode::Reconcile) => format!("the repair schedule (reconcile at {hour:02}:{minute:02} UTC)"),
        };
        let change = RepairChange::Schedule { schedule, window_s: Some(window_s.unwrap_or(0)), at };
        changes.set(here.repairs().has_default_schedule(), text, Entry::Repair(change));
    }

    fn add_nightly_incremental(&self, changes: &mut ServiceChanges) {
        if self.source.repairs().allows_nightly_incremental() || !self.here.repairs().allows_nightly_incremental() {
            return;
        }

        let text = "the nightly incremental audit (off)";
        let entry = Entry::Repair(RepairChange::NightlyIncremental { enabled: false });
        changes.set(self.here.repairs().has_default_schedule(), text.to_owned(), entry);
    }

    /// The name that a table of the backup has here, if it exists.
    fn table(&self, keyspace: &str, table: &str) -> Option<String> {
        let name = match self.renamed.filter(|(of, ..)| *of == keyspace) {
            Some((_, old, new)) if table == old => new,
            // The restored table must not get the grants of another that once had its new name.
            Some((_, _, new)) if table == new => return None,
            _ => table,
        };
        self.begun.schema().table_named(keyspace, name).map(|_| name.to_owned())
    }

    /// The scope that a grant of the backup has here, if its object exists.
    fn scope(&self, scope: &Scope) -> Option<Scope> {
        match scope {
            Scope::Everything | Scope::Bucket(_) => Some(scope.clone()),
            Scope::Keyspace(name) => self.begun.schema().keyspace_named(name).map(|_| scope.clone()),
            Scope::Table(keyspace, table) => Some(Scope::Table(keyspace.clone(), self.table(keyspace, table)?)),
        }
    }

    /// Whether the restore creates the object of a result of [`Service::scope`].
    fn is_created(&self, scope: &Scope) -> bool {
        match scope {
            Scope::Everything | Scope::Bucket(_) => false,
            Scope::Keyspace(name) => self.here.schema().keyspace_named(name).is_none(),
            Scope::Table(keyspace, table) => self.here.schema().table_named(keyspace, table).is_none(),
        }
    }
}

fn change(role: &str, action: RoleAction) -> Entry {
    Entry::Role(RoleChange { role: role.to_owned(), action })
}

impl ServiceChanges {
    /// Adds a setting that differs here, unless this cluster has set its own.
    fn set(&mut self, is_unset: bool, text: String, entry: Entry) {
        if is_unset {
            self.entries.push(entry);
            self.restored.push(text);
        } else {
            self.skipped.push(format!("{text}: this cluster keeps its own"));
        }
    }
}
