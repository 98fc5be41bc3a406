//! The parameters of a restore, and the vnodes of it that this node owns.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message;
use trefoil::codec::sha256::Sha256;
use trefoil::metadata::ClusterState;
use trefoil::model::{NodeId, Stamp, TableId, Vnode, VnodeBits};
use trefoil_proto::v1;
use trefoil_s3::Location;
use trefoil_s3::repository::CHOICE_VERSION;
use uuid::Uuid;

use crate::jobs::restore::{location, place};

/// What is restored, and from where; the same for every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The bucket.
    pub location: Location,
    /// The cluster that was backed up.
    pub cluster: Uuid,
    /// The backup whose files are taken.
    pub backup: Uuid,
    /// Everything stamped so or before is restored.
    pub through: Stamp,
    /// Each table by its id in the backup, and by its id here.
    pub tables: Vec<(TableId, TableId)>,
    /// The node fetches no more bytes in a second.
    pub bytes_per_s: Option<NonZeroU64>,
}

impl Order {
    /// What a message says, or what is wrong with it.
    pub fn read(message: v1::RestoreOrder) -> Result<Order, String> {
        let place = message.place.ok_or("the restore task does not name a bucket")?;
        let table = |table: &v1::RestoreTable| -> Result<(TableId, TableId), String> {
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

    /// The message.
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
        }
    }
}

pub(super) fn uuid(bytes: &Bytes) -> Result<Uuid, String> {
    Uuid::from_slice(bytes).map_err(|_| format!("an ID must have 16 bytes, not {}", bytes.len()))
}

/// How far the log of each node of the backup is read: the last piece, or 0. It was fixed when the restore was planned,
/// for all nodes and whatever comes to the bucket meanwhile. `None`: an earlier build has planned it, which fixed
/// nothing.
pub(super) fn planned_logs(restore: Uuid, state: &ClusterState) -> Result<Option<BTreeMap<NodeId, u64>>, String> {
    let plan = state.restores().get(&restore).map(|known| &known.plan);
    let plan = plan.or_else(|| state.catch_up(restore).map(|catch_up| &catch_up.plan));
    let plan = plan.ok_or_else(|| format!("restore {restore} is not known to this node yet"))?;
    let record = v1::RestoreRecord::decode(plan.clone());
    let record = record.map_err(|error| format!("cannot decode the plan of restore {restore}: {error}"))?;
    let logs: BTreeMap<NodeId, u64> = record.logs.iter().map(|log| (NodeId(log.node), log.last_piece)).collect();
    Ok(Some(logs).filter(|logs| !logs.is_empty()))
}

/// What is a node's own of the tables of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Owned {
    /// The number of vnodes of this cluster.
    pub(super) bits: VnodeBits,
    /// By table, in the order's order: the vnodes that it has a copy of, ascending.
    pub(super) vnodes: Vec<Vec<Vnode>>,
}

impl Owned {
    /// What `node` has of the order's tables; an error names the one that is not there.
    pub(super) fn of(order: &Order, state: &ClusterState, node: NodeId) -> Result<Owned, String> {
        let ring = state.ring();
        let bits = ring.vnode_bits();
        let vnodes = order.tables.iter().map(|(_, id)| {
            let table = state.table(*id).ok_or_else(|| format!("this node's metadata does not have table {id} yet"))?;
            let keyspace = state.keyspace(table.keyspace);
            let keyspace =
                keyspace.ok_or_else(|| format!("the keyspace of this node's metadata does not have table {id} yet"))?;
            let all = (0..bits.count()).map(Vnode);
            Ok(all.filter(|vnode| ring.is_replica(keyspace, *vnode, node)).collect())
        });
        Ok(Owned { bits, vnodes: vnodes.collect::<Result<_, String>>()? })
    }

    /// Tells an order, what is owned of it and what is read for it from all others.
    pub(super) fn digest(&self, order: &Order, logs: Option<&BTreeMap<NodeId, u64>>) -> [u8; 32] {
        // How fast is no part of what.
        let order = Order { bytes_per_s: None, ..order.clone() };
        let mut digest = Sha256::new();
        digest.update(order.message().encode_to_vec());
        digest.update([self.bits.bits()]);
        for vnodes in &self.vnodes {
            digest.update((vnodes.len() as u64).to_le_bytes());
            vnodes.iter().for_each(|vnode| digest.update(vnode.0.to_le_bytes()));
        }
        if let Some(logs) = logs {
            digest.update(CHOICE_VERSION.to_le_bytes());
            for (node, last) in logs {
                digest.update(node.0.to_le_bytes());
                digest.update(last.to_le_bytes());
            }
        }
        digest.finish()
    }
}
