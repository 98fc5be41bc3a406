//! The bytes of role entries, and of the roles in a cluster state.
//!
//! ```text
//!  entry     kind u8 | role text | body
//!            64 create: password | if not exists u8   65 drop: if exists u8   66 set password: password
//!            67 grant, 68 revoke: count varint | grant ...
//!            150 create with login: as 64 | login u8   151 set login: login u8   152 grant role, 153 revoke role: text
//!            154 grant, 155 revoke, with a part of the schema right: count varint | permit ...
//!  section   count varint | (role text | password | count varint | grant ...) ...     roles and grants ascend
//!  additions count varint | (role text | option (login u8) | option (outdated time) | member of | permits) ...
//!  permit    as a grant, with the further rights 9 create, 10 alter and 11 drop
//!  password  0 | or 1 | memory KiB varint | passes varint | salt 16 | digest 32
//!            | or 2 | cost varint | salt 16 | digest 23                                bcrypt; level 4
//!  grant     right u8 | 0 | or 1 keyspace text | or 2 keyspace text, table text | or 3 endpoint, bucket, prefix texts
//! ```

use std::ops::RangeInclusive;
use std::sync::Arc;

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;

use super::{
    BucketPath, Grant, PasswordHash, Permission, Permit, ROLES_MAX, Right, Role, RoleAction, RoleChange, Scope,
    has_parts,
};
use crate::metadata::encoding::parts::{ascending, flag, list, put_text};
use crate::metadata::{ClusterState, Level};

const CREATE: u8 = 64;
const DROP: u8 = 65;
const SET_PASSWORD: u8 = 66;
const GRANT: u8 = 67;
const REVOKE: u8 = 68;
const CREATE_WITH_LOGIN: u8 = 150;
const SET_LOGIN: u8 = 151;
const GRANT_ROLE: u8 = 152;
const REVOKE_ROLE: u8 = 153;
const GRANT_WITH_PARTS: u8 = 154;
const REVOKE_WITH_PARTS: u8 = 155;

/// The numbers of the parts of the schema right, which follow those of the rights.
const CREATE_PART: u8 = 9;
const ALTER_PART: u8 = 10;
const DROP_PART: u8 = 11;

/// The entry kinds of role changes.
pub(in crate::metadata) const KINDS: [u8; 11] = [
    CREATE,
    DROP,
    SET_PASSWORD,
    GRANT,
    REVOKE,
    CREATE_WITH_LOGIN,
    SET_LOGIN,
    GRANT_ROLE,
    REVOKE_ROLE,
    GRANT_WITH_PARTS,
    REVOKE_WITH_PARTS,
];

/// The kinds of a password.
const NO_PASSWORD: u8 = 0;
const ARGON2: u8 = 1;
const BCRYPT: u8 = 2;

/// The costs that an Argon2id hash may have. They bound the memory and the time of one login.
const MEMORY_KIB: RangeInclusive<u32> = 8..=256 << 10;
const PASSES: RangeInclusive<u32> = 1..=16;

/// Appends the kind and the body of an entry.
pub(in crate::metadata) fn put_change(out: &mut Vec<u8>, RoleChange { role, action }: &RoleChange) {
    out.push(match action {
        RoleAction::Create { login: None, .. } => CREATE,
        RoleAction::Create { login: Some(_), .. } => CREATE_WITH_LOGIN,
        RoleAction::Drop { .. } => DROP,
        RoleAction::SetPassword(_) => SET_PASSWORD,
        RoleAction::Grant(permits) if has_parts(permits) => GRANT_WITH_PARTS,
        RoleAction::Grant(_) => GRANT,
        RoleAction::Revoke(permits) if has_parts(permits) => REVOKE_WITH_PARTS,
        RoleAction::Revoke(_) => REVOKE,
        RoleAction::SetLogin(_) => SET_LOGIN,
        RoleAction::GrantRole(_) => GRANT_ROLE,
        RoleAction::RevokeRole(_) => REVOKE_ROLE,
    });
    put_text(out, role);

    match action {
        RoleAction::Create { password, if_not_exists, login } => {
            put_password(out, password.as_ref());
            out.push(u8::from(*if_not_exists));
            out.extend(login.map(u8::from));
        }
        RoleAction::Drop { if_exists } => out.push(u8::from(*if_exists)),
        RoleAction::SetPassword(password) => put_password(out, password.as_ref()),
        RoleAction::Grant(permits) | RoleAction::Revoke(permits) => permits.put(out),
        RoleAction::SetLogin(login) => out.push(u8::from(*login)),
        RoleAction::GrantRole(other) | RoleAction::RevokeRole(other) => put_text(out, other),
    }
}

