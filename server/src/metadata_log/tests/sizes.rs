//! Messages of the log are bounded in bytes, and nodes that are far behind on large entries catch up.

use openraft::async_runtime::WatchReceiver;

use super::{
    DropKeyspace, ENTRY_BYTES_MAX, Entry, MetadataUpdate, Nodes, PATIENCE, keyspace, keyspaces, leader, propose,
};
use crate::metadata_log::MetadataLog;

#[tokio::test(start_paused = true)]
async fn nodes_that_missed_large_entries_catch_up_with_bounded_messages() {
    let nodes = Nodes::new(&["a", "b", "c", "a"]).apart(std::time::Duration::ZERO);
    nodes.start().await;
    propose(&nodes.sites[0].log(), keyspace("first")).await;
    let first = leader(&nodes).await;
    let (log, away) = (nodes.sites[first].log(), (first + 1) % 3);
    let before = log.state().epoch();
    nodes.reach(before).await;
    nodes.sites[away].crash(1).await;
    nodes.sites[3].crash(1).await;
    for _ in 0..5 {
        let name = "x".repeat(ENTRY_BYTES_MAX / 2);
        propose(&log, Entry::DropKeyspace(DropKeyspace { name, if_exists: true })).await;
    }
    let recent = log.state().epoch();
    let last = propose(&log, keyspace("last")).await;
    assert!(
        matches!(log.held().newer_than(before), MetadataUpdate::State(_)),
        "the missed entries are too large to pull"
    );
    assert!(matches!(log.held().newer_than(recent), MetadataUpdate::Entries(_)));

    let voter = nodes.sites[away].start().await.unwrap();
    nodes.sites[3].start().await.unwrap();
    nodes.reach(last.epoch).await;
    assert_eq!(keyspaces(&nodes.sites[3].log()), ["first", "last"]);
    // A voter pulls the state too, so only its log shows that Raft has delivered the entries.
    let mut metrics = voter.raft().unwrap().metrics();
    let logged = metrics.wait_until(|now| now.last_log_index >= Some(last.epoch.index));
    assert!(tokio::time::timeout(PATIENCE, logged).await.is_ok_and(|seen| seen.is_ok()));
    let largest = nodes.net.largest_request();
    assert!((ENTRY_BYTES_MAX / 2..ENTRY_BYTES_MAX).contains(&largest), "{largest}");
    nodes.stop().await;
}
