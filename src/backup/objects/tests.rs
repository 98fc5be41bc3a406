//! What is written is read back; what was changed, cut or is somebody else's is refused by name.
#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    ColumnId, CreateKeyspace, KeyspaceId, Mutation, MutationId, NodeId, PartitionKey, Stamp, TableId, Type, Vnode,
    VnodeBits,
};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::received::{ReceivedSet, ReceivedSets};
use trefoil_storage::snapshot::{TableInfo, TableLabel};
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use super::*;

mod log_starts;
mod moving;
mod outages;

const CLUSTER: Uuid = Uuid::from_u128(0x11);
const BACKUP: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001);
const BITS: u8 = 3;

fn bits() -> VnodeBits {
    VnodeBits::new(BITS).unwrap()
}

fn applied(state: &ClusterState, entry: &Entry) -> ClusterState {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    verdict.unwrap();
    next
}

/// Four vnodes and three nodes per region. A keyspace has three replicas in the region that it names, or in each.
fn cluster(level: Level, regions: &[&str], keyspaces: &[(&str, Option<&str>)]) -> ClusterState {
    let member = |region: &str, zone: &str| Member {
        zone: Zone { region: region.to_owned(), name: zone.to_owned() },
        peer_address: format!("{region}{zone}:1"),
        client_address: format!("{region}{zone}:2"),
    };
    let members = regions.iter().flat_map(|region| ["a", "b", "c"].map(|zone| member(region, zone))).collect();
    let bootstrap =
        BootstrapRecord { cluster: CLUSTER, name: "c".to_owned(), vnode_bits: VnodeBits::new(2).unwrap(), members };
    keyspaces.iter().fold(initial_state(&bootstrap, level).unwrap(), |state, (name, region)| {
        let replication = region.iter().map(|region| ((*region).to_owned(), 3)).collect();
        let keyspace = CreateKeyspace { name: (*name).to_owned(), replication, if_not_exists: false };
        applied(&state, &Entry::from(keyspace))
    })
}

fn name(sequence: u64) -> MutationId {
    MutationId { origin: NodeId(1), incarnation: 1_700, sequence }
}

fn record(sequence: u64, stamp: i64) -> CheckedRecord {
    let key = PartitionKey::from_bytes(Bytes::copy_from_slice(format!("key number {sequence}").as_bytes()));
    let mutation = Mutation::new(TableId(Uuid::from_u128(5)), key);
    CheckedRecord::encode(RecordKind::Named(name(sequence)), KeyspaceId(1), Stamp(stamp), &mutation)
}

fn logged(sequence: u64) -> Logged {
    let end = Position { segment: 1, offset: 4_096 + sequence };
    Logged { end, record: record(sequence, 100 + sequence as i64) }
}

fn head(number: u64, from: u64, to: u64, reported: i64) -> LogChunkHead {
    LogChunkHead {
        cluster: CLUSTER,
        node: NodeId(2),
        number,
        from: Position { segment: 1, offset: from },
        to: Position { segment: 1, offset: to },
        reported: Stamp(reported),
        made_at: Stamp(reported + 60),
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states: vec![StateAt { applied_at: Stamp(5), state: Bytes::from_static(b"state") }],
    }
}

fn sets(last: u64) -> ReceivedSets {
    let mut set = ReceivedSet::default();
    (1..=last).for_each(|sequence| assert!(set.add(name(sequence))));
    ReceivedSets::from([((KeyspaceId(1), Vnode(3)), set)])
}

