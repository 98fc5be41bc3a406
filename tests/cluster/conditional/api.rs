//! The Rust client's conditions and the structured calls: their results, and their refusals.

use std::collections::BTreeMap;

use tonic::Code;
use trefoil_client::{Client, Condition, ConditionalWrite, Consistency, Outcome, SerialConsistency, Write};
use trefoil_proto::v1::conditional_write_result::Result as Decision;
use trefoil_proto::v1::{ConditionalWriteRequest, Guard, SerialReadRequest, guard};

use super::patient_client;
use crate::cluster::Cluster;
use crate::door::{answer, read_request, timed, write_request};

const SCHEMA: [&str; 3] = [
    "CREATE TYPE app.place (city text, zip int)",
    "CREATE TABLE app.t (k int, c int, s int STATIC, v int, m map<text, int>, l list<int>, p place, PRIMARY KEY (k, c))",
    "CREATE TABLE app.hits (k int PRIMARY KEY, n counter)",
];

fn update(client: &Client, row: i32) -> Write {
    client.update("app.t").key("k", 1).key("c", row)
}

async fn is_applied(write: ConditionalWrite) -> bool {
    write.send().await.unwrap().applied
}

#[tokio::test(flavor = "multi_thread")]
async fn conditions_results_and_refusals() {
    let cluster = Cluster::start(1).await;
    for statement in SCHEMA {
        cluster.door(1).apply(statement).await.unwrap();
    }
    let client = patient_client(&cluster).await;
    check_existence(&client).await;
    check_operators(&client).await;
    check_batches(&client).await;
    check_refusals(&client).await;
    check_unary_calls(&cluster).await;
    check_statements(&client).await;
}

async fn check_existence(client: &Client) {
    let missing = update(client, 1).value("v", 0).if_exists().send().await.unwrap();
    assert_eq!((missing.applied, missing.current.len(), missing.timestamp_us), (false, 0, None));
    let insert = |value: i32| client.insert("app.t").key("k", 1).key("c", 1).value("v", value).if_not_exists().send();
    let (first, second) = (insert(4).await.unwrap(), insert(9).await.unwrap());
    assert!(first.applied && !second.applied);
    assert_eq!(second.current[0].get::<i32>("v").unwrap(), 4);
    let next = update(client, 1).value("v", 5).if_equal("v", 4).serial_consistency(SerialConsistency::LocalSerial);
    assert!(next.send().await.unwrap().timestamp_us > first.timestamp_us);
}

async fn check_operators(client: &Client) {
    let map = BTreeMap::from([("a".to_owned(), 1)]);
    let fill = update(client, 1).value("m", map).append("l", vec![7, 8]).set_element("p", "zip", 42);
    assert!(is_applied(fill.if_exists()).await);
    let of = Condition::column;
    for (holds, fails) in [
        (of("v").not_equals(4), of("v").not_equals(5)),
        (of("v").less_than(6), of("v").less_than(5)),
        (of("v").at_most(5), of("v").at_most(4)),
        (of("v").more_than(4), of("v").more_than(5)),
        (of("v").at_least(5), of("v").at_least(6)),
        (of("v").one_of([1, 5]), of("v").one_of([None, Some(1)])),
        (of("s").is_null(), of("s").is_not_null()),
        (of("l").contains(8), of("l").contains(1)),
        (of("m").contains_key("a"), of("m").contains_key("b")),
        (of("m").element("a").equals(1), of("m").element("b").equals(1)),
        (of("l").element(1).equals(8), of("l").element(0).equals(8)),
        (of("p").element("zip").equals(42), of("p").element("city").is_not_null()),
    ] {
        let write = update(client, 1).value("v", 5).only_if(holds.clone());
        assert!(is_applied(write.clone()).await, "{holds:?}");
        assert!(!is_applied(write.only_if(fails.clone())).await, "{fails:?}");
    }
}

