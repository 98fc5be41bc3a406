//! A node that has missed changes never concludes from its own metadata that a command has nothing to do.

use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt, BufReader};
use trefoil_client::Client;
use trefoil_proto::v1::ApplySchemaRequest;
use trefoil_proto::v1::Consistency::LocalQuorum;
use uuid::Uuid;

use super::Regions;
use crate::door::{Door, statement};
use crate::process::Place;
use crate::topology::{command, shell};
use crate::wait::until;

const BEFORE_THE_CUT: [&str; 5] = [
    "CREATE ROLE IF NOT EXISTS ann",
    "CREATE KEYSPACE IF NOT EXISTS near WITH replication = {'us': 1}",
    "CREATE KEYSPACE IF NOT EXISTS gone WITH replication = {'us': 1}",
    "CREATE TABLE IF NOT EXISTS near.t (k int PRIMARY KEY, v int)",
    "GRANT MODIFY ON KEYSPACE near TO ann",
];

/// A change that node 3 misses, and a statement that has nothing to do without that change.
const CASES: [(&str, &str); 8] = [
    (
        "CREATE MATERIALIZED VIEW IF NOT EXISTS near.by_v AS SELECT * FROM near.t \
         WHERE v IS NOT NULL AND k IS NOT NULL PRIMARY KEY (v, k)",
        "DROP MATERIALIZED VIEW IF EXISTS near.by_v",
    ),
    ("CREATE TYPE IF NOT EXISTS near.spot (x int)", "ALTER TYPE IF EXISTS near.spot ADD y int"),
    ("CREATE KEYSPACE IF NOT EXISTS later", "ALTER KEYSPACE IF EXISTS later WITH durable_writes = true"),
    ("DROP KEYSPACE IF EXISTS gone", "CREATE KEYSPACE IF NOT EXISTS gone WITH replication = {'mars': 1}"),
    ("GRANT SELECT ON KEYSPACE near TO ann", "REVOKE SELECT ON KEYSPACE near FROM ann"),
    ("REVOKE MODIFY ON KEYSPACE near FROM ann", "GRANT MODIFY ON KEYSPACE near TO ann"),
    ("ALTER ROLE ann WITH SUPERUSER = true", "ALTER ROLE ann WITH SUPERUSER = false"),
    ("CREATE ROLE IF NOT EXISTS bob", "ALTER ROLE IF EXISTS bob WITH LOGIN = false"),
];

const REFUSAL: &str = "the metadata log has no quorum";

async fn execute(door: &Door, text: &str) -> Result<(), String> {
    door.execute(statement(text, LocalQuorum)).await.map(drop).map_err(|error| error.message)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_acknowledges_no_statement_from_its_own_metadata() {
    let places = ["us", "eu", "ap"].iter().map(|region| Place::in_region(region, "a")).collect();
    let mut regions = Regions::prepare(places, Duration::ZERO, Regions::settings());
    regions.cluster.begin().await;
    let (current, outdated) = (regions.cluster.door(1), regions.cluster.door(3));
    for text in BEFORE_THE_CUT {
        until(text, async || execute(&outdated, text).await).await;
    }

    regions.cut_off("ap").await;
    for (missed, _) in CASES {
        until(missed, async || execute(&current, missed).await).await;
    }

    let drop_view = CASES[0].1;
    let script = format!("echo '{drop_view}' | trefoil schema apply - --coordinator 3 2>&1 || true");
    let attempts = join_all(CASES.map(|(_, text)| execute(&outdated, text)));
    let (results, printed) = tokio::join!(attempts, shell(&regions.cluster, &script));
    assert!(results.iter().all(|result| result.as_ref().is_err_and(|it| it.contains(REFUSAL))), "{results:?}");
    assert!(printed.contains(REFUSAL), "{printed}");

    for words in ["ring abort --yes", "region add eu --yes", "region remove mars --yes"] {
        let printed = shell(&regions.cluster, &format!("trefoil {words} --coordinator 3 2>&1 || echo refused")).await;
        assert!(printed.contains(REFUSAL) && printed.contains("refused"), "{words}: {printed}");
    }

    let client = Client::builder(regions.cluster.endpoints()).coordinator(3).connect().await.unwrap();
    assert!(client.schema().await.unwrap().keyspaces.iter().any(|keyspace| keyspace.name == "gone"));
    assert!(client.latest_schema().await.is_err_and(|error| error.to_string().contains(REFUSAL)));

    // A command that follows a restore or an undo takes its absence for its end.
    let restore = Uuid::new_v4();
    assert!(client.restores(Some(restore)).await.unwrap().is_empty());
    assert!(client.latest_restore_report(restore).await.is_err_and(|error| error.to_string().contains(REFUSAL)));

    let client = Client::builder(regions.cluster.endpoints()).region("ap").connect().await.unwrap();
    let latest =
        until("a distant node answers", async || client.latest_schema().await.map_err(|it| it.to_string())).await;
    assert!(latest.keyspaces.iter().all(|keyspace| keyspace.name != "gone"));

    let script = ApplySchemaRequest { text: "CREATE TABLE later.t (k int PRIMARY KEY)".into(), ..Default::default() };
    let tried = until("a dry run", async || client.latest_dry_run(&script).await.map_err(|it| it.to_string())).await;
    assert!(tried.problems.is_empty() && tried.results[0].applied, "{tried:?}");

    let mut waiting =
        command(&regions.cluster, "ring status --wait --coordinator 3").stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(waiting.stderr.take().unwrap()).lines();
    let note = notes.next_line().await.unwrap().unwrap_or_default();
    assert!(note.contains(REFUSAL), "{note}");

    regions.wan.mend();
    assert!(waiting.wait().await.unwrap().success());
    until(drop_view, async || execute(&outdated, drop_view).await).await;
    until("the table has no view", async || execute(&current, "DROP TABLE IF EXISTS near.t").await).await;
}
