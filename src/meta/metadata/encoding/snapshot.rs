//! The encoding of a whole [`ClusterState`], which a node stores on disk and sends to peers that lag far behind.
//!
//! ```text
//!  "TRFLMET1" | format version u8 | epoch | cluster | nodes | owners | placements | keyspaces | tables | dropped | started
//!             | from version 2 on: types | from version 3 on: restores | from version 4 on: compared
//!             | from version 5 on: catch-ups | version 6: level and sections (sections.rs)
//! ```
//!
//! A state is written in the lowest format version that can represent it.
//!
//! `docs/formats.md` describes the fields. Keyed lists are sorted by key, so equal states have equal bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::usertype::resolved;
use trefoil_model::{
    Column, ColumnId, Error, Keyspace, KeyspaceId, NodeId, Result, Table, TableId, UnknownType, UserTypes, Vnode,
};

use super::{parts, sections};
use crate::metadata::loads::Kind;
use crate::metadata::loads::catch_up::{catch_ups, put_catch_ups};
use crate::metadata::loads::restore::{put_restores, restores};
use crate::metadata::loads::rewind::Rewinds;
use crate::metadata::options::settings::Settings;
use crate::metadata::purging::purge_rule::PurgeRules;
use crate::metadata::purging::suspension::Suspensions;
use crate::metadata::repairs::Repairs;
use crate::metadata::roles::Roles;
use crate::metadata::schema::{KnownTable, Schema, types};
use crate::metadata::{ClusterState, Epoch, Level, Voters};
use crate::ring::{Layout, Node, NodeState, Owners, Ring};

const MAGIC: &[u8; 8] = b"TRFLMET1";
const FORMAT_VERSION: u8 = 1;
const FORMAT_VERSION_WITH_TYPES: u8 = 2;
const FORMAT_VERSION_WITH_RESTORES: u8 = 3;
const FORMAT_VERSION_WITH_COMPARED: u8 = 4;
const FORMAT_VERSION_WITH_CATCH_UPS: u8 = 5;
const FORMAT_VERSION_WITH_LEVEL: u8 = 6;

impl ClusterState {
    /// Encodes the state.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let version = self.format_version();
        out.push(version);

        put_varint(&mut out, u64::from(self.epoch.generation));
        put_varint(&mut out, self.epoch.index);
        out.extend_from_slice(self.cluster.as_bytes());
        parts::put_text(&mut out, &self.name);
        put_varint(&mut out, u64::from(self.next_node));
        put_varint(&mut out, u64::from(self.schema.next_keyspace));
        put_ring(&mut out, &self.ring);

        put_varint(&mut out, self.schema.keyspaces.len() as u64);
        for (id, keyspace) in &self.schema.keyspaces {
            put_varint(&mut out, u64::from(id.0));
            parts::put_text(&mut out, &keyspace.name);
            parts::put_replication(&mut out, &keyspace.replication);
        }

        put_varint(&mut out, self.schema.tables.len() as u64);
        for known in self.schema.tables.values() {
            put_table(&mut out, known);
        }

        put_varint(&mut out, self.schema.dropped.len() as u64);
        for id in &self.schema.dropped {
            out.extend_from_slice(id.0.as_bytes());
        }

        put_varint(&mut out, self.started.len() as u64);
        for node in &self.started {
            put_varint(&mut out, u64::from(node.0));
        }

        if version >= FORMAT_VERSION_WITH_TYPES {
            put_varint(&mut out, self.schema.types.len() as u64);
            for definition in self.schema.types.values() {
                types::put_definition(&mut out, definition);
            }
        }
        if version >= FORMAT_VERSION_WITH_RESTORES {
            put_restores(&mut out, self.loads().closed());
        }
        if version >= FORMAT_VERSION_WITH_COMPARED {
            put_varint(&mut out, self.compared.len() as u64);
            for (keyspace, vnode) in &self.compared {
                put_varint(&mut out, u64::from(keyspace.0));
                put_varint(&mut out, u64::from(vnode.0));
            }
        }
        if version >= FORMAT_VERSION_WITH_CATCH_UPS {
            put_catch_ups(&mut out, &self.loads);
        }
        if version >= FORMAT_VERSION_WITH_LEVEL {
            sections::put(&mut out, self);
        }