/// Reads the body of an entry whose kind is in [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<RoleChange> {
    let role = reader.text()?;
    let action = match kind {
        CREATE | CREATE_WITH_LOGIN => RoleAction::Create {
            password: password(reader)?,
            if_not_exists: flag(reader)?,
            login: if kind == CREATE_WITH_LOGIN { Some(flag(reader)?) } else { None },
        },
        DROP => RoleAction::Drop { if_exists: flag(reader)? },
        SET_PASSWORD => RoleAction::SetPassword(password(reader)?),
        GRANT => RoleAction::Grant(whole_rights(reader)?),
        REVOKE => RoleAction::Revoke(whole_rights(reader)?),
        SET_LOGIN => RoleAction::SetLogin(flag(reader)?),
        GRANT_ROLE => RoleAction::GrantRole(reader.text()?),
        REVOKE_ROLE => RoleAction::RevokeRole(reader.text()?),
        GRANT_WITH_PARTS => RoleAction::Grant(permits_with_parts(reader)?),
        _ => RoleAction::Revoke(permits_with_parts(reader)?),
    };
    Ok(RoleChange { role, action })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.roles.by_name.is_empty() {
        return;
    }
    put_varint(out, state.roles.by_name.len() as u64);
    for (name, role) in state.roles().iter() {
        put_text(out, name);
        put_password(out, role.password());
        put_grants(out, role.grants.iter());
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let role = |reader: &mut Reader| {
        let name = reader.text()?;
        let password = password(reader)?;
        let grants = list(reader, grant)?.into_iter().collect();
        Ok((name, Role { password, grants, ..Role::default() }))
    };
    state.roles.by_name = Arc::new(ascending(reader, role)?);
    if state.roles.by_name.len() > ROLES_MAX {
        return Err(reader.corrupt(format!("there are more than {ROLES_MAX} roles")).into());
    }
    Ok(())
}

/// Appends the section with the fields that level 3 adds to roles, for the roles that use any of them.
pub(in crate::metadata) fn put_additions(out: &mut Vec<u8>, state: &ClusterState) {
    let has_additions = |role: &Role| {
        role.login.is_some() || role.outdated_s.is_some() || !role.member_of.is_empty() || !role.parts.is_empty()
    };
    let roles: Vec<_> = state.roles().iter().filter(|(_, role)| has_additions(role)).collect();

    if !roles.is_empty() {
        put_varint(out, roles.len() as u64);
    }
    for (name, role) in roles {
        put_text(out, name);
        put_added_fields(out, role);
    }
}

fn put_added_fields(out: &mut Vec<u8>, role: &Role) {
    (role.login, role.outdated_s).put(out);
    role.member_of.put(out);
    role.parts.put(out);
}

/// Appends the fields of one role from both sections.
pub(in crate::metadata) fn put_role(out: &mut Vec<u8>, role: &Role) {
    put_password(out, role.password());
    put_grants(out, role.grants.iter());
    put_added_fields(out, role);
}

pub(in crate::metadata) fn read_additions(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    for _ in 0..reader.count(1)? {
        let name = reader.text()?;
        let level = state.level;
        let Some(role) = Arc::make_mut(&mut state.roles.by_name).get_mut(&name).filter(|_| level >= Level::THREE)
        else {
            return Err(reader.corrupt("additions to a role that does not exist, or below level 3").into());
        };
        role.login = Wire::read(reader)?;
        role.outdated_s = Wire::read(reader)?;
        role.member_of = Wire::read(reader)?;
        role.parts = Wire::read(reader)?;
    }
    Ok(())
}

