//! What a record is held against, and names as they are asked for.
#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::FutureExt;
use tokio::sync::mpsc;
use trefoil_cluster::coordinator::FailureReason;
use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{CreateKeyspace, DropKeyspace, KeyspaceId, Mutation, MutationId, PartitionKey, TableId, Vnode};
use trefoil_storage::received::report::{ReportNumber, SliceReport};
use trefoil_storage::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};
use trefoil_storage::received::{ReceivedSet, ReceivedSets};
use trefoil_storage::vfs::memory::MemoryVfs;

use super::*;
use crate::replica::empty_store::{identity, store};
use crate::replica::{Completion, Outcome, WriteJob};

const KEYSPACE: KeyspaceId = KeyspaceId(3);
const OTHER: NodeId = NodeId(2);

fn replication(store: &Arc<Store>, closed: i64) -> Replication {
    let heard = HeardClocks::open(Arc::new(MemoryVfs::new()), std::path::Path::new("/node")).unwrap();
    Replication::new(identity(), 1, Stamp(closed), store.clone(), Arc::new(heard), ReplicationSettings::default())
}

fn name(sequence: u64) -> MutationId {
    MutationId { origin: OTHER, incarnation: 7, sequence }
}

/// A record of a table that is not there: it is received without effect.
fn record(kind: RecordKind, stamp: i64) -> CheckedRecord {
    let mutation = Mutation::new(TableId(uuid::Uuid::from_u128(9)), PartitionKey::from_bytes(vec![0, 1].into()));
    CheckedRecord::encode(kind, KEYSPACE, Stamp(stamp), &mutation)
}

fn named(sequence: u64, stamp: i64) -> CheckedRecord {
    record(RecordKind::Named(name(sequence)), stamp)
}

fn slice() -> Slice {
    (KEYSPACE, identity().vnode_bits.vnode(named(1, 1).token()))
}

/// Another replica tells that it has these.
fn tell(replication: &Replication, number: u64, sequences: impl IntoIterator<Item = u64>) {
    replication.exchange.lock().place(slice(), 1, &[NodeId(1), OTHER], clock::now());
    replication.take_in(OTHER, report(number, sequences));
}

fn report(number: u64, sequences: impl IntoIterator<Item = u64>) -> Bytes {
    let mut set = ReceivedSet::default();
    for sequence in sequences {
        set.add(name(sequence));
    }
    let reported = Some(ReportedState::new(set, IncarnationWatermarks::default()));
    let report = Report {
        number: ReportNumber { incarnation: 7, number },
        base: 0,
        acked: None,
        closed_through: Stamp(0),
        slices: vec![(slice(), SliceReport { placement: 1, reported })],
    };
    report.encode().into()
}

/// On a node that is slower than the others their reports gathered without end.
#[tokio::test]
async fn of_reports_that_wait_only_the_newest_is_taken_in() {
    let replication = replication(&store(), 100);
    let busy = || std::thread::sleep(Duration::from_millis(1));
    let mut busy = std::pin::pin!(replication.pacer.run(busy));
    assert_eq!(busy.as_mut().now_or_never(), None);
    let mut first = std::pin::pin!(replication.on_report(OTHER, report(1, [1])));
    assert_eq!(first.as_mut().now_or_never(), None);
    replication.on_report(OTHER, report(2, [1, 2])).now_or_never().unwrap();
    assert_eq!(*replication.reports.lock(), BTreeMap::from([(OTHER, report(2, [1, 2]))]));
    tokio::join!(busy, first);
    assert!(replication.reports.lock().is_empty());
    let acked = replication.exchange.lock().report_for(OTHER).acked;
    assert_eq!(acked, Some(ReportNumber { incarnation: 7, number: 2 }));
}

