//! `--coordinator` decides which node answers.

use crate::cluster::Cluster;
use crate::restore_refusals::{expect, trefoil};

#[tokio::test(flavor = "multi_thread")]
async fn only_the_chosen_node_answers() {
    let mut cluster = Cluster::start(1).await;
    for id in [1, 2, 3, 3, 2, 1] {
        expect(&cluster, &format!("status --coordinator {id}"), 0, &[&format!("reported by node {id}")]).await;
    }
    cluster.kill(3);
    expect(&cluster, "schema show --coordinator 2", 0, &["app.kv"]).await;
    expect(&cluster, "scan app.kv --count --coordinator 2", 0, &["0"]).await;
    for (id, cause) in [(3, "node 3 was chosen as the coordinator"), (9, "no such node")] {
        let (code, printed) = trefoil(&cluster, &format!("schema show --coordinator {id}")).await;
        assert!(code != 0 && printed.contains(cause), "{printed}");
    }
}
