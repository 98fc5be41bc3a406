//! Roles and grants.

use std::fmt;

use trefoil_meta::metadata::{BucketPath, Grant, Permission, Permit, Right, Role, Scope};

use crate::v1::grant::Scope as WireScope;
use crate::v1::{self, InvalidDetail, SchemaPart};

/// The wire form of a role, without its password hash.
pub fn role(name: &str, role: &Role) -> v1::Role {
    v1::Role {
        name: name.to_owned(),
        has_password: role.password().is_some(),
        grants: role.grants().map(grant).collect(),
        schema_parts: role.permits().filter(Permit::is_part).map(|part| permit(&part)).collect(),
        member_of: role.member_of().map(str::to_owned).collect(),
        login_disabled: role.login() == Some(false),
    }
}

/// The wire form of a permit.
pub fn permit(permit: &Permit) -> v1::Permit {
    let part = match permit.permission {
        Permission::Create => SchemaPart::Create,
        Permission::Alter => SchemaPart::Alter,
        Permission::Drop => SchemaPart::Drop,
        Permission::Right(_) => SchemaPart::Unspecified,
    };
    v1::Permit { grant: Some(grant(&permit.whole())), part: part.into() }
}

/// The permit that a message describes.
pub fn permit_to_model(permit: v1::Permit) -> Result<Permit, InvalidDetail> {
    let Grant { right, scope } = grant_to_model(permit.grant.unwrap_or_default())?;
    let permission = match (SchemaPart::try_from(permit.part), right) {
        (Ok(SchemaPart::Unspecified), right) => Permission::Right(right),
        (Ok(SchemaPart::Create), Right::Schema) => Permission::Create,
        (Ok(SchemaPart::Alter), Right::Schema) => Permission::Alter,
        (Ok(SchemaPart::Drop), Right::Schema) => Permission::Drop,
        _ => return Err(InvalidDetail::new(format!("the right {} has no part {}", right.name(), permit.part))),
    };
    Ok(Permit { permission, scope })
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
