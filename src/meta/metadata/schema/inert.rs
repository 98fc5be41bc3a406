//! Inert options in the metadata: their encoding, and the entries that set them.
//!
//! ```text
//! inert options      count varint | (name text | 1 u8 | text  or  name text | 2 u8 | map) ...     ascending by name
//! map                count varint | (key text | value text) ...                                   ascending by key
//! section 4          count varint | (keyspace ID varint | inert options) ...                      ascending by ID
//! ```

use std::collections::BTreeMap;

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{AlterTable, CreateKeyspace, Error, InertOptions, InertValue, KeyspaceId, Result};

use super::{Schema, SchemaEditor, alter};
use crate::metadata::apply::{Applied, Verdict, absent, no_keyspace};
use crate::metadata::encoding::parts;
use crate::metadata::loads::restore;
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::{ClusterState, Entry, RestoreBegun, entry};

/// The maximum encoded size of the inert options of one keyspace or table, in bytes.
const INERT_MAX_BYTES: usize = 4_096;

const NO_OPTIONS: &str = "an entry of this kind must have options";

pub(in crate::metadata) fn put(out: &mut Vec<u8>, inert: &InertOptions) {
    put_varint(out, inert.len() as u64);
    for (name, value) in inert {
        parts::put_text(out, name);
        value.put(out);
    }
}

pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<InertOptions> {
    parts::ascending(reader, |reader| Ok((reader.text()?, InertValue::read(reader)?)))
}

/// Reads the options of an entry that has another kind if there are none.
pub(in crate::metadata) fn read_nonempty(reader: &mut Reader) -> Result<InertOptions> {
    let inert = read(reader)?;
    if inert.is_empty() {
        return Err(reader.corrupt(NO_OPTIONS).into());
    }
    Ok(inert)
}

pub(super) fn put_map(out: &mut Vec<u8>, map: &BTreeMap<String, String>) {
    put_varint(out, map.len() as u64);
    for (key, value) in map {
        parts::put_text(out, key);
        parts::put_text(out, value);
    }
}

pub(in crate::metadata) fn map(reader: &mut Reader) -> Result<BTreeMap<String, String>> {
    parts::ascending(reader, |reader| Ok((reader.text()?, reader.text()?)))
}

pub(in crate::metadata) fn put_create_keyspace(out: &mut Vec<u8>, keyspace: &CreateKeyspace, inert: &InertOptions) {
    if inert.is_empty() {
        return entry::put_keyspace(out, 1, keyspace);
    }

    entry::put_keyspace(out, 13, keyspace);
    put(out, inert);
}

pub(in crate::metadata) fn put_alter_keyspace(out: &mut Vec<u8>, name: &str, inert: &InertOptions, if_exists: bool) {
    out.push(14);
    parts::put_text(out, name);
    put(out, inert);
    out.push(u8::from(if_exists));
}

pub(in crate::metadata) fn alter_keyspace(reader: &mut Reader) -> Result<Entry> {
    Ok(Entry::AlterKeyspace { name: reader.text()?, inert: read(reader)?, if_exists: parts::flag(reader)? })
}

pub(in crate::metadata) fn put_alter_table(out: &mut Vec<u8>, ask: &AlterTable, inert: &InertOptions) {
    out.push(if inert.is_empty() { 5 } else { 15 });
    alter::put(out, ask);
    if !inert.is_empty() {
        put(out, inert);
    }
}

pub(in crate::metadata) fn put_restore(
    out: &mut Vec<u8>,
    begun: &RestoreBegun,
    keyspaces: &BTreeMap<String, InertOptions>,
) {
    if keyspaces.is_empty() {
        return restore::put_begun(out, 10, begun);
    }

    restore::put_begun(out, 52, begun);
    put_varint(out, keyspaces.len() as u64);
    for (name, inert) in keyspaces {
        parts::put_text(out, name);
        put(out, inert);
    }
}

pub(in crate::metadata) fn restore(reader: &mut Reader) -> Result<Entry> {
    let begun = restore::begun(reader)?;
    let keyspace_options: BTreeMap<String, InertOptions> =
        parts::ascending(reader, |reader| Ok((reader.text()?, read(reader)?)))?;
    if keyspace_options.is_empty() {
        return Err(reader.corrupt(NO_OPTIONS).into());
    }
    Ok(Entry::RestoreBegun { begun, keyspace_options })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.schema.keyspace_options.is_empty() {
        return;
    }
    put_varint(out, state.schema.keyspace_options.len() as u64);
    for (id, inert) in &state.schema.keyspace_options {
        put_varint(out, u64::from(id.0));
        put(out, inert);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.schema.keyspace_options = parts::ascending(reader, |reader| {
        let id = KeyspaceId(reader.varint_u32()?);
        let inert = read(reader)?;
        if inert.is_empty() || !state.schema.keyspaces.contains_key(&id) {
            let reason = format!("the options of keyspace {} are empty, or it does not exist", id.0);
            return Err(Error::Corrupt(reader.corrupt(reason)));
        }
        Ok((id, inert))
    })?;
    Ok(())
}

pub(in crate::metadata) fn check_size(subject: &str, inert: &InertOptions) -> Result<(), Refusal> {
    let mut bytes = Vec::new();
    put(&mut bytes, inert);
    if bytes.len() <= INERT_MAX_BYTES {
        return Ok(());
    }
    let explanation = format!("the options without effect take {} bytes; the limit is {INERT_MAX_BYTES}", bytes.len());
    Err(Refusal::new(Reason::BadOption, subject, explanation))
}

impl Schema {
    /// The inert options of a keyspace, if it has any.
    pub fn keyspace_options(&self, id: KeyspaceId) -> Option<&InertOptions> {
        self.keyspace_options.get(&id)
    }
}

impl SchemaEditor<'_> {
    pub(in crate::metadata) fn alter_keyspace(&mut self, name: &str, inert: &InertOptions, if_exists: bool) -> Verdict {
        let Some(id) = self.schema.names.get(name).map(|names| names.id) else {
            return absent(if_exists, no_keyspace(name));
        };

        let before = self.schema.keyspace_options.get(&id).cloned().unwrap_or_default();
        let mut after = before.clone();
        after.extend(inert.clone());
        check_size(&format!("keyspace {name}"), &after)?;
        if after == before {
            return Ok(Applied::AlreadySo);
        }

        self.schema.keyspace_options.insert(id, after);
        Ok(Applied::Changed)
    }
}
