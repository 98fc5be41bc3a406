//! A witness lets the schema change while either of two regions is cut off, and takes no part in anything else.

use std::time::Duration;

use serde_json::{Value, json};
use trefoil_proto::v1::Consistency::{All, EachQuorum};

use super::Regions;
use crate::bucket::Bucket;
use crate::process::{Place, Settings, WITNESS_REGION};
use crate::restore_refusals::newest_backup;
use crate::types::run_trefoil;
use crate::voters::apply;
use crate::wait::until;

const WITNESS: u32 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn the_schema_survives_the_loss_of_either_region() {
    let bucket = Bucket::serve().await;
    // Without the witness, `us` would have two of three voters. As node 1, the witness is also the founder.
    let places = [(WITNESS_REGION, "a"), ("us", "a"), ("us", "b"), ("eu", "a")];
    let places = places.iter().map(|(region, zone)| Place::in_region(region, zone)).collect();
    let mut regions = Regions::prepare(places, Duration::from_millis(20), Settings { vnodes: 8, ..bucket.settings() });
    regions.cluster.begin().await;
    regions.cluster.door(2).write(1, 10, EachQuorum).await.unwrap();

    for (lost, survivor) in [("us", 4), ("eu", 2)] {
        regions.cut_off(lost).await;
        apply(&regions.cluster, survivor, &format!("CREATE KEYSPACE IF NOT EXISTS without_{lost}")).await;
        regions.mend().await;
    }
    let cluster = &mut regions.cluster;
    cluster.kill(WITNESS);
    run_trefoil(cluster, &["snapshot", "create", "without_witness"]).await;
    cluster.start_one(WITNESS).await;
    for node in cluster.ids() {
        until(&format!("node {node} has both keyspaces"), async || {
            let found = cluster.door(node).describe().await.map_err(|error| error.message)?.keyspaces.len();
            if found == 3 { Ok(()) } else { Err(format!("{found} keyspaces")) }
        })
        .await;
    }
    let statement = format!("CREATE KEYSPACE k WITH replication = {{'{WITNESS_REGION}': 1}}");
    let refusal = cluster.door(2).apply(&statement).await.unwrap_err().message;
    assert!(refusal.contains(WITNESS_REGION) && refusal.contains("eu"), "{refusal}");

    // The witness has the lowest ID, so it would run these jobs if it were a data node.
    run_trefoil(cluster, &["backup", "create", "--wait"]).await;
    cluster.door(2).apply("DROP TABLE app.kv").await.unwrap();
    let backup = newest_backup(cluster).await;
    run_trefoil(cluster, &["restore", "run", "--table", "app.kv", "--backup", &backup, "--yes"]).await;
    assert_eq!(cluster.door(4).read(1, All).await.unwrap(), Some(10));

    let status: Value = serde_json::from_str(&run_trefoil(cluster, &["status", "--json"]).await).unwrap();
    assert_eq!(status["voters"], json!([1, 2, 4]));
    let witness = &status["nodes"][0];
    assert_eq!((&witness["state"], &witness["vnodes"]), (&json!("witness"), &json!(0)));
    assert_eq!((&witness["report"]["sstables"], &witness["report"]["archive"]), (&json!(0), &Value::Null));
    assert!(cluster.door(2).ring().await.unwrap().nodes.iter().all(|node| node.id != WITNESS));
}
