//! What a voter must outlast, and what it says where it cannot.

use futures_util::future::BoxFuture;
use trefoil_storage::vfs::faulty::{Fault, FaultyVfs, Operation};

use super::*;
use crate::net::rpc::PeerRpc;

/// A moment without a file handle ended a node's part in the log until it was started again.
#[test]
fn a_shortage_that_passes_is_waited_for() {
    let vfs = FaultyVfs::new(Arc::new(directory().0));
    let files = Files::open(Arc::new(vfs.clone()), Path::new("data")).unwrap();
    let vote = Vote::new(3, VoterId(1));
    for fault in [Fault::Handles, Fault::Full] {
        vfs.fail(Operation::Create, 1, fault);
        assert!(files.write_vote(&vote).is_err(), "a start does not wait for {fault:?}");
    }
    files.wait_for_room(true);
    for (fault, term) in [(Fault::Handles, 4), (Fault::Full, 5)] {
        vfs.fail(Operation::Create, 1, fault);
        let vote = Vote::new(term, VoterId(1));
        files.write_vote(&vote).unwrap();
        assert_eq!(files.read_vote().unwrap(), Some(vote));
    }
    vfs.fail(Operation::Create, 1, Fault::Device);
    assert!(files.write_vote(&vote).is_err(), "nobody gives back a device");
}

/// Raft stops for good where a file fails. Nobody heard of that.
#[tokio::test]
async fn a_voter_that_drops_out_says_so() {
    let nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    let logs: Vec<_> = nodes.sites.iter().map(|site| site.log()).collect();
    assert!(logs.iter().all(|log| log.dropped_out().get().is_none()));
    nodes.sites[2].vfs.fail_next_sync(1);
    // It fails if that node happens to lead.
    drop(logs[0].propose(keyspace("any"), WAIT).await);
    let began = Instant::now();
    let said = loop {
        if let Some(said) = logs[2].dropped_out().get() {
            break said;
        }
        assert!(began.elapsed() < PATIENCE, "it is noticed in time");
        tokio::task::yield_now().await;
    };
    assert!(said.contains("restart the node") && said.contains("cannot sync"), "{said}");
    nodes.stop().await;
    assert!(logs[..2].iter().all(|log| log.dropped_out().get().is_none()), "who is stopped has not dropped out");
}

/// The state of another cluster would have taken the place of the own one, and one that does not read have ended Raft.
#[tokio::test]
async fn a_snapshot_that_cannot_be_taken_is_refused_and_the_voter_goes_on() {
    let nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    let log = nodes.sites[2].log();
    let own = log.raft().unwrap().get_snapshot().await.unwrap().unwrap();
    let foreign = Bytes::from(seed(&[("eu", "a"), ("eu", "b"), ("eu", "c")]).encode());
    for (state, reason) in [(foreign, "this node belongs to"), (Bytes::from_static(b"?"), "corrupt")] {
        let snapshot = types::Snapshot { meta: own.meta.clone(), snapshot: state };
        let message = SnapshotMessage { vote: Vote::new_committed(1_000, VoterId(1)), snapshot };
        let answer = log.handle(CallKind::RaftSnapshot, message.encode()).await;
        assert!(matches!(&answer, Err(CallError::Refused(text)) if text.contains(reason)), "{answer:?}");
    }

    let meta = types::SnapshotMeta { last_log_id: Some(log_id(1_001, 1_000)), ..own.meta };
    let snapshot = types::Snapshot { meta, snapshot: own.snapshot };
    let message = SnapshotMessage { vote: Vote::new_committed(1_000, VoterId(1)), snapshot };
    let answer = log.handle(CallKind::RaftSnapshot, message.encode()).await;
    assert!(matches!(&answer, Err(CallError::Refused(text)) if text.contains("its sender's vote")), "{answer:?}");

    let proposed = propose(&log, keyspace("after")).await;
    nodes.reach(proposed.epoch).await;
    nodes.stop().await;
}

/// Voters in regions so far apart acknowledged nothing, ever: each answer came after the leader had given it up.
#[tokio::test(start_paused = true)]
async fn voters_half_a_second_apart_agree() {
    let nodes = Nodes::new(&["a", "b", "c"]).apart(Duration::from_millis(500));
    nodes.start().await;
    let proposed = propose(&nodes.sites[2].log(), keyspace("far")).await;
    nodes.reach(proposed.epoch).await;
    nodes.stop().await;
}

struct Garbling;

impl PeerRpc for Garbling {
    fn call(&self, _: NodeId, kind: CallKind, body: Bytes, wait: Duration) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.call_address("", kind, body, wait)
    }

    fn call_address<'a>(
        &'a self,
        _: &'a str,
        _: CallKind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async { Ok(Bytes::from_static(b"?")) })
    }
}

#[tokio::test]
async fn rejected_metadata_is_not_fetched_again_at_once() {
    let nodes = Nodes::new(&["a", "b", "c", "a"]);
    nodes.start().await;
    let log = nodes.sites[3].log();

    // An answer is skipped unread while the node applies another, so its own fetches must be over.
    nodes.stop().await;
    drop(log.held().proposing.write().await);

    let (announcer, heard) = tokio::sync::mpsc::channel(1);
    announcer.try_send((NodeId(1), Epoch { index: u64::MAX, ..log.state().epoch() })).unwrap();
    drop(announcer);

    let began = Instant::now();
    pull::follow(log.held().clone(), Arc::new(Garbling), Timing::default(), heard).await;
    assert!(began.elapsed() >= pull::REJECTION_PAUSE);
}
