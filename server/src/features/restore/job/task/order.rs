//! The parameters of a restore.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message;
use trefoil_backup::restore::Owned;
use trefoil_backup::restore::adapter::Adapter;
use trefoil_backup::restore::salvage::ChunkRun;
use trefoil_convert::removal::removed_from_proto;
use trefoil_meta::metadata::{ClusterState, Removed};
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp, TableId, TokenRange};
use trefoil_proto::v1;
use trefoil_s3::Location;
use uuid::Uuid;

use crate::features::restore::job::{location, place};

/// Says what to restore, and from where. Every node gets the same order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The bucket.
    pub location: Location,
    /// The cluster that was backed up.
    pub cluster: Uuid,
    /// The backup whose files are loaded.
    pub backup: Uuid,
    /// Mutations with this HLC timestamp or an earlier one are restored.
    pub through: Stamp,
    /// For each table, its ID in the backup and its ID in this cluster.
    pub tables: Vec<(TableId, TableId)>,
    /// The node's limit on fetched bytes per second.
    pub bytes_per_s: Option<NonZeroU64>,
}

/// What is wrong with the protobuf form of an order.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("the restore task does not name a bucket")]
    NoBucket,
    #[error("an ID must have 16 bytes, not {bytes}")]
    IdLength { bytes: usize },
}

impl Order {
    /// Converts an order from its protobuf form.
    pub fn from_proto(message: v1::RestoreOrder) -> Result<Order, OrderError> {
        let place = message.place.ok_or(OrderError::NoBucket)?;
        let table = |table: &v1::RestoreTable| -> Result<(TableId, TableId), OrderError> {
            Ok((TableId(uuid(&table.source)?), TableId(uuid(&table.table)?)))
        };
        Ok(Order {
            location: location(&place),
            cluster: uuid(&message.cluster)?,
            backup: uuid(&message.backup)?,
            through: Stamp(message.through_us),
            tables: message.tables.iter().map(table).collect::<Result<_, _>>()?,
            bytes_per_s: NonZeroU64::new(message.bytes_per_s),
        })
    }

    /// Identifies the task of a node. The rate limit is not part of it.
    pub(super) fn digest(&self, owned: &Owned, logs: Option<&BTreeMap<NodeId, u64>>) -> [u8; 32] {
        owned.digest(&Order { bytes_per_s: None, ..self.clone() }.message().encode_to_vec(), logs)
    }

    /// Converts the order to its protobuf form.
    pub fn message(&self) -> v1::RestoreOrder {
        let Order { location, cluster, backup, through, tables, bytes_per_s } = self;
        let id = |id: &Uuid| Bytes::copy_from_slice(id.as_bytes());
        v1::RestoreOrder {
            place: Some(place(location)),
            cluster: id(cluster),
            backup: id(backup),
            through_us: through.0,
            tables: tables
                .iter()
                .map(|(source, table)| v1::RestoreTable { source: id(&source.0), table: id(&table.0) })
                .collect(),
            bytes_per_s: bytes_per_s.map_or(0, NonZeroU64::get),
            other_places: Vec::new(),
        }
    }
}

fn uuid(bytes: &Bytes) -> Result<Uuid, OrderError> {
    Uuid::from_slice(bytes).map_err(|_| OrderError::IdLength { bytes: bytes.len() })
}

