//! The archive of one node alone: its store, and a bucket that fails, over hours that pass at once.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use trefoil_backup::objects::formats::list_id::{ListId, Partition};
use trefoil_backup::objects::{DeletionList, Index, IndexEntry, LogChunk, Scope, layout};
use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, RestoreBegun, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::{CheckedRecord, Record, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnDefinition, ColumnId, ColumnKind, CreateKeyspace, CreateTable, DropTable,
    Identity, Mutation, MutationId, NodeId, PartitionKey, Row, Stamp, TableId, TableOptions, Timestamp, Type,
    VnodeBits,
};
use trefoil_s3::{Call, Fault, Faulty, Memory};
use trefoil_storage::compaction::Unpaced;
use trefoil_storage::store::{Store, StoreOptions};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::backoff::PAUSE_MAX;
use super::*;
use crate::archive::{BackupSettings, Bucket, States, StepError, files};
use crate::clock;
use crate::foreground::Foreground;

const NODE: NodeId = NodeId(1);
const TABLE: TableId = TableId(Uuid::from_u128(0x71));
const CLOSED_BEHIND: Duration = Duration::from_secs(60);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Of a write; there is one each second.
const VALUE_BYTES: usize = 1_000;
const SEGMENT_BYTES: u64 = 64 << 10;

struct Alone {
    archive: Arc<Archive>,
    store: Arc<Store>,
    bucket: Arc<Faulty>,
    /// Whether it cannot be reached.
    is_out: Arc<AtomicBool>,
    began: Instant,
    began_us: i64,
    written: u64,
}

