//! Plain and conditional writes to the same rows, from clients whose clocks are off.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde_json::{Value as Json, json};
use trefoil_model::PartitionKey;
use trefoil_proto::v1::Consistency::{self, All, LocalOne, Quorum};
use trefoil_proto::v1::{Error, ExecuteRequest, ExecuteResponse, Outcome, RowForm};

use crate::cluster::Cluster;
use crate::door::{Door, statement};
use crate::wait::until;

const MS: i64 = 1_000;

const LOCKS: &str = "CREATE TABLE app.locks (k int, c int, owner int, note int, shared int STATIC, l list<int>, \
                     m map<int, int>, PRIMARY KEY (k, c))";

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

/// Six nodes, so that half of the writes are forwarded.
async fn start() -> (Cluster, Door) {
    let cluster = Cluster::start(2).await;
    let door = cluster.door(1);
    door.execute(statement(LOCKS, Quorum)).await.unwrap();
    (cluster, door)
}

async fn write_at(door: &Door, text: &str, level: Consistency, timestamp_us: i64) -> Result<ExecuteResponse, Error> {
    door.execute(ExecuteRequest { default_timestamp_us: Some(timestamp_us), ..statement(text, level) }).await
}

async fn rows(door: &Door, text: &str) -> Result<Vec<Json>, Error> {
    let page = door.execute(ExecuteRequest { row_form: RowForm::Json.into(), ..statement(text, All) }).await?;
    Ok(page.rows.iter().map(|row| row.json.parse().unwrap()).collect())
}

async fn is_applied(door: &Door, text: &str) -> Result<bool, Error> {
    let rows = rows(door, text).await?;
    Ok(rows[0].as_object().unwrap().iter().any(|(name, value)| name.contains("[applied]") && value == true))
}

async fn claim(door: &Door, key: i64, owner: i64) -> bool {
    let text = format!("INSERT INTO app.locks (k, c, owner) VALUES ({key}, 1, {owner}) IF NOT EXISTS");
    is_applied(door, &text).await.unwrap()
}

async fn owner(door: &Door, key: i64) -> Option<i64> {
    let rows = rows(door, &format!("SELECT owner FROM app.locks WHERE k = {key} AND c = 1")).await.unwrap();
    rows.first().map(|row| row["owner"].as_i64().unwrap())
}

/// Statements that release the lock in row 1 of a partition.
fn releases(key: i64) -> [String; 4] {
    let row = format!("DELETE FROM app.locks WHERE k = {key} AND c = 1");
    let batch = format!("BEGIN BATCH {row}; DELETE FROM app.locks WHERE k = {}; APPLY BATCH", key + 1_000);
    let range = format!("DELETE FROM app.locks WHERE k = {key} AND c < 5");
    [row, batch, range, format!("DELETE FROM app.locks WHERE k = {key}")]
}

/// The timestamp of the conditional write that holds a lock. A write at or below it would be lost.
async fn claimed_at(door: &Door, key: i64) -> i64 {
    let text = format!("SELECT writetime(owner) AS at FROM app.locks WHERE k = {key} AND c = 1");
    rows(door, &text).await.unwrap()[0]["at"].as_i64().unwrap()
}

