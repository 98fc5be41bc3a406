//! The bytes of role entries, and of the roles in a cluster state.
//!
//! ```text
//!  entry     kind u8 | role text | body
//!            64 create: password | if not exists u8   65 drop: if exists u8   66 set password: password
//!            67 grant, 68 revoke: count varint | grant ...
//!  section   count varint | (role text | password | count varint | grant ...) ...     roles and grants ascend
//!  password  0 | or 1 | memory KiB varint | passes varint | salt 16 | digest 32
//!  grant     right u8 | 0 | or 1 keyspace text | or 2 keyspace text, table text | or 3 endpoint, bucket, prefix texts
//! ```

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{BucketPath, Grant, PasswordHash, Right, Role, RoleAction, RoleChange, Scope};
use crate::Result;
use crate::codec::varint::{Reader, put_varint};
use crate::metadata::ClusterState;
use crate::metadata::parts::{ascending, flag, list, put_text};

const CREATE: u8 = 64;
const DROP: u8 = 65;
const SET_PASSWORD: u8 = 66;
const GRANT: u8 = 67;
const REVOKE: u8 = 68;

/// The entry kinds of role changes.
pub(in crate::metadata) const KINDS: RangeInclusive<u8> = CREATE..=REVOKE;

/// The costs that a stored hash may have. They bound the memory and the time of one login.
const MEMORY_KIB: RangeInclusive<u32> = 8..=256 << 10;
const PASSES: RangeInclusive<u32> = 1..=16;

/// Appends the kind and the body of an entry.
pub(in crate::metadata) fn put_change(out: &mut Vec<u8>, RoleChange { role, action }: &RoleChange) {
    out.push(match action {
        RoleAction::Create { .. } => CREATE,
        RoleAction::Drop { .. } => DROP,
        RoleAction::SetPassword(_) => SET_PASSWORD,
        RoleAction::Grant(_) => GRANT,
        RoleAction::Revoke(_) => REVOKE,
    });
    put_text(out, role);
    match action {
        RoleAction::Create { password, if_not_exists } => {
            put_password(out, password.as_ref());
            out.push(u8::from(*if_not_exists));
        }
        RoleAction::Drop { if_exists } => out.push(u8::from(*if_exists)),
        RoleAction::SetPassword(password) => put_password(out, password.as_ref()),
        RoleAction::Grant(grants) | RoleAction::Revoke(grants) => put_grants(out, grants.iter()),
    }
}

/// Reads the body of an entry whose kind is in [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<RoleChange> {
    let role = reader.text()?;
    let action = match kind {
        CREATE => RoleAction::Create { password: password(reader)?, if_not_exists: flag(reader)? },
        DROP => RoleAction::Drop { if_exists: flag(reader)? },
        SET_PASSWORD => RoleAction::SetPassword(password(reader)?),
        GRANT => RoleAction::Grant(list(reader, grant)?),
        _ => RoleAction::Revoke(list(reader, grant)?),
    };
    Ok(RoleChange { role, action })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.roles.is_empty() {
        return;
    }
    put_varint(out, state.roles.len() as u64);
    for (name, role) in state.roles() {
        put_text(out, name);
        put_password(out, role.password());
        put_grants(out, role.grants.iter());
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let role = |reader: &mut Reader| {
        let name = reader.text()?;
        Ok((name, Role { password: password(reader)?, grants: list(reader, grant)?.into_iter().collect() }))
    };
    state.roles = Arc::new(ascending(reader, role)?);
    Ok(())
}

fn put_password(out: &mut Vec<u8>, password: Option<&PasswordHash>) {
    out.push(u8::from(password.is_some()));
    if let Some(PasswordHash { memory_kib, passes, salt, digest }) = password {
        put_varint(out, u64::from(*memory_kib));
        put_varint(out, u64::from(*passes));
        out.extend_from_slice(salt);
        out.extend_from_slice(digest);
    }
}

fn password(reader: &mut Reader) -> Result<Option<PasswordHash>> {
    if !flag(reader)? {
        return Ok(None);
    }
    let (memory_kib, passes) = (reader.varint_u32()?, reader.varint_u32()?);
    if !MEMORY_KIB.contains(&memory_kib) || !PASSES.contains(&passes) {
        return Err(reader.corrupt("the cost of a password hash is out of range").into());
    }
    Ok(Some(PasswordHash { memory_kib, passes, salt: reader.array()?, digest: reader.array()? }))
}

fn put_grants<'a>(out: &mut Vec<u8>, grants: impl ExactSizeIterator<Item = &'a Grant>) {
    put_varint(out, grants.len() as u64);
    for Grant { right, scope } in grants {
        let (kind, texts): (u8, &[&String]) = match scope {
            Scope::Everything => (0, &[]),
            Scope::Keyspace(name) => (1, &[name]),
            Scope::Table(keyspace, table) => (2, &[keyspace, table]),
            Scope::Bucket(BucketPath { endpoint, bucket, prefix }) => (3, &[endpoint, bucket, prefix]),
        };
        out.extend([*right as u8, kind]);
        texts.iter().for_each(|text| put_text(out, text));
    }
}

fn grant(reader: &mut Reader) -> Result<Grant> {
    let code = reader.u8()?;
    let right = Right::from_code(code).ok_or_else(|| reader.corrupt(format!("unknown right {code}")))?;
    let scope = match reader.u8()? {
        0 => Scope::Everything,
        1 => Scope::Keyspace(reader.text()?),
        2 => Scope::Table(reader.text()?, reader.text()?),
        3 => Scope::Bucket(BucketPath { endpoint: reader.text()?, bucket: reader.text()?, prefix: reader.text()? }),
        other => return Err(reader.corrupt(format!("unknown scope {other}")).into()),
    };
    Ok(Grant { right, scope })
}