        out
    }

    fn format_version(&self) -> u8 {
        if self.level > Level::ONE {
            return FORMAT_VERSION_WITH_LEVEL;
        }
        if self.loads.iter().any(|(_, load)| load.progress().is_some()) {
            return FORMAT_VERSION_WITH_CATCH_UPS;
        }
        match (self.compared.is_empty(), self.loads().closed().is_empty(), self.schema.types.is_empty()) {
            (false, _, _) => FORMAT_VERSION_WITH_COMPARED,
            (true, false, _) => FORMAT_VERSION_WITH_RESTORES,
            (true, true, false) => FORMAT_VERSION_WITH_TYPES,
            (true, true, true) => FORMAT_VERSION,
        }
    }

    /// Decodes the output of [`ClusterState::encode`], and checks its invariants.
    pub fn decode(bytes: Bytes) -> Result<ClusterState> {
        let mut reader = Reader::new("cluster state", bytes);
        let version = header(&mut reader)?;

        let epoch = Epoch { generation: reader.varint_u32()?, index: reader.varint()? };
        let cluster = parts::uuid(&mut reader)?;
        let name = reader.text()?;
        let next_node = reader.varint_u32()?;
        let next_keyspace = reader.varint_u32()?;
        let ring = Arc::new(ring(&mut reader)?);
        let schema = Schema {
            keyspaces: parts::ascending(&mut reader, keyspace)?,
            tables: parts::ascending(&mut reader, table)?,
            dropped: set(&mut reader, |reader| Ok(TableId(parts::uuid(reader)?)))?,
            next_keyspace,
            ..Schema::default()
        };

        let mut state = ClusterState {
            epoch,
            cluster,
            name,
            level: Level::ONE,
            next_node,
            ring,
            schema,
            started: set(&mut reader, |reader| Ok(NodeId(reader.varint_u32()?)))?,
            has_one_zone_backups: false,
            has_frequent_archiving: false,
            address_versions: BTreeMap::new(),
            voters: Voters::default(),
            recoveries: Default::default(),
            joins: Arc::default(),
            roles: Roles::default(),
            revocations: Arc::default(),
            limits: Arc::default(),
            settings: Settings::default(),
            loads: Default::default(),
            undo_notices: BTreeMap::new(),
            rewinds: Rewinds::default(),
            history: Arc::default(),
            lineage: Arc::default(),
            compared: BTreeSet::new(),
            suspensions: Suspensions::default(),
            purge_rules: PurgeRules::default(),
            change_streams: Arc::default(),
            repairs: Repairs::default(),
            counter_claims: Arc::default(),
            stream_losses: Arc::default(),
            topology: Arc::default(),
            sizing: Arc::default(),
        };

        state.read_later_parts(&mut reader, version)?;
        if state.voters.current.is_empty() {
            state.voters = Voters::founding(&state.ring);
        }

        if state.format_version() != version {
            return Err(reader.corrupt("the format version does not match the content").into());
        }
        reader.end()?;

        resolve_columns(&mut state).map_err(|unknown| Error::Corrupt(reader.corrupt(unknown.to_string())))?;
        state.index_names();
        state.roles.rebuild_index();
        state.check().map_err(|error| as_corruption(&reader, &error))?;
        Ok(state)
    }

    /// Reads the parts that the format has gained up to `version`.
    fn read_later_parts(&mut self, reader: &mut Reader, version: u8) -> Result<()> {
        if version >= FORMAT_VERSION_WITH_TYPES {
            self.schema.types = user_types(reader)?;
        }
        if version >= FORMAT_VERSION_WITH_RESTORES {
            for (id, restore) in restores(reader)? {
                self.loads.begin(id, Kind::Restore, restore);
            }
        }
        if version >= FORMAT_VERSION_WITH_COMPARED {
            self.compared = set(reader, |reader| Ok((KeyspaceId(reader.varint_u32()?), Vnode(reader.varint_u32()?))))?;
        }
        if version >= FORMAT_VERSION_WITH_CATCH_UPS {
            for (id, progress) in catch_ups(reader)? {
                self.loads.record(id, progress);
            }
        }
        if version >= FORMAT_VERSION_WITH_LEVEL {
            sections::read(reader, self)?;
        }
        Ok(())
    }
}

