//! Grants at the granularity of Cassandra's permissions, in which the schema right has three parts.

use std::fmt;

use super::{Grant, Object, Right, Scope};

/// A right, or a part of [`Right::Schema`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Create keyspaces, tables and types. It cannot be granted on a table.
    Create,
    /// Alter keyspaces, tables and types, and manage the indexes and views of tables.
    Alter,
    /// Drop keyspaces, tables and types, and truncate tables.
    Drop,
    /// A whole right.
    Right(Right),
}

/// A permission on a scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permit {
    /// The permission.
    pub permission: Permission,
    /// The objects to which it applies.
    pub scope: Scope,
}

impl Permission {
    /// The parts of the schema right.
    pub const PARTS: [Permission; 3] = [Permission::Create, Permission::Alter, Permission::Drop];

    /// The whole schema right.
    pub const SCHEMA: Permission = Permission::Right(Right::Schema);

    /// The parts that together make up the schema right on `object`.
    pub fn parts_on(object: Object<'_>) -> &'static [Permission] {
        match object {
            Object::Table(..) => &[Permission::Alter, Permission::Drop],
            Object::Cluster | Object::Keyspace(_) | Object::Bucket(_) => &Permission::PARTS,
        }
    }

    /// The name that users know it by.
    pub fn name(self) -> &'static str {
        match self {
            Permission::Create => "create",
            Permission::Alter => "alter",
            Permission::Drop => "drop",
            Permission::Right(right) => right.name(),
        }
    }

    /// The right that it is, or is a part of.
    pub fn right(self) -> Right {
        match self {
            Permission::Create | Permission::Alter | Permission::Drop => Right::Schema,
            Permission::Right(right) => right,
        }
    }

    /// Whether a holder of this permission also has `other`.
    pub fn includes(self, other: Permission) -> bool {
        match self {
            Permission::Right(right) => right.includes(other.right()),
            Permission::Create | Permission::Alter | Permission::Drop => self == other,
        }
    }
}

impl Permit {
    /// The parts that together make up the schema right on `scope`.
    pub fn parts_on(scope: &Scope) -> impl Iterator<Item = Permit> {
        let parts = Permission::parts_on(scope.object()).iter();
        parts.map(move |part| Permit { permission: *part, scope: scope.clone() })
    }

    /// Whether it is only a part of the schema right.
    pub fn is_part(&self) -> bool {
        !matches!(self.permission, Permission::Right(_))
    }

    /// The grant that it is, or is a part of.
    pub fn whole(&self) -> Grant {
        Grant { right: self.permission.right(), scope: self.scope.clone() }
    }
}

impl From<Grant> for Permit {
    fn from(Grant { right, scope }: Grant) -> Permit {
        Permit { permission: Permission::Right(right), scope }
    }
}

impl fmt::Display for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.permission.name(), self.scope.object())
    }
}