async fn check_batches(client: &Client) {
    let batch = |expected: i32| {
        let version = client.update("app.t").key("k", 1).value("s", 1).if_equal("s", None::<i32>);
        let delete = client.delete("app.t").key("k", 1).key("c", 1).if_equal("v", expected);
        version.and(delete).with(update(client, 2).value("v", 2)).with(update(client, 3).value("v", 3))
    };
    let rows = async || {
        let read = client.select("app.t").key("k", 1).reversed().page_rows(1).serial(SerialConsistency::LocalSerial);
        let rows = read.all().await.unwrap();
        rows.iter().map(|row| (row.get("c").unwrap(), row.get("s").unwrap())).collect::<Vec<(i32, Option<i32>)>>()
    };
    assert!(!is_applied(batch(0)).await);
    assert_eq!(rows().await, [(1, None)]);
    assert!(is_applied(batch(5)).await);
    assert_eq!(rows().await, [(3, Some(1)), (2, Some(1))]);
}

async fn check_refusals(client: &Client) {
    let write = || update(client, 2).value("v", 0);
    let elsewhere = || client.update("app.t").key("k", 2).key("c", 1).value("v", 0);
    let mut refusals = Vec::new();
    for (write, reason) in [
        (write().if_equal("nope", 1), "no such column"),
        (write().if_equal("c", 1), "primary key"),
        (write().if_equal("v", "text"), "guard 0"),
        (write().only_if(Condition::column("v").less_than(None::<i32>)), "null"),
        (write().only_if(Condition::column("p").element("nope").is_null()), "no such field"),
        (write().timestamp_us(1).if_exists(), "timestamp"),
        (write().if_exists().with(elsewhere()), "same partition"),
        (client.delete("app.t").key("k", 1).at_least("c", 1).if_exists(), "range"),
        (client.delete("app.hits").key("k", 1).if_exists(), "counter"),
        ((0..1_000).fold(write().if_exists(), |all, _| all.and(write().if_exists())), "the limit is 1000"),
    ] {
        refusals.push((write.send().await.unwrap_err(), reason));
    }
    refusals.push((client.select("app.t").serial(SerialConsistency::Serial).all().await.unwrap_err(), "one partition"));
    refusals.push((client.batch().send_logged().await.unwrap_err(), "no mutations"));
    let invalid = client.batch().with(elsewhere()).with(write().ttl_s(u32::MAX));
    refusals.push((invalid.send_logged().await.unwrap_err(), "app.t"));
    for (error, reason) in refusals {
        assert_eq!((error.code(), error.outcome()), (Code::InvalidArgument, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    let others = client.select("app.t").key("k", 2).consistency(Consistency::All).all().await.unwrap();
    assert_eq!(others, [], "part of an invalid batch was applied");
}

/// Through every node, of which only one leads the partition.
async fn check_unary_calls(cluster: &Cluster) {
    for id in cluster.ids() {
        let request = ConditionalWriteRequest {
            mutation: write_request(1, id.into(), Consistency::Quorum).mutation,
            guards: vec![Guard { clustering: Vec::new(), kind: Some(guard::Kind::Exists(false)) }],
            ..ConditionalWriteRequest::default()
        };
        let result = answer(cluster.door(id).data().conditional_write(timed(request)).await).unwrap().result.unwrap();
        let read = SerialReadRequest { read: Some(read_request(1, Consistency::One)), ..SerialReadRequest::default() };
        let page = answer(cluster.door(id).data().serial_read(timed(read)).await).unwrap();
        assert_eq!(page.rows.len(), 1);
        match result {
            Decision::Applied(_) => assert_eq!(id, 1),
            Decision::Current(current) => assert_eq!((current.columns, current.rows), (page.columns, page.rows)),
        }
    }
}

async fn check_statements(client: &Client) {
    let insert = client.prepare("INSERT INTO app.t (k, c, v) VALUES (?, 1, 1) IF NOT EXISTS").await.unwrap();
    for expected in [true, false] {
        let row = insert.query().bind(9).serial_consistency(SerialConsistency::LocalSerial).one().await.unwrap();
        assert_eq!(row.unwrap().get::<bool>("[applied]").unwrap(), expected);
    }
    let serial = |text| client.query(text).serial(SerialConsistency::Serial).all();
    assert_eq!(serial("SELECT v FROM app.t WHERE k = 9").await.unwrap().len(), 1);
    assert_eq!(serial("SELECT v FROM app.t WHERE k IN (9, 999)").await.unwrap().len(), 1);
    assert_eq!(serial("SELECT v FROM app.t").await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(serial("DELETE FROM app.t WHERE k = 9").await.unwrap_err().code(), Code::InvalidArgument);
}
