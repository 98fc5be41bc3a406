//! Undos and rewinds into tables that were dropped, and created again with their columns in another order.

use serde_json::json;

use super::conflicts::Stage;
use super::ledger::now_us;

const DECLARED: &str = "
    CREATE TABLE app.t (k int, c int, z text, gone int, m map<text, int>, s int STATIC, a int, PRIMARY KEY (k, c));
    INSERT INTO app.t (k, c, z, gone, m, s, a) VALUES (1, 1, 'file', 9, {'x': 1}, 2, 3)";

/// As DESCRIBE orders the columns. The added one takes an ID that old cells have.
const DESCRIBED: &str = "
    DROP TABLE app.t;
    CREATE TABLE app.t (k int, c int, s int STATIC, a int, z text, m map<text, int>, PRIMARY KEY (k, c));
    ALTER TABLE app.t ADD later int;
    INSERT INTO app.t (k, c, a) VALUES (3, 1, 5)";

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_and_both_rewinds_match_columns_by_name() {
    let stage = Stage::begin().await;
    let run = async |words: String| stage.operator.repeat(&words).await;
    stage.execute(DECLARED).await;
    let backup = stage.back_up().await;
    stage.execute("ALTER TABLE app.t DROP gone; INSERT INTO app.t (k, c, z, a) VALUES (2, 1, 'log', 4)").await;
    let (old, at) = (stage.rows("app.t").await, now_us());
    stage.execute(DESCRIBED).await;

    stage.operator.run(&format!("undo {} --yes", stage.event("app.t was dropped").await)).await.unwrap();
    let merged = json!([old[0], old[1], {"k": 3, "c": 1, "a": 5}]);
    assert_eq!(stage.rows("app.t").await, merged);

    // The second time is read through the undo's origin.
    for at in [at, now_us()] {
        stage.execute("DELETE FROM app.t WHERE k IN (1, 2)").await;
        run(format!(r#"rewind partitions app.t {{"k":1}} {{"k":2}} --backup {backup} --at {at} --no-undo --yes"#))
            .await;
        assert_eq!(stage.rows("app.t").await, merged);
    }

    for option in ["", " --instant"] {
        run(format!("rewind table app.t --at {at} --no-undo --yes{option}")).await;
        assert_eq!(stage.rows("app.t").await, old);
    }
    assert_eq!(stage.through_origins(backup, "again").await, old);
}

#[tokio::test(flavor = "multi_thread")]
async fn counter_tables_do_not_block_the_undo_of_a_dropped_keyspace() {
    let stage = Stage::begin().await;
    let schema = "CREATE KEYSPACE shop; CREATE TABLE shop.t (k int PRIMARY KEY);
        CREATE TABLE shop.again (k int PRIMARY KEY, n counter)";
    let add = |table: &str, amount: i64| format!("UPDATE shop.{table} SET n = n + {amount} WHERE k = 1");
    stage.execute(&format!("{schema}; CREATE TABLE shop.hits (k int PRIMARY KEY, n counter)")).await;
    stage.back_up().await;
    stage.execute(&format!("INSERT INTO shop.t (k) VALUES (1); {}; {}", add("hits", 5), add("again", 5))).await;
    stage.execute(&format!("DROP KEYSPACE shop; {schema}; INSERT INTO shop.t (k) VALUES (2)")).await;
    stage.execute(&add("again", 2)).await;

    let undo = format!("undo {} --yes", stage.event("keyspace shop was dropped").await);
    let refusal = stage.operator.run(&undo).await.unwrap_err();
    assert!(refusal.contains("shop.again; pass --skip-counters"), "{refusal}");
    assert_eq!(stage.rows("shop.t").await, json!([{"k": 2}]));

    let result = stage.operator.run(&format!("{undo} --skip-counters")).await.unwrap().remove(0);
    assert!(result["warnings"].to_string().contains("shop.again has counters"), "{result}");
    assert_eq!(result["skipped_tables"], json!(["shop.again"]));
    assert_eq!(stage.rows("shop.t").await, json!([{"k": 1}, {"k": 2}]));
    assert_eq!(stage.rows("shop.again").await, json!([{"k": 1, "n": 2}]));
    assert_eq!(stage.rows("shop.hits").await, json!([{"k": 1, "n": 5}]));
    stage.execute(&add("hits", 1)).await;
    assert_eq!(stage.rows("shop.hits").await, json!([{"k": 1, "n": 6}]));

    let notes = stage.operator.notes();
    assert!(!notes.lines().any(|line| line.contains("does not reach") && line.contains("network")), "{notes}");
}