fn part() -> Part {
    let table = TableId(Uuid::from_u128(5));
    let label = TableLabel { keyspace: "app".to_owned(), table: "t".to_owned(), version: 3, definition: Bytes::new() };
    let meta =
        SstableMeta { id: Uuid::from_u128(9), table, bytes: 1_000, hash: [0xab; 32], stamps: (Stamp(10), Stamp(20)) };
    Part {
        cluster: CLUSTER,
        backup: BACKUP,
        node: NodeId(2),
        vnode_bits: bits(),
        made_at: Stamp(30),
        position: Position { segment: 1, offset: 5_000 },
        first_chunk: 7,
        highest: Stamp(20),
        tables: vec![TableInfo { id: table, keyspace: KeyspaceId(1), label, columns: vec![(ColumnId(1), Type::Text)] }],
        files: vec![StoredFile { meta, suffix: Some(0x1234) }],
        received: sets(3),
        state: Bytes::from_static(b"state"),
        sections: Default::default(),
    }
}

fn manifest() -> Manifest {
    let object = Listed::of(b"some bytes");
    Manifest {
        cluster: CLUSTER,
        backup: BACKUP,
        name: "nightly".to_owned(),
        tag: "keep".to_owned(),
        scope: Scope::Table(TableId(Uuid::from_u128(5))),
        began_at: Stamp(1),
        cut: Stamp(40),
        state: Bytes::from_static(b"state"),
        parts: vec![ListedPart { node: NodeId(2), object, files: 1, file_bytes: 1_000 }],
        chunks: vec![ListedChunk { node: NodeId(2), number: 7, object }],
        absent: vec![Absent { node: NodeId(3), reason: "down".to_owned() }],
    }
}

fn intent() -> Intent {
    Intent {
        cluster: CLUSTER,
        backup: BACKUP,
        name: "nightly".to_owned(),
        tag: String::new(),
        scope: Scope::Keyspace(KeyspaceId(4)),
        began_at: Stamp(1),
        driver: NodeId(1),
        driven_at: Stamp(2),
        cut: None,
        phase: Phase::Paused,
        reason: "asked for".to_owned(),
    }
}

fn index() -> Index {
    let mut index = Index { cluster: CLUSTER, entries: Vec::new() };
    index.add(IndexEntry::of(&manifest()));
    index.add(IndexEntry { backup: Uuid::from_u128(8), cut: Stamp(4), ..IndexEntry::of(&manifest()) });
    index
}

fn deletion_list() -> DeletionList {
    let keys = [part().key(), layout::chunk(NodeId(2), 7), part().files[0].key()].into();
    DeletionList { cluster: CLUSTER, prune: Uuid::from_u128(3), published_at: Stamp(1), keys }
}

fn lease(until: Stamp) -> Lease {
    Lease { cluster: CLUSTER, holder: Uuid::from_u128(3), until }
}

fn hold() -> Hold {
    Hold { cluster: CLUSTER, restore: Uuid::from_u128(6), backup: BACKUP, until: Stamp(3) }
}

/// Reads an object of one kind.
type Read = fn(&str, &Bytes) -> trefoil_model::Result<()>;

/// Each kind: its key, its bytes, and its reader.
fn kinds() -> Vec<(String, Bytes, Read)> {
    let records: Vec<_> = (1..=40).map(logged).collect();
    let chunk = LogChunk::new(head(7, 4_096, 9_000, 200), &records, bits());
    vec![
        (part().key(), part().encode(), |key, bytes| Part::decode(key, bytes).map(drop)),
        (chunk.head.key(), chunk.encode(), |key, bytes| {
            LogChunk::decode(key, bytes).and_then(|chunk| chunk.for_each(|_| Ok(())))
        }),
        (manifest().key(), manifest().encode(), |key, bytes| Manifest::decode(key, bytes).map(drop)),
        (layout::INDEX.to_owned(), index().encode(), |_, bytes| Index::decode(bytes).map(drop)),
        (intent().key(), intent().encode(), |key, bytes| Intent::decode(key, bytes).map(drop)),
        (deletion_list().key(), deletion_list().encode(), |key, bytes| DeletionList::decode(key, bytes).map(drop)),
        (layout::LEASE.to_owned(), lease(Stamp(9)).encode(), |_, bytes| Lease::decode(bytes).map(drop)),
        (hold().key(), hold().encode(), |key, bytes| Hold::decode(key, bytes).map(drop)),
    ]
}

