//! Objects of a backup.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_backup::objects::checkpoints::{checkpoint_id, is_checkpoint_id};
use trefoil_backup::objects::formats::batch_checkpoint::{BatchCheckpoint, BatchEntry};
use trefoil_backup::objects::formats::maintenance::{JobSettings, LastRun, PruneRecord, seal, unseal};
use trefoil_backup::objects::writer::WriterRecord;
use trefoil_backup::objects::{
    Absent, DeletionList, Hold, Index, IndexEntry, Intent, Lease, Listed, ListedChunk, ListedPart, LogChunk,
    LogChunkHead, Manifest, Part, Phase, Scope, StateAt, StoredFile,
};
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    ClusteringKey, ColumnId, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp, TableId, Token, Type,
    Vnode, VnodeBits,
};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::received::{ReceivedSet, ReceivedSets};
use trefoil_storage::snapshot::{TableInfo, TableLabel};
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use crate::kept::{golden, kept};

const CLUSTER: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00c1);
const BACKUP: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00b1);
const TABLE: TableId = TableId(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001));
const NEW_YEAR: Stamp = Stamp(1_767_225_600_000_000);

fn name(sequence: u64) -> MutationId {
    MutationId { origin: NodeId(2), incarnation: NEW_YEAR.0 as u64, sequence }
}

fn after(micros: i64) -> Stamp {
    Stamp(NEW_YEAR.0 + micros)
}

pub fn part() -> Part {
    let label = TableLabel {
        keyspace: "demo".to_owned(),
        table: "kv".to_owned(),
        version: 7,
        definition: Bytes::from_static(b"definition"),
    };
    let mut set = ReceivedSet::default();
    [1, 2, 3, 9].into_iter().for_each(|sequence| assert!(set.add(name(sequence))));
    let file = |id, suffix| {
        let meta = SstableMeta {
            id: Uuid::from_u128(id),
            table: TABLE,
            bytes: 70_000,
            hash: [0xab; 32],
            stamps: (NEW_YEAR, after(9)),
        };
        StoredFile { meta, suffix }
    };
    Part {
        cluster: CLUSTER,
        backup: BACKUP,
        node: NodeId(3),
        vnode_bits: VnodeBits::new(4).expect("few"),
        made_at: after(60_000_000),
        position: Position { segment: 12, offset: 4_711 },
        first_chunk: 40,
        highest: after(9),
        tables: vec![TableInfo { id: TABLE, keyspace: KeyspaceId(1), label, columns: vec![(ColumnId(1), Type::Text)] }],
        files: vec![file(1, None), file(2, Some(0x0102_0304))],
        received: ReceivedSets::from([((KeyspaceId(1), Vnode(5)), set)]),
        state: Bytes::from_static(b"a state"),
        sections: Default::default(),
    }
}

fn chunk() -> LogChunk {
    let records: Vec<Logged> = (1..=3)
        .map(|sequence| {
            let mutation = Mutation::new(TABLE, PartitionKey::from_bytes(Bytes::from_static(b"EWR")));
            let kind = RecordKind::Named(name(sequence));
            let record = CheckedRecord::encode(kind, KeyspaceId(1), after(sequence as i64), &mutation);
            Logged {
                end: Position { segment: 12 + sequence / 3, offset: 4_711 + sequence - 4_700 * (sequence / 3) },
                record,
            }
        })
        .collect();
    let head = LogChunkHead {
        cluster: CLUSTER,
        node: NodeId(3),
        number: 41,
        from: Position { segment: 12, offset: 4_711 },
        to: Position { segment: 13, offset: 128 },
        reported: after(5),
        made_at: after(60_000_005),
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states: vec![StateAt { applied_at: after(2), state: Bytes::from_static(b"a state") }],
    };
    LogChunk::new(head, &records, VnodeBits::new(4).expect("few"))
}

