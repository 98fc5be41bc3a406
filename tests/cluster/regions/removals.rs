//! No TRUNCATE, DROP or undo succeeds while a region that cannot learn of it could acknowledge writes.

use std::cell::Cell;
use std::time::Duration;

use tonic::Code;
use trefoil_proto::v1::Consistency::{All, LocalQuorum};
use trefoil_proto::v1::Outcome;

use super::Regions;
use crate::before_backup::truncate;
use crate::bucket::Bucket;
use crate::door::statement;
use crate::process::{Place, Settings};
use crate::topology::{operate, operate_json, refused, shell};
use crate::voters::apply;
use crate::wait::until;

const REMOVALS: [&str; 4] = ["TRUNCATE app.kv", "DROP TABLE app.kv", "DROP KEYSPACE app", "ALTER TABLE app.kv DROP v"];

const REFUSAL: &str = "was refused, and nothing was changed: nodes 4, 5 cannot be reached";

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_cut_off_blocks_removals_and_a_dead_node_does_not() {
    let places = [("us", "a"), ("us", "b"), ("us", "c"), ("eu", "a"), ("eu", "b")];
    let places = places.iter().map(|(region, zone)| Place::in_region(region, zone)).collect();
    let mut regions = Regions::prepare(places, Duration::ZERO, Regions::settings());
    regions.cluster.begin().await;
    let (cluster, us, eu) = (&regions.cluster, regions.cluster.door(1), regions.cluster.door(4));
    apply(cluster, 1, "CREATE KEYSPACE IF NOT EXISTS near WITH replication = {'us': 3}").await;
    for table in ["near.t", "app.t"] {
        apply(cluster, 1, &format!("CREATE TABLE IF NOT EXISTS {table} (k int PRIMARY KEY)")).await;
    }

    // The other region still seems alive.
    regions.wan.cut("eu");
    us.apply(REMOVALS[0]).await.unwrap_err();
    regions.cut_off("eu").await;
    apply(cluster, 1, "TRUNCATE near.t").await;
    // It could be the retry of a DROP that the other region has missed.
    us.apply("DROP TABLE IF EXISTS app.absent").await.unwrap_err();
    for removal in REMOVALS {
        until(&format!("{removal} is refused"), async || {
            let (applied, executed) = tokio::join!(us.apply(removal), us.execute(statement(removal, LocalQuorum)));
            let errors = [applied.unwrap_err(), executed.unwrap_err()];
            let is_refused = errors.iter().all(|error| error.message.contains(REFUSAL))
                && (errors[0].status_code(), errors[0].outcome()) == (Code::FailedPrecondition, Outcome::NotApplied);
            if is_refused { Ok(()) } else { Err(format!("{errors:?}")) }
        })
        .await;
    }

    let script = "CREATE TABLE IF NOT EXISTS near.first (k int PRIMARY KEY); TRUNCATE app.t;";
    for (option, expected, tables) in [("", REFUSAL, 3), ("--accept-loss", "not confirmed by nodes 4, 5", 4)] {
        let command = format!("echo '{script}' | trefoil schema apply - --coordinator 1 {option} 2>&1 || true");
        until(&command, async || {
            let printed = shell(cluster, &command).await;
            if printed.contains(expected) { Ok(()) } else { Err(printed) }
        })
        .await;
        assert_eq!(us.describe().await.unwrap().tables.len(), tables);
    }

    until("eu takes a write", async || eu.write(1, 10, LocalQuorum).await.map_err(|error| error.message)).await;
    regions.mend().await;
    let kept = until("all replicas answer", async || us.read(1, All).await.map_err(|error| error.message)).await;
    assert_eq!(kept, Some(10));

    regions.cluster.kill(5);
    until("the table is truncated", async || us.apply(REMOVALS[0]).await.map_err(|error| error.message)).await;
}