/// The choices that were fixed when the restore was planned. They hold for all nodes, whatever is added to the bucket
/// meanwhile.
pub(super) struct PlannedLogs {
    /// For each node of the backup, the number of the last log chunk to read, or 0.
    pub(super) ends: BTreeMap<NodeId, u64>,
    /// Whether the plan says where the metadata of its time is. One that was made below cluster level 3 does not.
    pub(super) knows_state: bool,
    /// The chunk that records that metadata; `None` if the manifest does.
    pub(super) state_chunk: Option<(NodeId, u64)>,
    /// The removed table or keyspace, if its final contents are loaded.
    pub(super) removed: Option<Removed>,
    /// The last HLC timestamp before that removal.
    pub(super) before_removal: Option<Stamp>,
    /// The chunks that are salvaged after the point in time, if the restore salvages.
    pub(super) salvage: Option<Vec<ChunkRun>>,
    /// The loads after the point in time that a salvage follows.
    pub(super) salvaged_loads: Vec<v1::SalvagedLoad>,
    /// Whether the tables open before their SSTables are loaded.
    pub(super) is_instant: bool,
    /// The keys of the objects whose damage is skipped.
    pub(super) skipped: Vec<String>,
    /// The buckets of the backed-up cluster's other regions.
    pub(super) other_buckets: Vec<Location>,
    /// The buckets of all origins of the tables.
    pub(super) origins: Vec<Location>,
    /// In the task of an origin: the tokens that are loaded of each table, by its ID in the backup.
    pub(super) only: BTreeMap<TableId, Vec<TokenRange>>,
    /// The tables whose data is changed while it is loaded, by their IDs in the backup.
    pub(super) adapters: BTreeMap<TableId, Adapter>,
}

/// Why the fixed choices cannot be read from a restore's plan.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlannedLogsError {
    #[error("restore {restore} is not known to this node yet")]
    UnknownRestore { restore: Uuid },
    #[error("cannot decode the plan of restore {restore}: {error}")]
    Undecodable { restore: Uuid, error: prost::DecodeError },
    /// The ID of the removed table or keyspace is invalid. The text is that of [`removed_from_proto`].
    #[error("{0}")]
    InvalidRemoval(String),
    #[error(transparent)]
    InvalidAdaptations(trefoil_model::Error),
}

/// Reads the fixed choices from a restore's plan. Returns `None` if an earlier build, which fixed nothing, has planned
/// the restore.
pub(super) fn planned_logs(restore: Uuid, state: &ClusterState) -> Result<Option<PlannedLogs>, PlannedLogsError> {
    let load = state.loads().get(restore).ok_or(PlannedLogsError::UnknownRestore { restore })?;
    let record = v1::RestoreRecord::decode(load.plan().clone());
    let record = record.map_err(|error| PlannedLogsError::Undecodable { restore, error })?;
    Ok(Some(PlannedLogs::of(&record)?).filter(|planned| !planned.ends.is_empty()))
}

impl PlannedLogs {
    pub(super) fn of(record: &v1::RestoreRecord) -> Result<PlannedLogs, PlannedLogsError> {
        let chunk = |log: &v1::RestoreLog| (NodeId(log.node), log.last_piece);
        let run = |run: &v1::SalvagedRun| ChunkRun { node: NodeId(run.node), first: run.first, last: run.last };
        let origins = record.origins.iter().filter_map(|origin| origin.order.as_ref());
        let places = origins.flat_map(|order| order.place.iter().chain(&order.other_places));
        Ok(PlannedLogs {
            ends: record.logs.iter().map(chunk).collect_map(),
            // Only all logs together show which origins are needed.
            knows_state: record.metadata_chunk.is_some() && record.origins.is_empty(),
            state_chunk: record.metadata_chunk.as_ref().filter(|log| log.node != 0).map(chunk),
            before_removal: record.before_removal_us.map(Stamp),
            removed: record
                .removed
                .as_ref()
                .map(removed_from_proto)
                .transpose()
                .map_err(PlannedLogsError::InvalidRemoval)?,
            salvage: record.salvage.as_ref().map(|salvage| salvage.runs.iter().map(run).collect()),
            salvaged_loads: record.salvage.as_ref().map(|salvage| salvage.loads.clone()).unwrap_or_default(),
            other_buckets: record.order.iter().flat_map(|order| &order.other_places).map(location).collect(),
            origins: places.map(location).collect(),
            skipped: record.skipped_objects.clone(),
            only: BTreeMap::new(),
            adapters: Adapter::all_in(&record.adaptations).map_err(PlannedLogsError::InvalidAdaptations)?,
            is_instant: record.instant,
        })
    }
}