fn put_password(out: &mut Vec<u8>, password: Option<&PasswordHash>) {
    match password {
        None => out.push(NO_PASSWORD),
        Some(hash) if hash.is_bcrypt() => {
            out.push(BCRYPT);
            put_varint(out, u64::from(hash.passes));
            out.extend_from_slice(&hash.salt);
            out.extend_from_slice(&hash.digest[..PasswordHash::BCRYPT_BYTES]);
        }
        Some(PasswordHash { memory_kib, passes, salt, digest }) => {
            out.push(ARGON2);
            put_varint(out, u64::from(*memory_kib));
            put_varint(out, u64::from(*passes));
            out.extend_from_slice(salt);
            out.extend_from_slice(digest);
        }
    }
}

fn password(reader: &mut Reader) -> Result<Option<PasswordHash>> {
    let hash = match reader.u8()? {
        NO_PASSWORD => return Ok(None),
        ARGON2 => {
            let memory_kib = reader.varint_u32()?;
            let passes = reader.varint_u32()?;
            let hash = PasswordHash { memory_kib, passes, salt: reader.array()?, digest: reader.array()? };
            (MEMORY_KIB.contains(&memory_kib) && PASSES.contains(&passes)).then_some(hash)
        }
        BCRYPT => PasswordHash::bcrypt(reader.varint_u32()?, reader.array()?, reader.array()?),
        other => return Err(reader.corrupt(format!("unknown kind of password hash {other}")).into()),
    };
    hash.map(Some).ok_or_else(|| reader.corrupt("the cost of a password hash is out of range").into())
}

fn put_grants<'a>(out: &mut Vec<u8>, grants: impl ExactSizeIterator<Item = &'a Grant>) {
    put_varint(out, grants.len() as u64);
    for Grant { right, scope } in grants {
        out.push(*right as u8);
        put_scope(out, scope);
    }
}

fn grant(reader: &mut Reader) -> Result<Grant> {
    let code = reader.u8()?;
    Ok(Grant { right: right(code, reader)?, scope: scope(reader)? })
}

fn whole_rights(reader: &mut Reader) -> Result<Vec<Permit>> {
    Ok(list(reader, grant)?.into_iter().map(Permit::from).collect())
}

fn permits_with_parts(reader: &mut Reader) -> Result<Vec<Permit>> {
    let permits = Vec::<Permit>::read(reader)?;
    if !has_parts(&permits) {
        return Err(reader.corrupt("expected a part of the schema right").into());
    }
    Ok(permits)
}

impl Wire for Permit {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self.permission {
            Permission::Create => CREATE_PART,
            Permission::Alter => ALTER_PART,
            Permission::Drop => DROP_PART,
            Permission::Right(right) => right as u8,
        });
        put_scope(out, &self.scope);
    }

    fn read(reader: &mut Reader) -> Result<Permit> {
        let permission = match reader.u8()? {
            CREATE_PART => Permission::Create,
            ALTER_PART => Permission::Alter,
            DROP_PART => Permission::Drop,
            code => Permission::Right(right(code, reader)?),
        };
        Ok(Permit { permission, scope: scope(reader)? })
    }
}

fn right(code: u8, reader: &Reader) -> Result<Right> {
    Right::from_code(code).ok_or_else(|| reader.corrupt(format!("unknown right {code}")).into())
}

fn put_scope(out: &mut Vec<u8>, scope: &Scope) {
    let (kind, texts): (u8, &[&String]) = match scope {
        Scope::Everything => (0, &[]),
        Scope::Keyspace(name) => (1, &[name]),
        Scope::Table(keyspace, table) => (2, &[keyspace, table]),
        Scope::Bucket(BucketPath { endpoint, bucket, prefix }) => (3, &[endpoint, bucket, prefix]),
    };

    out.push(kind);
    for text in texts {
        put_text(out, text);
    }
}

fn scope(reader: &mut Reader) -> Result<Scope> {
    Ok(match reader.u8()? {
        0 => Scope::Everything,
        1 => Scope::Keyspace(reader.text()?),
        2 => Scope::Table(reader.text()?, reader.text()?),
        3 => Scope::Bucket(BucketPath { endpoint: reader.text()?, bucket: reader.text()?, prefix: reader.text()? }),
        other => return Err(reader.corrupt(format!("unknown scope {other}")).into()),
    })
}
