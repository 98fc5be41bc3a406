//! The effective rights of roles: their own grants, and those of the roles that they are members of.
//!
//! The index is derived whenever a role changes. It lists the holders of each permission by object, and for each role
//! the roles that it inherits, both as sets of bits. So a check looks up three objects at most, however many grants and
//! memberships there are, and a grant is stored once, however many roles inherit it.

use std::collections::BTreeMap;

use super::{Object, Permission, Permit, Right, Role, Roles, Scope};

/// Roles by their positions in the order of names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RoleSet(Vec<u64>);

/// The roles to which each permission is granted on one object.
type Holders = Vec<(Permission, RoleSet)>;

#[derive(Debug, Default, PartialEq, Eq)]
struct KeyspaceHolders {
    own: Holders,
    tables: BTreeMap<String, Holders>,
}

/// The index of effective rights that the file's header describes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::metadata) struct RoleIndex {
    /// Each role with the roles that it inherits, which include itself.
    roles: BTreeMap<String, (Role, RoleSet)>,
    cluster: Holders,
    keyspaces: BTreeMap<String, KeyspaceHolders>,
}

/// The rights of one role, including all that it inherits.
#[derive(Clone, Copy)]
pub struct Rights<'a> {
    index: &'a RoleIndex,
    role: &'a Role,
    inherited: &'a RoleSet,
}

impl RoleSet {
    fn insert(&mut self, at: usize) {
        self.0.resize(self.0.len().max(at / 64 + 1), 0);
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn contains(&self, at: usize) -> bool {
        self.0.get(at / 64).is_some_and(|word| word & (1 << (at % 64)) != 0)
    }

    fn intersects(&self, other: &RoleSet) -> bool {
        self.0.iter().zip(&other.0).any(|(own, other)| own & other != 0)
    }

    /// The role at `start`, and all roles that can be reached from it.
    fn reachable(start: usize, parents: &[Vec<usize>]) -> RoleSet {
        let mut found = RoleSet::default();
        let mut pending = vec![start];
        while let Some(at) = pending.pop() {
            if !found.contains(at) {
                found.insert(at);
                pending.extend(&parents[at]);
            }
        }
        found
    }
}

impl RoleIndex {
    pub(in crate::metadata) fn new(roles: &BTreeMap<String, Role>) -> RoleIndex {
        let names: Vec<&String> = roles.keys().collect();
        let parents: Vec<Vec<usize>> = roles
            .values()
            .map(|role| role.member_of.iter().filter_map(|name| names.binary_search(&name).ok()).collect())
            .collect();

        let mut index = RoleIndex::default();
        for (at, (name, role)) in roles.iter().enumerate() {
            index.roles.insert(name.clone(), (role.clone(), RoleSet::reachable(at, &parents)));
            for Permit { permission, scope } in role.permits() {
                let holders = match scope {
                    Scope::Everything => &mut index.cluster,
                    Scope::Keyspace(keyspace) => &mut index.keyspaces.entry(keyspace).or_default().own,
                    Scope::Table(keyspace, table) => {
                        index.keyspaces.entry(keyspace).or_default().tables.entry(table).or_default()
                    }
                    Scope::Bucket(_) => continue,
                };

                if holders.iter().all(|(held, _)| *held != permission) {
                    holders.push((permission, RoleSet::default()));
                }
                for (_, roles) in holders.iter_mut().filter(|(held, _)| *held == permission) {
                    roles.insert(at);
                }
            }
        }
        index
    }

    /// A role that is a member of itself, directly or through others.
    pub(super) fn role_in_cycle(&self) -> Option<&str> {
        let mut roles = self.roles.iter().enumerate();
        let found = roles.find(|(at, (_, (role, _)))| {
            role.member_of.iter().filter_map(|name| self.roles.get(name)).any(|(_, inherited)| inherited.contains(*at))
        });
        found.map(|(_, (name, _))| name.as_str())
    }
}

impl<'a> Rights<'a> {
    /// The role itself.
    pub fn role(self) -> &'a Role {
        self.role
    }

    /// The role and all roles that it inherits, by ascending name.
    pub fn roles(self) -> impl Iterator<Item = (&'a str, &'a Role)> {
        let all = self.index.roles.iter().enumerate();
        all.filter(move |(at, _)| self.inherited.contains(*at)).map(|(_, (name, (role, _)))| (name.as_str(), role))
    }

    /// Whether `name` is one of [`Rights::roles`].
    pub fn inherits(self, name: &str) -> bool {
        // Without cycles, a role is inherited exactly if everything that it inherits is.
        self.index.roles.get(name).is_some_and(|(_, other)| {
            let own = |at: usize| self.inherited.0.get(at).copied().unwrap_or(0);
            other.0.iter().enumerate().all(|(at, word)| word & !own(at) == 0)
        })
    }

    /// Whether it has `right` on `object`. The parts of the schema right may come from different grants.
    pub fn may(self, right: Right, object: Object<'_>) -> bool {
        match right {
            Right::Schema => Permission::parts_on(object).iter().all(|part| self.has(*part, object)),
            right => self.has(Permission::Right(right), object),
        }
    }

    /// Whether one of its grants gives `wanted` on `object`.
    pub fn has(self, wanted: Permission, object: Object<'_>) -> bool {
        match object {
            Object::Bucket(_) => self.roles().any(|(_, role)| role.may(wanted.right(), object)),
            _ => self.has_any(object, |held| held.includes(wanted)),
        }
    }

    /// Whether it has a permission that passes `test` on `object`, or on an object that contains it. Buckets do not
    /// count.
    pub fn has_any(self, object: Object<'_>, test: impl Fn(Permission) -> bool) -> bool {
        let is_held =
            |holders: &Holders| holders.iter().any(|(held, roles)| test(*held) && roles.intersects(self.inherited));
        let keyspace = |name: &str| self.index.keyspaces.get(name);
        match object {
            Object::Bucket(_) => false,
            _ if is_held(&self.index.cluster) => true,
            Object::Cluster => false,
            Object::Keyspace(name) => keyspace(name).is_some_and(|of| is_held(&of.own)),
            Object::Table(name, table) => {
                keyspace(name).is_some_and(|of| is_held(&of.own) || of.tables.get(table).is_some_and(is_held))
            }
        }
    }

    /// The tables of a keyspace that its grants name.
    pub fn tables_in(self, keyspace: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let tables = self.index.keyspaces.get(keyspace).into_iter().flat_map(|of| &of.tables);
        let held = tables.filter(move |(_, holders)| holders.iter().any(|(_, roles)| roles.intersects(self.inherited)));
        held.map(|(name, _)| name.as_str())
    }
}

impl Roles {
    /// The effective rights of the role called `name`.
    pub fn rights(&self, name: &str) -> Option<Rights<'_>> {
        let (role, inherited) = self.index.roles.get(name)?;
        Some(Rights { index: &self.index, role, inherited })
    }
}
