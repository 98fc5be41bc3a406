//! One function per decoder of bytes that come from a disk, a peer or a client. It must return, whatever the bytes are; and
//! what a strict decoder accepts must be exactly what its encoder writes.
//!
//! What stands behind a checksum is given to its decoder under a right one: no flipped bit gets there otherwise.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use trefoil_backup::objects::{self, layout};
use trefoil_cluster::coordinator::{PlainRows, read_repair};
use trefoil_cluster::hints::HintLog;
use trefoil_meta::cql;
use trefoil_meta::metadata::{self, ClusterState, Entry, Refusal};
use trefoil_model::codec::compress::read_block;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::frame::{put_frame, read_frame};
use trefoil_model::codec::mutation::decode_mutation;
use trefoil_model::codec::position::{put_position, read_position};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::{CheckedRecord, EncodedRow, Record};
use trefoil_model::{
    Bound, ClusteringKey, Column, ColumnId, ColumnKind, Direction, Identity, NodeId, Order, Page, PageEnd,
    PartitionKey, ReadCommand, Slice, Table, TableId, Target, TokenRange, Type, Value, VnodeBits,
};
use trefoil_proto::{convert, v1};
use trefoil_storage::commitlog::{CommitLog, LogOptions, Position, SEGMENT_BYTES_MIN};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::report::Report;
use trefoil_storage::received::reported_state::Reconciled;
use trefoil_storage::snapshot;
use trefoil_storage::store::Stopped;
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;
use uuid::Uuid;

#[path = "events.rs"]
mod events;
pub use events::events;
#[path = "recovery_file.rs"]
mod recovery_file;
pub use recovery_file::recovery_file;

#[path = "index_addresses.rs"]
mod index_addresses;
pub use index_addresses::index_addresses;
#[path = "join_token.rs"]
mod join_token;
pub use join_token::join_token;
#[path = "repair_job.rs"]
mod repair_job;
pub use repair_job::repair_job;

#[path = "drill_ledger.rs"]
mod drill_ledger;
pub use drill_ledger::drill_ledger;
#[path = "kept_files.rs"]
mod kept_files;
pub use kept_files::{changed_rows, log_summary};

#[path = "change_cursor.rs"]
mod change_cursor;
pub use change_cursor::change_cursor;
#[path = "change_pull.rs"]
mod change_pull;
pub use change_pull::change_pull;

#[path = "topology.rs"]
mod topology;
pub use topology::topology;

#[path = "sstable.rs"]
pub mod sstables;
pub use sstables::{sstable, sstable_block, sstable_paged, sstable_sections};

#[path = "stream.rs"]
pub mod stream;
pub use stream::stream_message;

#[path = "cql.rs"]
pub mod language;
pub use language::{cql_frame, cql_statement, plain_json};

#[path = "requests.rs"]
mod requests;
pub use requests::{
    increment_request, paging_state, peer_read, pipe_message, read_request, request_memory, schema_request,
    write_request,
};

// It lies beside this file, whoever has this file for a module.
#[path = "server.rs"]
mod server;
pub use server::{birth, clock_ceiling, heard_clocks, metadata_log, peer_answer, restore_notes, restore_order, wanted};

