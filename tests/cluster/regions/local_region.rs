//! Which region a client takes for its own, and that it never changes it.

use std::time::Duration;

use serde_json::Value as Json;
use trefoil_client::{Client, Consistency, Error};

use super::Regions;
use crate::cluster::Cluster;
use crate::process::{Place, free_run};
use crate::restore_refusals::{expect, trefoil};

/// The timeout of requests that are expected to find no node.
const SHORT: Duration = Duration::from_secs(1);

async fn connect(endpoints: [&str; 2]) -> Client {
    Client::builder(endpoints).connect().await.unwrap()
}

/// The message of a LOCAL_QUORUM write and a LOCAL_ONE read that must not be sent.
async fn refusal(client: &Client) -> String {
    client.table("app.kv").await.unwrap();
    let written = client.insert("app.kv").key("k", 1_i64).value("v", -1_i64).timeout(SHORT).send().await;
    let read = client.select("app.kv").key("k", 1_i64).consistency(Consistency::LocalOne).timeout(SHORT).all().await;
    let (Err(error @ Error::Unreachable { .. }), Err(Error::Unreachable { .. })) = (&written, &read) else {
        panic!("{written:?}, {read:?}")
    };
    error.to_string()
}

async fn check_options(cluster: &Cluster, eu: &str) {
    let answering = async |options: &str| {
        let status: Json = serde_json::from_str(&trefoil(cluster, &format!("status --json{options}")).await.1).unwrap();
        (status["local_region"].as_str().unwrap().to_owned(), status["answered_by"].as_u64().unwrap())
    };
    assert_eq!(answering("").await, ("us".to_owned(), 1));
    assert_eq!(answering(&format!(" --endpoint {eu} --local-zone b")).await, ("eu".to_owned(), 2));
    assert_eq!(answering(" --local-region eu --local-zone c").await, ("eu".to_owned(), 3));
    let unknown = "the cluster has no region \"asia\"; set --local-region to one of: eu, us";
    expect(cluster, "status --local-region asia", 2, &[unknown]).await;
    expect(cluster, "ring --local-zone b", 2, &["region us has no zone \"b\"; set --local-zone to one of: a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_levels_stay_in_the_region_that_the_user_named() {
    let places = [("us", "a"), ("eu", "b"), ("eu", "c")].map(|(region, zone)| Place::in_region(region, zone));
    let mut regions = Regions::prepare(places.to_vec(), Duration::ZERO, Regions::settings());
    let cluster = &mut regions.cluster;
    cluster.begin().await;
    cluster.door(1).write(1, 7, Consistency::All).await.unwrap();
    let (us, eu) = (places[0].client.to_string(), places[1].client.to_string());
    check_options(cluster, &eu).await;
    assert_eq!(connect([&eu, &us]).await.local_region(), Some("eu"));

    let earlier = connect([&us, &eu]).await;
    cluster.kill(1);
    cluster.settled().await;
    let later = connect([&format!("http://localhost:{}", places[0].client.port()), &eu]).await;
    for client in [earlier, later] {
        assert!(refusal(&client).await.contains("the local region us is unreachable"));
        let rows = client.select("app.kv").key("k", 1_i64).consistency(Consistency::Quorum).all().await.unwrap();
        assert_eq!(rows.len(), 1, "other levels fail over");
    }
    let get = format!("get app.kv {{\"k\":1}} --endpoint {us},{eu}");
    expect(cluster, &get, 1, &["the local region us is unreachable", "choose another with --local-region"]).await;
    expect(cluster, &format!("{get} --local-region eu --json"), 0, &["\"v\":7"]).await;

    // The first endpoint is no node's address, as with a load balancer. Its region is unknown until it responds.
    let balancer = format!("127.0.0.1:{}", free_run(1));
    let client = connect([&balancer, &eu]).await;
    assert!(refusal(&client).await.contains("the first endpoint, which does not respond"));
    cluster.start_one(1).await;
    let listener = tokio::net::TcpListener::bind(&balancer).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = tokio::net::TcpStream::connect(&us).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    assert_eq!(client.select("app.kv").key("k", 1_i64).all().await.unwrap().len(), 1);
    assert_eq!(client.local_region(), Some("us"));
    expect(cluster, &format!("ring --endpoint {balancer}"), 0, &["using region us, whose node answered"]).await;
    assert!(!trefoil(cluster, "ring").await.1.contains("using region"));
}
