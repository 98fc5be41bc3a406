//! One lane against peers that fail in every way: what it answers, and what it claims became of a write.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

mod asking;
mod early_close;
mod entrance;
mod fragments;
mod late;
mod outcomes;
mod retries;
mod site;
mod traces;

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tonic::Code;
use trefoil_meta::metadata::Entry;
use trefoil_model::{DropTable, NodeId, TableId, TruncateTable};
use trefoil_proto::v1;
use trefoil_proto::v1::Consistency;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as PeerResult;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;
use uuid::Uuid;

use asking::Asking;
use site::{Site, error_of, multi_get, write};

use super::grpc::{Batch, Request};
use super::{Kind, LaneHandle, Reply};
use crate::clock;
use crate::peers::LinkEvents;

const LONG: Duration = Duration::from_secs(15);

/// A key of keyspace `two` that the node under test holds no copy of.
fn foreign_key(site: &Site) -> i64 {
    let state = site.lane.shared().cluster.load_full();
    let keyspace = state.schema().keyspace_named("two").unwrap();
    let table = state.schema().table_named("two", "t").unwrap();
    let is_foreign = |id: &i64| {
        let key = trefoil_convert::key::partition_key(site::key(*id), table).unwrap();
        !state.ring().replicas(keyspace, key.token()).contains(site::OWN)
    };
    (0..1_000).find(is_foreign).unwrap()
}

fn refusal(outcome: v1::Outcome) -> PeerResult {
    let error = v1::Error::new(Code::ResourceExhausted, "full", outcome);
    PeerResult::Answer(Box::new(v1::PipeAnswer { id: 0, result: Some(Answer::Error(Box::new(error))) }))
}

/// B011: the first replica was lost with the write on it, the next one refused: it said that nothing was applied, but of
/// the first nobody knows.
#[tokio::test]
async fn b011_a_refusal_after_a_lost_attempt_does_not_say_that_nothing_was_applied() {
    let mut site = Site::new().await;
    let id = foreign_key(&site);
    let asking = site.begin(write("two", id, Consistency::One), LONG);
    site::eventually(|| site.peers.iter().any(|peer| !peer.peer.asked.lock().is_empty())).await;
    let first = usize::from(site.peers[0].peer.asked.lock().is_empty());
    site.peers[1 - first].does(|_| Some(refusal(v1::Outcome::NotApplied)));
    site.peers[first].dies();
    let answer = site::answer(asking).await;
    assert_eq!(error_of(&answer), (Code::ResourceExhausted, v1::Outcome::Unknown));
}

#[tokio::test]
async fn what_no_replica_took_was_not_applied() {
    let site = Site::new().await;
    let id = foreign_key(&site);
    for peer in &site.peers {
        peer.does(|_| Some(refusal(v1::Outcome::NotApplied)));
    }
    let answer = site.ask(write("two", id, Consistency::One), LONG).await;
    assert_eq!(error_of(&answer), (Code::ResourceExhausted, v1::Outcome::NotApplied));
    let asked: usize = site.peers.iter().map(|peer| peer.peer.asked.lock().len()).sum();
    assert_eq!(asked, 2, "the second replica was tried before giving up");
}

/// Each key is a command of its own and its answer comes at once: a stack frame for each was more than a thread has.
#[test]
fn a_read_of_many_keys_takes_no_more_stack_than_one_of_few() {
    let small = std::thread::Builder::new().stack_size(512 << 10);
    let thread = small.spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let site = Site::new().await;
            let request = multi_get("all", 0..1_000, Consistency::One);
            let answer = site.ask(Operation::Read(Box::new(request)), LONG).await;
            assert!(matches!(answer, Answer::Page(page) if page.paging_state.is_empty()));
        });
    });
    thread.unwrap().join().unwrap();
}

#[tokio::test]
async fn an_operation_without_time_is_not_begun() {
    let site = Site::new().await;
    let answer = site.ask(write("all", 1, Consistency::Quorum), Duration::ZERO).await;
    assert_eq!(error_of(&answer), (Code::DeadlineExceeded, v1::Outcome::NotApplied));
    assert!(site.peers.iter().all(|peer| peer.peer.asked.lock().is_empty()));
}

#[tokio::test]
async fn a_write_is_answered_by_its_deadline_and_its_outcome_is_unknown() {
    let site = Site::new().await;
    let answer = site.ask(write("all", 1, Consistency::Quorum), Duration::from_millis(50)).await;
    assert_eq!(error_of(&answer), (Code::DeadlineExceeded, v1::Outcome::Unknown));
    assert_eq!(site.lane.shared().admission.requests(), 0);
    let within = |operation: &v1::PeerOperation| (1..=50).contains(&operation.timeout_ms);
    assert!(site.peers.iter().all(|peer| peer.peer.asked.lock().iter().all(within)));
}

