//! The additions to one role of the target, and the statements that make them.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::cql::spelling::{name, quoted};
use trefoil_meta::metadata::{Permit, Scope};

use super::accounts::PERMISSIONS;

/// The additions to one role.
pub struct Change {
    pub role: String,
    /// `None` if the target has the role.
    pub new: Option<NewRole>,
    /// The roles that are granted to it.
    pub groups: Vec<String>,
    /// The rights on data that it gets.
    pub permits: BTreeSet<Permit>,
}

/// The options of CREATE ROLE. It has no `Debug`, which would print the hash.
pub struct NewRole {
    pub can_login: bool,
    pub is_superuser: bool,
    pub hash: Option<String>,
}

impl Change {
    /// The password hash that it imports.
    pub fn hash(&self) -> Option<&str> {
        self.new.as_ref()?.hash.as_deref()
    }

    /// All statements of the change. They may contain a hash, so they must not be printed. The first fails if another
    /// client has created the role meanwhile.
    pub fn statements(&self) -> Vec<String> {
        let role = quoted(&self.role);
        let create = self.new.iter().map(|NewRole { can_login, is_superuser, hash }| {
            let password = hash.as_deref().map(|hash| format!(" AND HASHED PASSWORD = {}", quoted(hash)));
            let password = password.unwrap_or_default();
            format!("CREATE ROLE {role} WITH LOGIN = {can_login} AND SUPERUSER = {is_superuser}{password}")
        });
        create.chain(self.grants()).collect()
    }

    /// Its GRANT statements.
    pub fn grants(&self) -> Vec<String> {
        let mut by_resource = BTreeMap::<String, Vec<&str>>::new();
        for (word, permission) in PERMISSIONS {
            for permit in self.permits.iter().filter(|permit| permit.permission == permission) {
                let resource = match &permit.scope {
                    Scope::Everything => "ALL KEYSPACES".to_owned(),
                    Scope::Keyspace(keyspace) => format!("KEYSPACE {}", name(keyspace)),
                    Scope::Table(keyspace, table) => format!("TABLE {}.{}", name(keyspace), name(table)),
                    Scope::Bucket(_) => continue,
                };
                by_resource.entry(resource).or_default().push(word);
            }
        }

        let rights = by_resource.iter().map(|(resource, words)| format!("{} ON {resource}", words.join(", ")));
        let granted = rights.chain(self.groups.iter().map(|group| quoted(group)));
        granted.map(|granted| format!("GRANT {granted} TO {}", quoted(&self.role))).collect()
    }
}
