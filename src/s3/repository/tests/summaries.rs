//! Log summaries save most requests of plans and backups, and never change a result.

use trefoil_backup::archive::CutLog;
use trefoil_backup::objects::Absent;
use trefoil_backup::objects::checkpoints::{CHECKPOINT_TAG, checkpoint_id};
use trefoil_backup::objects::formats::log_summary::{LogSummary, SUMMARIES, SUMMARY_CHUNKS};
use trefoil_meta::metadata::Level;
use trefoil_model::Vnode;

use super::fleet::{CHUNKS, Fleet, backup_of, chunk, day, with_keyspace};
use super::scaling::{LATENCY, behind, direct, keys};
use super::*;

const NODES: u32 = 3;

/// The only chunk, of node 3, that records newer metadata.
const STATE_CHUNK: u64 = 307;

/// A chunk with one write.
fn written(fleet: &Fleet, node: u32, number: u64) -> LogChunk {
    let mut head = chunk(node, number);
    if (node, number) == (NODES, STATE_CHUNK) {
        let state = with_keyspace(&fleet.state, "later").encode().into();
        head.states.push(StateAt { applied_at: head.reported, state });
    }

    let name = MutationId { origin: NodeId(node), incarnation: 1, sequence: number };
    let mutation = Mutation::new(TABLE, PartitionKey::from_bytes(Bytes::from_static(b"key")));
    let record = CheckedRecord::encode(RecordKind::Named(name), fleet.keyspace(), head.reported, &mutation);
    let end = head.to;
    LogChunk::new(head, &[Logged { end, record }], fleet.state.ring().vnode_bits())
}

/// Stores chunks 1 to `last` of a log, and summaries of `each` chunks. Returns the last summary, which is not stored.
fn archive(fleet: &Fleet, node: u32, last: u64, each: usize) -> LogSummary {
    let mut open: Option<LogSummary> = None;
    for number in 1..=last {
        let chunk = written(fleet, node, number);
        let (body, object) = chunk.encode_listed();
        assert_eq!(object, Listed::of(&body));
        fleet.put(&chunk.head.key(), body);

        if let Some(full) = open.take_if(|summary| summary.chunks().len() == each) {
            fleet.put(&full.key().text(), full.encode());
        }
        match &mut open {
            Some(summary) => summary.push(&chunk.head, object),
            None => open = Some(LogSummary::of(&chunk.head, object)),
        }
    }
    open.unwrap()
}

/// One backup, and so many chunks of each node after it.
fn summarized(chunks: u64) -> (Fleet, Vec<LogSummary>) {
    let fleet = Fleet::at(Level::FIVE, NODES, 1);
    let recent = (1..=NODES).map(|node| archive(&fleet, node, chunks, SUMMARY_CHUNKS)).collect();
    (fleet, recent)
}

/// What a plan for the end of a chunk has found, or why there is none.
async fn planned(repository: &Repository, fleet: &Fleet, number: u64) -> std::result::Result<String, String> {
    let plan = repository.summarizing().moment_of(&Wanted::All, When::At(chunk(1, number).reported), None).await;
    let plan = plan.map_err(|error| error.to_string())?;

    let copies: Vec<_> = (0..32).map(|vnode| plan.copies((fleet.keyspace(), Vnode(vnode)))).collect();
    let names: Vec<_> = plan.sources.values().map(|source| &source.names).collect();
    let findings = (plan.findings.state_chunk, &plan.findings.wanted, &plan.findings.log_sizes);
    Ok(format!("{:?}", (plan.logs(), plan.state.epoch(), findings, copies, names)))
}