/// Encodes the definition of one table, to be stored with data that is kept outside the cluster: `version u8 | table`,
/// with no next column.
pub fn encode_table(table: &Arc<Table>) -> Bytes {
    let mut out = vec![FORMAT_VERSION];
    put_table(&mut out, &KnownTable { table: table.clone(), next_column: 0 });
    out.into()
}

impl ClusterState {
    /// The definition that a node keeps with a table's files: that of [`encode_table`], and from level 7 the number of
    /// replicas of each vnode, by which an export of snapshots notices a missing one.
    pub fn definition_of(&self, table: &Arc<Table>) -> Bytes {
        let mut out = Vec::from(encode_table(table));
        if let Some(keyspace) = self.schema.keyspace(table.keyspace).filter(|_| self.level() >= Level::SEVEN) {
            put_varint(&mut out, self.ring().replicas_of(keyspace, Vnode(0)).len() as u64);
        }
        out.into()
    }
}

/// Decodes the output of [`encode_table`].
pub fn decode_table(bytes: Bytes) -> Result<Table> {
    decode_definition(bytes).map(|(table, _)| table)
}

/// Decodes the output of [`ClusterState::definition_of`]: the table, and its number of replicas if that was recorded.
pub fn decode_definition(bytes: Bytes) -> Result<(Table, Option<u32>)> {
    let mut reader = Reader::new("table", bytes);
    let version = reader.u8()?;
    if version != FORMAT_VERSION {
        let reason = format!("format version {version} is not supported; this build reads {FORMAT_VERSION}");
        return Err(reader.corrupt(reason).into());
    }

    let (_, KnownTable { table, .. }) = table(&mut reader)?;
    let replicas = if reader.remaining() > 0 { Some(reader.varint_u32()?) } else { None };
    reader.end()?;
    Ok((Arc::unwrap_or_clone(table), replicas))
}

/// Checks the magic number, and returns the format version.
fn header(reader: &mut Reader) -> Result<u8> {
    if reader.take(MAGIC.len())?.as_ref() != MAGIC {
        return Err(reader.corrupt("bad magic number, expected TRFLMET1").into());
    }

    let version = reader.u8()?;
    if !(FORMAT_VERSION..=FORMAT_VERSION_WITH_LEVEL).contains(&version) {
        let reason = format!(
            "format version {version} is not supported; this build reads {FORMAT_VERSION} to \
             {FORMAT_VERSION_WITH_LEVEL}"
        );
        return Err(reader.corrupt(reason).into());
    }
    Ok(version)
}

/// Reports an invariant that a decoded state violates as corruption, not as an invalid request.
fn as_corruption(reader: &Reader, error: &Error) -> Error {
    reader.corrupt(error.to_string()).into()
}

fn put_ring(out: &mut Vec<u8>, ring: &Ring) {
    out.push(ring.vnode_bits().bits());

    put_varint(out, ring.nodes().count() as u64);
    for node in ring.nodes() {
        put_varint(out, u64::from(node.id.0));
        parts::put_zone(out, &node.zone);
        out.push(node.state.code());
        parts::put_text(out, &node.peer_address);
        parts::put_text(out, &node.client_address);
    }

    put_varint(out, ring.owners().len() as u64);
    for (zone, by_vnode) in ring.owners() {
        parts::put_zone(out, zone);
        for id in by_vnode.iter() {
            put_varint(out, u64::from(id.0));
        }
    }

    for number in ring.placements().iter() {
        put_varint(out, *number);
    }
}