/// The message with which a node refuses a CQL statement because of node 3.
async fn refusal(regions: &Regions, node: u32, text: &str) -> String {
    until(&format!("{text} is refused"), async || {
        let message = regions.cluster.door(node).execute(statement(text, LocalQuorum)).await.expect_err(text).message;
        if message.contains("nothing was changed: node 3 cannot be reached") { Ok(message) } else { Err(message) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_names_a_way_forward_and_a_retried_drop_is_checked() {
    const DROP: &str = "DROP KEYSPACE IF EXISTS app";
    let places = ["us", "eu", "ap"].iter().map(|region| Place::in_region(region, "a")).collect();
    let mut regions = Regions::prepare(places, Duration::ZERO, Regions::settings());
    regions.cluster.begin().await;
    regions.cluster.kill(3);
    apply(&regions.cluster, 1, "CREATE KEYSPACE IF NOT EXISTS near WITH replication = {'us': 1}").await;
    for keyspace in ["absent", "near", "near"] {
        apply(&regions.cluster, 1, &format!("DROP KEYSPACE IF EXISTS {keyspace}")).await;
    }

    for text in ["TRUNCATE app.kv", DROP] {
        let message = refusal(&regions, 1, text).await;
        let advice = message.split('`').find(|part| part.contains("--accept-loss")).unwrap();
        until(advice, async || {
            let printed = shell(&regions.cluster, &format!("echo '{text}' | {advice} 2>&1 || true")).await;
            if printed.contains("is committed, but not confirmed by node 3") { Ok(()) } else { Err(printed) }
        })
        .await;
    }

    refusal(&regions, 1, DROP).await;
    regions.cluster.kill(2);
    regions.cluster.start_one(2).await;
    refusal(&regions, 2, DROP).await;

    regions.cluster.start_all().await;
    apply(&regions.cluster, 1, DROP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_waits_for_a_region_that_misses_its_switch_and_then_stays_confirmed() {
    let bucket = Bucket::serve().await;
    let places = Regions::places().into_iter().take(4).collect();
    let mut regions = Regions::prepare(places, Duration::from_millis(400), Settings { vnodes: 8, ..bucket.settings() });
    regions.cluster.begin().await;
    let cluster = &regions.cluster;
    operate(cluster, "backup create --wait").await;
    let backup = operate_json(cluster, "backup status").await.remove(0);

    // A busy machine may cut the link too late.
    let mut attempts = 1;
    while !waits_under_a_cut(&regions, backup["backup"].as_str().unwrap()).await {
        assert!(attempts < 5, "no rewind has waited for node 4");
        attempts += 1;
    }

    regions.cut_off("eu").await;
    apply(cluster, 1, "CREATE KEYSPACE IF NOT EXISTS later").await;
    let listed = operate_json(cluster, "rewind list --coordinator 1").await;
    assert_eq!(listed[0]["unconfirmed_nodes"].to_string(), "[]");
}

/// Rewinds the table, and cuts `eu` off while the switch is on its way there. Returns whether the command waited.
async fn waits_under_a_cut(regions: &Regions, backup: &str) -> bool {
    let (cluster, door) = (&regions.cluster, regions.cluster.door(1));
    let table = async || door.describe().await.unwrap().tables.into_iter().find(|table| table.name == "kv");
    let (before, has_ended) = (table().await, Cell::new(false));
    let notes = tempfile::NamedTempFile::new().unwrap();
    let rewind = async {
        let options = format!("--backup {backup} --yes --no-undo --no-check --coordinator 1");
        shell(cluster, &format!("trefoil rewind table app.kv {options} 2>&1 | tee {}", notes.path().display())).await;
        has_ended.set(true);
    };

    let cut = async {
        until("the table switches", async || (table().await != before).then_some(()).ok_or("not yet")).await;
        regions.cut_off("eu").await;
        until("the command waits or ends", async || {
            let printed = std::fs::read_to_string(notes.path()).unwrap();
            if has_ended.get() || printed.contains("waiting for node 4 to confirm") { Ok(()) } else { Err(printed) }
        })
        .await;

        let listed = operate_json(cluster, "rewind list --coordinator 1").await;
        let is_unconfirmed = listed.iter().any(|rewind| rewind["unconfirmed_nodes"][0] == 4);
        assert_ne!(has_ended.get(), is_unconfirmed);
        regions.mend().await;
        is_unconfirmed
    };
    tokio::join!(rewind, cut).1
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_a_region_cannot_learn_of_needs_consent() {
    let bucket = Bucket::serve().await;
    let places = Regions::places().into_iter().take(4).collect();
    let mut regions = Regions::prepare(places, Duration::ZERO, Settings { vnodes: 8, ..bucket.settings() });
    regions.cluster.begin().await;
    let (cluster, door) = (&regions.cluster, regions.cluster.door(1));
    until("a row is written", async || door.write(1, 10, All).await.map_err(|error| error.message)).await;
    operate(cluster, "backup create --wait").await;
    let undo = format!("undo {} --yes --no-wait --coordinator 1", truncate(cluster).await);

    regions.cut_off("eu").await;
    refused(cluster, &undo, "nothing was changed: node 4 cannot be reached").await;
    operate(cluster, &format!("{undo} --merge all")).await;
}
