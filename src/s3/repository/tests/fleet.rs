//! The bucket of a cluster of any size, with a backup at the start of each day. Its chunks have no records, and its
//! SSTables are one byte long.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_backup::objects::{
    Index, IndexEntry, Listed, ListedChunk, ListedPart, LogChunk, LogChunkHead, Manifest, Part, Scope, StoredFile,
    layout,
};
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{CreateKeyspace, KeyspaceId, NodeId, Stamp, VnodeBits};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::snapshot::{TableInfo, TableLabel};
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use super::{BASE, CLUSTER, DAY_US, TABLE};
use crate::Memory;

/// Per node and day.
pub(super) const CHUNKS: u64 = 48;
pub(super) const NEW_FILES: u64 = 10;

/// Per node.
pub(super) const LIVE_FILES: u64 = 20;

#[derive(Clone)]
pub(super) struct Fleet {
    pub(super) bucket: Arc<Memory>,
    pub(super) state: ClusterState,
    nodes: u32,
}

pub(super) fn day(number: u64) -> Stamp {
    Stamp(BASE + number as i64 * DAY_US)
}

pub(super) fn backup_of(day: u64) -> Uuid {
    Uuid::from_u128(0xb000 + u128::from(day))
}

pub(super) fn with_keyspace(state: &ClusterState, name: &str) -> ClusterState {
    let replication = BTreeMap::from([("eu".to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: name.to_owned(), replication, if_not_exists: false };
    let epoch = Epoch { generation: 0, index: state.epoch().index + 1 };
    let (state, verdict) = apply(state, epoch, &Entry::from(keyspace));
    verdict.unwrap();
    state
}

/// The header of a chunk that continues the one before.
pub(super) fn chunk(node: u32, number: u64) -> LogChunkHead {
    let reported = Stamp(BASE + number as i64 * (DAY_US / CHUNKS as i64));
    LogChunkHead {
        cluster: CLUSTER,
        node: NodeId(node),
        number,
        from: Position { segment: 1, offset: number - 1 },
        to: Position { segment: 1, offset: number },
        reported,
        made_at: reported,
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states: Vec::new(),
    }
}

fn file(node: u32, number: u64) -> StoredFile {
    let (id, hash) = (Uuid::from_u128(u128::from(number)), Sha256::of(format!("{node} {number}")));
    StoredFile { meta: SstableMeta { id, table: TABLE, bytes: 1, hash, stamps: (day(0), day(0)) }, suffix: None }
}

impl Fleet {
    /// The bucket's clock is left at the end of the last day.
    pub(super) fn new(nodes: u32, days: u64) -> Fleet {
        Fleet::at(Level::ONE, nodes, days)
    }

    pub(super) fn at(level: Level, nodes: u32, days: u64) -> Fleet {
        let member = |node: u32| Member {
            zone: Zone { region: "eu".to_owned(), name: format!("z{}", node % 3) },
            peer_address: format!("n{node}:9441"),
            client_address: format!("n{node}:9440"),
        };
        let (vnode_bits, members) = (VnodeBits::new(5).unwrap(), (0..nodes).map(member).collect());
        let born =
            initial_state(&BootstrapRecord { cluster: CLUSTER, name: "demo".to_owned(), vnode_bits, members }, level)
                .unwrap();
        let fleet = Fleet { bucket: Arc::default(), state: with_keyspace(&born, "ks"), nodes };
        let entries = (0..days).map(|today| IndexEntry::of(&fleet.live(today))).collect();
        fleet.put(layout::INDEX, Index { cluster: CLUSTER, entries }.encode());
        fleet.bucket.set_now_s(day(days).0 / 1_000_000);
        fleet
    }

    pub(super) fn keyspace(&self) -> KeyspaceId {
        self.state.schema().keyspace_named("ks").unwrap().id
    }

    pub(super) fn put(&self, key: &str, body: Bytes) {
        self.bucket.put(&format!("{CLUSTER}/{key}"), body);
    }

    pub(super) fn put_chunk(&self, head: LogChunkHead) {
        let chunk = LogChunk::new(head, &[], self.state.ring().vnode_bits());
        self.put(&chunk.head.key(), chunk.encode());
    }

    /// Stores the backup and the logs of a day.
    pub(super) fn live(&self, today: u64) -> Manifest {
        self.bucket.set_now_s(day(today).0 / 1_000_000);
        let mut manifest = Manifest {
            cluster: CLUSTER,
            backup: backup_of(today),
            name: String::new(),
            tag: String::new(),
            scope: Scope::All,
            began_at: day(today),
            cut: Stamp(day(today).0 + 1),
            state: self.state.encode().into(),
            parts: Vec::new(),
            chunks: Vec::new(),
            absent: Vec::new(),
        };
        for node in 1..=self.nodes {
            let part = self.part(node, today, manifest.state.clone());
            part.files.iter().for_each(|file| self.put(&file.key(), Bytes::from_static(b"x")));
            (part.first_chunk..part.first_chunk + CHUNKS).for_each(|number| self.put_chunk(chunk(node, number)));
            let body = part.encode();
            let object = Listed::of(&body);
            self.put(&part.key(), body);
            manifest.parts.push(ListedPart { node: part.node, object, files: LIVE_FILES, file_bytes: LIVE_FILES });
            manifest.chunks.push(ListedChunk { node: part.node, number: part.first_chunk, object });
        }
        self.put(&manifest.key(), manifest.encode());
        manifest
    }

    fn part(&self, node: u32, today: u64, state: Bytes) -> Part {
        let (keyspace, label) = (self.keyspace(), TableLabel::default());
        Part {
            cluster: CLUSTER,
            backup: backup_of(today),
            node: NodeId(node),
            vnode_bits: self.state.ring().vnode_bits(),
            made_at: day(today),
            position: Position { segment: 1, offset: today * CHUNKS },
            first_chunk: today * CHUNKS + 1,
            highest: day(today),
            tables: vec![TableInfo { id: TABLE, keyspace, label, columns: Vec::new() }],
            files: (0..LIVE_FILES).map(|place| file(node, today * NEW_FILES + place)).collect(),
            received: ReceivedSets::new(),
            state,
            sections: Default::default(),
        }
    }
}