#[tokio::test]
async fn a_write_is_acknowledged_at_its_level() {
    let site = Site::new().await;
    site.peers[1].does(|op| matches!(op, Op::Write(_)).then(|| PeerResult::Acknowledged(v1::Acknowledged {})));
    let answer = site.ask(write("all", 1, Consistency::Quorum), LONG).await;
    assert!(matches!(answer, Answer::Write(_)), "{answer:?}");
}

/// Each mutation of a partition bore the warnings of all: an answer that no message could hold, for a batch that was written.
#[tokio::test]
async fn the_warnings_of_a_partition_are_told_once() {
    let (sender, receiver) = oneshot::channel();
    let request = |kind, reply| Request::new(kind, reply, Bytes::new(), None);
    let batch = Batch::new(request(Kind::Batch, Reply::Unary(sender)), vec![0, 1, 0], Vec::new());
    for part in 0..2 {
        let written =
            v1::WriteResult { stamp: 7, warnings: vec![format!("part {part}")], ..v1::WriteResult::default() };
        request(Kind::Mutate, Reply::Part(batch.clone(), part)).finish(Answer::Write(written));
    }
    let Answer::Batch(result) = site::answer(receiver).await else { panic!("a batch is answered") };
    let warnings = result.items.iter().map(|item| match &item.result {
        Some(v1::batch_item::Result::Write(write)) => (write.stamp, write.warnings.join(" ")),
        other => panic!("{other:?}"),
    });
    assert_eq!(warnings.collect::<Vec<_>>(), [(7, "part 0".into()), (7, "part 1".into()), (7, String::new())]);
}

/// One node learnt of a table before another: what it sends at once waits there for the metadata.
#[tokio::test]
async fn what_comes_before_its_table_is_served_once_the_table_is_there() {
    let site = Site::new().await;
    let entry = site::create_table("all", "later");
    let mut asking = Asking::new(&site.lane, site.after(&entry));
    asking.write(1, "later", 1, LONG);
    asking.read(2, "later", 1, LONG);
    asking.write(3, "later", 2, Duration::from_millis(30));
    let late = asking.reply().await;
    assert!(matches!((late.id, &late.result), (3, Some(PeerResult::Stale(_)))), "{late:?}");
    site.apply(&entry);
    let mut served = [asking.reply().await, asking.reply().await];
    served.sort_by_key(|reply| reply.id);
    assert!(matches!(served[0].result, Some(PeerResult::Acknowledged(_))), "{served:?}");
    assert!(matches!(served[1].result, Some(PeerResult::Page(_))), "{served:?}");
    assert!(site.lane.serves_nobody());
}

/// The heartbeat with the peer's new epoch has not arrived yet.
#[tokio::test]
async fn a_forwarded_write_waits_for_the_truncation_that_its_sender_knows() {
    let site = Site::new().await;
    let table = TruncateTable { keyspace: "all".into(), name: "t".into() };
    let entry = Entry::TruncateTable { id: TableId(Uuid::new_v4()), table };
    let mut asking = Asking::new(&site.lane, site.after(&entry));

    asking.forward(1, 1, LONG);
    site.apply(&entry);

    let Some(PeerResult::Answer(answer)) = asking.reply().await.result else { panic!("it was not coordinated") };
    assert!(matches!(answer.result, Some(Answer::Write(_))), "{answer:?}");
}

/// The site's gate holds back every completion that is sent to the lane's task.
#[tokio::test]
async fn the_log_thread_acknowledges_a_lone_write_without_the_lane() {
    let site = Site::new().await;
    let mut asking =
        Asking::new(&site.lane, trefoil_meta::metadata::ClusterState::clone(&site.lane.shared().cluster.load()));
    let completer = site.lane.complete_directly(tokio::runtime::Handle::current());
    let gate = site.disk.lock().await;
    // A write may find the lane busy with a sweep, and then waits at the gate.
    let mut id = 0;
    let reply = loop {
        id += 1;
        assert!(id <= 200, "no write was acknowledged directly");
        asking.write(id, "t", id as i64, LONG);
        if let Ok(reply) = tokio::time::timeout(Duration::from_millis(100), asking.reply()).await {
            break reply;
        }
    };
    assert!(matches!(reply.result, Some(PeerResult::Acknowledged(_))), "{reply:?}");
    drop((completer, gate));
    asking.write(0, "t", 0, LONG);
    for _ in 0..id {
        assert!(matches!(asking.reply().await.result, Some(PeerResult::Acknowledged(_))));
    }
    assert!(site.lane.serves_nobody());
}