fn manifest() -> Manifest {
    let object = Listed::of(b"an object");
    Manifest {
        cluster: CLUSTER,
        backup: BACKUP,
        name: "new year".to_owned(),
        tag: "yearly".to_owned(),
        scope: Scope::Table(TABLE),
        began_at: NEW_YEAR,
        cut: after(10),
        state: Bytes::from_static(b"a state"),
        parts: vec![ListedPart { node: NodeId(3), object, files: 2, file_bytes: 140_000 }],
        chunks: vec![ListedChunk { node: NodeId(3), number: 40, object }],
        absent: vec![Absent { node: NodeId(4), reason: "it does not answer".to_owned() }],
    }
}

fn intent() -> Intent {
    Intent {
        cluster: CLUSTER,
        backup: BACKUP,
        name: "new year".to_owned(),
        tag: String::new(),
        scope: Scope::Keyspace(KeyspaceId(1)),
        began_at: NEW_YEAR,
        driver: NodeId(1),
        driven_at: after(30),
        cut: Some(after(10)),
        phase: Phase::Paused,
        reason: "asked for".to_owned(),
    }
}

#[test]
fn objects_of_a_backup_are_kept() {
    let part_kept = kept("backup-part", &[]);
    assert_eq!(Part::decode(&part().key(), &part_kept).expect("a part"), part());
    let manifest_kept = golden("backup-manifest", &manifest().encode());
    assert_eq!(Manifest::decode(&manifest().key(), &manifest_kept).expect("a manifest"), manifest());
    let all = Manifest { scope: Scope::All, parts: vec![], chunks: vec![], absent: vec![], ..manifest() };
    assert_eq!(Manifest::decode(&all.key(), &golden("backup-manifest-empty", &all.encode())).expect("one"), all);
    let index = Index { cluster: CLUSTER, entries: vec![IndexEntry::of(&manifest())] };
    assert_eq!(Index::decode(&golden("backup-index", &index.encode())).expect("an index"), index);
    let intent_kept = golden("backup-intent", &intent().encode());
    assert_eq!(Intent::decode(&intent().key(), &intent_kept).expect("an intent"), intent());
}

#[test]
fn a_part_with_token_bounds_is_kept_and_its_damage_is_detected() {
    let mut part = part();
    let key = part.key();
    let empty = part.encode();
    assert_eq!(Part::decode(&key, &empty).expect("a part"), part);
    part.sections.token_bounds.insert(Uuid::from_u128(1), (Token(-5), Token(i64::MAX)));
    let bytes = golden("v3/backup-part-2", &part.encode());
    assert_eq!(Part::decode(&key, &bytes).expect("a part"), part);
    // Released prune commands refuse this version. They would count checkpoints as backups.
    assert_eq!((empty[8], bytes[8]), (2, 2));
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(Part::decode(&key, &flipped.into()).is_err(), "byte {at}");
        assert!(Part::decode(&key, &bytes.slice(..at)).is_err(), "cut to {at} bytes");
    }
    part.sections.token_bounds.insert(Uuid::from_u128(2), (Token(1), Token(0)));
    assert!(Part::decode(&key, &part.encode()).is_err());
}

#[test]
fn the_id_of_a_checkpoint_is_kept() {
    let id = checkpoint_id(CLUSTER, 0x0190_0000_0001);
    assert_eq!(id.to_string(), "01900000-0001-8000-8000-0000000000c1");
    assert!(is_checkpoint_id(id) && !is_checkpoint_id(BACKUP));
}

#[test]
fn a_piece_of_a_log_is_kept() {
    let bytes = kept("backup-piece-2", &[]);
    let found = LogChunk::decode(&chunk().head.key(), &bytes).expect("a piece");
    assert_eq!(found.head, chunk().head);
    assert_eq!(records(&found), records(&chunk()));
}