impl Alone {
    /// A node whose clock is right once `lasting` has passed here, so that ages come out right then.
    async fn start(log_kept_bytes_max: u64, lasting: Duration) -> Alone {
        let state = cluster();
        let identity = Identity { cluster: state.cluster(), node: NODE, vnode_bits: state.ring().vnode_bits() };
        let is_out = Arc::<AtomicBool>::default();
        let asked = is_out.clone();
        let fails = move |_: Call, _: &str| asked.load(Ordering::Relaxed).then_some(Fault::Unreachable);
        let bucket = Arc::new(Faulty::new(Arc::new(Memory::default()), fails));
        let options = StoreOptions {
            directory: "/node/store".into(),
            segment_bytes: SEGMENT_BYTES,
            log_kept_bytes_max,
            memtable_budget_bytes: 64 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let specs = crate::node::table_specs(&state);
        let store = Arc::new(Store::open(Arc::new(MemoryVfs::new()), options, identity, &specs).unwrap());
        store.replication_log().set_archived(Some(store.log_first())).unwrap();
        let archive = Arc::new(open(&bucket, identity).await);
        let began_us = clock::wall_us() - lasting.as_micros() as i64;
        Alone { archive, store, bucket, is_out, began: Instant::now(), began_us, written: 0 }
    }

    /// Begins to ship.
    fn run(&self) {
        self.archive.start(upload::files(self.archive.clone(), self.store.clone()));
        self.archive.start(upload::commit_log(self.archive.clone(), self.store.clone()));
    }

    fn now(&self) -> Stamp {
        Stamp(self.began_us + self.began.elapsed().as_micros() as i64)
    }

    fn write(&mut self) {
        self.written += 1;
        let (stamp, text) = (self.now(), Bytes::from("x".repeat(VALUE_BYTES)));
        let cell = Cell { timestamp: Timestamp(stamp.0), kind: CellKind::Live(text) };
        let key = (self.written as i32).to_be_bytes();
        let mut mutation = Mutation::new(TABLE, PartitionKey::from_bytes(Bytes::copy_from_slice(&key)));
        let row = Row { cells: vec![(ColumnId(2), cell)], ..Row::default() };
        mutation.rows = vec![(ClusteringKey::encode(&[], &[]).unwrap(), row)];
        let keyspace = cluster().schema().table(TABLE).unwrap().keyspace;
        let name = MutationId { origin: NODE, incarnation: 1, sequence: self.written };
        let record = CheckedRecord::encode(RecordKind::Named(name), keyspace, stamp, &mutation);
        let mut ends = Vec::new();
        self.store.append(std::slice::from_ref(&record), &mut ends).unwrap();
        self.store.sync().unwrap();
        self.store.insert(&record, ends[0]).unwrap();
    }

    fn flush(&self) {
        self.store.flush(None).unwrap();
        // No other replica lacks anything.
        self.store.replication_log().held_everywhere(BTreeMap::new()).unwrap();
    }

    /// A write each second, a flush every minute.
    async fn live(&mut self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.write();
            self.store.close_through(Stamp(self.now().0 - CLOSED_BEHIND.as_micros() as i64));
            if self.written.is_multiple_of(60) {
                self.flush();
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// What the pieces hold, in order, and which of them do not begin where the one before ended.
    async fn chain(&self) -> (Vec<u64>, Vec<u64>) {
        let (mut sequences, mut gaps, mut end) = (Vec::new(), Vec::new(), None);
        let last = self.archive.last_chunk(NODE).await.unwrap().unwrap_or(0);
        for number in 1..=last {
            let key = layout::chunk(NODE, number);
            let chunk = LogChunk::decode(&key, &self.archive.bucket.get(&key, None).await.unwrap().bytes).unwrap();
            if end.is_some_and(|end| end != chunk.head.from) {
                gaps.push(number);
            }
            end = Some(chunk.head.to);
            let each = chunk.for_each(|logged| {
                if let RecordKind::Named(name) = Record::decode(logged.record.bytes().clone())?.kind {
                    sequences.push(name.sequence);
                }
                Ok(())
            });
            each.unwrap();
        }
        (sequences, gaps)
    }

    /// Every file that is in use is in the bucket, whole.
    async fn check_files(&self) {
        for (file, _) in self.store.live_files() {
            let found = self.archive.bucket.head(&layout::file(&file.hash, None)).await.unwrap();
            assert_eq!(found.map(|found| found.bytes), Some(file.bytes));
        }
    }

    fn uploaded_bytes(&self) -> u64 {
        self.archive.counts.file_bytes.load(Ordering::Relaxed)
    }

    /// One pass over all files.
    async fn upload(&self) {
        files::upload_missing(&self.archive, &self.store, &mut Default::default(), files::Presence::Possible)
            .await
            .unwrap();
    }
}

async fn open(bucket: &Arc<Faulty>, identity: Identity) -> Archive {
    open_on(&MemoryVfs::new(), bucket, identity).await
}

/// With the states that are on a disk.
async fn open_on(vfs: &MemoryVfs, bucket: &Arc<Faulty>, identity: Identity) -> Archive {
    let settings = BackupSettings {
        bucket: Bucket::Given(bucket.clone()),
        log_every: MINUTE,
        closed_behind: CLOSED_BEHIND,
        every: None,
        keep_days: 1,
        keep_log_days: 0,
        keep_count: 1,
        absent_after: MINUTE,
        give_up: HOUR,
        checkpoints: Default::default(),
        drill: Default::default(),
        upload: Default::default(),
        per_region: false,
    };
    let states = States::open(Arc::new(vfs.clone()), Path::new("/node"), identity).unwrap();
    let archive = Archive::open(settings, identity, Arc::new(Foreground::new(Vec::new())), states).await.unwrap();
    archive.claim(&archive.read_claim().await.unwrap()).await.unwrap();
    bucket.take_calls();
    archive
}

/// One node with one table.
fn cluster() -> ClusterState {
    let zone = Zone { region: "eu".into(), name: "a".into() };
    let member = Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() };
    let vnode_bits = VnodeBits::new(2).unwrap();
    let born =
        BootstrapRecord { cluster: Uuid::from_u128(0xc0), name: "demo".into(), vnode_bits, members: vec![member] };
    let column = |name: &str, ty, kind| ColumnDefinition { name: name.into(), ty, kind };
    let columns = vec![column("id", Type::Int, ColumnKind::PartitionKey), column("v", Type::Text, ColumnKind::Regular)];
    let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
    let (name, options) = ("t".into(), TableOptions::default());
    let table = CreateTable { keyspace: "ks".into(), name, columns, options, if_not_exists: false };
    let mut state = initial_state(&born, Level::NEWEST).unwrap();
    for entry in [Entry::from(keyspace), Entry::CreateTable { id: TABLE, table }] {
        state = applied(&state, &entry);
    }
    state
}

fn applied(state: &ClusterState, entry: &Entry) -> ClusterState {
    let epoch = Epoch { generation: 0, index: state.epoch().index + 1 };
    let (next, verdict) = apply(state, epoch, entry);
    verdict.unwrap();
    next
}

/// So many calls for files are made between two pauses at most, however many wait.
const CALLS_A_PASS: u64 = (files::FAILURES_MAX + files::CONCURRENT_UPLOADS_MAX) as u64;

/// An hour in which the bucket is out of reach: afterwards nothing is missing, meanwhile it is asked now and then, what is kept
/// is what was written, and the node says that it is behind.
#[tokio::test(start_paused = true)]
async fn an_hour_without_the_bucket_costs_no_gap_and_few_calls() {
    let (before, after) = (5 * MINUTE, 5 * MINUTE);
    let mut alone = Alone::start(64 << 20, before + HOUR + after).await;
    alone.run();
    alone.live(before).await;
    assert!(alone.archive.standing().troubles.is_empty());
    alone.bucket.take_calls();

    alone.is_out.store(true, Ordering::Relaxed);
    alone.live(HOUR).await;
    // Each loop pauses for half of the longest pause at least, but for the first few times.
    let passes = HOUR.as_secs() / (PAUSE_MAX.as_secs() / 2) + 10;
    let calls = alone.bucket.take_calls();
    let of_log = calls.iter().filter(|(_, key)| key.contains("/log/")).count() as u64;
    assert!(of_log <= passes, "{of_log} calls for the log");
    assert!(calls.len() as u64 <= passes * (1 + CALLS_A_PASS), "{} calls", calls.len());
    let standing = alone.archive.standing();
    assert!(standing.is_behind() && standing.rpo >= HOUR, "{standing:?}");
    assert_eq!((standing.troubles.len(), standing.gaps), (2, 0));
    assert!((59..=60).contains(&standing.files_waiting), "a file a minute: {standing:?}");
    let status = alone.store.status();
    let written = HOUR.as_secs() * (VALUE_BYTES as u64 + 200);
    let kept = status.log_unarchived_bytes;
    assert!(kept >= HOUR.as_secs() * VALUE_BYTES as u64 && kept <= written + 2 * SEGMENT_BYTES, "{kept}");

    alone.is_out.store(false, Ordering::Relaxed);
    alone.live(after).await;
    let standing = alone.archive.standing();
    assert!(!standing.is_behind() && standing.troubles.is_empty() && standing.gaps == 0, "{standing:?}");
    assert_eq!(standing.files_waiting, 0);
    assert!(alone.store.status().log_unarchived_bytes < 4 * SEGMENT_BYTES);
    let (sequences, gaps) = alone.chain().await;
    assert!(gaps.is_empty(), "{gaps:?}");
    assert!(sequences.len() as u64 > alone.written - 2 * MINUTE.as_secs());
    let last = sequences.len() as u64;
    assert!(sequences.into_iter().eq(1..=last));
    alone.check_files().await;
}

/// More log than may be kept comes while the bucket is out of reach: the oldest goes, the disk does not fill, the node says that
/// there is a gap, once, and the archive goes on behind it.
#[tokio::test(start_paused = true)]
async fn more_log_than_may_be_kept_is_a_gap_that_is_told() {
    const KEPT_BYTES: u64 = 8 * SEGMENT_BYTES;
    let (before, after) = (5 * MINUTE, 5 * MINUTE);
    let mut alone = Alone::start(KEPT_BYTES, before + HOUR + after).await;
    alone.run();
    alone.live(before).await;
    alone.is_out.store(true, Ordering::Relaxed);
    alone.live(HOUR).await;
    // Besides what is kept there is what no file has yet, of a minute.
    let unflushed = 60 * (VALUE_BYTES as u64 + 200);
    let bytes = alone.store.status().log_bytes;
    assert!(bytes <= KEPT_BYTES + unflushed + 2 * SEGMENT_BYTES, "{bytes}");
    let standing = alone.archive.standing();
    assert!(standing.is_behind() && standing.gaps == 1, "{standing:?}");
    alone.is_out.store(false, Ordering::Relaxed);
    alone.live(after).await;
    let (sequences, gaps) = alone.chain().await;
    assert_eq!((gaps.len(), alone.archive.standing().gaps), (1, 1));
    let missing: Vec<u64> = sequences.windows(2).map(|pair| pair[1] - pair[0] - 1).filter(|gap| *gap > 0).collect();
    assert_eq!(missing.len(), 1, "{missing:?}");
    for (cut, is_open) in [(Stamp(alone.began_us), true), (Stamp(clock::stamp_us()), false)] {
        let (backup, name, tag, scope) = (Uuid::nil(), String::new(), String::new(), Scope::All);
        let entry = IndexEntry { backup, name, tag, scope, began_at: cut, cut, bytes: 0, objects: 0, absent: 0 };
        alone.archive.observe_index(&Index { cluster: Uuid::nil(), entries: vec![entry] });
        assert_eq!(alone.archive.has_open_gap(), is_open, "only a later backup ends the warning");
    }
    alone.check_files().await;
}

#[tokio::test(start_paused = true)]
async fn sstables_are_uploaded_one_at_a_time_while_the_log_has_a_backlog() {
    let mut alone = Alone::start(1 << 30, MINUTE).await;
    for _ in 0..2 * files::CONCURRENT_UPLOADS_MAX {
        alone.write();
        alone.flush();
    }
    for (backlog_bytes, expected) in [(1 << 30, 1), (0, files::CONCURRENT_UPLOADS_MAX)] {
        let stalls = |_: Call, key: &str| (!key.contains("/writer/")).then_some(Fault::Stalls);
        let bucket = Arc::new(Faulty::new(Arc::new(Memory::default()), stalls));
        let archive = Arc::new(open(&bucket, alone.archive.identity).await);
        archive.set_log_backlog(backlog_bytes);
        let mut known = Default::default();
        let uploads = files::upload_missing(&archive, &alone.store, &mut known, files::Presence::Unlikely);
        tokio::time::timeout(MINUTE, uploads).await.unwrap_err();
        assert_eq!(bucket.take_calls().len(), expected);
    }
}

/// B089 (Scylla): what a compaction made was uploaded as if it were new data, and incremental backups grew without bound. Here
/// what it makes is uploaded once, as that is what a backup lists from then on; without a compaction nothing is, and what is
/// uploaded altogether is what was written to the disk altogether.
#[tokio::test(start_paused = true)]
async fn b089_what_a_compaction_makes_is_uploaded_once_and_nothing_else_again() {
    let mut alone = Alone::start(64 << 20, HOUR).await;
    for _ in 0..4 {
        (0..20).for_each(|_| alone.write());
        alone.flush();
        alone.upload().await;
    }
    let mut made = alone.store.live_files().iter().map(|(file, _)| file.bytes).sum::<u64>();
    assert_eq!(alone.uploaded_bytes(), made);
    alone.upload().await;
    assert_eq!(alone.uploaded_bytes(), made, "nothing is new");
    let inputs = alone.store.live_files();
    alone.store.merger().compact_table(TABLE, 0, &Unpaced).unwrap();
    let outputs = alone.store.live_files();
    assert!(outputs.iter().all(|(output, _)| inputs.iter().all(|(input, _)| input.id != output.id)));
    made += outputs.iter().map(|(file, _)| file.bytes).sum::<u64>();
    for _ in 0..3 {
        alone.upload().await;
        assert_eq!(alone.uploaded_bytes(), made);
    }
    alone.check_files().await;
}

/// The part of a backup and the loop over files each sent what a flush had just made: a tenth more came to the bucket than lay in it.
#[tokio::test(start_paused = true)]
async fn a_file_that_two_want_at_once_is_sent_once() {
    let mut alone = Alone::start(64 << 20, HOUR).await;
    alone.write();
    alone.flush();
    alone.bucket.take_calls();
    tokio::join!(alone.upload(), alone.upload());
    let calls = alone.bucket.take_calls();
    assert_eq!(calls.iter().filter(|(call, _)| *call == Call::Create).count(), 1, "{calls:?}");
    alone.check_files().await;
}

#[tokio::test(start_paused = true)]
async fn a_part_reads_no_list_of_log_chunks_and_keeps_only_the_marks_of_its_files() {
    let mut alone = Alone::start(64 << 20, HOUR).await;
    alone.write();
    alone.flush();
    let (own, other) = (alone.store.live_files().remove(0).0, [7; 32]);
    let id = |partition, run| ListId { partition, sequence: 0, run }.uuid();
    let lists = [
        (Uuid::from_u128(5), vec![layout::file(&own.hash, None), layout::file(&other, None)]),
        (id(Partition::Files(own.hash[0] >> 4), 6), vec![layout::file(&own.hash, Some(5))]),
        (id(Partition::Log(NODE), 7), vec![layout::chunk(NODE, 1)]),
    ];
    for (prune, keys) in lists {
        let (cluster, keys) = (alone.archive.identity.cluster, keys.into_iter().collect());
        let list = DeletionList { cluster, prune, published_at: Stamp(1), keys };
        alone.archive.bucket.create(&list.key(), list.encode()).await.unwrap();
    }
    alone.bucket.take_calls();
    let marked = alone.archive.marked_keys(std::slice::from_ref(&own)).await.unwrap();
    assert_eq!((marked.suffix(&own.hash), marked.suffix(&other)), (Some(6), None));
    assert_eq!(alone.bucket.take_calls().len(), 2 + 2, "the listings of lists and of damage, and two lists");
}

/// B056 (SlateDB): a new writer took a place that the old one had written and let go, and both took the log for theirs.
/// Here the old writer stops at the new one's first chunk, and the new one leaves a gap after the old one's last.
#[tokio::test(start_paused = true)]
async fn b056_of_two_writers_of_one_log_only_the_later_goes_on() {
    let mut alone = Alone::start(64 << 20, HOUR).await;
    let (old, store) = (alone.archive.clone(), alone.store.clone());
    let ship = async |writer: &Archive| writer.ship(&store, writer.end().unwrap()).await;
    old.resume(&store).await.unwrap();
    alone.write();
    ship(&old).await.unwrap();

    let new = open(&alone.bucket, old.identity).await;
    new.resume(&store).await.unwrap();
    ship(&new).await.unwrap();
    let error = ship(&old).await.unwrap_err();
    assert!(matches!(error, StepError::Displaced(_)), "{error}");
    assert!(old.end().is_none());

    alone.bucket.take_calls();
    assert!(old.bucket.create("intent/x", Bytes::new()).await.is_err());
    assert!(old.bulk.store().delete(&layout::chunk(NODE, 1)).await.is_err());
    assert!(alone.bucket.take_calls().is_empty());

    // A writer of an earlier release reads no claim.
    let mut foreign = new.chunk_head(NODE, 2).await.unwrap().unwrap();
    foreign.number = 3;
    let foreign = LogChunk::new(foreign, &[], old.identity.vnode_bits);
    new.bucket.create(&foreign.head.key(), foreign.encode()).await.unwrap();
    alone.write();
    while ship(&new).await.unwrap() {}
    assert_eq!(alone.chain().await, (vec![1, 1, 2], vec![4]));
    assert!(new.has_open_gap() && new.writer.contest().is_some_and(|alarm| alarm.contains("log chunk 3")));
}

/// A restore that began long before a backup and ended long before its cut was told by no piece behind the part: the backup had half of
/// its table and passed for whole.
#[tokio::test(start_paused = true)]
async fn a_restore_that_was_under_way_when_a_part_was_made_is_told_behind_it() {
    let mut alone = Alone::start(64 << 20, HOUR).await;
    alone.archive.resume(&alone.store).await.unwrap();
    let restore = Uuid::from_u128(0xe5);
    let begun = RestoreBegun { restore, plan: Bytes::new(), keyspaces: vec![], types: vec![], tables: vec![] };
    let before = cluster();
    let during = applied(&before, &Entry::from(begun));
    let after = applied(&during, &Entry::Restored(restore));
    for writes in [0, 5] {
        (0..writes).for_each(|_| alone.write());
        let ship = async |chunks| {
            for _ in 0..chunks {
                alone.archive.ship(&alone.store, alone.archive.end().unwrap()).await.unwrap();
            }
        };
        alone.archive.learned(&before, Stamp(1)).unwrap();
        alone.archive.learned(&during, Stamp(2)).unwrap();
        ship(3).await;
        let (end, made_at) = (alone.archive.end().unwrap(), Stamp(clock::wall_us()));
        // The part is uploaded for long.
        ship(2).await;
        alone.archive.learned(&after, Stamp(3)).unwrap();
        ship(3).await;
        let first = alone.archive.first_chunk_after(alone.archive.end().unwrap(), end.to, made_at).await.unwrap();
        assert_eq!(first, end.number + 1);
        let mut reported = Vec::new();
        while let Some(head) = alone.archive.chunk_head(NODE, first + reported.len() as u64).await.unwrap() {
            reported.push(head.states.iter().map(|state| state.applied_at.0).collect::<Vec<_>>());
        }
        assert_eq!(reported, [vec![2], vec![2], vec![2, 3], vec![], vec![]]);
    }
}

/// Whatever came to be of the cluster while the bucket was out of reach went there in one piece, however much it was.
#[tokio::test(start_paused = true)]
async fn many_states_are_told_by_many_pieces_and_none_is_closed_before_its_state_is_told() {
    let alone = Alone::start(64 << 20, HOUR).await;
    alone.archive.resume(&alone.store).await.unwrap();
    alone.store.close_through(Stamp(1_000));
    let mut state = cluster();
    for at in 1..=10 {
        let (restore, plan) = (Uuid::from_u128(at as u128), Bytes::from(vec![7; 500 << 10]));
        let begun = RestoreBegun { restore, plan, keyspaces: vec![], types: vec![], tables: vec![] };
        state = applied(&state, &Entry::from(begun));
        alone.archive.learned(&state, Stamp(10 * at)).unwrap();
    }
    while alone.archive.ship(&alone.store, alone.archive.end().unwrap()).await.unwrap() {}
    let mut reported = Vec::new();
    let mut number = 1;
    while let Some(head) = alone.archive.chunk_head(NODE, number).await.unwrap() {
        let bytes: usize = head.states.iter().map(|state| state.state.len()).sum();
        assert!(head.states.len() <= 2 || bytes <= 4 << 20, "{bytes} bytes of states");
        reported.extend(head.states.iter().map(|state| state.applied_at.0));
        let next = reported.last().map_or(0, |last| last + 10);
        assert!(
            head.reported.0 == if next > 100 { 1_000 } else { next },
            "piece {number} is closed through {:?}",
            head.reported
        );
        number += 1;
    }
    assert!(number > 4, "{number}");
    reported.dedup();
    assert_eq!(reported, (1..=10).map(|at| 10 * at).collect::<Vec<_>>());
}

/// A state, and the next one.
fn changes() -> [ClusterState; 2] {
    let before = cluster();
    let drop = DropTable { keyspace: "ks".into(), name: "t".into(), if_exists: false };
    let after = applied(&before, &Entry::DropTable(drop));
    [before, after]
}

/// What is on disk of states that no piece has told.
fn unreported(vfs: &MemoryVfs) -> Vec<String> {
    vfs.list(Path::new("/node/untold")).unwrap()
}

/// All nodes were restarted before the next piece was due: a state that had been in force for a while was told as of
/// the restart, and a restore to the time between went by the one before.
#[tokio::test(start_paused = true)]
async fn a_state_that_no_piece_has_told_is_told_after_a_restart_as_of_its_time() {
    let alone = Alone::start(64 << 20, HOUR).await;
    let (vfs, identity) = (MemoryVfs::new(), alone.archive.identity);
    let [before, after] = changes();
    let archive = open_on(&vfs, &alone.bucket, identity).await;
    archive.resume(&alone.store).await.unwrap();
    archive.learned(&before, Stamp(10)).unwrap();
    archive.ship(&alone.store, archive.end().unwrap()).await.unwrap();
    assert!(unreported(&vfs).is_empty(), "the bucket knows it");
    archive.learned(&after, Stamp(20)).unwrap();
    drop(archive);
    vfs.crash(7);
    // It stops again before it has told anything.
    for run in [900, 1_000] {
        let archive = open_on(&vfs, &alone.bucket, identity).await;
        archive.learned(&after, Stamp(run)).unwrap();
        assert_eq!(unreported(&vfs).len(), 1);
    }
    let archive = open_on(&vfs, &alone.bucket, identity).await;
    archive.resume(&alone.store).await.unwrap();
    archive.ship(&alone.store, archive.end().unwrap()).await.unwrap();
    let head = archive.chunk_head(NODE, 2).await.unwrap().unwrap();
    let reported: Vec<_> = head.states.into_iter().map(|known| (known.applied_at.0, known.state)).collect();
    assert_eq!(reported, [(20, Bytes::from(after.encode()))]);
    assert!(unreported(&vfs).is_empty());
}

/// A state that cannot be written is not learned, so that nothing goes by it; one that does not read is left out, the
/// others stay.
#[test]
fn a_state_is_learned_once_it_is_on_disk_and_damage_costs_that_one_alone() {
    let identity = Identity { cluster: cluster().cluster(), node: NODE, vnode_bits: VnodeBits::new(2).unwrap() };
    let open = |vfs: &MemoryVfs| States::open(Arc::new(vfs.clone()), Path::new("/node"), identity).unwrap();
    let times = |states: &States| states.pending.next().0.iter().map(|known| known.applied_at.0).collect::<Vec<_>>();
    let [before, after] = changes();
    let vfs = MemoryVfs::new();
    let states = open(&vfs);
    states.learn(&before, Stamp(10)).unwrap();
    vfs.fail_next_sync(1);
    states.learn(&after, Stamp(20)).unwrap_err();
    assert_eq!(times(&states), [10]);
    states.learn(&after, Stamp(30)).unwrap();
    assert_eq!(times(&open(&vfs)), [10, 30]);
    let first = Path::new("/node/untold").join(&unreported(&vfs)[0]);
    let length = vfs.open(&first).unwrap().len().unwrap();
    for at in (0..length).step_by(7) {
        let vfs = vfs.image();
        let (file, mut byte) = (vfs.open(&first).unwrap(), [0]);
        file.read_at(&mut byte, at).unwrap();
        file.write_at(&[byte[0] ^ 1], at).unwrap();
        assert_eq!(times(&open(&vfs)), [30], "byte {at}");
        assert_eq!(unreported(&vfs).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn no_backup_is_overdue_until_the_cluster_has_had_keyspaces_for_two_intervals() {
    let alone = Alone::start(64 << 20, HOUR).await;
    let mut archive = open(&alone.bucket, alone.archive.identity).await;
    archive.settings.every = Some(HOUR);
    let is_overdue = || archive.standing().newest_age_max.is_some_and(|most| archive.standing().up > most);
    let drop = trefoil_model::DropKeyspace { name: "ks".into(), if_exists: false };
    archive.learned(&applied(&cluster(), &Entry::DropKeyspace(drop)), Stamp(1)).unwrap();
    tokio::time::advance(10 * HOUR).await;
    assert!(!is_overdue());
    archive.learned(&cluster(), Stamp(2)).unwrap();
    tokio::time::advance(2 * HOUR - MINUTE).await;
    assert!(!is_overdue());
    tokio::time::advance(2 * MINUTE).await;
    assert!(is_overdue());
}