#[test]
fn what_is_written_is_read_back() {
    assert_eq!(Part::decode(&part().key(), &part().encode()).unwrap(), part());
    assert_eq!(Manifest::decode(&manifest().key(), &manifest().encode()).unwrap(), manifest());
    assert_eq!(Index::decode(&index().encode()).unwrap(), index());
    assert_eq!(Intent::decode(&intent().key(), &intent().encode()).unwrap(), intent());
    let cut = Intent { cut: Some(Stamp(77)), ..intent() };
    assert_eq!(Intent::decode(&cut.key(), &cut.encode()).unwrap(), cut);
}

#[test]
fn a_piece_tells_its_head_by_its_first_bytes_and_its_records_whole() {
    let records: Vec<_> = (1..=5_000).map(logged).collect();
    let chunk = LogChunk::new(head(7, 4_096, 9_096, 200), &records, bits());
    let key = chunk.head.key();
    let bytes = chunk.encode();
    assert_eq!((chunk.head.records, chunk.head.stamps), (5_000, Some((Stamp(101), Stamp(5_100)))));
    assert_eq!(chunk.head.names.values().map(ReceivedSet::count).sum::<u64>(), 5_000);
    let Err(needed) = LogChunkHead::read(&key, &bytes.slice(..100)).unwrap() else { panic!("100 bytes are enough?") };
    assert!((needed as usize) < bytes.len());
    assert_eq!(LogChunkHead::read(&key, &bytes.slice(..needed as usize)).unwrap().unwrap(), chunk.head);
    let read = LogChunk::decode(&key, &bytes).unwrap();
    let mut found = Vec::new();
    read.for_each(|logged| {
        found.push(logged);
        Ok(())
    })
    .unwrap();
    assert_eq!(found, records);
}

/// Places that do not ascend, or lie outside of the piece, would cut it wrongly: they are refused, not believed.
#[test]
fn a_piece_whose_records_do_not_stand_where_it_says_is_refused() {
    let refused = |ends: [u64; 2]| {
        let at = |(sequence, offset)| Logged { end: Position { segment: 1, offset }, ..logged(sequence) };
        let records: Vec<_> = (1..=2).zip(ends).map(at).collect();
        LogChunk::new(head(7, 4_096, 9_000, 200), &records, bits()).for_each(|_| Ok(())).is_err()
    };
    assert!(!refused([4_097, 9_000]));
    assert!(refused([4_096, 5_000]) && refused([5_000, 5_000]) && refused([5_000, 9_001]) && refused([5_000, 4_999]));
}

#[test]
fn every_flipped_byte_and_every_cut_is_found() {
    for (key, bytes, read) in kinds() {
        read(&key, &bytes).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 0x55;
            let error = read(&key, &flipped.into()).expect_err("a flipped byte was not found");
            assert!(error.to_string().contains(&key), "byte {at} of {key}: {error}");
            assert!(read(&key, &bytes.slice(..at)).is_err(), "{key} cut to {at} bytes");
        }
        let longer = [&bytes[..], b"x"].concat();
        assert!(read(&key, &longer.into()).is_err(), "{key} with a byte more");
    }
}

#[test]
fn an_object_under_another_key_is_refused() {
    for (key, bytes, read) in kinds().into_iter().filter(|(key, ..)| key != layout::INDEX && key != layout::LEASE) {
        let error = read(&format!("{key}0"), &bytes).unwrap_err();
        assert!(error.to_string().contains("does not match the key"), "{error}");
    }
}

#[test]
fn a_newer_version_and_another_kind_are_told() {
    let mut newer = manifest().encode().to_vec();
    newer[8] = 9;
    let error = Manifest::decode(&manifest().key(), &newer.into()).unwrap_err();
    assert!(error.to_string().contains("format version 9"), "{error}");
    let error = Part::decode(&manifest().key(), &manifest().encode()).unwrap_err();
    assert!(error.to_string().contains("unexpected object kind 3"), "{error}");
}

