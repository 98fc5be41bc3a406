//! The programs in `client/examples` run against a real cluster. Each asserts its own results.

#![allow(dead_code, reason = "the examples' `main` functions are not called")]

#[path = "../../client/examples/counters_and_batches.rs"]
mod counters_and_batches;
#[path = "../../client/examples/errors.rs"]
mod errors;
#[path = "../../client/examples/paging.rs"]
mod paging;
#[path = "../../client/examples/quick_start.rs"]
mod quick_start;

use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_run_on_an_empty_cluster_and_again_on_their_own_data() {
    let cluster = Cluster::start(1).await;
    for endpoint in &cluster.endpoints()[..2] {
        quick_start::run(endpoint).await.unwrap();
        paging::run(endpoint).await.unwrap();
        counters_and_batches::run(endpoint).await.unwrap();
        errors::run(endpoint).await.unwrap();
    }
}
