//! Restores while a node is down: they finish on a quorum, and the node catches up.

use tonic::Code;
use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{One, Quorum};
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::backup_damage::back_up;
use crate::restore::{Model, Past, delete, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

async fn client(past: &Past) -> Client {
    Client::connect(past.cluster.endpoints().remove(0)).await.unwrap()
}

/// Backs up, drops `app.kv` and restores it while node 3 is down; then deletes one restored row and overwrites another.
async fn restore_without_node_3(past: &mut Past) {
    past.live(150).await;
    let options = format!("--table app.kv --backup {}", back_up(past).await);
    past.cluster.door(1).apply("DROP TABLE app.kv").await.unwrap();
    past.cluster.kill(3);
    past.cluster.settled().await;
    let warning = "node 3 is down: the restore finishes without it";
    expect(&past.cluster, &format!("restore plan {options}"), 0, &[warning]).await;
    expect(&past.cluster, &format!("restore run {options} --yes"), 0, &[warning, "node 3 will load the tables later"])
        .await;
    let door = past.cluster.door(1);
    assert!(door.scan(Quorum).await.unwrap().into_iter().collect::<Model>() == past.model);
    delete(&door, past.model.pop_first().unwrap().0).await;
    let last = *past.model.keys().last().unwrap();
    door.write(last, -1, Quorum).await.unwrap();
    past.model.insert(last, -1);
}

async fn wait_for_catch_up(past: &Past) {
    let client = client(past).await;
    until("node 3 has caught up", async || {
        let report = client.restore_report(None).await.map_err(text)?;
        if report.catching_up.is_empty() { Ok(()) } else { Err(text(report)) }
    })
    .await;
    past.cluster.whole().await;
}

/// Node 3 alone has every row, and not the deleted one.
async fn check_own_copy(past: &mut Past) {
    past.cluster.kill(1);
    past.cluster.kill(2);
    let door = past.cluster.door(3);
    let rows = until("node 3 answers alone", async || door.scan(One).await.map_err(text)).await;
    assert!(rows.into_iter().collect::<Model>() == past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_absent_node_catches_up_and_until_then_counts_for_no_read_and_hides_no_row_from_a_backup() {
    let mut past = Past::begin().await;
    restore_without_node_3(&mut past).await;
    // Node 3 cannot load.
    past.bucket.fail(|request| {
        (request.method == "GET" && request.path.contains("/obj/")).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    past.cluster.start_one(3).await;
    past.cluster.kill(3);
    past.cluster.start_one(3).await;
    past.cluster.whole().await;
    let door = past.cluster.door(3);
    assert!(door.scan(One).await.unwrap().into_iter().collect::<Model>() == past.model, "at ONE through node 3");
    let (key, value) = past.model.first_key_value().unwrap();
    assert_eq!(door.read(*key, One).await.unwrap(), Some(*value));
    expect(&past.cluster, "restore status", 0, &["catching up", "app.kv"]).await;
    assert!(trefoil(&past.cluster, "status").await.1.contains("has not loaded restored table app.kv"));
    assert!(trefoil(&past.cluster, "snapshot create partial").await.1.contains("has not loaded restored table app.kv"));

    let client = client(&past).await;
    let open = client.restore_report(None).await.unwrap().catching_up.remove(0);
    let refused = client.cancel_restore(Uuid::from_slice(&open.restore).unwrap()).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    // Whoever takes over as the lowest node renews the hold that keeps prune away.
    let hold = format!("/hold/{}", Uuid::from_slice(&open.restore).unwrap());
    std::fs::remove_file(past.bucket.objects(&hold).remove(0)).unwrap();
    past.cluster.kill(1);
    until("the hold is renewed", async || past.bucket.objects(&hold).pop().ok_or("there is none")).await;
    past.cluster.start_one(1).await;

    let backup = past.back_up().await.backup;
    let listed = client.backups_complete().await.unwrap().into_iter().find(|listed| listed.backup == backup);
    assert_eq!(listed.unwrap().absent, 0, "the part of node 3 is kept, although it lacks the table");
    past.bucket.fail(|_| None);
    wait_for_catch_up(&past).await;
    until("a backup of all nodes follows the catch-up", async || {
        let complete = client.backups_complete().await.map_err(text)?;
        if complete.iter().any(|listed| listed.absent == 0 && listed.backup > backup) {
            Ok(())
        } else {
            Err(text(complete))
        }
    })
    .await;
    let again = format!("restore run --table app.kv --as again --backup {} --yes", Uuid::from_slice(&backup).unwrap());
    expect(&past.cluster, &again, 0, &[]).await;
    assert_eq!(client.select("app.again").all().await.unwrap().len(), past.model.len());
    assert!(!past.cluster.node(3).log().contains("copying from other replicas"));
    check_own_copy(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_copies_from_replicas_what_the_bucket_has_lost_and_without_a_quorum_is_waited_for() {
    let mut past = Past::begin().await;
    let door = past.cluster.door(1);
    door.apply("CREATE KEYSPACE one WITH replication = {'local': 1}").await.unwrap();
    door.apply("CREATE TABLE one.t (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    restore_without_node_3(&mut past).await;

    let warning = "node 3 is down: some vnodes have no quorum without it";
    let backup = Uuid::from_slice(&client(&past).await.backups_complete().await.unwrap()[0].backup).unwrap();
    expect(
        &past.cluster,
        &format!("restore run --table one.t --as u --backup {backup} --yes --no-wait"),
        0,
        &[warning],
    )
    .await;
    expect(&past.cluster, "restore status", 0, &["waiting for node 3"]).await;
    past.bucket.fail(|request| {
        (request.method == "GET" && request.path.contains("/obj/")).then_some(HttpFault::Answers(404, "NoSuchKey"))
    });
    past.cluster.start_one(3).await;
    crate::restore::over(&client(&past).await, None).await;
    wait_for_catch_up(&past).await;
    assert!(past.cluster.node(3).log().contains("copying from other replicas"));
    check_own_copy(&mut past).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_table_that_has_not_opened_is_refused() {
    let mut past = Past::begin().await;
    past.live(150).await;
    past.back_up().await;
    past.bucket.fail(|request| {
        (request.method == "GET" && request.path.contains("/obj/")).then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    expect(&past.cluster, "restore run --table app.kv --as copy --yes --no-wait", 0, &[]).await;

    let (code, printed) = trefoil(&past.cluster, "snapshot create partial").await;
    assert!(code != 0 && printed.contains("has not loaded restored table app.copy"), "{printed}");
    expect(&past.cluster, "snapshot create other --table app.kv", 0, &[]).await;
}
