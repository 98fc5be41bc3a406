//! The timestamp that a node gives a statement over several partitions.

use trefoil_proto::v1::Consistency::All;
use trefoil_proto::v1::{ExecuteRequest, RowForm};

use crate::cluster::Cluster;
use crate::door::statement;

#[tokio::test(flavor = "multi_thread")]
async fn all_partitions_have_the_timestamp_that_the_answer_reports() {
    // With two nodes in a zone, half of the writes are forwarded.
    let cluster = Cluster::start(2).await;
    let door = cluster.door(1);

    let keys = |count: usize| (0..count).map(|key| key.to_string()).collect::<Vec<_>>().join(", ");
    let inserts: String = (0..8).map(|key| format!("INSERT INTO app.kv (k, v) VALUES ({key}, 1); ")).collect();
    for (text, rows) in [
        (format!("BEGIN BATCH {inserts} APPLY BATCH"), 8),
        (format!("BEGIN UNLOGGED BATCH {inserts} APPLY BATCH"), 8),
        (format!("UPDATE app.kv SET v = 2 WHERE k IN ({})", keys(100)), 100),
    ] {
        let reported = door.execute(statement(&text, All)).await.unwrap().timestamp_us;

        let select = statement("SELECT writetime(v) AS written FROM app.kv", All);
        let page = door.execute(ExecuteRequest { row_form: RowForm::Json.into(), ..select }).await.unwrap();
        let written = |json: &str| json.parse::<serde_json::Value>().unwrap()["written"].as_i64().unwrap();
        let found: Vec<i64> = page.rows.iter().map(|row| written(&row.json)).collect();
        assert_eq!(found, vec![reported; rows], "{text}");
    }
}
