//! No TRUNCATE or DROP succeeds while a region that cannot learn of it could acknowledge writes.

use std::time::Duration;

use tonic::Code;
use trefoil_proto::v1::Consistency::{All, LocalQuorum};
use trefoil_proto::v1::Outcome;

use super::Regions;
use crate::door::statement;
use crate::process::Place;
use crate::topology::shell;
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
