//! Reads and writes the data of single replicas, through the calls that a rebuild makes on the peer port.
//!
//! No coordinator takes part, so a read repairs nothing and is never forwarded. Written records have no mutation ID, so
//! the other replicas do not fetch them.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use tonic::transport::Channel;
use trefoil_client::Client;
use trefoil_convert::peer as convert;
use trefoil_meta::metadata::Level;
use trefoil_model::codec::entry::{Entries, Trust};
use trefoil_model::codec::{CheckedRecord, EncodedRow, RecordKind};
use trefoil_model::{
    Direction, Fragment, Mutation, NodeId, PageEnd, PartitionKey, ReadCommand, Stamp, Stream, Table, Target,
    TokenRange, Vnode, VnodeBits,
};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_client::PeerClient;
use trefoil_proto::v1::replication_call::Call;

use super::Cluster;
use crate::trace::{elapsed, unix_us};

const PAGE_BYTES: u32 = 1 << 20;

/// Clients are not told how often a table's purging was suspended, so the counts up to this one are tried.
const SUSPENSIONS_MAX: u32 = 256;

/// The nodes of one generation, and the ring as one of them reported it.
pub struct Peers {
    pub ring: v1::Topology,
    /// For each node: the node that it is called by, and the connection.
    channels: BTreeMap<u32, (u32, Channel)>,
}

impl Peers {
    /// `admin` is a client of the current generation.
    pub async fn connect(cluster: &Cluster, admin: &Client) -> Result<Peers, String> {
        let ring = admin.ring().await.map_err(|error| error.to_string())?;
        let mut nodes = cluster.nodes();
        nodes.retain(|node| node.is_member());

        let senders = nodes.iter().cycle().skip(1);
        let channels = nodes.iter().zip(senders).map(|(to, from)| (to.id, (from.id, cluster.peer_channel(from, to))));
        Ok(Peers { ring, channels: channels.collect() })
    }

    fn bits(&self) -> VnodeBits {
        VnodeBits::new(self.ring.vnode_bits as u8).unwrap()
    }

    pub fn vnodes(&self) -> impl Iterator<Item = Vnode> + use<> {
        (0..self.bits().count()).map(Vnode)
    }

    pub fn vnode(&self, partition: &PartitionKey) -> Vnode {
        self.bits().vnode(partition.token())
    }

    /// The IDs of a vnode's replicas, as the protocol tells clients to compute them.
    pub fn replicas(&self, keyspace: &str, vnode: Vnode) -> Vec<u32> {
        let Some(keyspace) = self.ring.keyspaces.iter().find(|it| it.name == keyspace) else { return Vec::new() };
        let vnode = vnode.0 as usize;

        let mut replicas = Vec::new();
        for zones in self.ring.zones.chunk_by(|one, other| one.region == other.region) {
            let factor = match keyspace.replication.get(&zones[0].region) {
                Some(factor) => zones.len().min(*factor as usize),
                None if keyspace.replication.is_empty() => zones.len(),
                None => 0,
            };
            replicas.extend((0..factor).map(|turn| zones[(vnode + turn) % zones.len()].owners[vnode]));
        }
        replicas
    }

    /// A vnode's placement version on a node. It is an error if the node is rebuilding the vnode.
    pub async fn placement(&self, node: u32, table: &Table, vnode: Vnode) -> Result<u64, String> {
        let slice = v1::ToldSlice { keyspace: table.keyspace.0, vnode: vnode.0 };
        let found = v1::FoundSet::decode(self.call(node, Call::Told(slice), 0).await?).unwrap();
        if found.told.is_empty() { Err(format!("node {node} rebuilds vnode {}", vnode.0)) } else { Ok(found.placement) }
    }

    /// Makes mutations of one vnode durable on one node. The table's purging must never have been suspended.
    pub async fn write(&self, node: u32, table: &Table, mutations: &[Mutation]) -> Result<(), String> {
        let Some(vnode) = mutations.first().map(|mutation| self.vnode(&mutation.key)) else { return Ok(()) };
        let placement = self.placement(node, table, vnode).await?;

        let kind = RecordKind::Nameless { composer: NodeId(self.channels[&node].0), known_through: Stamp(i64::MAX) };
        let stamp = Stamp(unix_us(elapsed()));
        let encode = |mutation| CheckedRecord::encode(kind, table.keyspace, stamp, mutation).bytes().clone();
        let records = mutations.iter().map(encode).collect();

        let give = v1::GiveRecords { keyspace: table.keyspace.0, vnode: vnode.0, placement, records };
        self.call(node, Call::Give(give), 0).await.map(drop)
    }

    /// What a node stores of a table in some consecutive vnodes, tombstones included.
    pub async fn read(
        &self,
        node: u32,
        table: &Table,
        vnodes: &[Vnode],
        now_s: i64,
    ) -> Result<Vec<Fragment<EncodedRow>>, String> {
        let after = self.bits().range(vnodes[0]).after;
        let up_to = self.bits().range(vnodes[vnodes.len() - 1]).up_to;
        let mut command = ReadCommand {
            table: table.id,
            target: Target::Scan(TokenRange { after, up_to }),
            slices: Vec::new(),
            direction: Direction::Forward,
            after: None,
            now_s,
            limit_rows: u32::MAX,
            limit_bytes: PAGE_BYTES,
        };

        let mut fragments = Vec::new();
        let mut suspensions = 0;
        loop {
            let answer = match self.call(node, Call::Page(convert::read_operation(&command)), suspensions).await {
                // This refusal has no status code of its own.
                Err(error) if error.contains("purging is suspended") && suspensions < SUSPENSIONS_MAX => {
                    suspensions += 1;
                    continue;
                }
                answer => answer?,
            };

            let (page, _) = convert::page(v1::ReplicaPage::decode(answer).unwrap()).unwrap();
            let mut entries = Entries::new(page.entries, Trust::Checked);
            fragments.extend(std::iter::from_fn(|| entries.next().unwrap()));
            match page.end {
                PageEnd::Complete => return Ok(fragments),
                PageEnd::At(position) => command.after = Some(position),
            }
        }
    }

    async fn call(&self, node: u32, call: Call, suspension_count: u32) -> Result<Bytes, String> {
        let (sender, channel) = self.channels.get(&node).ok_or(format!("node {node} is gone"))?;
        let body = v1::ReplicationCall { call: Some(call), suspension_count, ..Default::default() };
        let request = v1::CallRequest {
            kind: v1::CallKind::Replication.into(),
            body: body.encode_to_vec().into(),
            cluster_id: self.ring.cluster_id.clone(),
            node_id: *sender,
            level_max: Level::NEWEST.0,
            target_id: node,
            ..Default::default()
        };

        match PeerClient::new(channel.clone()).call(request).await {
            Ok(response) => Ok(response.into_inner().body),
            Err(status) => Err(format!("node {node}: {}", status.message())),
        }
    }
}