/// They are held back in groups: the last of these may be full, or not.
#[tokio::test]
async fn each_read_of_a_long_message_is_answered() {
    let site = Site::new().await;
    let mut asking =
        Asking::new(&site.lane, trefoil_meta::metadata::ClusterState::clone(&site.lane.shared().cluster.load()));
    for count in [128, 150] {
        asking.read_together("t", 0..count);
        for id in 0..count {
            let reply = asking.reply().await;
            assert!(reply.id == id && matches!(reply.result, Some(PeerResult::Page(_))), "{id}: {reply:?}");
        }
    }
}

/// A write was acknowledged without effect. Where its coordinator was cut off from the leader of the metadata it began after a TRUNCATE had
/// returned, and was lost.
#[tokio::test]
async fn what_is_asked_of_a_dropped_table_does_not_wait() {
    let site = Site::new().await;
    let mut asking =
        Asking::new(&site.lane, trefoil_meta::metadata::ClusterState::clone(&site.lane.shared().cluster.load()));
    let drop = DropTable { keyspace: "all".into(), name: "t".into(), if_exists: false };
    site.apply(&Entry::DropTable(drop));
    asking.write(1, "t", 1, LONG);
    asking.read(2, "t", 1, LONG);
    let replies = [asking.reply().await, asking.reply().await];
    assert!(replies.iter().all(|reply| matches!(reply.result, Some(PeerResult::Stale(_)))), "{replies:?}");
}

/// B115 and its kind: a refusal by the own log is a failed replica like any other, not a write that hangs.
#[tokio::test]
async fn a_write_after_the_log_has_stopped_is_answered_at_once() {
    let site = Site::new().await;
    site.lane.shared().replica.stop().unwrap();
    let answer = site.ask(write("all", 1, Consistency::All), LONG).await;
    assert_eq!(error_of(&answer), (Code::Aborted, v1::Outcome::Unknown));
}

/// A batch is atomic within a partition: two mutations of one that name its table or key in two ways are one write.
#[tokio::test]
async fn mutations_of_one_partition_are_one_write_however_they_name_it() {
    let site = Site::new().await;
    for peer in &site.peers {
        peer.does(|_| Some(PeerResult::Acknowledged(v1::Acknowledged {})));
    }
    let plain = site::mutation("all", 1, "a");
    let mut raw = site::mutation("all", 1, "b");
    raw.partition = vec![v1::Value { kind: Some(v1::value::Kind::Raw(vec![0, 0, 0, 1].into())) }];
    let mut with_id = site::mutation("all", 1, "c");
    let id = site.lane.shared().cluster.load().schema().table_named("all", "t").unwrap().id;
    with_id.table.as_mut().unwrap().id = trefoil_proto::convert::schema::table_id(id);
    let mut wrong = site::mutation("all", 1, "d");
    wrong.partition.clear();
    let mutations = vec![plain, raw, wrong, with_id, site::mutation("all", 2, "e")];
    let batch = v1::BatchRequest { options: site::options(Consistency::All), mutations };
    let Answer::Batch(result) = site.ask(Operation::Batch(Box::new(batch)), LONG).await else {
        panic!("a batch was asked")
    };
    let stamps: Vec<Option<i64>> = result
        .items
        .iter()
        .map(|item| match &item.result {
            Some(v1::batch_item::Result::Write(write)) => Some(write.stamp),
            _ => None,
        })
        .collect();
    assert!(stamps[0].is_some() && stamps[0] == stamps[1] && stamps[0] == stamps[3], "{stamps:?}");
    assert!(stamps[2].is_none() && stamps[4].is_some() && stamps[4] != stamps[0], "{stamps:?}");
    assert_eq!(site.peers[0].peer.asked.lock().len(), 2);
}