/// A decoder: how it is called, the file it stands in (from the root of the repository), and the function.
pub type Decoder = (&'static str, &'static [&'static str], fn(&[u8]));

/// All of them.
#[rustfmt::skip]
pub const TARGETS: &[Decoder] = &[
    ("frame", &["src/model/codec/frame.rs"], frame),
    ("block", &["src/model/codec/compress.rs"], block),
    ("row", &["src/model/codec/row.rs", "src/model/codec/row/view.rs", "src/model/codec/row/shards.rs"], row),
    ("mutation", &["src/model/codec/mutation.rs"], mutation),
    ("record", &["src/model/codec/record.rs", "src/model/codec/skim.rs", "src/model/codec/tag.rs"], record),
    ("entry", &[
        "src/model/codec/entry.rs", "src/cluster/coordinator/read_repair.rs", "src/cluster/coordinator/plain.rs",
    ], entry),
    ("position", &["src/model/codec/position.rs"], position),
    ("log_segment", &[
        "src/storage/commitlog/segment.rs", "src/storage/commitlog/footer.rs", "src/storage/commitlog/replay.rs",
    ], log_segment),
    ("hint_segment", &["src/cluster/hints/segment.rs", "src/cluster/hints/progress.rs"], hint_segment),
    ("sstable", &["src/storage/sstable/format.rs", "src/storage/sstable/reader.rs"], sstable),
    ("sstable_sections", &[
        "src/storage/sstable/index.rs", "src/storage/sstable/bloom.rs", "src/storage/sstable/stats.rs",
        "src/storage/sstable/vnodes.rs",
    ], sstable_sections),
    ("sstable_block", &["src/storage/sstable/block.rs"], sstable_block),
    ("sstable_paged", &["src/storage/sstable/leaf.rs", "src/storage/sstable/duplicates.rs"], sstable_paged),
    ("identity", &["src/storage/store/identity.rs"], identity),
    ("manifest", &["src/storage/store/manifest/mod.rs"], manifest),
    ("manifest_edit", &["src/storage/store/manifest/change.rs"], manifest_edit),
    ("snapshot", &["src/storage/snapshot/manifest.rs", "src/storage/snapshot/directory.rs"], snapshot),
    ("backup_object", &[
        "src/backup/objects/formats/object.rs", "src/backup/objects/formats/part.rs",
        "src/backup/objects/formats/sections.rs", "src/backup/objects/formats/sharing.rs",
        "src/backup/objects/formats/log_chunk.rs", "src/backup/objects/formats/batch_checkpoint.rs",
        "src/backup/objects/formats/manifest.rs", "src/backup/objects/formats/index.rs",
        "src/backup/objects/formats/intent.rs", "src/backup/objects/formats/deletion_list.rs",
        "src/backup/objects/formats/origin.rs", "src/backup/objects/layout.rs",
        "src/backup/objects/formats/maintenance.rs", "src/backup/objects/writer.rs",
        "src/s3/repository/buckets/list.rs",
    ], backup_object),
    ("received_set", &["src/storage/received/mod.rs"], received_set),
    ("report", &["src/storage/received/report.rs", "src/storage/received/reported_state.rs"], report),
    ("metadata_entry", &[
        "src/meta/metadata/entry.rs", "src/meta/metadata/encoding/parts.rs", "src/model/codec/types.rs",
        "src/backup/restore/adapter.rs",
    ], metadata_entry),
    ("cluster_state", &[
        "src/meta/metadata/encoding/snapshot.rs", "src/meta/metadata/encoding/sections.rs",
    ], cluster_state),
    ("join_token", &["src/meta/metadata/membership/join/token.rs"], join_token),
    ("repair_job", &["src/cluster/repair/job/messages.rs", "src/cluster/repair/job/ledger.rs"], repair_job),
    ("changed_rows", &[
        "src/storage/store/changed_rows/key_file.rs", "src/storage/store/changed_rows/proofs.rs",
    ], changed_rows),
    ("drill_ledger", &["src/backup/drill/ledger.rs"], drill_ledger),
    ("log_summary", &["src/backup/objects/formats/log_summary.rs"], log_summary),
    ("change_cursor", &["src/cluster/feed/cursor.rs"], change_cursor),
    ("change_pull", &["src/cluster/feed/pull.rs", "src/model/change_log.rs"], change_pull),
    ("topology", &["src/cluster/topology/observation.rs", "src/cluster/topology/progress.rs"], topology),
    ("events", &["src/meta/events/mod.rs"], events),
    ("recovery_file", &["src/meta/metadata/membership/recovery.rs"], recovery_file),
    ("stream_message", &["src/cluster/repair/stream/message.rs", "src/storage/sstable/transfer.rs"], stream_message),
    ("serial_message", &[
        "src/cluster/requests/messages/wire.rs", "src/cluster/requests/batch/entry.rs",
        "src/cluster/requests/serial/proposal.rs", "src/cluster/requests/read/search/command.rs",
    ], serial_message),
    ("refusal", &["src/meta/metadata/refusal.rs"], refusal),
    ("clock_ceiling", &["server/src/features/clock/timekeeping/bound.rs"], clock_ceiling),
    ("heard_clocks", &["server/src/replication/heard.rs"], heard_clocks),
    ("restore_notes", &["src/backup/restore/checkpoint.rs"], restore_notes),
    ("restore_order", &["server/src/features/restore/job/task/order.rs"], restore_order),
    ("wanted", &["server/src/replication/wanted.rs"], wanted),
    ("metadata_log", &[
        "server/src/metadata_log/files.rs", "server/src/metadata_log/wire.rs", "server/src/metadata_log/held.rs",
        "server/src/metadata_log/propose.rs", "server/src/metadata_log/pull.rs", "server/src/metadata_log/retired.rs",
    ], metadata_log),
    ("birth", &["server/src/bootstrap/messages.rs"], birth),
    ("key", &["src/model/key.rs", "src/model/ordered.rs"], key),
    ("value", &["src/model/value.rs", "src/model/duration.rs"], value),
    ("cql_text", &["src/meta/cql/lexer.rs", "src/meta/cql/parser.rs", "src/meta/cql/table.rs"], cql_text),
    ("cql_statement", &["server/cql/src/syntax/parser.rs"], cql_statement),
    ("cql_frame", &["server/cql/src/native/framing.rs", "server/cql/src/native/request.rs"], cql_frame),
    ("paging_state", &["src/cluster/coordinator/paging.rs"], paging_state),
    ("pipe_message", &["proto/src/sequence.rs"], pipe_message),
    ("request_memory", &["server/src/api/grpc/middleware/methods.rs"], request_memory),
    ("plain_json", &["server/cql/src/json/plain.rs"], plain_json),
    ("read_request", &["proto/convert/read.rs", "proto/convert/key.rs"], read_request),
    ("write_request", &["proto/convert/mutation.rs", "proto/src/convert/value.rs"], write_request),
    ("schema_request", &["proto/src/convert/schema.rs"], schema_request),
    ("peer_read", &["proto/convert/peer.rs"], peer_read),
    ("peer_answer", &["proto/convert/replication.rs"], peer_answer),
    ("peer_batch", &["proto/src/convert/batch.rs", "proto/convert/link_frames.rs"], peer_batch),
    ("audit_message", &["src/cluster/repair/audit/wire.rs", "src/cluster/repair/audit/message.rs"], audit_message),
    ("increment_request", &["proto/convert/counter.rs"], increment_request),
    ("index_addresses", &["src/storage/index/addresses.rs"], index_addresses),
];

/// Far more than any of these decodes to.
const BLOCK_BYTES_MAX: usize = 1 << 20;

pub fn audit_message(data: &[u8]) {
    for is_reply in [false, true] {
        if let Ok(again) = trefoil_cluster::repair::audit::reencode(bytes(data), is_reply) {
            assert_eq!(again, data);
        }
    }
}

pub fn serial_message(data: &[u8]) {
    for again in trefoil_cluster::requests::reencode(&bytes(data)) {
        assert!(
            trefoil_cluster::requests::reencode(&again).contains(&again),
            "its encoding does not decode to the same"
        );
    }
}

pub fn peer_batch(data: &[u8]) {
    use trefoil_convert::link_frames::{Frame, take_frame};
    let mut framed = bytes::BytesMut::from(data);
    while let Ok(Frame::Message(message)) = take_frame(&mut framed, 1 << 10) {
        assert!(message.len() <= 1 << 10 && data[..data.len() - framed.len()].ends_with(&message));
    }
    let as_block = v1::PeerMessage { compressed: bytes(data), ..Default::default() };
    for message in v1::PeerMessage::decode(data).into_iter().chain([as_block]) {
        if let Ok(content) = convert::batch::decompress(message) {
            let again = convert::batch::decompress(convert::batch::compress(content.clone())).unwrap();
            assert_eq!(again.encode_to_vec(), content.encode_to_vec());
        }
    }
}

/// The bytes of a kept sample.
pub fn sample(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
    let digit = |byte: u8| (byte as char).to_digit(16).unwrap_or(0) as u8;
    digits.chunks(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
}

static MANIFEST: LazyLock<Vec<u8>> = LazyLock::new(|| sample(include_str!("../golden/data/v1/manifest.hex")));
static SNAPSHOT: LazyLock<Vec<u8>> = LazyLock::new(|| sample(include_str!("../golden/data/v1/snapshot.hex")));
static LOG_CHUNK: LazyLock<Vec<u8>> = LazyLock::new(|| sample(include_str!("../golden/data/v1/backup-piece.hex")));
static IDENTITY: LazyLock<Vec<u8>> = LazyLock::new(|| sample(include_str!("../golden/data/v1/identity.hex")));

/// The tables of the kept cluster state.
static TABLES: LazyLock<Vec<Arc<Table>>> = LazyLock::new(|| {
    let state = Bytes::from(sample(include_str!("../golden/data/v1/cluster-state.hex")));
    ClusterState::decode(state).expect("the sample is whole").schema().tables().cloned().collect()
});

/// A table of counters, one of them static.
pub static COUNTERS: LazyLock<Table> = LazyLock::new(|| {
    let column = |id, name: &str, ty, kind| Column { id: ColumnId(id), name: name.to_owned(), ty, kind };
    let columns = vec![
        column(0, "airport", Type::Text, ColumnKind::PartitionKey),
        column(1, "day", Type::Int, ColumnKind::Clustering(Order::Ascending)),
        column(2, "of_all", Type::Counter, ColumnKind::Static),
        column(3, "of_row", Type::Counter, ColumnKind::Regular),
    ];
    Table { columns, ..Table::clone(&TABLES[0]) }
});

/// Every scalar, and types of each kind around them.
static TYPES: LazyLock<Vec<Type>> = LazyLock::new(|| {
    let frozen = true;
    let mut types: Vec<Type> = Type::SCALARS.into();
    for element in [Type::Int, Type::Text, Type::VarInt].map(Arc::new) {
        types.push(Type::List { element: element.clone(), frozen });
        types.push(Type::Set { element: element.clone(), frozen });
        types.push(Type::Map { key: element.clone(), value: Arc::new(Type::Blob), frozen });
        types.push(Type::Vector { element, dimension: 2 });
    }
    types.push(Type::Tuple([Type::Int, types[20].clone()].into()));
    types
});

fn bytes(data: &[u8]) -> Bytes {
    Bytes::copy_from_slice(data)
}

/// Files in memory, in directories that exist.
pub fn files(files: &[(&str, &[u8])]) -> Arc<dyn Vfs> {
    let vfs = MemoryVfs::new();
    for (path, contents) in files {
        let path = Path::new(path);
        vfs.create_dir(path.parent().expect("a directory")).expect("made");
        vfs.create(path).and_then(|file| file.write_at(contents, 0)).expect("written");
    }
    Arc::new(vfs)
}

fn framed(before: &[u8], salt: u64, payload: &[u8]) -> Vec<u8> {
    let mut file = before.to_vec();
    if !payload.is_empty() {
        put_frame(&mut file, salt, payload);
    }
    file
}

pub fn frame(data: &[u8]) {
    let salt = data.first().map_or(0, |byte| u64::from(*byte));
    let _ = read_frame(&bytes(data), salt);
}

pub fn block(data: &[u8]) {
    if let Ok(body) = read_block(bytes(data), None, BLOCK_BYTES_MAX) {
        assert!(body.len() <= BLOCK_BYTES_MAX);
    }
}

pub fn row(data: &[u8]) {
    let unchecked = EncodedRow::trusted(bytes(data));
    let _ = (unchecked.decode(), unchecked.is_visible_at(0), unchecked.newest_timestamp());
    let Ok(row) = EncodedRow::checked(bytes(data)) else { return };
    let decoded = row.decode().expect("a row that was checked");
    assert_eq!(EncodedRow::encode(&decoded).bytes(), row.bytes(), "accepted, and not as it is written");
}

pub fn mutation(data: &[u8]) {
    if let Ok(view) = trefoil_model::codec::mutation::view::MutationView::new(data) {
        let _ = (view.rows.clone().count(), view.ranges());
    }
    let _ = trefoil_model::codec::mutation::token_of(data);
    if let Ok(mutation) = decode_mutation(bytes(data)) {
        for (_, row) in &mutation.rows {
            row.decode().expect("rows were checked");
        }
    }
}

pub fn record(data: &[u8]) {
    if let Ok(record) = Record::decode(bytes(data)) {
        mutation(&record.mutation);
        let checked = CheckedRecord::check(record.bytes);
        assert_eq!(checked.is_ok(), decode_mutation(record.mutation).is_ok(), "one of the two checks less");
        if let Some(reversal) = checked.ok().and_then(|(record, _)| record.reversal()) {
            assert!(reversal.columns.named().is_sorted(), "a revert's columns do not ascend");
        }
    }
}

/// Entries as a replica answers them, and as whoever merges them takes them.
pub fn entry(data: &[u8]) {
    for trust in [Trust::Checked, Trust::Trusted] {
        let mut reader = Reader::new("entries", bytes(data));
        while reader.remaining() > 0 && read_entry(&mut reader, trust).is_ok() {}
    }
    let mut command = ReadCommand {
        table: TABLES[0].id,
        target: Target::Scan(TokenRange::ALL),
        slices: vec![Slice::all()],
        direction: Direction::Forward,
        after: None,
        now_s: 0,
        limit_rows: 10,
        limit_bytes: 1_000,
    };
    for direction in [Direction::Forward, Direction::Reverse] {
        command.direction = direction;
        let page = Page { entries: bytes(data), end: PageEnd::Complete };
        let decoded = read_repair::decode(&page, &command);
        assert!(decoded.is_ok() || PlainRows::check(&page, &command).is_none(), "an invalid page counts as plain");
    }
}

pub fn position(data: &[u8]) {
    let mut reader = Reader::new("position", bytes(data));
    if let Ok(position) = read_position(&mut reader) {
        let mut again = Vec::new();
        put_position(&mut again, &position);
        assert_eq!(again, data[..data.len() - reader.remaining()], "accepted, and not as it is written");
    }
}

pub fn log_segment(data: &[u8]) {
    let vfs = files(&[("/log/00000000000000000001.log", data)]);
    let cluster = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00c1);
    let owner = Identity { cluster, node: NodeId(2), vnode_bits: VnodeBits::DEFAULT };
    let options = LogOptions { directory: "/log".into(), segment_bytes: SEGMENT_BYTES_MIN, owner, kept_bytes_max: 0 };
    let mut each = |replayed: trefoil_storage::commitlog::Replayed| {
        record(replayed.record.bytes());
        Ok(())
    };
    let _ = CommitLog::examine(&*vfs, Path::new("/log"), owner, Position::default(), &mut each);
    let _ = CommitLog::open(vfs, options, Position::default(), &mut each);
}

/// The same bytes as a file of hints and as the file that says what is acknowledged of them.
pub fn hint_segment(data: &[u8]) {
    let vfs = files(&[("/hints/3/00000000000000000001.hints", data), ("/hints/3/acknowledged", data)]);
    let cluster = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00c1);
    let options = trefoil_cluster::hints::LogOptions {
        directory: "/hints/3".into(),
        owner: Identity { cluster, node: NodeId(2), vnode_bits: VnodeBits::DEFAULT },
        target: NodeId(3),
        segment_bytes: 1 << 20,
        bytes_max: 1 << 30,
        window_us: i64::MAX,
    };
    let Ok(mut log) = HintLog::open(vfs, options) else { return };
    let _ = log.oldest_us();
    let mut from = log.acknowledged();
    while let Ok(loaded) = log.load(from, 100) {
        loaded.hints.iter().for_each(|stored| record(&stored.hint.record));
        if loaded.next == from {
            break;
        }
        from = loaded.next;
    }
    let _ = log.acknowledge(from);
}

fn check_directory(identity: &[u8], manifest: &[u8]) {
    let vfs = files(&[("/node/IDENTITY", identity), ("/node/MANIFEST", manifest)]);
    let stopped = Stopped::open(vfs, Path::new("/node")).expect("it is a directory of a store");
    let _ = stopped.files();
    let _ = stopped.check();
}

/// As it is, and as what stands in its frame.
pub fn identity(data: &[u8]) {
    check_directory(data, &MANIFEST);
    check_directory(&framed(&IDENTITY[..12], 0, data), &MANIFEST);
}

pub fn manifest(data: &[u8]) {
    check_directory(&IDENTITY, data);
}

/// Changes, as the first edit of a manifest and as one that follows.
pub fn manifest_edit(data: &[u8]) {
    check_directory(&IDENTITY, &framed(&MANIFEST[..12], 12, data));
    check_directory(&IDENTITY, &framed(&MANIFEST, MANIFEST.len() as u64, data));
}

pub fn snapshot(data: &[u8]) {
    for file in [data, &framed(&SNAPSHOT[..12], 0, data)] {
        let vfs = files(&[("/snapshot/SNAPSHOT", file)]);
        let _ = snapshot::read(&*vfs, Path::new("/snapshot"));
    }
}

/// Bytes of a bucket as every kind of object, as the head of one under a right hash, and as the records of a piece.
pub fn backup_object(data: &[u8]) {
    let heads = (1..=8).map(|kind| sealed(1, kind, data, None)).chain([sealed(2, 8, data, None)]);
    let chunk_head = &LOG_CHUNK[37..37 + usize::from(LOG_CHUNK[29])];
    let bodies = [1, 3, 4].map(|version| sealed(version, 2, chunk_head, Some(data)));
    for object in heads.chain([bytes(data), sealed(2, 1, data, None), sealed(5, 2, data, None)]).chain(bodies) {
        read_backup_object(&object);
    }
    let _ = std::str::from_utf8(data).map(layout::Key::parse);

    kept_files::maintenance_records(data);
}

fn read_backup_object(object: &Bytes) {
    let backup = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_00b1);
    let chunk = layout::chunk(NodeId(3), 41);
    let _ = objects::Part::decode(&layout::part(backup, NodeId(3)), object);
    let _ = objects::LogChunkHead::read(&chunk, object);
    if let Ok(chunk) = objects::LogChunk::decode(&chunk, object) {
        let _ = chunk.for_each(|logged| logged.record.mutation()?.check().map(drop));
        let _ = chunk.checkpoint();
    }
    let _ = objects::Manifest::decode(&layout::backup(backup), object);
    if let Ok(index) = objects::Index::decode(object) {
        assert_eq!(index.encode(), object);
    }
    let _ = objects::Intent::decode(&layout::intent(backup), object);
    let _ = objects::DeletionList::decode(&layout::deletion_list(Uuid::from_u128(7)), object);
    let _ = objects::Lease::decode(object);
    let _ = objects::Hold::decode(&layout::hold(Uuid::from_u128(8)), object);
    let _ = objects::formats::origin::HoldObject::decode(&layout::hold(Uuid::from_u128(8)), object);
}