/// Claims a lock and sends a write from a clock that has not reached the claim. On a busy machine the write may arrive
/// too late to be raised, so this tries several partitions. Returns the one that has worked.
async fn write_under_claim(
    door: &Door,
    first_key: i64,
    level: Consistency,
    text: impl Fn(i64) -> String,
) -> (i64, i64) {
    let mut failures = Vec::new();
    for key in first_key..first_key + 20 {
        assert!(claim(door, key, 1).await);
        let timestamp_us = claimed_at(door, key).await - 5 * MS;
        match write_at(door, &text(key), level, timestamp_us).await {
            Ok(written) => {
                assert!(written.timestamp_us > timestamp_us + 5 * MS, "{} reports its first timestamp", text(key));
                return (key, timestamp_us);
            }
            Err(error) if now_us() - timestamp_us > 500 * MS => failures.push(error),
            Err(error) => panic!("{}: {error:?}", text(key)),
        }
    }
    panic!("no write was raised: {failures:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_from_a_lagging_clock_wins_over_an_earlier_conditional_one_or_fails() {
    let (_cluster, door) = start().await;

    for (case, level) in [Quorum, All, LocalOne].into_iter().flat_map(|level| [level; 4]).enumerate() {
        let release = |key| releases(key)[case % 4].clone();
        let (key, timestamp_us) = write_under_claim(&door, 20 * case as i64, level, release).await;
        assert_eq!(owner(&door, key).await, None, "{} at {level:?}", release(key));

        // The driver sends the release again, after another client has taken the lock.
        assert!(claim(&door, key, 2).await);
        let error = write_at(&door, &release(key), Quorum, timestamp_us).await.unwrap_err();
        assert!(error.outcome() == Outcome::Unknown && error.message.contains("conditional write"), "{error:?}");
        assert_eq!(owner(&door, key).await, Some(2));
    }

    // Both versions of a raised write are one write.
    let update = |key| format!("UPDATE app.locks SET owner = 7, l = l + [1], m = {{1: 1}} WHERE k = {key} AND c = 1");
    let (key, _) = write_under_claim(&door, 300, Quorum, update).await;
    let select = format!("SELECT owner, l, m FROM app.locks WHERE k = {key}");
    assert_eq!(rows(&door, &select).await.unwrap(), [json!({"owner": 7, "l": [1], "m": {"1": 1}})]);

    // A request that was stuck fails, but explicit timestamps and other rows keep their meaning.
    assert!(claim(&door, 400, 1).await);
    let below_us = claimed_at(&door, 400).await - 1;
    for lag_us in [2_000 * MS, 600_000 * MS] {
        let error = write_at(&door, &releases(400)[0], Quorum, below_us - lag_us).await.unwrap_err();
        assert!(error.message.contains("check the client's clock"), "{error:?}");
    }
    for text in [
        format!("DELETE FROM app.locks USING TIMESTAMP {below_us} WHERE k = 400 AND c = 1"),
        format!("BEGIN BATCH USING TIMESTAMP {below_us} {}; APPLY BATCH", releases(400)[0]),
        "DELETE FROM app.locks WHERE k = 400 AND c = 2".to_owned(),
    ] {
        assert_eq!(write_at(&door, &text, Quorum, below_us).await.unwrap().timestamp_us, below_us);
    }
    assert_eq!(owner(&door, 400).await, Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_from_a_very_slow_clock_fails_after_its_mark_was_evicted() {
    let cluster = Cluster::start(1).await;
    let door = cluster.door(1);
    door.execute(statement(LOCKS, Quorum)).await.unwrap();
    assert!(claim(&door, 0, 1).await);

    // A replica keeps up to 2,048 marks of the partitions whose tokens end in the same six bits.
    let low_bits = |key: i32| PartitionKey::from_bytes(Bytes::copy_from_slice(&key.to_be_bytes())).token().0 & 63;
    for key in (1..).filter(|key| low_bits(*key) == low_bits(0)).take(40) {
        let insert = |row| format!("INSERT INTO app.locks (k, c) VALUES ({key}, {row}) IF NOT EXISTS;");
        let batch = format!("BEGIN BATCH {} APPLY BATCH", (0..60).map(insert).collect::<String>());
        assert!(is_applied(&door, &batch).await.unwrap());
    }

    let slow_us = now_us() - 600_000 * MS;
    for release in releases(0) {
        let error = write_at(&door, &release, Quorum, slow_us).await.unwrap_err();
        assert!(error.outcome() == Outcome::NotApplied && error.message.contains("ms behind"), "{error:?}");
    }
    let backfill = format!("INSERT INTO app.locks (k, c, owner) VALUES (0, 2, 2) USING TIMESTAMP {slow_us}");
    write_at(&door, &backfill, Quorum, slow_us).await.unwrap();
    assert_eq!(owner(&door, 0).await, Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_from_a_clock_that_is_ahead_waits_or_is_refused() {
    let (_cluster, door) = start().await;

    for (key, ahead_us) in (0..).zip([5 * MS, 50 * MS, 700 * MS].into_iter().flat_map(|ahead_us| [ahead_us; 4])) {
        let timestamp_us = now_us() + ahead_us;
        write_at(&door, &releases(key)[key as usize % 4], Quorum, timestamp_us).await.unwrap();
        assert!(now_us() + 10 * MS >= timestamp_us, "the write was acknowledged before its time");
        assert_eq!([claim(&door, key, 1).await, claim(&door, key, 2).await], [true, false]);
        assert_eq!(owner(&door, key).await, Some(1));
    }

    for release in releases(0) {
        let error = write_at(&door, &release, Quorum, now_us() + 60_000 * MS).await.unwrap_err();
        assert!(error.outcome() == Outcome::NotApplied && error.message.contains("ms ahead"), "{error:?}");
    }
    assert_eq!(owner(&door, 0).await, Some(1));
    let written = door.execute(statement(&releases(0)[0], Quorum)).await.unwrap();
    assert!(written.timestamp_us < now_us() + 20 * MS, "the client has advanced the cluster's clock");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conditional_write_waits_for_near_data_and_is_refused_under_far_data() {
    let (mut cluster, door) = start().await;
    let stored = async |text: &str, ahead_us: i64| {
        let text = text.replace("locks", &format!("locks USING TIMESTAMP {}", now_us() + ahead_us));
        door.execute(statement(&text, Quorum)).await.unwrap();
    };

    stored("DELETE FROM app.locks WHERE k = 0 AND c = 1", 300 * MS).await;
    assert_eq!([claim(&door, 0, 1).await, claim(&door, 0, 2).await], [true, false]);
    assert_eq!(owner(&door, 0).await, Some(1));

    // The data in row 2, the write beside a claim of row 1, and whether they meet.
    let cases = [
        ("DELETE FROM app.locks WHERE k = $", "UPDATE app.locks SET note = 1 WHERE k = $ AND c = 3", true),
        ("DELETE FROM app.locks WHERE k = $ AND c > 1", "UPDATE app.locks SET note = 1 WHERE k = $ AND c = 3", true),
        ("DELETE FROM app.locks WHERE k = $ AND c > 3", "UPDATE app.locks SET note = 1 WHERE k = $ AND c = 3", false),
        ("UPDATE app.locks SET note = 2 WHERE k = $ AND c = 2", "DELETE FROM app.locks WHERE k = $ AND c > 1", true),
        (
            "UPDATE app.locks SET note = 2 WHERE k = $ AND c = 2",
            "DELETE note FROM app.locks WHERE k = $ AND c = 2",
            true,
        ),
        ("UPDATE app.locks SET note = 2 WHERE k = $ AND c = 2", "DELETE m FROM app.locks WHERE k = $ AND c = 2", false),
        ("UPDATE app.locks SET m[1] = 2 WHERE k = $ AND c = 2", "DELETE m FROM app.locks WHERE k = $ AND c = 2", true),
        (
            "UPDATE app.locks SET m[1] = 2 WHERE k = $ AND c = 2",
            "DELETE m[2] FROM app.locks WHERE k = $ AND c = 2",
            false,
        ),
        ("UPDATE app.locks SET shared = 2 WHERE k = $", "UPDATE app.locks SET shared = 1 WHERE k = $", true),
        ("UPDATE app.locks SET shared = 2 WHERE k = $", "UPDATE app.locks SET note = 1 WHERE k = $ AND c = 2", false),
    ];
    for (key, (data, _, _)) in (1..).zip(cases) {
        stored(&data.replace('$', &key.to_string()), 3_600_000 * MS).await;
    }

    let check = async |door: &Door, owner_before: &str| {
        for (key, (data, write, is_refused)) in (1..).zip(cases) {
            let claim = format!("UPDATE app.locks SET owner = 1 WHERE k = $ AND c = 1 IF owner IN ({owner_before})");
            let batch = format!("BEGIN BATCH {claim}; {write}; APPLY BATCH").replace('$', &key.to_string());
            match is_applied(door, &batch).await {
                Ok(is_applied) => assert!(is_applied && !is_refused, "{batch} after {data}"),
                Err(error) => {
                    assert!(is_refused && error.message.contains("would have no effect"), "{batch}: {error:?}");
                    assert_eq!((error.outcome(), owner(door, key).await), (Outcome::NotApplied, None));
                }
            }
        }
    };
    check(&door, "null").await;

    // The timestamps are now in SSTables.
    for node in cluster.ids() {
        door.flush(node).await;
    }
    cluster.kill_all();
    cluster.start_all().await;
    let door = cluster.door(1);
    for key in 1..=cases.len() {
        let read = format!("SELECT * FROM app.locks WHERE k = {key}");
        until("all replicas serve reads", async || rows(&door, &read).await.map_err(|error| error.message)).await;
    }
    check(&door, "null, 1").await;
}
