//! Another cluster listens at an advertised address. The fake nodes ignore the cluster's header, as behind a proxy.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::{all_up, connect, insert, start, until, written};
use crate::changes::follower::Follower;

#[tokio::test]
async fn another_cluster_at_an_advertised_address_gets_no_request() {
    let (ours, theirs) = (start(|_, _, _| written()).await, start(|_, _, _| written()).await);
    theirs.topology.send_modify(|topology| topology.cluster_id = vec![2; 16].into());
    ours.topology.send_modify(|topology| topology.nodes[1].client_address = theirs.address());

    // The client prefers node 2, which is in its zone.
    let client = connect(&ours).await;
    assert!(client.channel_unless_failed(NodeId(2), Duration::from_secs(60)).await.is_none());
    until(&client, || client.shared.nodes_up() == 2).await;
    insert(&client, 1).send().await.unwrap();

    assert_eq!((ours.seen().len(), theirs.seen().len()), (1, 0));
    let reason = client.shared.unreachable().to_string();
    assert!(reason.contains("belongs to another cluster"), "{reason}");
}

#[tokio::test]
async fn a_change_stream_delivers_nothing_from_another_cluster() {
    let cluster = start(|_, _, _| written()).await;
    let client = connect(&cluster).await;
    all_up(&client).await;

    // The open connections stay, so only the stream's own connection meets the other cluster.
    cluster.topology.send_modify(|topology| topology.cluster_id = vec![2; 16].into());
    let batch = v1::ChangeBatch { cursor: "theirs".into(), ..v1::ChangeBatch::default() };
    cluster.feeds.lock().push_back(Box::pin(stream::iter([Ok(batch)]).chain(stream::pending())));

    let follower = Follower::new(client, v1::ChangesRequest::default(), Some(Duration::ZERO));
    let Err(error) = follower.next().await else { panic!("a batch was delivered") };
    assert!(error.to_string().contains("belongs to another cluster"), "{error}");
}