/// A listing by prefix took node 101 for node 10. Here every part of a key has a fixed width and an end.
#[test]
fn b079_keys_are_exact() {
    assert_eq!(layout::chunk(NodeId(10), 255), "log/0000000a/00000000000000ff");
    assert!(!layout::chunk(NodeId(0x101), 1).starts_with(&layout::log_of(NodeId(0x10))));
    assert_eq!(layout::parse_chunk("log/0000000a/00000000000000ff"), Some((NodeId(10), 255)));
    for wrong in ["log/a/ff", "log/0000000A/00000000000000ff", "log/0000000a/00000000000000ff/x", "log/../x", "obj/a/b"]
    {
        assert_eq!(layout::parse_chunk(wrong), None, "{wrong}");
    }
    let key = layout::backup(BACKUP);
    assert_eq!(layout::parse_backup(layout::BACKUPS, &key), Some(BACKUP));
    assert_eq!(layout::parse_backup(layout::BACKUPS, &key.to_uppercase()), None);
    assert_eq!(layout::file(&[0xab; 32], Some(1)), format!("obj/ab/{}-00000001", "ab".repeat(32)));
}

/// Names of keyspaces and tables stood in paths, where `..`, slashes and `snapshots` were taken for something else. Here keys are
/// numbers, and what is not exactly a key that we would make is none of ours.
#[test]
fn b091_keys_are_numbers_and_nothing_else_is_a_key() {
    let keys = [
        layout::Key::File([0xab; 32], None),
        layout::Key::File([0xab; 32], Some(1)),
        layout::Key::LogChunk(NodeId(10), 255),
        layout::Key::Part(BACKUP, NodeId(2)),
        layout::Key::Manifest(BACKUP),
        layout::Key::Intent(BACKUP),
        layout::Key::DeletionList(BACKUP),
        layout::Key::Hold(BACKUP),
        layout::Key::Index,
        layout::Key::Lease,
    ];
    for key in keys {
        let text = key.text();
        assert_eq!(layout::Key::parse(&text), Some(key), "{text}");
        assert!(text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "/-".contains(c)), "{text}");
        for wrong in
            [format!("{text}/"), format!("/{text}"), format!("{text}0"), text.to_uppercase(), format!(" {text}")]
        {
            assert_eq!(layout::Key::parse(&wrong), None, "{wrong}");
        }
    }
    let hash = "ab".repeat(32);
    let wrong =
        [format!("obj/ac/{hash}"), format!("obj/ab/{hash}-00000000"), format!("obj/ab/../{hash}"), "part/x/y".into()];
    wrong.iter().for_each(|wrong| assert_eq!(layout::Key::parse(wrong), None, "{wrong}"));
}

/// B094 (Scylla Manager): a path from outside was taken for one inside, by what it begins with. Objects name others by hashes and numbers;
/// where keys stand in one they are read as exactly the keys that we make, and what people call a backup is in no key.
#[test]
fn b094_no_object_leads_outside_of_the_cluster() {
    let hash = "ab".repeat(32);
    let wrong = [
        format!("../obj/ab/{hash}"),
        format!("/obj/ab/{hash}"),
        format!("obj/ab/../ab/{hash}"),
        format!("obj/ab/{hash}/../../x"),
        format!("obj%2Fab%2F{hash}"),
        format!("obj/ab/{hash}\0"),
        format!("obj-backup/ab/{hash}"),
        "..".to_owned(),
    ];
    for key in wrong {
        assert_eq!(layout::Key::parse(&key), None, "{key:?}");
        let list = DeletionList { keys: [key.clone()].into(), ..deletion_list() };
        let error = DeletionList::decode(&list.key(), &list.encode()).unwrap_err();
        assert!(error.to_string().contains("is not a valid key"), "{key:?}: {error}");
    }
    let (name, tag) = ("../../other".to_owned(), "/etc/passwd".to_owned());
    assert_eq!(Intent { name: name.clone(), tag: tag.clone(), ..intent() }.key(), intent().key());
    assert_eq!(Manifest { name, tag, ..manifest() }.key(), manifest().key());
}