/// An object of a backup, with hashes that fit.
fn sealed(version: u8, kind: u8, head: &[u8], body: Option<&[u8]>) -> Bytes {
    let mut out =
        [&b"TRFLBKP1"[..], &[version, 0, 0, 0, kind][..], &[7; 16][..], &(head.len() as u64).to_le_bytes()[..], head]
            .concat();
    out.extend(Sha256::digest(&out));
    if let Some(body) = body {
        out.extend(body);
        out.extend(Sha256::digest(&out));
    }
    out.into()
}

pub fn received_set(data: &[u8]) {
    let mut reader = Reader::new("received set", bytes(data));
    if let Ok(set) = ReceivedSet::decode(&mut reader) {
        let mut again = Vec::new();
        set.encode(&mut again);
        assert_eq!(again, data[..data.len() - reader.remaining()], "accepted, and not as it is written");
    }
}

pub fn report(data: &[u8]) {
    if let Ok(report) = Report::decode(bytes(data)) {
        assert_eq!(report.encode(), data, "accepted, and not as it is written");
    }
    let mut reader = Reader::new("reconciled", bytes(data));
    if let Ok(reconciled) = Reconciled::decode(&mut reader) {
        let mut again = Vec::new();
        reconciled.encode(&mut again);
        assert_eq!(again, data[..data.len() - reader.remaining()], "accepted, and not as it is written");
    }
}

