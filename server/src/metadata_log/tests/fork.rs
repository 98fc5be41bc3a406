//! A voter follows a leader whose log differs at positions that the voter has applied.

use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::metadata_log::wire::AppendReply;

#[tokio::test(start_paused = true)]
async fn the_commit_index_of_a_voter_never_moves_backwards() {
    let nodes = Nodes::new(&["a", "b", "c"]).apart(Duration::ZERO);
    nodes.start().await;
    let proposed = propose(&nodes.sites[0].log(), keyspace("first")).await;
    nodes.reach(proposed.epoch).await;
    nodes.cut(2);
    tokio::time::sleep(Duration::from_secs(1)).await;

    let log = nodes.sites[2].log();
    let committed = || log.raft().unwrap().metrics().borrow_watched().local_committed;
    let before = committed();
    let append = async |prev_log_id, entries| {
        let vote = Vote::new_committed(1_000, VoterId(1));
        let leader_commit = Some(log_id(1_000, 100));
        let request = AppendEntriesRequest::<Types> { vote, prev_log_id, entries, leader_commit };
        AppendReply::decode(log.handle(CallKind::RaftAppend, request.encode()).await.unwrap()).unwrap()
    };

    // The leader searches backwards for the end of the common log.
    assert_eq!(append(Some(log_id(1_000, 100)), Vec::new()).await, AppendReply::Conflict);
    let blank = types::Entry { log_id: log_id(1_000, 1), payload: EntryPayload::Blank };
    assert_eq!(append(Some(log_id(0, 0)), vec![blank]).await, AppendReply::Success);

    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(committed(), before);
    nodes.stop().await;
}