#[test]
fn a_record_older_than_the_promise_is_refused_unless_another_replica_has_it() {
    let store = store();
    let replication = replication(&store, 100);
    assert_eq!(crate::replica::judge(&replication, &named(1, 101)), Judgement::Apply);
    assert_eq!(crate::replica::judge(&replication, &named(1, 100)), Judgement::TooLate);
    assert_eq!(replication.counts().too_late.load(Ordering::Relaxed), 1);
    tell(&replication, 1, [1]);
    assert_eq!(crate::replica::judge(&replication, &named(1, 100)), Judgement::Apply);
    assert_eq!(crate::replica::judge(&replication, &named(2, 100)), Judgement::TooLate);
}

#[test]
fn a_record_that_is_here_is_acknowledged_and_not_applied_again() {
    let store = store();
    let replication = replication(&store, 100);
    let mut ends = Vec::new();
    store.append(&[named(1, 90)], &mut ends).unwrap();
    store.sync().unwrap();
    store.insert(&named(1, 90), ends[0]).unwrap();
    assert_eq!(replication.judge(&named(1, 90)), Judgement::Received);
}

/// Data without a name that was read before the last deletions were known to be everywhere could bring back what they
/// deleted.
#[test]
fn data_without_a_name_is_refused_once_later_deletions_may_be_gone() {
    let store = store();
    store
        .replication_state()
        .save_reconciled(&[(slice(), Reconciled { through: Stamp(80), watermarks: IncarnationWatermarks::default() })])
        .unwrap();
    store.purge_rules().raise_purged_through(&[(slice().0, slice().1, Stamp(50))]).unwrap();
    let replication = replication(&store, 100);
    let nameless = |through: i64| record(RecordKind::Nameless { composer: OTHER, known_through: Stamp(through) }, 500);
    assert_eq!(crate::replica::judge(&replication, &nameless(49)), Judgement::TooLate);
    assert_eq!(crate::replica::judge(&replication, &nameless(50)), Judgement::Apply);
    // What this node says of data that it has read itself.
    assert_eq!(replication.known_through(slice()), Stamp(80));
}

/// What is told to be closed is below whatever is on its way into the log.
#[test]
fn nothing_is_told_that_may_still_come() {
    let store = store();
    let replication = replication(&store, 0);
    store.begin_append(Stamp(40));
    replication.close(Stamp(60));
    assert_eq!(replication.published(), Stamp(60));
    assert_eq!(replication.exchange.lock().report_for(OTHER).closed_through, Stamp(39));
    store.cancel_append();
    replication.close(Stamp(70));
    assert_eq!(replication.exchange.lock().report_for(OTHER).closed_through, Stamp(70));
}

#[test]
fn wanted_names_are_read_as_they_were_written_and_nothing_else_is() {
    let mut names = ReceivedSets::new();
    for (keyspace, vnode) in [(0, 3), (3, 0), (3, 4_000)] {
        let set = names.entry((KeyspaceId(keyspace), Vnode(vnode))).or_default();
        for sequence in (1..=u64::from(vnode) % 97 + 9).filter(|sequence| sequence % 3 != 0) {
            set.add(name(sequence));
        }
    }
    let bytes = wanted::encode(&names);
    assert_eq!(wanted::decode(bytes.clone().into()).unwrap(), names);
    for cut in 0..bytes.len() {
        assert!(wanted::decode(Bytes::copy_from_slice(&bytes[..cut])).is_err(), "cut at {cut}");
    }
    for (at, flip) in (0..bytes.len()).flat_map(|at| (0..8).map(move |bit| (at, 1 << bit))) {
        let mut other = bytes.clone();
        other[at] ^= flip;
        if let Ok(read) = wanted::decode(other.into()) {
            assert_eq!(wanted::decode(wanted::encode(&read).into()).unwrap(), read);
        }
    }
}

/// A cluster of one node after these entries.
fn cluster(entries: &[Entry]) -> ClusterState {
    let zone = Zone { region: "eu".into(), name: "a".into() };
    let member = Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() };
    let (cluster, vnode_bits) = (identity().cluster, identity().vnode_bits);
    let mut state = initial_state(
        &BootstrapRecord { cluster, name: "demo".into(), vnode_bits, members: vec![member] },
        Level::NEWEST,
    )
    .unwrap();
    for entry in entries {
        let epoch = Epoch { index: state.epoch().index + 1, ..state.epoch() };
        let (next, verdict) = apply(&state, epoch, entry);
        verdict.unwrap();
        state = next;
    }
    state
}

