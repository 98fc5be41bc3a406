//! Shows whether a later state has followed from this node's roles, options and settings.
//!
//! After a hidden rollback (decision 0149), two quorums can commit different entries at the same positions. IDs show
//! that a state lacks a table, but nothing in a role shows whether it is a later version or one of another history. So
//! each entry records a digest of every *definition* that it replaces. A definition that differs in a later state was
//! then either replaced in that state's history, or never part of it.
//!
//! ```text
//!  section   count varint | (index of the entry varint | digest varint) ...       oldest first
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, wire_struct};

use super::encoding::{parts, snapshot};
use super::options::{limits, settings};
use super::roles::{self, revocations};
use super::schema::{inert, types};
use super::{ClusterState, Level};

/// The maximum number of records. Further ones evict the oldest.
const RECORDS_MAX: usize = 1_024;

/// The most recently replaced definitions, oldest first.
pub(super) type Lineage = Vec<Replaced>;

/// A definition that an entry has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Replaced {
    /// The entry's position in the log.
    index: u64,
    digest: u64,
}

wire_struct!(Replaced { index, digest });

/// One version of a role, table, keyspace, type or group of settings. That a role or type is absent is a version too.
struct Definition {
    /// For messages. It is part of the digest, so it must not be reworded.
    name: String,
    digest: u64,
}

impl Definition {
    fn new(name: String, put: impl FnOnce(&mut Vec<u8>)) -> Definition {
        let mut bytes = Vec::new();
        parts::put_text(&mut bytes, &name);
        put(&mut bytes);

        let digest = Sha256::of(bytes);
        Definition { name, digest: u64::from_le_bytes(std::array::from_fn(|at| digest[at])) }
    }
}

/// The definitions of `own` that are different or missing in `other`.
fn differences(own: &ClusterState, other: &ClusterState) -> Vec<Definition> {
    let mut found = Vec::new();
    for (name, role) in changed(own.roles.by_name(), other.roles.by_name()) {
        found.push(Definition::new(format!("role {name}"), |out| {
            if let Some(role) = role {
                roles::put_role(out, role);
            }
        }));
    }

    for ((keyspace, name), definition) in changed(&own.schema.types, &other.schema.types) {
        found.push(Definition::new(format!("type {keyspace}.{name}"), |out| {
            if let Some(definition) = definition {
                types::put_definition(out, definition);
            }
        }));
    }

    for (id, keyspace) in &own.schema.keyspaces {
        let options = own.schema.keyspace_options.get(id);
        if other.schema.keyspaces.get(id) != Some(keyspace) || other.schema.keyspace_options.get(id) != options {
            found.push(Definition::new(format!("keyspace {}", keyspace.name), |out| {
                put_varint(out, u64::from(id.0));
                parts::put_replication(out, &keyspace.replication);
                if let Some(options) = options {
                    inert::put(out, options);
                }
            }));
        }
    }

    for (_, known) in own.schema.tables.iter().filter(|(id, known)| other.schema.tables.get(id) != Some(known)) {
        let keyspace = own.schema().keyspace(known.table.keyspace).map_or("", |keyspace| &keyspace.name);
        let name = format!("table {keyspace}.{}", known.table.name);
        found.push(Definition::new(name, |out| snapshot::put_table(out, known)));
    }

    if own.revocations != other.revocations {
        found.push(Definition::new("the revoked certificates".to_owned(), |out| revocations::put_section(out, own)));
    }
    if own.limits != other.limits {
        found.push(Definition::new("the traffic limits".to_owned(), |out| limits::put_section(out, own)));
    }
    if own.settings != other.settings {
        found.push(Definition::new("the live settings".to_owned(), |out| settings::put_section(out, own)));
    }
    found
}

/// The keys of either map whose values differ, each with its value in `own`.
fn changed<'a, K: Ord, V: PartialEq>(
    own: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> Vec<(&'a K, Option<&'a V>)> {
    if std::ptr::eq(own, other) {
        return Vec::new();
    }

    let replaced = own.iter().filter(|(key, value)| other.get(key) != Some(value));
    let added = other.keys().filter(|key| !own.contains_key(key));
    replaced.map(|(key, value)| (key, Some(value))).chain(added.map(|key| (key, None))).collect()
}

/// Records the definitions that an entry has replaced.
pub(super) fn update(before: &ClusterState, next: &mut ClusterState) {
    let replaced = if before.level >= Level::SIX { differences(before, next) } else { Vec::new() };
    if replaced.is_empty() {
        return;
    }

    let index = next.epoch.index;
    let records = Arc::make_mut(&mut next.lineage);
    records.extend(replaced.iter().map(|definition| Replaced { index, digest: definition.digest }));
    records.drain(..records.len().saturating_sub(RECORDS_MAX));
}

impl ClusterState {
    /// Names the definitions of this state that `later` does not have, and is not known to have replaced.
    pub fn unexplained_in(&self, later: &ClusterState) -> Vec<String> {
        // A record that both states have is about an earlier time at which the definition was the same as now.
        let shared: BTreeSet<&Replaced> = self.lineage.iter().collect();
        let since = later.lineage.iter().filter(|record| !shared.contains(record));
        let replaced: BTreeSet<u64> = since.map(|record| record.digest).collect();

        let unexplained = differences(self, later).into_iter().filter(|own| !replaced.contains(&own.digest));
        unexplained.map(|own| own.name).collect()
    }

    /// Whether `later` has a record of every definition that was replaced since this state.
    pub(super) fn is_traceable_in(&self, later: &ClusterState) -> bool {
        let has_all = later.lineage.len() < RECORDS_MAX || self.lineage.contains(&later.lineage[0]);
        self.level >= Level::SIX && has_all
    }

    /// The encoding by which nodes compare their states. It omits the lineage, because two histories that have led to
    /// the same definitions have lost nothing.
    pub fn encode_for_comparison(&self) -> Vec<u8> {
        ClusterState { lineage: Arc::default(), ..self.clone() }.encode()
    }
}

pub(super) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if !state.lineage.is_empty() {
        Lineage::put(&state.lineage, out);
    }
}

pub(super) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.lineage = Arc::new(Lineage::read(reader)?);
    if state.level < Level::SIX || state.lineage.len() > RECORDS_MAX {
        return Err(reader.corrupt("the list of replaced definitions is too long, or below level 6").into());
    }
    Ok(())
}
