//! `trefoil revert` on real nodes, and what it has in common with the other recovery commands.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::Value as Json;
use trefoil_proto::v1::Consistency::Quorum;

use super::ledger::{Application, Ledger, Site, TABLE, now_us};
use super::operator::{COORDINATOR, Operator};
use super::scene::{LOADING, Scene};
use crate::bucket::Bucket;
use crate::door::statement;
use crate::restore_refusals::{expect, trefoil};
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

    // The two times that the plan prints select the same writes.
    let (_, printed) = trefoil(&site.cluster, &format!("{revert} --plan")).await;
    let selects = printed.lines().find(|line| line.starts_with("selects")).unwrap();
    let times = Vec::from_iter(selects.split(' ').filter(|word| word.len() > 15));
    let narrowed = format!("revert {TABLE} --since {} --until {} --plan", times[0], times[1]);
    expect(&site.cluster, &narrowed, 0, &["selects    4 mutations", "3 rows added, 2 changed, 1 removed"]).await;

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
async fn one_column_of_a_bad_deploy_is_reverted_and_undone() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &["ALTER TABLE shop.ledger ADD price int"]).await;
    let cluster = &site.cluster;
    let statements = [
        "UPDATE shop.ledger SET amount = -1, price = 7 WHERE account = 1 AND entry = 1",
        "UPDATE shop.ledger SET price = 8 WHERE account = 2 AND entry = 1",
        "DELETE FROM shop.ledger WHERE account = 3",
    ];
    let revert = format!("revert {TABLE} {}", accident(&site, &statements).await);
    let damaged = amounts(&site).await;

    expect(cluster, &format!("{revert} --columns price --yes"), 2, &["revert --only-columns"]).await;
    expect(cluster, &format!("{revert} --only-columns entry --yes"), 2, &["primary key"]).await;
    expect(cluster, &format!("{revert} --only-columns prize --yes"), 2, &["no column"]).await;
    expect(cluster, &format!("{revert} --only-columns price --yes"), 0, &["0 rows added, 2 changed, 0 removed"]).await;
    assert_eq!(amounts(&site).await, damaged);

    let shown = ["selects    1 mutation", "1 changed", "--only-columns amount --undo", "IF EXISTS"];
    expect(cluster, &format!("{revert} --only-columns amount --yes"), 0, &shown).await;
    let mut wanted = damaged.clone();
    wanted.insert((1, 1), 10);
    assert_eq!(amounts(&site).await, wanted);

    expect(cluster, &format!("{revert} --only-columns amount --undo --yes"), 0, &["1 changed"]).await;
    assert_eq!(amounts(&site).await, damaged);
    expect(cluster, &format!("{revert} --only-columns price --plan"), 0, &["0 changed"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_names_a_partition_that_will_have_too_many_tombstones() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &[]).await;
    operate(&site.cluster, "settings set guardrails.tombstones_warn=2 guardrails.tombstones_max=4").await;
    let insert = |entry| format!("INSERT INTO {TABLE} (account, entry, amount) VALUES (1, {entry}, 1)");
    let inserts = Vec::from_iter((10..15).map(insert));
    let window = accident(&site, &Vec::from_iter(inserts.iter().map(String::as_str))).await;

    let remedy = "settings set guardrails.tombstones_max=9";
    let shown = [r#"partition {"account":1}: the revert leaves 5 tombstones"#, remedy];
    expect(&site.cluster, &format!("revert {TABLE} {window} --plan"), 0, &shown).await;
    operate(&site.cluster, remedy).await;
    expect(&site.cluster, &format!("revert {TABLE} {window} --yes"), 0, &["5 removed"]).await;
    assert_eq!(amounts(&site).await.len(), 9);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_window_starts_with_the_table_or_with_the_first_backup() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &[]).await;
    let cluster = &site.cluster;
    run(&site, &["DELETE FROM shop.ledger WHERE account = 1"]).await;

    let revert = format!("revert {TABLE} --since 9 --until {}", now_us());
    expect(cluster, &format!("{revert} --yes"), 0, &["the window starts with the table", "6 removed"]).await;
    assert_eq!(amounts(&site).await, BTreeMap::new());
    expect(cluster, &format!("{revert} --undo --yes"), 0, &["6 rows added"]).await;

    // Without their first chunks, the logs do not reach back to the cluster's start.
    let is_first = |chunk: &&PathBuf| chunk.file_stem().unwrap().to_string_lossy().trim_start_matches('0') == "1";
    bucket.objects("/log/").iter().filter(is_first).for_each(|chunk| std::fs::remove_file(chunk).unwrap());
    let shown = ["the window starts with the first backup", "selects    1 mutation"];
    let refused = [&shown[..], &[r#"skipped partition {"account":1}"#]].concat();
    expect(cluster, &format!("{revert} --plan"), 1, &refused).await;

    let (code, undo) = trefoil(cluster, &format!("{revert} --undo --plan")).await;
    assert!(code != 0 && !undo.contains(shown[0]), "an undo must not shorten its window: {undo}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backdated_write_skips_only_its_own_partition() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &["ALTER TABLE shop.ledger WITH timestamps = 'any'"]).await;
    let mut wanted = amounts(&site).await;
    run(&site, &["UPDATE shop.ledger USING TIMESTAMP 5 SET amount = 1 WHERE account = 2 AND entry = 1"]).await;
    let window = accident(&site, &["DELETE FROM shop.ledger WHERE account IN (1, 2) AND entry = 3"]).await;

    let shown = [r#"skipped partition {"account":2}"#, "1 row added", "1 skipped", "dated long before"];
    expect(&site.cluster, &format!("revert {TABLE} {window} --yes"), 1, &shown).await;
    wanted.remove(&(2, 3));
    assert_eq!(amounts(&site).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_partitions_share_a_round_trip() {
    let bucket = Bucket::serve().await;
    let site = filled(&bucket, &[]).await;
    let operator = Operator::new(&site.cluster);
    let wanted = amounts(&site).await;
    let insert = |account| format!("INSERT INTO {TABLE} (account, entry, amount) VALUES ({account}, 1, 1)");
    let inserts = Vec::from_iter((100..700).map(insert));
    let window = accident(&site, &Vec::from_iter(inserts.iter().map(String::as_str))).await;

    let plan = operator.run(&format!("revert {TABLE} {window} --plan")).await.unwrap().remove(0);
    assert_eq!((counts(&plan), plan["write_rounds"].as_u64()), ([0, 0, 600], Some(2)), "{plan}");
    let result = operator.run(&format!("revert {TABLE} {window} --yes")).await.unwrap().remove(0);
    assert_eq!((counts(&result), amounts(&site).await), ([0, 0, 600], wanted));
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