fn create() -> Entry {
    Entry::from(CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false })
}

/// The one who waited for the first record is gone: what becomes of it is not taken for what becomes of the second.
#[tokio::test]
async fn a_call_that_is_given_up_answers_for_no_other() {
    let (completions, receiver) = mpsc::unbounded_channel();
    let intake = Intake::new(0, receiver);
    let jobs: Mutex<Vec<WriteJob>> = Mutex::default();
    let submit = |job: WriteJob| {
        jobs.lock().push(job);
        Ok(())
    };
    assert_eq!(intake.log_all(vec![named(1, 1)], submit).now_or_never(), None);
    let done = |at: usize, outcome: Outcome| vec![Completion { id: jobs.lock()[at].ticket.id, outcome }];
    completions.send(done(0, Outcome::Written)).unwrap();
    let mut second = Box::pin(intake.log_all(vec![named(2, 2)], submit));
    assert_eq!(second.as_mut().now_or_never(), None, "its record is still queued");
    completions.send(done(1, Outcome::Failed(FailureReason::DiskFull, "no room".into()))).unwrap();
    assert_eq!(second.await, Err(IntakeError::Write("no room".to_owned())));
}

/// A peer that was down during the drop told of the keyspace once more; of another one it knew first.
#[test]
fn nothing_is_kept_of_a_keyspace_that_is_gone() {
    let store = store();
    let replication = replication(&store, 0);
    let reported = |keyspace: u32| {
        let mut set = ReceivedSet::default();
        set.add(name(1));
        let reported = Some(ReportedState::new(set, IncarnationWatermarks::default()));
        ((KeyspaceId(keyspace), Vnode(0)), SliceReport { placement: 1, reported })
    };
    let number = ReportNumber { incarnation: 7, number: 1 };
    let slices = vec![reported(1), reported(2)];
    let report = Report { number, base: 0, acked: None, closed_through: Stamp(0), slices };
    replication.take_in(OTHER, report.encode().into());
    assert!(replication.exchange.lock().behind(0, clock::now()).is_empty(), "neither is placed here");
    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    replication.take_up(&cluster(&[create(), drop])).unwrap();
    let known: Vec<_> = replication.exchange.lock().slices().collect();
    assert_eq!(known, [(KeyspaceId(2), Vnode(0))]);
}

/// Names of writes to a table of which this node has yet to hear are not taken over: nothing of it would be copied.
#[tokio::test(start_paused = true)]
async fn whoever_copies_knows_every_table_that_its_source_knows() {
    let (store, later) = (store(), cluster(&[create()]));
    let source = Arc::new(replication(&store, 0));
    let found = source.reported(1, slice(), || later.epoch()).await.unwrap();
    let epoch = crate::peers::epoch_from_proto(&found.epoch.unwrap());
    let own = ArcSwap::from_pointee(cluster(&[]));
    assert!(wait_for_epoch(&own, epoch).await.is_err());
    let mut waiting = Box::pin(wait_for_epoch(&own, epoch));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    own.store(Arc::new(later.clone()));
    assert_eq!(waiting.await, Ok(()));
}

#[test]
fn a_starting_node_learns_of_writes_since_the_last_report() {
    let store = store();
    let replication = replication(&store, 0);
    tell(&replication, 1, []);
    let (record, mut ends) = (named(1, 50), Vec::new());
    store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    store.sync().unwrap();
    store.insert(&record, ends[0]).unwrap();
    let answer = replication.answer_handshake(OTHER, &Default::default());
    let report = Report::decode(answer.report).unwrap();
    assert!(report.slices[0].1.reported.as_ref().unwrap().lists(name(1)), "{report:?}");
}