async fn delete_summaries(fleet: &Fleet) {
    direct(fleet).store().delete_many(&keys(fleet, SUMMARIES).await).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_plan_needs_two_requests_for_each_summary_and_finds_the_same_without_them() {
    for chunks in [520, 5_020] {
        let (fleet, _) = summarized(chunks);
        let (store, repository) = behind(&fleet, LATENCY);
        let plan = planned(&repository, &fleet, chunks).await.unwrap();
        let cost = store.take_cost();
        assert!(cost.requests <= u64::from(NODES) * (300 + 2 * chunks / SUMMARY_CHUNKS as u64), "{cost:?}");
        assert!(cost.chain <= 40, "{cost:?}");

        delete_summaries(&fleet).await;
        assert_eq!(planned(&repository, &fleet, chunks).await.unwrap(), plan);
        assert!(store.take_cost().requests > u64::from(NODES) * chunks);
    }
}

#[tokio::test]
async fn no_fault_of_a_summary_or_its_chunks_changes_a_plan() {
    type Fault = fn(&Fleet, &str);
    let faults: [(&str, Fault); 4] = [
        ("a damaged summary", |fleet, key| fleet.put(key, Bytes::from_static(b"damaged"))),
        ("the summary of other chunks", |fleet, key| {
            let chunk = written(fleet, 1, 1);
            fleet.put(key, LogSummary::of(&chunk.head, chunk.encode_listed().1).encode());
        }),
        ("a stray key", |fleet, key| fleet.put(&format!("{key}.tmp"), Bytes::new())),
        ("chunks that were written again", |fleet, _| {
            fleet.bucket.set_now_s(day(2).0 / 1_000_000);
            for node in [1, 2] {
                let mut chunk = written(fleet, node, 400);
                chunk.head.from.offset += 1;
                fleet.put(&chunk.head.key(), chunk.encode());
            }
        }),
    ];
    for (name, fault) in faults {
        let (fleet, _) = summarized(800);
        fault(&fleet, &keys(&fleet, SUMMARIES).await[1]);
        let mut found = Vec::new();
        for _ in 0..2 {
            for number in [250, 251, STATE_CHUNK - 1, 500, 800] {
                found.push(planned(&direct(&fleet), &fleet, number).await);
            }
            delete_summaries(&fleet).await;
        }
        assert_eq!(found[..5], found[5..], "{name}");
        assert_eq!(found[4].is_err(), name.contains("again"), "{name}: {:?}", found[4]);
    }
}

#[tokio::test]
async fn a_missing_chunk_is_noticed_although_a_summary_lists_it() {
    let (fleet, _) = summarized(800);
    for node in [1, 2] {
        direct(&fleet).store().delete(&layout::chunk(NodeId(node), 400)).await.unwrap();
    }
    let reason = planned(&direct(&fleet), &fleet, 800).await.unwrap_err();
    assert!(reason.contains("node n1 has a gap before chunk 400"), "{reason}");
}

#[tokio::test]
async fn the_driver_of_a_backup_downloads_only_the_chunks_that_no_summary_has() {
    for chunks in [520, 5_020] {
        let (fleet, recent) = summarized(chunks);
        let store = Arc::new(Faulty::new(fleet.bucket.clone(), |_, _| None));
        let repository = Repository::new(store.clone(), CLUSTER);
        let part = repository.parts(&repository.manifest(backup_of(0)).await.unwrap()).await.unwrap().remove(2);
        let cut = chunk(NODES, chunks - 1).reported;
        let objects: Vec<_> = (1..chunks).map(|at| Some(written(&fleet, NODES, at).encode_listed().1)).collect();

        // Returns the requests for chunks.
        let read = async |recent: Option<&LogSummary>| {
            let mut log = CutLog::after(&part);
            repository.extend_log(&mut log, cut, recent).await.unwrap();
            repository.hash_log(&mut log).await.unwrap();
            assert_eq!((log.chain(cut), &log.objects), (Ok(Chain { chunks: objects.len() }), &objects));
            assert_eq!(Vec::from_iter(log.with_states.iter().map(|head| head.number)), [STATE_CHUNK]);

            store.take_calls().iter().filter(|(call, key)| *call == Call::Get && key.contains("/log/")).count()
        };
        assert_eq!(read(Some(&recent[2])).await, 1, "the header with metadata");
        let after_a_crash = read(None).await;
        assert!((2 * 19..60).contains(&after_a_crash), "{after_a_crash}");
    }
}

#[tokio::test]
async fn a_mirror_copies_summaries_and_a_prune_deletes_those_of_deleted_chunks() {
    let fleet = Fleet::at(Level::FIVE, NODES, 3);
    (1..=NODES).for_each(|node| drop(archive(&fleet, node, 3 * CHUNKS, 20)));
    let (repository, all) = (direct(&fleet), keys(&fleet, SUMMARIES).await);

    let copy = Repository::new(Arc::new(Memory::default()), CLUSTER);
    let run = Mirror { id: Uuid::from_u128(0x111), clock: &|| day(3), progress: &|_, _| {} };
    for node in (1..=NODES).map(NodeId) {
        logs::summaries::mirror((&repository, &copy), node, |_| true).await.unwrap();
    }
    assert_eq!(copy.store().list_all(SUMMARIES).await.unwrap().len(), 0, "not before their chunks");
    let failure = repository.mirror(&copy, &run).await.unwrap_err();
    assert!(failure.place.starts_with(layout::OBJECTS), "only the fleet's SSTables are not real: {failure}");
    let copied = copy.store().list_all(SUMMARIES).await.unwrap();
    assert_eq!(Vec::from_iter(copied.into_iter().map(|listed| listed.key)), all);

    let retention = Retention { days: Some(1), ..Retention::default() };
    for (id, now) in [(1, day(3)), (2, Stamp(day(3).0 + DELETION_DELAY_US))] {
        repository.prune_counting(&prune(id, retention.clone()), &move || now).await.unwrap();
    }
    let left = keys(&fleet, &format!("{SUMMARIES}00000001/")).await;
    assert_eq!(left, all[4..7], "the first that is needed has chunk 97");
}

#[tokio::test]
async fn a_checkpoint_without_a_node_is_the_base_unless_an_older_backup_reaches_further() {
    let fleet = Fleet::at(Level::FIVE, NODES, 2);
    let repository = direct(&fleet);
    let mut checkpoint = repository.manifest(backup_of(1)).await.unwrap();
    let id = checkpoint_id(CLUSTER, 1);
    for (part, listed) in repository.parts(&checkpoint).await.unwrap().into_iter().zip(&mut checkpoint.parts) {
        let part = Part { backup: id, ..part };
        listed.object = Listed::of(&part.encode());
        fleet.put(&part.key(), part.encode());
    }
    (checkpoint.backup, checkpoint.tag) = (id, CHECKPOINT_TAG.to_owned());
    checkpoint.parts.pop();
    checkpoint.chunks.pop();
    checkpoint.absent.push(Absent { node: NodeId(3), reason: "down".to_owned() });
    fleet.put(&checkpoint.key(), checkpoint.encode());
    let entries = vec![IndexEntry::of(&repository.manifest(backup_of(0)).await.unwrap()), IndexEntry::of(&checkpoint)];
    fleet.put(layout::INDEX, Index { cluster: CLUSTER, entries }.encode());

    let base = async |when: When| {
        let moment = repository.moment_of(&Wanted::All, when, None).await.unwrap();
        (moment.manifest.backup, moment.at)
    };
    assert_eq!(base(When::Latest).await, (id, day(2)));

    // Node 3 is back, and node 1 stops.
    for (node, number) in [2, 3].into_iter().flat_map(|node| (1..=20).map(move |at| (node, 2 * CHUNKS + at))) {
        fleet.put_chunk(chunk(node, number));
    }
    let end = chunk(2, 2 * CHUNKS + 20).reported;
    assert_eq!([base(When::Latest).await, base(When::At(end)).await], [(backup_of(0), end); 2]);
    assert_eq!(base(When::At(day(2))).await, (id, day(2)));
}
