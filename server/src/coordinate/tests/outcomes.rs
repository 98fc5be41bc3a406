//! What becomes of a mutation whose caller goes away at any point, and of one that a node with a wrong clock is asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tonic::Code;
use trefoil_cluster::liveness::Heartbeat;
use trefoil_model::{NodeId, Stamp, Type};
use trefoil_proto::v1;
use trefoil_proto::v1::Consistency;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as PeerResult;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::site::{self, Site, error_of, eventually, multi_get, write};
use super::{LONG, foreign_key};
use crate::clock;

fn acknowledged() -> PeerResult {
    PeerResult::Acknowledged(v1::Acknowledged {})
}

fn was_sent(site: &Site, peer: usize) -> bool {
    site.peers[peer].peer.asked.lock().iter().any(|asked| matches!(asked.op, Some(Op::Write(_))))
}

async fn own_rows(site: &Site, id: i64) -> usize {
    let own = site.ask(Operation::Read(Box::new(multi_get("all", id..id + 1, Consistency::LocalOne))), LONG).await;
    let Answer::Page(page) = own else { panic!("{own:?}") };
    page.rows.len()
}

/// When a caller goes away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gone {
    AtOnce,
    OnceAllWereSent,
    OnceOneHasAcknowledged,
}

/// B073: wherever its caller goes away, a mutation that was begun is handed to every replica, and everything that it held
/// is given back.
#[tokio::test]
async fn b073_a_call_that_is_dropped_anywhere_leaves_a_whole_mutation() {
    for gone in [Gone::AtOnce, Gone::OnceAllWereSent, Gone::OnceOneHasAcknowledged] {
        let site = Site::new().await;
        let may_acknowledge = Arc::new(AtomicBool::new(gone != Gone::OnceAllWereSent));
        let may = may_acknowledge.clone();
        site.peers[0].does(move |_| may.load(Ordering::Relaxed).then(acknowledged));
        let call = site.begin(write("all", 1, Consistency::All), Duration::from_millis(500));
        match gone {
            Gone::AtOnce => {}
            Gone::OnceAllWereSent => eventually(|| was_sent(&site, 0) && was_sent(&site, 1)).await,
            Gone::OnceOneHasAcknowledged => eventually(|| was_sent(&site, 0)).await,
        }
        drop(call);
        eventually(|| was_sent(&site, 0) && was_sent(&site, 1)).await;
        // The deadline ends it, since one replica is silent.
        eventually(|| site.lane.shared().admission.requests() == 0).await;
        assert_eq!(own_rows(&site, 1).await, 1, "{gone:?}");
    }
}

/// The same where the mutation was handed on: the replica coordinates it to its end, and its late answer meets nobody.
#[tokio::test]
async fn b073_a_dropped_call_that_was_handed_on_is_coordinated_all_the_same() {
    let site = Site::new().await;
    let id = foreign_key(&site);
    let done = || {
        Some(PeerResult::Answer(Box::new(v1::PipeAnswer {
            id: 0,
            result: Some(Answer::Write(v1::WriteResult::default())),
        })))
    };
    site.peers.iter().for_each(|peer| peer.does(move |_| done()));
    drop(site.begin(write("two", id, Consistency::One), LONG));
    let asked = || site.peers.iter().map(|peer| peer.peer.asked.lock().len()).sum::<usize>();
    eventually(|| asked() == 1 && site.lane.shared().admission.requests() == 0).await;
    assert_eq!(asked(), 1, "it was done once");
}

/// A replica of another region took its own for the one that was meant: the write was acknowledged by copies that nobody reads here.
#[tokio::test]
async fn a_local_level_is_never_met_in_another_region() {
    let site = Site::new().await;
    site.parts();
    let done = || v1::PipeAnswer { id: 0, result: Some(Answer::Write(v1::WriteResult::default())) };
    site.peers.iter().for_each(|peer| peer.does(move |_| Some(PeerResult::Answer(Box::new(done())))));
    for level in [Consistency::LocalOne, Consistency::LocalQuorum] {
        let refused = site.ask(write("far", 1, level), LONG).await;
        assert_eq!(error_of(&refused), (Code::Unavailable, v1::Outcome::NotApplied), "{level:?}");
    }
    assert!(site.peers.iter().all(|peer| peer.peer.asked.lock().is_empty()));
    assert!(matches!(site.ask(write("far", 1, Consistency::Quorum), LONG).await, Answer::Write(_)));
}

