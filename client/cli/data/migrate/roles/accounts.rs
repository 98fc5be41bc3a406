//! The roles of either cluster in one form, and what each may do through its groups.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{PasswordHash, Permission, Permit, Right, Scope};

/// The permit of a superuser.
pub const ADMIN: Permit = Permit { permission: Permission::Right(Right::Admin), scope: Scope::Everything };
/// The permission that corresponds to SELECT.
pub const READ: Permission = Permission::Right(Right::Read);
/// Cassandra's permissions that carry over.
pub const PERMISSIONS: [(&str, Permission); 5] = [
    ("SELECT", READ),
    ("MODIFY", Permission::Right(Right::Write)),
    ("CREATE", Permission::Create),
    ("ALTER", Permission::Alter),
    ("DROP", Permission::Drop),
];
/// The length of the salt and the digest in a bcrypt hash.
const BCRYPT_CHARS: usize = 53;

/// One role. It has no `Debug`, which would print the hash.
#[derive(Default)]
pub struct Account {
    pub can_login: bool,
    pub has_password: bool,
    /// The roles that are granted to it directly.
    pub groups: BTreeSet<String>,
    /// The role's own rights. The schema right is split into CREATE, ALTER and DROP.
    pub permits: BTreeSet<Permit>,
    /// The hash of its password. Only the source has this and the following fields.
    pub hash: Option<String>,
    /// Its CREATE, ALTER and DROP on ALL TABLES, as the wider rights on their keyspaces.
    pub on_all_tables: BTreeSet<Permit>,
    /// The scopes on which the role has UNMASK.
    pub unmasked: Vec<Scope>,
    /// The datacenters and CIDR groups to which its login is limited.
    pub networks: Vec<String>,
    /// Whether an identity in a certificate is mapped to it.
    pub has_identity: bool,
    /// The kinds of its permissions that Trefoil lacks.
    pub unsupported: BTreeSet<String>,
}

impl Account {
    /// The password hash, if the target can verify passwords with it.
    pub fn bcrypt_hash(&self) -> Option<&str> {
        let hash = self.hash.as_deref()?;
        let rest = ["$2a$", "$2b$", "$2y$"].into_iter().find_map(|version| hash.strip_prefix(version))?;
        let (cost, encoded) = rest.split_once('$')?;
        let cost: u32 = cost.parse().ok()?;
        (PasswordHash::BCRYPT_COSTS.contains(&cost) && encoded.len() == BCRYPT_CHARS).then_some(hash)
    }
}

/// The roles of a cluster by name.
#[derive(Default)]
pub struct Accounts(pub BTreeMap<String, Account>);

impl Accounts {
    /// A role and all roles that it inherits from; empty if it does not exist.
    pub fn lineage(&self, role: &str) -> BTreeMap<&str, &Account> {
        let mut found = BTreeMap::new();
        let mut waiting = Vec::from_iter(self.0.get_key_value(role));
        while let Some((name, account)) = waiting.pop() {
            if found.insert(name.as_str(), account).is_none() {
                waiting.extend(account.groups.iter().filter_map(|group| self.0.get_key_value(group)));
            }
        }
        found
    }

    /// A role's own and inherited rights.
    pub fn permits(&self, role: &str) -> Vec<&Permit> {
        self.lineage(role).into_values().flat_map(|account| &account.permits).collect()
    }

    /// Whether a role has this right or a wider one.
    pub fn may(&self, role: &str, permit: &Permit) -> bool {
        let includes = |own: &Permit| own.permission.includes(permit.permission) && covers(&own.scope, &permit.scope);
        self.permits(role).into_iter().any(includes)
    }

    /// Whether a role reads the true values of a table's masked columns.
    pub fn may_unmask(&self, role: &str, table: &Scope) -> bool {
        let mut scopes = self.lineage(role).into_values().flat_map(|account| &account.unmasked);
        scopes.any(|scope| covers(scope, table)) || self.may(role, &ADMIN)
    }
}

/// Whether a grant on `outer` applies to all of `inner`.
pub fn covers(outer: &Scope, inner: &Scope) -> bool {
    match (outer, inner) {
        (Scope::Everything, _) => true,
        (Scope::Keyspace(keyspace), Scope::Table(of, _)) => keyspace == of,
        _ => outer == inner,
    }
}
