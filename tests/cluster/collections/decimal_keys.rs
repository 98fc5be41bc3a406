//! The service `Data` and `trefoil element` name the elements of sets and maps by number, as CQL does.

use trefoil_client::{Client, Value, Write};

use crate::cluster::Cluster;
use crate::types::run_trefoil;

const TABLE: &str = "CREATE TABLE app.d (k int, c int, m map<decimal, int>, s set<decimal>, st set<decimal> STATIC,
    PRIMARY KEY (k, c))";

fn decimal(unscaled: i32, scale: i32) -> Value {
    Value::Decimal { scale, unscaled: unscaled.into() }
}

/// The partition's columns `m`, `s` and `st` as JSON.
async fn shown(client: &Client, k: i32) -> String {
    let select = client.query("SELECT JSON m, s, st FROM app.d WHERE k = ? AND c = 1").bind(k);
    select.one().await.unwrap().unwrap().get::<String>("[json]").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_write_changes_the_element_with_the_same_number() {
    let cluster = Cluster::start(3).await;
    cluster.door(1).apply(TABLE).await.unwrap();
    let client = cluster.client().await;
    for k in 0..7 {
        let insert = "INSERT INTO app.d (k, c, m, s, st) VALUES (?, 1, {2.50: 1}, {2.50, 3}, {2.50})";
        client.query(insert).bind(k).all().await.unwrap();
    }

    let row = |k: i32, c: i32| client.update("app.d").key("k", k).key("c", c);
    let set = || Value::Set(vec![decimal(25, 1)]);
    let change =
        |k: i32| -> Write { row(k, 1).set_element("m", decimal(25, 1), 2).remove("s", set()).append("st", set()) };
    change(0).send().await.unwrap();
    client.batch().with(change(1)).send().await.unwrap().remove(0).unwrap();
    client.batch().with(change(2)).with(change(3)).send_logged().await.unwrap();
    assert!(change(4).if_exists().send().await.unwrap().applied);
    for words in ["put m 2.5 2", "delete s 2.500", "append st [\"2.5\"]"] {
        let (verb, rest) = words.split_once(' ').unwrap();
        let target = ["element", verb, "app.d", r#"{"k": 5, "c": 1}"#];
        run_trefoil(&cluster, &Vec::from_iter(target.into_iter().chain(rest.split(' ')))).await;
    }
    for k in 0..6 {
        assert_eq!(shown(&client, k).await, r#"{"m": {"2.50": 2}, "s": [3], "st": [2.50]}"#, "partition {k}");
    }

    // The static column is found although the row does not exist, and one value cannot add a number twice.
    row(6, 2).remove("st", set()).send().await.unwrap();
    row(6, 1).append("s", Value::Set(vec![decimal(70, 1), decimal(700, 2)])).send().await.unwrap();
    assert_eq!(shown(&client, 6).await, r#"{"m": {"2.50": 1}, "s": [2.50, 3, 7.0], "st": null}"#);
}
