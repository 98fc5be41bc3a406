//! The requests of a restore plan and of a prune, on a bucket with a tenth of the history and with all of it.
//!
//! The bucket is in memory. Three nodes have taken a backup at each midnight, and archived a log chunk each hour.

use std::sync::Arc;
use std::time::Instant;

use trefoil_backup::objects::mark::Retention;
use trefoil_backup::objects::{
    Index, IndexEntry, Listed, ListedChunk, ListedPart, LogChunk, LogChunkHead, Manifest, Part, Scope, StoredFile,
    layout,
};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{MutationId, NodeId, Stamp, Table, VnodeBits};
use trefoil_s3::repository::{DELETION_DELAY_US, Prune, Repository, Wanted, When};
use trefoil_s3::{Faulty, Memory};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::snapshot::TableInfo;
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use super::dataset::{Counts, KV, insert};
use super::report::Growth::{self, Flat, Linear, Unchecked};
use super::report::{Readings, Report};
use super::tables::{
    DAY_US, HOUR_US, KEYSPACE, SECOND_US, START_US, cluster_state, create_keyspace, create_table, noise, spec,
};
use crate::cluster::ZONES;

const CHUNKS_PER_DAY: u64 = 24;

/// Each backup has this many SSTables of each node, all of them new.
const FILES_PER_PART: u64 = 4;

fn midnight(day: u64) -> Stamp {
    Stamp(START_US + day as i64 * DAY_US)
}

fn backup_of(day: u64) -> Uuid {
    Uuid::from_u128(u128::from(day) + 1)
}

/// Where a chunk begins in its node's log.
fn position(chunk: u64) -> Position {
    Position { segment: 1, offset: chunk }
}

struct History {
    state: ClusterState,
    table: Table,
    objects: Arc<Memory>,
    counted: Arc<Faulty>,
    repository: Repository,
}

impl History {
    fn of(days: u64) -> History {
        let state = cluster_state(&ZONES, VnodeBits::new(4).unwrap(), &[create_keyspace(), create_table(KV, "")]);
        let table = Table::clone(state.schema().table_named(KEYSPACE, KV).unwrap());
        let objects = Arc::new(Memory::default());
        let counted = Arc::new(Faulty::new(objects.clone(), |_, _| None));
        let repository = Repository::new(counted.clone(), state.cluster());
        let history = History { state, table, objects, counted, repository };
        let entries = (0..days).map(|day| history.add_day(day)).collect();
        history.put(layout::INDEX, Index { cluster: history.state.cluster(), entries }.encode());
        history
    }

    fn put(&self, key: &str, body: bytes::Bytes) -> Listed {
        let listed = Listed::of(&body);
        self.objects.put(&format!("{}/{key}", layout::cluster_prefix(self.state.cluster())), body);
        listed
    }

    fn add_day(&self, day: u64) -> IndexEntry {
        self.objects.set_now_s(midnight(day).0 / SECOND_US);
        let mut parts = Vec::new();
        let mut chunks = Vec::new();
        for node in (1..=ZONES.len() as u32).map(NodeId) {
            let part = self.part(node, day);
            let object = self.put(&part.key(), part.encode());
            parts.push(ListedPart { node, object, files: FILES_PER_PART, file_bytes: part.bytes() });
            for number in part.first_chunk..part.first_chunk + CHUNKS_PER_DAY {
                let object = self.put(&layout::chunk(node, number), self.chunk(node, number).encode());
                if number == part.first_chunk {
                    chunks.push(ListedChunk { node, number, object });
                }
            }
        }
        let manifest = Manifest {
            cluster: self.state.cluster(),
            backup: backup_of(day),
            name: "daily".to_owned(),
            tag: String::new(),
            scope: Scope::All,
            began_at: midnight(day),
            cut: midnight(day),
            state: self.state.encode().into(),
            parts,
            chunks,
            absent: Vec::new(),
        };
        self.put(&manifest.key(), manifest.encode());
        IndexEntry::of(&manifest)
    }