/// Reads the ring. It is checked later with the whole state, because a move in a later section can add zones.
fn ring(reader: &mut Reader) -> Result<Ring> {
    let bits = parts::vnode_bits(reader)?;
    let nodes = parts::ascending(reader, node)?;
    let owners: Owners = parts::ascending(reader, |reader| {
        let zone = parts::zone(reader)?;
        let by_vnode: Result<Vec<NodeId>> = (0..bits.count()).map(|_| Ok(NodeId(reader.varint_u32()?))).collect();
        Ok((zone, by_vnode?))
    })?;
    let placements: Result<Vec<u64>> = (0..bits.count()).map(|_| reader.varint()).collect();

    Ok(Ring::unchecked(Layout {
        vnode_bits: bits,
        nodes,
        owners,
        placements: placements?,
        witness: None,
        moving: None,
    }))
}

fn node(reader: &mut Reader) -> Result<(NodeId, Node)> {
    let id = NodeId(reader.varint_u32()?);
    let zone = parts::zone(reader)?;
    let code = reader.u8()?;
    let state = NodeState::from_code(code).ok_or_else(|| reader.corrupt(format!("unknown node state {code}")))?;
    Ok((id, Node { id, zone, state, peer_address: reader.text()?, client_address: reader.text()? }))
}

fn keyspace(reader: &mut Reader) -> Result<(KeyspaceId, Arc<Keyspace>)> {
    let id = KeyspaceId(reader.varint_u32()?);
    let keyspace = Keyspace { id, name: reader.text()?, replication: parts::replication(reader)? };
    Ok((id, Arc::new(keyspace)))
}

pub(in crate::metadata) fn put_table(out: &mut Vec<u8>, KnownTable { table, next_column }: &KnownTable) {
    out.extend_from_slice(table.id.0.as_bytes());
    put_varint(out, u64::from(table.keyspace.0));
    parts::put_text(out, &table.name);
    put_varint(out, table.version);
    put_varint(out, u64::from(*next_column));

    put_varint(out, table.columns.len() as u64);
    for column in &table.columns {
        put_varint(out, u64::from(column.id.0));
        parts::put_text(out, &column.name);
        parts::put_type_and_kind(out, &column.ty, column.kind);
    }

    parts::put_options(out, &table.options);
}

pub(in crate::metadata) fn table(reader: &mut Reader) -> Result<(TableId, KnownTable)> {
    let id = TableId(parts::uuid(reader)?);
    let keyspace = KeyspaceId(reader.varint_u32()?);
    let name = reader.text()?;
    let version = reader.varint()?;
    let next_column = reader.varint_u32()?;

    let columns = parts::list(reader, |reader| {
        let id = ColumnId(reader.varint_u32()?);
        let name = reader.text()?;
        let (ty, kind) = parts::type_and_kind(reader)?;
        Ok(Column { id, name, ty, kind })
    })?;

    let options = parts::options(reader)?;
    let table = Table { id, keyspace, name, version, columns, options };
    Ok((id, KnownTable { table: Arc::new(table), next_column }))
}

fn user_types(reader: &mut Reader) -> Result<UserTypes> {
    let named = parts::ascending(reader, |reader| {
        let definition = types::definition(reader)?;
        Ok(((definition.keyspace.clone(), definition.name.clone()), definition))
    })?;
    resolved(named.into_values().collect()).map_err(|unknown| reader.corrupt(unknown.to_string()).into())
}

/// Resolves the user-defined types of all columns, which are decoded with type names only.
fn resolve_columns(state: &mut ClusterState) -> std::result::Result<(), UnknownType> {
    for known in state.schema.tables.values_mut() {
        let mut table = Table::clone(&known.table);
        for column in &mut table.columns {
            column.ty = column.ty.resolved(&state.schema.types)?;
        }
        known.table = Arc::new(table);
    }
    Ok(())
}

fn set<T: Ord + Clone>(reader: &mut Reader, mut read: impl FnMut(&mut Reader) -> Result<T>) -> Result<BTreeSet<T>> {
    Ok(parts::ascending(reader, |reader| Ok((read(reader)?, ())))?.into_keys().collect())
}