#[test]
fn one_run_at_a_time_may_prune() {
    let (one, other) = (Uuid::from_u128(3), Uuid::from_u128(4));
    let take = |present, holder, now| Lease::taken(CLUSTER, present, holder, Stamp(now), 10);
    assert_eq!(take(None, one, 5).unwrap(), lease(Stamp(15)));
    assert_eq!(take(Some(lease(Stamp(15))), one, 8).unwrap(), lease(Stamp(18)), "renewed");
    assert!(take(Some(lease(Stamp(15))), other, 14).is_err());
    assert_eq!(take(Some(lease(Stamp(15))), other, 15).unwrap().holder, other);
}

/// A run that was held up went on where it had been, with what it had found out long before.
#[test]
fn what_has_ended_is_not_kept_for_longer() {
    let (one, other) = (Uuid::from_u128(3), Uuid::from_u128(4));
    let keep = |present, holder, now| Lease::kept(present, holder, Stamp(now), 10);
    assert_eq!(keep(Some(lease(Stamp(15))), one, 14).unwrap(), lease(Stamp(24)));
    assert!(keep(Some(lease(Stamp(15))), one, 15).is_err(), "another run may have had it meanwhile");
    assert!(keep(Some(lease(Stamp(15))), other, 14).is_err() && keep(None, one, 14).is_err());
}

#[test]
fn a_chain_goes_on_from_its_part_without_a_gap_until_it_is_closed() {
    let part = part();
    let heads = [head(7, 4_096, 6_000, 10), head(8, 6_000, 6_000, 30), head(9, 6_000, 8_000, 41)];
    assert_eq!(Chain::of(&part, &heads, Stamp(41)), Ok(Chain { chunks: 3 }));
    assert_eq!(Chain::of(&part, &heads, Stamp(30)), Ok(Chain { chunks: 2 }));
    assert_eq!(
        Chain::of(&part, &heads, Stamp(42)),
        Err(Incomplete::NotClosed { node: NodeId(2), reported: Some(Stamp(41)) })
    );
    assert_eq!(Chain::of(&part, &[], Stamp(1)), Err(Incomplete::NotClosed { node: NodeId(2), reported: None }));
    let gap = |chunk| Err(Incomplete::Gap { node: NodeId(2), chunk });
    assert_eq!(Chain::of(&part, &heads[1..], Stamp(41)), gap(7), "its first piece is missing");
    assert_eq!(Chain::of(&part, &[heads[0].clone(), heads[2].clone()], Stamp(41)), gap(8));
    let late = [head(7, 5_001, 6_000, 50)];
    assert_eq!(Chain::of(&part, &late, Stamp(41)), gap(7), "it begins behind the part");
    let torn = [head(7, 4_096, 6_000, 10), head(8, 6_100, 7_000, 50)];
    assert_eq!(Chain::of(&part, &torn, Stamp(41)), gap(8), "it begins behind the end of the one before");
}

#[test]
fn one_copy_is_read_if_it_has_all_names() {
    let set = |last| sets(last).into_values().next().unwrap();
    let equal = [(NodeId(3), set(4)), (NodeId(2), set(5)), (NodeId(1), set(5))];
    assert_eq!(covering(&equal), Covered::ByOne(NodeId(2)));
    let mut holes = set(5);
    holes = holes.difference(&set(1));
    assert_eq!(covering(&[(NodeId(1), holes), (NodeId(2), set(4))]), Covered::ByAll);
}