/// The parts of a batch go on, each for itself, when nobody waits for any.
#[tokio::test]
async fn b073_a_dropped_batch_is_done_in_all_its_parts() {
    let site = Site::new().await;
    site.peers.iter().for_each(|peer| peer.does(|_| Some(acknowledged())));
    let mutations = (1..=5).map(|id| site::mutation("all", id, "v")).collect();
    let batch = v1::BatchRequest { options: site::options(Consistency::All), mutations };
    drop(site.begin(Operation::Batch(Box::new(batch)), LONG));
    eventually(|| site.lane.shared().admission.requests() == 0).await;
    for id in 1..=5 {
        assert_eq!(own_rows(&site, id).await, 1);
    }
    assert_eq!(site.peers[0].peer.asked.lock().len(), 5);
}

/// A read that nobody waits for any more ends as others do.
#[tokio::test]
async fn a_dropped_read_gives_back_what_it_held() {
    let site = Site::new().await;
    drop(site.begin(Operation::Read(Box::new(multi_get("all", 0..10, Consistency::All))), Duration::from_millis(50)));
    eventually(|| site.lane.shared().admission.requests() == 0).await;
}

/// A stamp that every replica refuses: nobody can say whether the own log keeps it.
#[tokio::test]
async fn a_refusal_for_the_clock_is_unknown_once_the_mutation_was_begun() {
    let site = Site::new().await;
    let refusal = || v1::PeerFailure { kind: v1::PeerFailureKind::Clock.into(), message: "too far ahead".into() };
    site.peers.iter().for_each(|peer| peer.does(move |_| Some(PeerResult::Failure(refusal()))));
    let answer = site.ask(write("all", 1, Consistency::Quorum), LONG).await;
    assert_eq!(error_of(&answer), (Code::Aborted, v1::Outcome::Unknown));
}

/// A disk took more than a second for the next ceiling of the clock. Writes were refused for as long, and a client with a thousand of
/// them under way had soon used up its attempts.
#[tokio::test]
async fn writes_wait_for_the_ceiling_of_the_clock_until_their_deadline() {
    let site = Site::below(Stamp(clock::wall_us() + 500_000)).await;
    eventually(|| site.lane.shared().naming.turn(Stamp::default()).is_err()).await;
    site.peers.iter().for_each(|peer| peer.does(|_| Some(acknowledged())));
    let mut waiting = site.begin(write("all", 1, Consistency::All), LONG);
    site.apply(&site::create_table_of("all", "counts", Type::Counter));
    let add = || {
        let adds = vec![v1::CounterAdd { column: "value".into(), add: 1 }];
        let (options, table) = (site::options(Consistency::One), site::table("all", "counts"));
        let (partition, clustering) = (site::key(1), Vec::new());
        Operation::Increment(Box::new(v1::IncrementRequest { options, table, partition, clustering, adds }))
    };
    for late in [write("all", 2, Consistency::All), add()] {
        let late = site.ask(late, Duration::from_millis(50)).await;
        assert_eq!(error_of(&late), (Code::ResourceExhausted, v1::Outcome::NotApplied));
    }
    let mut adding = [site.begin(add(), LONG), site.begin(add(), LONG)];
    assert!(waiting.try_recv().is_err() && adding[0].try_recv().is_err(), "they wait");
    site.lane.shared().naming.clock_bound_raised(Stamp(i64::MAX / 2), 1);
    for waiting in [waiting].into_iter().chain(adding) {
        let answer = waiting.await.unwrap();
        assert!(matches!(answer, Answer::Write(_)), "{answer:?}");
    }
    assert_eq!((own_rows(&site, 1).await, own_rows(&site, 2).await), (1, 0));
    // A disk that hangs: the client is to go elsewhere at once.
    let hanging = Site::below(Stamp(0)).await;
    // `ask` gives up long before this deadline.
    let refused = hanging.ask(write("all", 1, Consistency::One), 3 * site::PATIENCE).await;
    assert_eq!(error_of(&refused), (Code::ResourceExhausted, v1::Outcome::NotApplied));
}

