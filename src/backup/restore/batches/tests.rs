//! Which entries a search finds, and which of their parts a restore loads.
#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use trefoil_meta::metadata::{
    BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, VALUE_COLUMN, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::wire::Wire;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, Deletion, InternalTable,
    Mutation, MutationId, NodeId, PartitionKey, Row, Stamp, Table, TableId, TableOptions, Type, VnodeBits,
};
use trefoil_storage::commitlog::{Logged, Position};
use uuid::Uuid;

use super::{BatchParts, BatchSearch};
use crate::objects::formats::batch_checkpoint::{BatchCheckpoint, BatchEntry};
use crate::objects::{LogChunk, LogChunkHead};

const TABLE: TableId = TableId(Uuid::from_u128(1));
const NAME: MutationId = MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 };
const BEGAN: Stamp = Stamp(1_000_000_000_000);
const LATENESS_S: u32 = 600;

fn after_s(seconds: i64) -> Stamp {
    Stamp(BEGAN.0 + seconds * 1_000_000)
}

/// A cluster with one table, and one batch that deletes a partition of it.
struct World {
    state: ClusterState,
    batches: Table,
    entry: BatchEntry,
    part: Bytes,
}

impl World {
    fn new() -> World {
        let zone = Zone { region: "r".into(), name: "a".into() };
        let members = vec![Member { zone, peer_address: "n:1".into(), client_address: "n:2".into() }];
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(0).unwrap(), members };
        let table = CreateTable {
            keyspace: "ks".into(),
            name: "t".into(),
            columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
            options: TableOptions { lateness_s: LATENESS_S, ..TableOptions::default() },
            if_not_exists: false,
        };
        let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
        let entries = [Entry::from(keyspace), Entry::CreateTable { id: TABLE, table }];
        let first = initial_state(&bootstrap, Level::THREE).unwrap();
        let state = entries.iter().fold(first, |state, entry| apply(&state, Epoch::default(), entry).0);
        let id = TableId::internal(state.schema().table(TABLE).unwrap().keyspace, InternalTable::Batches);
        let batches = Table::clone(state.schema().table(id).unwrap());
        let (mut mutation, mut part) = (Mutation::new(TABLE, key()), Vec::new());
        mutation.deletion = Some(Deletion { timestamp: BEGAN.timestamp(), ldt_s: BEGAN.seconds() });
        encode_mutation(&mutation, &mut part);
        let part = Bytes::from(part);
        let values = [Bytes::from_static(b"id"), Bytes::copy_from_slice(&BEGAN.0.to_be_bytes())];
        let clustering = ClusteringKey::encode(&values, &batches.clustering_types()).unwrap();
        let value = Bytes::from((1_u8, vec![part.clone()]).to_wire());
        World { state, batches, entry: BatchEntry { table: id, clustering, stamp: BEGAN, value }, part }
    }

    /// A chunk that writes the entry, and perhaps deletes it.
    fn chunk(&self, deleted: Option<Stamp>, reported: Stamp) -> LogChunk {
        let versions = [Some((BEGAN, CellKind::Live(self.entry.value.clone())))].into_iter();
        let versions = versions.chain([deleted.map(|at| (at, CellKind::Tombstone { ldt_s: at.seconds() }))]).flatten();
        let logged = (1..).zip(versions).map(|(offset, (stamp, kind))| {
            let mut mutation = Mutation::new(self.batches.id, key());
            let cells = vec![(VALUE_COLUMN, Cell { timestamp: stamp.timestamp(), kind })];
            mutation.rows.push((self.entry.clustering.clone(), Row { cells, ..Row::default() }));
            let record = CheckedRecord::encode(RecordKind::Named(NAME), self.batches.keyspace, stamp, &mutation);
            Logged { end: Position { segment: 0, offset }, record }
        });
        chunk(&logged.collect::<Vec<_>>(), reported)
    }

    /// Whether the chunk ends the search, and the parts that it yields.
    fn search(&self, chunk: &LogChunk, at: Stamp) -> (bool, BatchParts) {
        let (mut search, mut parts) = (BatchSearch::new(at), BatchParts::default());
        let is_over = search.needs(&chunk.head) && search.add_chunk(chunk).unwrap();
        parts.add(search, &self.state).unwrap();
        (is_over, parts)
    }
}