#[test]
fn a_piece_with_zstd_is_kept_with_and_without_a_checkpoint() {
    let mutation = Mutation::new(TABLE, PartitionKey::from_bytes(Bytes::from_static(b"EWR")));
    let logged = |sequence: u64| {
        let kind = RecordKind::Named(name(sequence));
        let record = CheckedRecord::encode(kind, KeyspaceId(1), after(sequence as i64), &mutation);
        Logged { end: Position { segment: 12, offset: 4_711 + sequence }, record }
    };
    let logged: Vec<Logged> = (1..=100).map(logged).collect();
    let bits = VnodeBits::new(4).expect("few");
    let new = LogChunk::new(chunk().head, &logged, bits);

    let checkpoint = BatchCheckpoint { valid_from: after(7), entries: Vec::new() };
    for (sample, written, expected) in [
        ("v4/backup-piece-4", new.clone(), None),
        ("v4/backup-piece-4-checkpoint", new.clone().with_checkpoint(&checkpoint), Some(checkpoint)),
    ] {
        for bytes in [written.encode(), kept(sample, &written.encode())] {
            assert_eq!(bytes[8], 4);
            let found = LogChunk::decode(&new.head.key(), &bytes).expect("a piece");
            assert_eq!((&found.head, &records(&found)), (&new.head, &logged));
            assert_eq!(found.checkpoint().expect("intact"), expected);
        }
    }
}

#[test]
fn a_piece_with_a_checkpoint_of_batches_is_kept_and_its_damage_is_detected() {
    let clustering = ClusteringKey::from_bytes(Bytes::from_static(&[0x38])).expect("a key");
    let entry = BatchEntry { table: TABLE, clustering, stamp: after(1), value: Bytes::from_static(b"parts") };
    let checkpoint = BatchCheckpoint { valid_from: after(7), entries: vec![entry] };
    let key = chunk().head.key();
    let bytes = kept("v3/backup-piece-3", &[]);
    let found = LogChunk::decode(&key, &bytes).expect("a piece");
    assert_eq!((&found.head, records(&found)), (&chunk().head, records(&chunk())));
    assert_eq!(found.checkpoint().expect("intact"), Some(checkpoint));
    assert_eq!(chunk().checkpoint().expect("intact"), None);
    let read = |bytes: Bytes| LogChunk::decode(&key, &bytes).and_then(|chunk| chunk.for_each(|_| Ok(())));
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(read(flipped.into()).is_err() && read(bytes.slice(..at)).is_err(), "byte {at}");
    }
}

#[test]
fn a_piece_with_deltas_of_states_is_kept_and_its_damage_is_detected() {
    let state = |tables: i64| {
        let names: Vec<String> = (0..tables).map(|number| format!("table {number} of the keyspace")).collect();
        StateAt { applied_at: after(tables), state: format!("epoch {tables}: {}", names.join(", ")).into() }
    };
    let short = StateAt { applied_at: after(0), state: Bytes::from_static(b"a state") };
    let states = [short].into_iter().chain((200..210).map(state)).collect();
    let old =
        LogChunk::new(LogChunkHead { states, ..chunk().head }, &records(&chunk()), VnodeBits::new(4).expect("few"));
    let key = old.head.key();
    let new = old.clone().with_state_deltas().encode();
    assert!(new.len() < old.encode().len() / 20, "{} of {}", new.len(), old.encode().len());
    assert_eq!(chunk().with_state_deltas(), chunk(), "small states stay as they are");

    let checkpoint = BatchCheckpoint { valid_from: after(7), entries: Vec::new() };
    let with_checkpoint = old.clone().with_checkpoint(&checkpoint).with_state_deltas().encode();
    // The sample's records are in lz4 blocks, so only its head is written anew.
    let sample = kept("v7/backup-piece-5", &[]);
    assert_eq!(LogChunk::decode(&key, &sample).expect("a piece").encode(), sample);
    for (bytes, expected) in [(&sample, None), (&new, None), (&with_checkpoint, Some(checkpoint))] {
        assert_eq!(bytes[8], 5);
        let found = LogChunk::decode(&key, bytes).expect("a piece");
        assert!(found.head == old.head && records(&found) == records(&old));
        assert_eq!(found.checkpoint().expect("intact"), expected);
    }

    let read = |bytes: Bytes| LogChunk::decode(&key, &bytes).and_then(|chunk| chunk.for_each(|_| Ok(())));
    for at in 0..sample.len() {
        let mut flipped = sample.to_vec();
        flipped[at] ^= 1;
        assert!(read(flipped.into()).is_err() && read(sample.slice(..at)).is_err(), "byte {at}");
    }
}

