//! `trefoil revert` on real nodes, and what it has in common with the other recovery commands.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use trefoil_proto::v1::Consistency::Quorum;

use super::ledger::{Application, Ledger, Site, TABLE, now_us};
use super::operator::{COORDINATOR, Operator};
use super::scene::{LOADING, Scene};
use crate::bucket::Bucket;
use crate::door::statement;
use crate::restore_refusals::expect;
use crate::topology::operate;
use crate::wait::until;

async fn run(site: &Site, statements: &[&str]) {
    for cql in statements {
        until(cql, async || site.cluster.door(1).execute(statement(cql, Quorum)).await.map_err(|error| error.message))
            .await;
    }
}

/// Runs the statements, and returns the options that select them alone.
async fn accident(site: &Site, statements: &[&str]) -> String {
    let since_us = now_us();
    run(site, statements).await;
    format!("--since {since_us} --until {}", now_us())
}

async fn amounts(site: &Site) -> BTreeMap<(i64, i64), i64> {
    let rows = Application::new(site, Ledger::default()).rows(TABLE).await.unwrap();
    rows.into_iter().map(|(key, (amount, _))| (key, amount)).collect()
}

/// Accounts 1 to 3 have the entries 1 to 3, with the amount 10.
async fn filled(bucket: &Bucket, schema: &[&str]) -> Site {
    let site = Site::start(bucket).await;
    for statement in schema {
        site.cluster.door(1).apply(statement).await.unwrap();
    }
    for (account, entry) in (1..=3).flat_map(|account| (1..=3).map(move |entry| (account, entry))) {
        run(&site, &[&format!("INSERT INTO {TABLE} (account, entry, amount) VALUES ({account}, {entry}, 10)")]).await;
    }
    operate(&site.cluster, "backup create --wait").await;
    site
}