fn key() -> PartitionKey {
    PartitionKey::from_bytes(Bytes::from_static(&[0, 0, 0, 7]))
}

fn chunk(records: &[Logged], reported: Stamp) -> LogChunk {
    let head = LogChunkHead {
        cluster: Uuid::nil(),
        node: NodeId(1),
        number: 1,
        from: Position::default(),
        to: Position { segment: 0, offset: 9 },
        reported,
        made_at: reported,
        records: 0,
        stamps: None,
        names: Default::default(),
        states: Vec::new(),
    };
    LogChunk::new(head, records, VnodeBits::new(0).unwrap())
}

#[test]
fn a_batch_is_completed_from_its_entry_until_its_deletion() {
    let world = World::new();
    let chunk = world.chunk(Some(after_s(2)), after_s(9));
    for (at, is_open) in [(Stamp(BEGAN.0 - 1), false), (BEGAN, true), (after_s(1), true), (after_s(2), false)] {
        let expected = Vec::from_iter(is_open.then(|| world.part.clone()));
        assert_eq!(world.search(&chunk, at).1.of_table(TABLE), expected, "{at:?}");
    }
}

#[test]
fn a_part_that_is_too_late_as_of_the_time_is_dropped_and_reported() {
    let (world, last) = (World::new(), after_s(i64::from(LATENESS_S)));
    let chunk = world.chunk(None, after_s(9_000));
    let too_late = Stamp(last.0 + 1);
    let parts = world.search(&chunk, last).1;
    assert_eq!((parts.of_table(TABLE).len(), parts.warning(TABLE, "ks.t")), (1, None));
    let parts = world.search(&chunk, too_late).1;
    assert!(parts.of_table(TABLE).is_empty() && parts.warning(TABLE, "ks.t").unwrap().contains("1 of their parts"));
    // The log of a node that died never gets the deletion.
    let parts = world.search(&world.chunk(None, after_s(1)), too_late).1;
    assert_eq!((parts.of_table(TABLE).len(), parts.warning(TABLE, "ks.t")), (0, None));
}

#[test]
fn at_level_4_a_part_is_too_late_only_as_of_the_base_backup() {
    let world = World::new();
    let state = apply(&world.state, Epoch::default(), &Entry::LevelRaised(Level::FOUR)).0;
    let chunk = world.chunk(None, after_s(9_000));
    for (cut_s, count) in [(i64::from(LATENESS_S), 1), (i64::from(LATENESS_S) + 1, 0)] {
        let mut search = BatchSearch::new(after_s(8_000)).after_cut(after_s(cut_s));
        assert!(search.needs(&chunk.head));
        search.add_chunk(&chunk).unwrap();

        let mut parts = BatchParts::default();
        parts.add(search, &state).unwrap();
        assert_eq!(parts.of_table(TABLE).len(), count);
    }
}

#[test]
fn a_checkpoint_ends_the_search_only_from_its_time_on() {
    let world = World::new();
    let checkpoint = BatchCheckpoint { valid_from: after_s(5), entries: vec![world.entry.clone()] };
    let log_chunk = chunk(&[], after_s(3)).with_checkpoint(&checkpoint);
    assert!(!world.search(&log_chunk, after_s(4)).0);
    let (is_over, parts) = world.search(&log_chunk, after_s(5));
    assert_eq!((is_over, parts.of_table(TABLE)), (true, vec![world.part.clone()]));
}

#[test]
fn the_tag_of_a_part_keeps_its_bytes_and_survives_a_new_mutation_id() {
    let world = World::new();
    let record = CheckedRecord::batch_part(NAME, world.batches.keyspace, BEGAN, &world.part).unwrap();
    assert_eq!(record.bytes()[33..36], [2, 4, 0]);
    assert!(record.named_anew(NAME, after_s(1)).is_batch_part() && record.paxos_tag().is_none());
    assert!(!CheckedRecord::around(NAME, world.batches.keyspace, BEGAN, None, &world.part).unwrap().is_batch_part());
}