pub fn metadata_entry(data: &[u8]) {
    // A part of the plans in entries.
    let _ = trefoil_backup::restore::adapter::Adaptation::decode_all(&bytes(data));
    if let Ok(entry) = Entry::decode(bytes(data)) {
        assert_eq!(entry.encode(), data, "accepted, and not as it is written");
    }
}

pub fn cluster_state(data: &[u8]) {
    if let Ok(state) = ClusterState::decode(bytes(data)) {
        state.check().expect("the invariants of a state that was read");
        assert_eq!(state.encode(), data, "accepted, and not as it is written");
    }
    let _ = metadata::decode_table(bytes(data));
}

pub fn refusal(data: &[u8]) {
    let _ = Refusal::decode(bytes(data));
}

pub fn key(data: &[u8]) {
    for table in &*TABLES {
        let partition = PartitionKey::from_bytes(bytes(data));
        if let Ok(components) = partition.decode(table.partition_types()) {
            let _ = PartitionKey::encode(&components, table.partition_types());
        }
        if let Ok(key) = ClusteringKey::from_bytes(bytes(data))
            && let Ok(components) = key.decode(&table.clustering_types())
            && let Ok(again) = ClusteringKey::encode(&components, &table.clustering_types())
        {
            assert_eq!(again, key, "accepted, and not as it is written");
        }
    }
    let decimals = [(Type::Decimal, Order::Ascending), (Type::Decimal, Order::Descending)];
    for types in [&decimals[..1], &decimals[1..], &decimals[..]] {
        if let Ok(key) = ClusteringKey::from_bytes(bytes(data))
            && let Ok(components) = key.decode(types)
        {
            assert_eq!(ClusteringKey::encode(&components, types).expect("decimals that were in a key"), key);
        }
    }
    if let Ok(bound) = Bound::from_bytes(bytes(data)) {
        assert_eq!(bound.bytes(), data);
    }
}