#[tokio::test]
async fn nonsense_is_refused_before_anything_is_sent() {
    let site = Site::new().await;
    let with = |options: v1::Options| {
        let mutation = Some(site::mutation("all", 1, "v"));
        Operation::Mutate(Box::new(v1::MutateRequest { options: Some(options), mutation }))
    };
    for options in [
        v1::Options { consistency: 77, ..v1::Options::default() },
        v1::Options { request_id: vec![b'x'; 65].into(), ..v1::Options::default() },
    ] {
        let answer = site.ask(with(options), LONG).await;
        assert_eq!(error_of(&answer), (Code::InvalidArgument, v1::Outcome::NotApplied));
    }
    let mut read = multi_get("all", 0..1, Consistency::One);
    read.paging_state = vec![7; 40].into();
    let answer = site.ask(Operation::Read(Box::new(read)), LONG).await;
    assert_eq!(error_of(&answer), (Code::InvalidArgument, v1::Outcome::NotApplied));
    assert!(site.peers.iter().all(|peer| peer.peer.asked.lock().is_empty()));
    assert_eq!(site.lane.shared().admission.requests(), 0);
}

/// A stamp that is not credible must not carry the clock away.
#[tokio::test]
async fn an_observed_stamp_of_the_far_future_changes_nothing() {
    let site = Site::new().await;
    let options = v1::Options { observed_stamp: i64::MAX, ..site::options(Consistency::One).unwrap() };
    let mutation = Some(site::mutation("all", 1, "v"));
    let request = v1::MutateRequest { options: Some(options), mutation };
    let answer = site.ask(Operation::Mutate(Box::new(request)), LONG).await;
    assert!(matches!(answer, Answer::Write(result) if result.stamp <= clock::wall_us() + 500_000));
}

/// The lane that reads also answers the pings of peers: a long read from memory must not keep it to itself.
#[tokio::test]
async fn a_long_read_from_memory_lets_others_have_their_turn() {
    let site = Site::new().await;
    let mut reading = site.begin(Operation::Read(Box::new(multi_get("all", 0..1_000, Consistency::One))), LONG);
    assert!(reading.try_recv().is_err(), "it was read in one go");
    assert!(matches!(site::answer(reading).await, Answer::Page(_)));
}

/// Commands go on together once all of a message was taken in; one that gets two replies by it goes on in between.
#[tokio::test]
async fn two_replies_to_one_read_in_one_message_are_both_taken() {
    let site = Site::new().await;
    let reading = site.begin(Operation::Read(Box::new(multi_get("all", 1..2, Consistency::All))), LONG);
    site::eventually(|| site.peers.iter().all(|peer| !peer.peer.asked.lock().is_empty())).await;
    let id = site.peers[0].peer.asked.lock()[0].id;
    let reply = |page| v1::PeerReply { id, result: Some(PeerResult::Page(Box::new(page))), trace: None };
    let (links, page) = (LaneHandle(site.lane.clone()), site.page(1, 2, "v"));
    // The digest differs from that of the own replica, which makes the read ask for the page.
    let digest = v1::ReplicaPage { digest: vec![7; 16].into(), ..v1::ReplicaPage::default() };
    links.replies(NodeId(2), vec![reply(digest), reply(page.clone())]);
    links.replies(NodeId(3), vec![reply(page)]);
    let answer = site::answer(reading).await;
    assert!(matches!(&answer, Answer::Page(page) if page.rows.len() == 1), "{answer:?}");
}

/// B115: the node under test lacks a row of which its peers have two versions. The newer one is answered once a quorum
/// has it, though the peer that has the older one refuses what is written back.
#[tokio::test]
async fn b115_a_replica_that_refuses_repairs_does_not_fail_reads() {
    let site = Site::new().await;
    let newer = site.page(1, 2, "newer");
    let page = newer.clone();
    site.peers[0].does(move |op| match op {
        Op::Read(_) => Some(PeerResult::Page(Box::new(page.clone()))),
        _ => Some(PeerResult::Acknowledged(v1::Acknowledged {})),
    });
    let older = site.page(1, 1, "older");
    site.peers[1].does(move |op| match op {
        Op::Read(_) => Some(PeerResult::Page(Box::new(older.clone()))),
        _ => Some(PeerResult::Failure(v1::PeerFailure {
            kind: v1::PeerFailureKind::Unavailable.into(),
            message: "the disk is full".into(),
        })),
    });
    let answer = site.ask(Operation::Read(Box::new(multi_get("all", 1..2, Consistency::Quorum))), LONG).await;
    let Answer::Page(page) = answer else { panic!("{answer:?}") };
    let value = page.rows[0].cells[0].value.as_ref().unwrap().kind.clone();
    assert_eq!(value, Some(v1::value::Kind::Text("newer".into())));
    let own = site.ask(Operation::Read(Box::new(multi_get("all", 1..2, Consistency::LocalOne))), LONG).await;
    assert!(matches!(own, Answer::Page(page) if page.rows.len() == 1), "the own replica was repaired");
}