fn counts(result: &Json) -> [u64; 3] {
    ["rows_added", "rows_changed", "rows_removed"].map(|key| result[key].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_deploy_is_found_reverted_and_undone_and_a_claimed_row_is_listed() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &[]).await;
    let (operator, mut wanted) = (Operator::new(&site.cluster), amounts(&site).await);
    let window = accident(
        &site,
        &[
            "DELETE FROM shop.ledger WHERE account = 1",
            "DELETE FROM shop.ledger WHERE account = 2 AND entry >= 2",
            "UPDATE shop.ledger SET amount = -1 WHERE account = 3 AND entry = 1",
            "INSERT INTO shop.ledger (account, entry, amount) VALUES (4, 1, -1)",
        ],
    )
    .await;
    run(
        &site,
        &[
            "UPDATE shop.ledger SET amount = 20 WHERE account = 1 AND entry = 1",
            "DELETE FROM shop.ledger WHERE account = 1 AND entry = 2",
        ],
    )
    .await;
    let (damaged, revert) = (amounts(&site).await, format!("revert {TABLE} {window}"));

    let plan = operator.run(&format!("{revert} --plan")).await.unwrap().remove(0);
    let total =
        |key: &str| plan["intervals"].as_array().unwrap().iter().map(|it| it[key].as_u64().unwrap()).sum::<u64>();
    // The row with the later update gets its marker back.
    assert_eq!((total("writes"), total("deletions"), counts(&plan)), (2, 2, [3, 2, 1]), "{plan}");
    let shown =
        ["deletions", "selects    4 mutations", "archived commit log", "good ones too", "amount", "would change"];
    expect(&site.cluster, &format!("{revert} --dry-run"), 0, &shown).await;
    assert_eq!(amounts(&site).await, damaged);

    wanted.insert((1, 1), 20);
    wanted.remove(&(1, 2));
    let steps = [("", [3, 2, 1], &wanted), ("", [0; 3], &wanted), (" --undo", [1, 2, 3], &damaged)];
    for (option, expected, rows) in steps {
        let result = operator.run(&format!("{revert} --yes{option}")).await.unwrap().remove(0);
        assert_eq!((counts(&result), &amounts(&site).await), (expected, rows), "{option}");
    }

    run(&site, &["INSERT INTO shop.ledger (account, entry, amount) VALUES (2, 3, 30) IF NOT EXISTS"]).await;
    expect(&site.cluster, &format!("{revert} --yes"), 1, &[r#"skipped row {"account":2,"entry":3}"#, "1 skipped"])
        .await;
    wanted.insert((2, 3), 30);
    assert_eq!(amounts(&site).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_accidents_with_a_backup_between_them_are_reverted_in_either_order() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &[]).await;
    let (cluster, mut wanted) = (&site.cluster, amounts(&site).await);
    let set = |amount: i64| format!("UPDATE shop.ledger SET amount = {amount} WHERE account = 1 AND entry = 1");
    let early_chunks = bucket.objects("/log/");
    let first = accident(&site, &[&set(-1)]).await;
    operate(cluster, "backup create --wait").await;
    let second = accident(&site, &[&set(-2)]).await;

    let undo_first = format!("{first} --undo");
    for (window, amount) in [(&first, -2), (&second, 10), (&undo_first, -1), (&first, 10)] {
        expect(cluster, &format!("revert {TABLE} {window} --yes"), 0, &[]).await;
        wanted.insert((1, 1), amount);
        assert_eq!(amounts(&site).await, wanted, "{window}");
    }

    // The second backup has the first accident, so it cannot tell what the row was.
    early_chunks.iter().for_each(|chunk| std::fs::remove_file(chunk).unwrap());
    let listed = ["partitions that were reverted from", r#"skipped partition {"account":1}"#];
    expect(cluster, &format!("revert {TABLE} {second} --yes"), 1, &listed).await;
    assert_eq!(amounts(&site).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conditional_write_that_may_have_read_another_row_is_listed() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &["ALTER TABLE shop.ledger ADD owner text STATIC"]).await;
    let mut wanted = amounts(&site).await;
    let statements = [
        "UPDATE shop.ledger SET owner = 'nobody' WHERE account = 1",
        "DELETE FROM shop.ledger WHERE account = 1 AND entry = 1",
    ];
    let window = accident(&site, &statements).await;
    run(&site, &["UPDATE shop.ledger SET amount = 0 WHERE account = 1 AND entry = 2 IF owner = 'nobody'"]).await;

    let listed = [r#"skipped row {"account":1,"entry":2}: a conditional write"#, "1 row added", "1 skipped"];
    for option in ["--plan", "--yes"] {
        expect(&site.cluster, &format!("revert {TABLE} {window} {option}"), 1, &listed).await;
    }
    wanted.insert((1, 2), 0);
    assert_eq!(amounts(&site).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_deletion_stays_in_a_bounded_table_whose_lateness_has_passed() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &["ALTER TABLE shop.ledger WITH lateness = 1 AND timestamps = 'bounded'"]).await;
    let mut wanted = amounts(&site).await;
    let window =
        accident(&site, &["DELETE FROM shop.ledger WHERE account = 1", "DELETE FROM shop.ledger WHERE account = 2"])
            .await;
    run(&site, &["DELETE FROM shop.ledger WHERE account = 2"]).await;

    expect(&site.cluster, &format!("revert {TABLE} {window} --yes"), 0, &["purging pauses", "3 rows added"]).await;
    wanted.retain(|(account, _), _| *account != 2);
    assert_eq!(amounts(&site).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_continues_on_another_node() {
    let (mut scene, mut application) = Scene::begin(None, &[]).await;
    let mut reader = scene.reader().await;
    let deletions: Vec<String> =
        (0..40).map(|account| format!("DELETE FROM {TABLE} WHERE account = {account}")).collect();
    let window = accident(&scene.site, &Vec::from_iter(deletions.iter().map(String::as_str))).await;

    scene.command = format!("revert {TABLE} {window} --yes");
    let (operator, command) = (scene.operator.clone(), scene.command.clone());
    let kill = async {
        scene.interrupt(LOADING, Some(COORDINATOR)).await;
        scene.gate.release();
    };
    let ((), result) = application.during(async { tokio::join!(kill, operator.run(&command)) }).await;

    assert!(result.is_ok() && operator.notes().contains("retrying"), "{result:?}");
    scene.expect(&mut reader, &application.history).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_reverted_is_refused_and_the_other_commands_wait_alike() {
    let bucket = Bucket::serve().await;
    let counts = "CREATE TABLE shop.counts (k int PRIMARY KEY, n counter)";
    let site = filled(&bucket, &[counts, "ALTER TABLE shop.ledger WITH timestamps = 'any'"]).await;
    let (cluster, before) = (&site.cluster, amounts(&site).await);
    let window =
        accident(&site, &["INSERT INTO shop.ledger (account, entry, amount) VALUES (7, 1, 1) USING TIMESTAMP 5"]).await;

    let revert = format!("revert {TABLE} {window} --yes");
    expect(cluster, &format!("revert shop.counts {window} --yes"), 1, &["it has counters"]).await;
    expect(cluster, &format!("revert {TABLE} --since 9 --until 8 --yes"), 1, &["before --until"]).await;
    expect(cluster, &format!("revert {TABLE} --since 9 --until 2999-01-01T00:00:00Z --yes"), 1, &["in the future"])
        .await;
    expect(cluster, &revert, 1, &[r#"skipped partition {"account":7}"#, "--accept-lost-writes"]).await;
    expect(cluster, &format!("{revert} --accept-lost-writes"), 0, &["1 removed"]).await;

    // No archive has reached the present.
    for words in [
        format!(r#"rewind partitions {TABLE} {{"account":1}}"#),
        format!("rewind table {TABLE}"),
        format!("restore run --table {TABLE} --as copy"),
    ] {
        expect(cluster, &format!("{words} --at now --dry-run"), 0, &[]).await;
    }

    expect(cluster, &format!("undo {TABLE} --dry-run"), 1, &["no TRUNCATE or DROP of shop.ledger"]).await;
    cluster.door(1).apply("TRUNCATE shop.ledger").await.unwrap();
    cluster.whole().await;
    expect(cluster, &revert, 1, &["was truncated, dropped or rewound after"]).await;
    expect(cluster, &format!("undo {TABLE} --yes --block-writes"), 0, &["of TRUNCATE shop.ledger is complete"]).await;
    assert_eq!(amounts(&site).await, before);
}
