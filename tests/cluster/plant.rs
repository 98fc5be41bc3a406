//! Plants differences on one replica: data that no mutation ID accounts for, so that only an audit finds it.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use trefoil_client::Client;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, Deletion, Mutation, NodeId, PartitionKey, Row, Stamp, Table, Timestamp, VnodeBits,
};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_client::PeerClient;

use crate::cluster::Cluster;

/// Plants data in one table. It uses the plaintext peer call with which a rebuild hands rows to a source, and assumes
/// that no replica has lost data and that purging was never suspended.
pub struct Planter {
    pub table: Table,
    cluster_id: Bytes,
    bits: VnodeBits,
    peers: Vec<SocketAddr>,
}

impl Planter {
    /// For the table `name`, as KEYSPACE.TABLE.
    pub async fn new(cluster: &Cluster, name: &str) -> Planter {
        let topology = cluster.door(1).ring().await.unwrap();
        let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
        Planter {
            table: Table::clone(&client.table(name).await.unwrap().table),
            cluster_id: topology.cluster_id.clone(),
            bits: VnodeBits::new(topology.vnode_bits as u8).unwrap(),
            peers: cluster.places().iter().map(|place| place.peer).collect(),
        }
    }

    /// An empty mutation of the partition with this bigint key.
    pub fn partition(&self, key: i64) -> Mutation {
        Mutation::new(self.table.id, PartitionKey::from_bytes(bigint(key)))
    }

    /// The clustering key of these bigints; none in a table without clustering columns.
    pub fn clustering(&self, components: &[i64]) -> ClusteringKey {
        let components: Vec<Bytes> = components.iter().map(|component| bigint(*component)).collect();
        ClusteringKey::encode(&components, &self.table.clustering_types()).unwrap()
    }

    /// A mutation that sets one cell now.
    pub fn cell(&self, key: i64, clustering: &[i64], column: &str, kind: CellKind) -> Mutation {
        let column = self.table.columns.iter().find(|other| other.name == column).unwrap().id;
        let row = Row { cells: vec![(column, Cell { timestamp: now().timestamp, kind })], ..Row::default() };
        Mutation { rows: vec![(self.clustering(clustering), row)], ..self.partition(key) }
    }

    /// Makes mutations durable on this node alone. Returns their encoded size in bytes.
    pub async fn plant(&self, node: u32, mutations: &[Mutation]) -> u64 {
        let mut peer = PeerClient::connect(format!("http://{}", self.peers[node as usize - 1])).await.unwrap();
        let (sender, stamp) = (node % self.peers.len() as u32 + 1, Stamp(now().timestamp.0));
        let kind = RecordKind::Nameless { composer: NodeId(sender), known_through: Stamp(i64::MAX) };
        let vnode = |mutation: &Mutation| self.bits.vnode(mutation.key.token()).0;
        let mut mutations: Vec<&Mutation> = mutations.iter().collect();
        mutations.sort_by_key(|mutation| vnode(mutation));
        let mut size = 0;
        for batch in mutations.chunk_by(|a, b| vnode(a) == vnode(b)).flat_map(|same| same.chunks(1_000)) {
            let encode = |mutation: &&Mutation| CheckedRecord::encode(kind, self.table.keyspace, stamp, mutation);
            let records: Vec<Bytes> = batch.iter().map(|mutation| encode(mutation).bytes().clone()).collect();
            size += records.iter().map(|record| record.len() as u64).sum::<u64>();
            let give =
                v1::GiveRecords { keyspace: self.table.keyspace.0, vnode: vnode(batch[0]), placement: 1, records };
            let call = v1::ReplicationCall { call: Some(v1::replication_call::Call::Give(give)), ..Default::default() };
            let request = v1::CallRequest {
                kind: v1::CallKind::Replication.into(),
                body: call.encode_to_vec().into(),
                cluster_id: self.cluster_id.clone(),
                node_id: sender,
                level_max: trefoil_meta::metadata::Level::NEWEST.0,
                target_id: node,
                ..Default::default()
            };
            peer.call(request).await.unwrap();
        }
        size
    }
}

pub fn bigint(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

/// A deletion at the present time.
pub fn now() -> Deletion {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Deletion { timestamp: Timestamp(since.as_micros() as i64), ldt_s: since.as_secs() as i64 }
}
