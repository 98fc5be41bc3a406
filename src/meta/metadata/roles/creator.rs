//! The entry that creates a keyspace or table and grants its creator the rights on it.
//!
//! ```text
//!  69 created by   role text | entry bytes
//! ```
//!
//! **Invariant:** the role gets the grants exactly if this entry creates the object.

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_bytes};

use crate::metadata::encoding::parts;
use crate::metadata::{
    Applied, ClusterState, Entry, Permission, Permit, Reason, Refusal, Right, RoleAction, RoleChange, Scope, Verdict,
};

/// The kind of [`Entry::CreatedBy`].
pub(in crate::metadata) const KIND: u8 = 69;

/// The kinds of the entries that create a keyspace or table.
const CREATION_KINDS: [u8; 3] = [1, 3, 13];

/// The rights that a creator gets.
const RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Schema];

const NO_CREATION: &str = "only a keyspace or table can have a creator";

/// Appends the kind and the body of the entry.
pub(in crate::metadata) fn put(out: &mut Vec<u8>, role: &str, creation: &Entry) {
    out.push(KIND);
    parts::put_text(out, role);
    put_bytes(out, &creation.encode());
}

/// Reads the body of the entry.
pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<Entry> {
    let role = reader.text()?;
    let bytes = reader.bytes()?;

    // Checked before decoding, which bounds the recursion.
    if bytes.get(1).is_none_or(|kind| !CREATION_KINDS.contains(kind)) {
        return Err(reader.corrupt(NO_CREATION).into());
    }
    Ok(Entry::CreatedBy { role, creation: Box::new(Entry::decode(bytes)?) })
}

/// Applies the entry. If the grants are refused, nothing is created.
pub(in crate::metadata) fn create(state: &mut ClusterState, role: &str, creation: &Entry) -> Verdict {
    let mut next = state.clone();
    let (applied, scope) = match creation {
        Entry::CreateKeyspace { keyspace, inert } => {
            (next.edit_schema().create_keyspace(keyspace, inert)?, Scope::Keyspace(keyspace.name.clone()))
        }
        Entry::CreateTable { id, table } => {
            (next.edit_schema().create_table(*id, table)?, Scope::Table(table.keyspace.clone(), table.name.clone()))
        }
        _ => return Err(Refusal::new(Reason::BadOption, format!("role {role}"), NO_CREATION)),
    };
    if applied == Applied::AlreadySo {
        return Ok(applied);
    }

    next.index_names();
    let permits = RIGHTS.map(|right| Permit { permission: Permission::Right(right), scope: scope.clone() });
    let change = RoleChange { role: role.to_owned(), action: RoleAction::Grant(permits.into()) };
    if let Err(mut refusal) = next.edit_roles().change_role(&change) {
        if refusal.reason == Reason::TooMany {
            refusal.explanation += ", and auth.cassandra_rights gives a creator three; revoke unused grants";
        }
        return Err(refusal);
    }

    *state = next;
    Ok(applied)
}
