//! Roles and grants.

use std::fmt;

use trefoil::metadata::{BucketPath, Grant, Right, Role, Scope};

use crate::v1::grant::Scope as WireScope;
use crate::v1::{self, InvalidDetail};

/// The wire form of a role, without its password hash.
pub fn role(name: &str, role: &Role) -> v1::Role {
    let grants = role.grants().map(grant).collect();
    v1::Role { name: name.to_owned(), has_password: role.password().is_some(), grants }
}

/// The wire form of a grant.
pub fn grant(grant: &Grant) -> v1::Grant {
    let scope = match grant.scope.clone() {
        Scope::Everything => WireScope::Everything(true),
        Scope::Keyspace(name) => WireScope::Keyspace(name),
        Scope::Table(keyspace, name) => WireScope::Table(v1::TableRef { keyspace, name, ..v1::TableRef::default() }),
        Scope::Bucket(BucketPath { endpoint, bucket, prefix }) => {
            WireScope::Bucket(v1::BucketPath { endpoint, bucket, prefix })
        }
    };
    v1::Grant { right: grant.right as i32, scope: Some(scope) }
}

/// The grant that a message describes.
pub fn grant_to_model(grant: v1::Grant) -> Result<Grant, InvalidDetail> {
    let right = u8::try_from(grant.right).ok().and_then(Right::from_code);
    let right = right.ok_or_else(|| InvalidDetail::new(format!("a grant has the unknown right {}", grant.right)))?;
    let scope = match grant.scope {
        Some(WireScope::Everything(true)) => Scope::Everything,
        Some(WireScope::Keyspace(name)) => Scope::Keyspace(name),
        Some(WireScope::Table(table)) => Scope::Table(table.keyspace, table.name),
        Some(WireScope::Bucket(path)) => Scope::Bucket(BucketPath::new(&path.endpoint, &path.bucket, &path.prefix)),
        Some(WireScope::Everything(false)) | None => {
            return Err(InvalidDetail::new("a grant needs a scope: everything, a keyspace, a table or a bucket"));
        }
    };
    Ok(Grant { right, scope })
}

/// Replaces the derived implementation, which would print the password.
impl fmt::Debug for v1::Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}