pub fn value(data: &[u8]) {
    for ty in &*TYPES {
        if let Ok(Some(value)) = Value::decode(ty, &bytes(data)) {
            let _ = value.encode(ty).expect("a value is of the type it was read as");
        }
    }
}

pub fn cql_text(data: &[u8]) {
    static CLUSTER: LazyLock<ClusterState> = LazyLock::new(|| {
        let zone = trefoil_meta::ring::Zone { region: "local".into(), name: "a".into() };
        let members = vec![metadata::Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }];
        let vnode_bits = VnodeBits::new(2).expect("few");
        let birth = metadata::BootstrapRecord { cluster: Uuid::nil(), name: "fuzz".into(), vnode_bits, members };
        metadata::initial_state(&birth, metadata::Level::NEWEST).expect("a cluster")
    });
    let text = String::from_utf8_lossy(data);
    let _ = cql::parse(&text);
    let script = cql::Script::parse(&text, &cql::Settings::default());
    let mut ids = (1..).map(|id| TableId(Uuid::from_u128(id)));
    let new_id = || ids.next().expect("endless");
    let run = trefoil_cluster::ddl::dry_run(&script, &CLUSTER, &Default::default(), new_id, |_, _| Ok(()));
    assert!(run.problems.iter().all(|problem| !problem.message.contains(char::is_control)));
    assert_eq!(ClusterState::decode(run.state.encode().into()).expect("a valid state"), run.state);
}