/// In the first version a record did not say where it ends: no sooner than the piece does, as far as anybody knows.
#[test]
fn a_piece_of_the_first_version_is_readable() {
    let bytes = kept("backup-piece", &[]);
    let found = LogChunk::decode(&chunk().head.key(), &bytes).expect("a piece");
    assert_eq!(found.head, chunk().head);
    let expected = records(&chunk()).into_iter().map(|logged| Logged { end: found.head.to, ..logged });
    assert_eq!(records(&found), expected.collect::<Vec<_>>());
}

fn records(chunk: &LogChunk) -> Vec<Logged> {
    let mut all = Vec::new();
    let taken = chunk.for_each(|logged| {
        all.push(logged);
        Ok(())
    });
    taken.expect("whole");
    all
}

#[test]
fn what_prune_writes_is_kept() {
    let keys = BTreeSet::from([part().key(), chunk().head.key(), part().files[1].key()]);
    let deletion_list = DeletionList { cluster: CLUSTER, prune: Uuid::from_u128(7), published_at: NEW_YEAR, keys };
    let bytes = golden("backup-condemned", &deletion_list.encode());
    assert_eq!(DeletionList::decode(&deletion_list.key(), &bytes).expect("a list"), deletion_list);
    let lease = Lease { cluster: CLUSTER, holder: Uuid::from_u128(7), until: after(1) };
    assert_eq!(Lease::decode(&golden("backup-lease", &lease.encode())).expect("a lease"), lease);
    let hold = Hold { cluster: CLUSTER, restore: Uuid::from_u128(8), backup: BACKUP, until: after(2) };
    assert_eq!(Hold::decode(&hold.key(), &golden("backup-hold", &hold.encode())).expect("a hold"), hold);
}

#[test]
fn the_records_of_prune_and_mirror() {
    let mut pruned = PruneRecord::default();
    pruned.expired.push(Uuid::from_u128(1));
    pruned.without_logs.insert(Uuid::from_u128(2));
    pruned.log_starts.insert(NodeId(3), 40);
    let file = golden("v4/maintenance-pruned", seal(&pruned.encode()).as_bytes());
    assert_eq!(unseal(&file).map(PruneRecord::decode), Some(pruned));

    let run = LastRun::new(Stamp(1_767_225_600_000_000), 72, "s3://copy/trefoil".to_owned());
    let file = golden("v4/maintenance-run", seal(&run.encode()).as_bytes());
    assert_eq!(unseal(&file).and_then(LastRun::decode), Some(run));
}

#[test]
fn the_settings_of_prune_and_mirror() {
    let settings = JobSettings::new(365, 7, 14, "sse-kms", "alias/backups");
    let file = golden("v7/maintenance-settings", seal(&settings.encode()).as_bytes());
    let read = |file: &[u8]| unseal(file).and_then(JobSettings::decode);
    assert_eq!(read(&file), Some(settings));

    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert_eq!(read(&flipped), None, "flipped at {at}");
        assert_eq!(read(&file[..at]), None, "cut at {at}");
    }
}

#[test]
fn the_record_of_a_writer() {
    let writer = WriterRecord::new(NodeId(3), 0xfeed, Stamp(1_767_225_600_000_000), 5, "db-3.example:7441");
    let file = golden("v6/maintenance-writer", writer.encode().as_bytes());
    assert_eq!(WriterRecord::decode(&file), Some(writer));

    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert_eq!(WriterRecord::decode(&flipped), None, "flipped at {at}");
        assert_eq!(WriterRecord::decode(&file[..at]), None, "cut at {at}");
    }
}