    /// Also stores its files. Neither a plan nor a prune reads them, so they are noise.
    fn part(&self, node: NodeId, day: u64) -> Part {
        let at = midnight(day);
        let first_chunk = day * CHUNKS_PER_DAY + 1;
        let known = spec(&self.table);
        let file = |number: u64| {
            let number = (day * 100 + u64::from(node.0)) * FILES_PER_PART + number;
            let body = noise(number as i64, 64);
            let Listed { bytes, hash } = Listed::of(&body);
            self.put(&layout::file(&hash, None), body);
            let meta =
                SstableMeta { id: Uuid::from_u128(number.into()), table: known.id, bytes, hash, stamps: (at, at) };
            StoredFile { meta, suffix: None }
        };
        let files = (0..FILES_PER_PART).map(file).collect();
        Part {
            cluster: self.state.cluster(),
            backup: backup_of(day),
            node,
            vnode_bits: self.state.ring().vnode_bits(),
            made_at: at,
            position: position(first_chunk),
            first_chunk,
            highest: at,
            tables: vec![TableInfo {
                id: known.id,
                keyspace: known.keyspace,
                label: known.label,
                columns: known.columns,
            }],
            files,
            received: ReceivedSets::new(),
            state: self.state.encode().into(),
            sections: Default::default(),
        }
    }

    /// Chunk n ends with the n-th hour, and has one write from the middle of that hour.
    fn chunk(&self, node: NodeId, number: u64) -> LogChunk {
        let reported = Stamp(START_US + number as i64 * HOUR_US);
        let at_us = reported.0 - HOUR_US / 2;
        let to = position(number + 1);
        let kind = RecordKind::Named(MutationId { origin: NodeId(1), incarnation: 1, sequence: number });
        let record =
            CheckedRecord::encode(kind, self.table.keyspace, Stamp(at_us), &insert(&self.table, 0, 0..1, at_us));
        let head = LogChunkHead {
            cluster: self.state.cluster(),
            node,
            number,
            from: position(number),
            to,
            reported,
            made_at: reported,
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: Vec::new(),
        };
        LogChunk::new(head, &[Logged { end: to, record }], self.state.ring().vnode_bits())
    }

    /// Runs `job`, and records its time and its requests.
    async fn count<T>(
        &self,
        readings: &mut Readings,
        cost: &'static str,
        growth: Growth,
        job: impl Future<Output = T>,
    ) -> T {
        let began = Instant::now();
        let result = job.await;
        readings.push(cost, "µs", Unchecked, began.elapsed().as_micros() as f64);
        readings.push(cost, "requests", growth, self.counted.take_calls().len() as f64);
        result
    }
}

/// The job is the same for any day: one backup and half a day of logs.
async fn plans(days: u64) -> Readings {
    let (history, mut readings) = (History::of(days), Readings::default());
    for (cost, day) in [("restore plan, last day", days - 1), ("restore plan, first day", 0)] {
        let (wanted, at) = (Wanted::All, Stamp(midnight(day).0 + 12 * HOUR_US + HOUR_US / 4));
        let plan = history.repository.moment_of(&wanted, When::At(at), None);
        let moment = history.count(&mut readings, cost, Flat, plan).await.unwrap();
        assert_eq!((moment.manifest.backup, moment.at), (backup_of(day), at));
    }
    readings
}

/// Removes the older half of the history, with one run that marks and one that deletes.
async fn prunes(days: u64) -> Readings {
    let (history, mut readings) = (History::of(days), Readings::default());
    let (kept, mut removed) = (days / 2, 0);
    for (run, cost) in [(0, "prune, marking"), (1, "prune, deleting")] {
        let now = Stamp(midnight(days).0 + run * DELETION_DELAY_US);
        history.objects.set_now_s(now.0 / SECOND_US);
        let retention = Retention { count: Some(kept as u32), ..Retention::default() };
        let (prune, clock) = (Prune { id: Uuid::now_v7(), retention, grace_us: 0 }, move || now);
        let pruned = history.count(&mut readings, cost, Linear, history.repository.prune(&prune, &clock)).await;
        removed += pruned.unwrap().removed.0;
    }
    let objects_per_day = 1 + ZONES.len() as u64 * (1 + FILES_PER_PART + CHUNKS_PER_DAY);
    assert_eq!(removed, (days - kept) * objects_per_day);
    readings
}

fn print(tenth: Readings, full: Readings) -> Report {
    Report::print(&format!("a bucket in memory: {} days of three nodes", Counts::full().days), tenth, full)
}

#[tokio::test]
async fn a_restore_plan_does_not_depend_on_the_history() {
    let days = Counts::full().days;
    print(plans(days / 10).await, plans(days).await).assert_within_limits("restore plan");
}

#[tokio::test]
async fn a_prune_grows_no_faster_than_the_history() {
    let days = Counts::full().days;
    print(prunes(days / 10).await, prunes(days).await).assert_within_limits("prune");
}