/// Lets both peers say that the own clock is so far ahead of theirs.
fn clocks_say(site: &Site, ahead_us: i64) {
    let peers = &site.lane.shared().peers;
    for node in [NodeId(2), NodeId(3)] {
        let link = peers.connected(node);
        for _ in 0..5 {
            let heartbeat = Heartbeat { unheard_us: Some(0), round_trip_us: Some(0), ahead_us: -ahead_us };
            peers.heartbeat(node, link, heartbeat);
        }
    }
    peers.refresh();
}

/// B061: timestamps of a node whose clock was an hour ahead hid what others wrote later. The node under test is such a replica:
/// another one names what it is asked to write, at the time that the others have. When the clock is right again it does so itself.
#[tokio::test]
async fn b061_a_node_whose_clock_is_off_hands_mutations_on_until_it_is_right() {
    const HOUR_US: i64 = 3_600_000_000;
    let site = Site::new().await;
    let peers = &site.lane.shared().peers;
    clocks_say(&site, HOUR_US);
    assert_eq!(peers.own_clock_off(), Some(HOUR_US));
    let done = || {
        PeerResult::Answer(Box::new(v1::PipeAnswer { id: 0, result: Some(Answer::Write(v1::WriteResult::default())) }))
    };
    site.peers.iter().for_each(|peer| peer.does(move |op| matches!(op, Op::Forward(_)).then(done)));
    // Whoever writes has seen something that was named a little ahead of all clocks, as it may be: this is later.
    let observed = clock::wall_us() - HOUR_US + 400_000;
    let mut operation = write("all", 1, Consistency::Quorum);
    if let Operation::Mutate(request) = &mut operation {
        request.options.get_or_insert_default().observed_stamp = observed;
    }
    let answer = site.ask(operation, LONG).await;
    assert!(matches!(answer, Answer::Write(_)), "{answer:?}");
    let options = site.peers.iter().find_map(|peer| match peer.peer.asked.lock().first()?.op.clone()? {
        Op::Forward(forward) => match forward.operation?.op? {
            Operation::Mutate(request) => request.options,
            _ => None,
        },
        _ => None,
    });
    let options = options.unwrap();
    let timestamp = options.default_timestamp_us;
    assert!(timestamp > Some(observed), "{timestamp:?} {observed}");
    // The caller is told the stamp: if that lay before the timestamp, what it writes next could lose against this.
    assert!(Some(options.observed_stamp) >= timestamp, "{options:?}");
    let behind = clock::wall_us() - timestamp.unwrap();
    assert!((behind - HOUR_US).abs() < HOUR_US / 10, "{behind}");
    // Nobody takes it: it was not begun, and the reason is named.
    site.peers.iter().for_each(|peer| peer.does(|_| Some(super::refusal(v1::Outcome::NotApplied))));
    let answer = site.ask(write("all", 1, Consistency::Quorum), LONG).await;
    assert_eq!(error_of(&answer), (Code::ResourceExhausted, v1::Outcome::NotApplied));
    clocks_say(&site, 0);
    assert_eq!(peers.own_clock_off(), None);
    site.peers.iter().for_each(|peer| peer.does(|op| matches!(op, Op::Write(_)).then(acknowledged)));
    let answer = site.ask(write("all", 1, Consistency::All), LONG).await;
    assert!(matches!(answer, Answer::Write(_)), "{answer:?}");
}

/// All nodes are alive, so a count of live replicas would send an operator looking for a dead node.
#[tokio::test]
async fn a_level_that_the_keyspace_can_never_meet_names_the_cause() {
    let site = Site::new().await;
    let refusal = async |operation: Operation| match site.ask(operation, LONG).await {
        Answer::Error(error) if error.status_code() == Code::Unavailable => error.message,
        other => panic!("{other:?}"),
    };
    let read = |keyspace: &str, level: Consistency| Operation::Read(Box::new(multi_get(keyspace, 0..1, level)));
    let message = refusal(read("two", Consistency::Three)).await;
    assert!(message.starts_with("THREE needs 3 replicas, but keyspace two has only 2"), "{message}");
    site.parts();
    for operation in [write("far", 1, Consistency::LocalQuorum), read("far", Consistency::LocalQuorum)] {
        let message = refusal(operation).await;
        assert!(
            message.starts_with("LOCAL_QUORUM needs a replica in region eu, but keyspace far has none"),
            "{message}"
        );
    }
}
