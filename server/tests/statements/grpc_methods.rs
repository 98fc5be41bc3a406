//! The fields and methods that make generated stubs safe and convenient, without a client library.

use futures_util::TryStreamExt;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use trefoil_client::Client;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::statements_client::StatementsClient;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{self, BatchedStatement, ExecuteRequest, Outcome};
use trefoil_server::clock;

use super::{address, integers, start};
use crate::integer;

const TABLES: [&str; 2] = [
    "CREATE TABLE l (k int PRIMARY KEY, l list<int>, a int, b int, id uuid)",
    "CREATE TABLE c (k int PRIMARY KEY, n counter)",
];

async fn channel(client: &Client) -> Channel {
    Channel::from_shared(format!("http://{}", address(client).await)).unwrap().connect().await.unwrap()
}

/// A request with a new ID and timestamp.
fn request(text: &str) -> ExecuteRequest {
    ExecuteRequest {
        text: text.to_owned(),
        keyspace: "k".to_owned(),
        request_id: uuid::Uuid::new_v4().as_bytes().to_vec().into(),
        default_timestamp_us: Some(clock::wall_us()),
        ..Default::default()
    }
}

fn batch(texts: &[&str]) -> ExecuteRequest {
    let statements = texts.iter().map(|text| BatchedStatement { text: (*text).to_owned(), ..Default::default() });
    let batch = v1::StatementBatch { statements: statements.collect(), ..Default::default() };
    ExecuteRequest { batch: Some(batch), ..request("") }
}

#[track_caller]
fn assert_refused(status: &Status, reason: &str) {
    assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
    assert!(status.message().contains(reason), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_execute_idempotent_accepts_can_be_repeated_at_any_time() {
    let (node, client) = start(&TABLES).await;
    let mut stub = StatementsClient::new(channel(&client).await);

    let mut sent = Vec::new();
    for (mut write, expected) in [
        (request("INSERT INTO l (k, l) VALUES (1, [1, 1])"), vec![1, 1]),
        (request(r#"INSERT INTO l JSON '{"k": 1, "l": [3]}'"#), vec![3]),
        (request("UPDATE l SET l = l + [4] WHERE k IN (1, 2)"), vec![3, 4]),
        (request("UPDATE l SET l = l + [4] WHERE k IN (1, 2)"), vec![3, 4, 4]),
        (request("BEGIN BATCH UPDATE l SET l = [2] + l WHERE k IN (2, 1) APPLY BATCH"), vec![2, 3, 4, 4]),
        (batch(&["UPDATE l SET l = [1] WHERE k = 2", "UPDATE l SET l = l + [5] WHERE k = 1"]), vec![2, 3, 4, 4, 5]),
    ] {
        write.default_timestamp_us = Some(clock::wall_us());
        sent.push(write.clone());
        for attempt in [write].iter().chain(sent.iter().rev()) {
            stub.execute_idempotent(attempt.clone()).await.unwrap();
        }

        let row = client.query("SELECT l FROM k.l WHERE k = 1").one().await.unwrap().unwrap();
        assert_eq!(row.get::<Vec<i32>>("l").unwrap(), expected);
    }
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn execute_idempotent_refuses_what_a_retry_could_apply_twice() {
    let (node, client) = start(&TABLES).await;
    let mut stub = StatementsClient::new(channel(&client).await);

    let append = "UPDATE l SET l = l + [1] WHERE k = 1";
    for text in [
        "UPDATE c SET n = n + 1 WHERE k = 1",
        "DELETE FROM c WHERE k = 1",
        "INSERT INTO l (k) VALUES (1) IF NOT EXISTS",
        "INSERT INTO l (k, l, id) VALUES (1, [1], uuid())",
        "DELETE l[0] FROM l WHERE k = 1",
        "UPDATE l SET l = l - [1] WHERE k = 1",
        "TRUNCATE l",
    ] {
        assert_refused(&stub.execute_idempotent(request(text)).await.unwrap_err(), "not safe to retry");
        assert_refused(&stub.execute_idempotent(batch(&[append, text])).await.unwrap_err(), "statement 2 of");
    }
    for (refused, reason) in [
        (ExecuteRequest { default_timestamp_us: None, ..request("DELETE FROM l WHERE k = 1") }, "set default_time"),
        (ExecuteRequest { default_timestamp_us: Some(-5), ..request(append) }, "between 1970 and 2358"),
        (ExecuteRequest { request_id: Vec::new().into(), ..request(append) }, "set request_id"),
        (ExecuteRequest { request_id: vec![1; 65].into(), ..request(append) }, "the limit is 64"),
    ] {
        assert_refused(&stub.execute_idempotent(refused).await.unwrap_err(), reason);
    }
    for text in ["SELECT * FROM l", "SELECT * FROM c"] {
        let read = ExecuteRequest { default_timestamp_us: None, ..request(text) };
        assert_eq!(stub.execute_idempotent(read).await.unwrap().into_inner().rows, []);
    }

    // The table may have existed for an earlier attempt.
    for (header, outcome) in [("other", Outcome::NotApplied), ("grpc-previous-rpc-attempts", Outcome::Unknown)] {
        let mut attempt = Request::new(request("DELETE FROM missing WHERE k = 1"));
        attempt.metadata_mut().insert(header, 1.into());
        let status = stub.execute_idempotent(attempt).await.unwrap_err();
        assert_refused(&status, "missing");
        assert_eq!(v1::Error::from_status(&status).detail.unwrap().outcome(), outcome);
    }
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_find_their_markers_or_are_refused() {
    let (node, client) = start(&TABLES).await;
    let mut stub = CqlClient::new(channel(&client).await);
    let update = r#"UPDATE l SET a = :firstValue, b = :"secondValue" WHERE k = 1"#;
    let positional = |values: &[i64], unset: &[u32]| ExecuteRequest {
        values: values.iter().copied().map(integer).collect(),
        unset: unset.to_vec(),
        ..request(update)
    };
    let named = |names: [&str; 2]| ExecuteRequest {
        named_values: names.map(str::to_owned).into_iter().zip([1, 2].map(integer)).collect(),
        ..request(update)
    };
    let stored = || integers(client.query("SELECT a * 10 + b AS ab FROM k.l"), "ab");

    stub.execute(named(["firstValue", "secondValue"])).await.unwrap();
    assert_eq!(stored().await, [12]);
    stub.execute(positional(&[7], &[0])).await.unwrap();
    assert_eq!(stored().await, [17]);

    for (refused, reason) in [
        (named(["firstValue", "secondvalue"]), "named secondvalue; it has firstvalue, secondValue"),
        (named(["firstValue", "firstvalue"]), "differ only in case"),
        (positional(&[1, 2], &[0]), "expected 2 values, got 3"),
        (positional(&[1], &[2]), "below 2"),
        (positional(&[], &[1, 1]), "ascending"),
        (ExecuteRequest { text: update.to_owned(), ..batch(&[]) }, "of its own"),
        (batch(&["DELETE FROM l WHERE k = 1", "SELECT * FROM l"]), "only INSERT, UPDATE and DELETE"),
        (batch(&["DELETE FROM l WHERE k = 1", update]), "statement 2 of the batch"),
    ] {
        assert_refused(&stub.execute(refused).await.unwrap_err(), reason);
    }
    assert_eq!(stored().await, [17]);
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_has_all_pages_and_can_be_resumed() {
    let (node, client) = start(&["UPDATE t SET v = 1 WHERE k IN (1, 2, 3, 4, 5)"]).await;
    let mut stub = StatementsClient::new(channel(&client).await);
    let select = ExecuteRequest { page_rows: 2, ..request("SELECT k FROM t") };

    let pages: Vec<_> = stub.execute_stream(select.clone()).await.unwrap().into_inner().try_collect().await.unwrap();
    let sizes: Vec<_> = pages.iter().map(|page| (page.columns.len(), page.rows.len())).collect();
    assert_eq!(sizes, [(1, 2), (0, 2), (0, 1)]);

    let resumed = ExecuteRequest { paging_state: pages[1].paging_state.clone(), ..select };
    let rest: Vec<_> = stub.execute_stream(resumed).await.unwrap().into_inner().try_collect().await.unwrap();
    assert_eq!((rest.len(), &rest[0].rows), (1, &pages[2].rows));

    assert_refused(&stub.execute_stream(request("TRUNCATE t")).await.unwrap_err(), "only statements that read");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_defined_values_with_null_fields_stay_typed() {
    let (node, client) = start(&[
        "CREATE TYPE point (x int, y int)",
        "CREATE TABLE u (k int PRIMARY KEY, one point, many list<frozen<point>>)",
        "INSERT INTO u (k, one, many) VALUES (1, {x: 7}, [{x: 7}, {x: null}])",
    ])
    .await;
    let page = CqlClient::new(channel(&client).await).execute(request("SELECT one, many FROM u")).await.unwrap();

    let [one, many] = &page.get_ref().rows[0].values[..] else { panic!("{page:?}") };
    let (Some(Kind::Tuple(fields)), Some(Kind::List(points))) = (&one.kind, &many.kind) else { panic!("{page:?}") };
    assert_eq!((&fields.items[0], &points.items[0]), (&integer(7), one));
    assert!(matches!(points.items[1].kind, Some(Kind::Tuple(_))), "{page:?}");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_that_is_no_longer_idempotent_must_be_prepared_again() {
    let (node, client) = start(&["CREATE TABLE m (k int PRIMARY KEY, v map<int, int>)"]).await;
    let mut stub = CqlClient::new(channel(&client).await);
    let text = "DELETE v[0] FROM k.m WHERE k = 1";
    let described = stub.prepare(v1::PrepareRequest { text: text.to_owned(), ..Default::default() }).await.unwrap();
    let delete = ExecuteRequest { prepared_id: described.into_inner().id, expects_idempotent: true, ..request(text) };
    let prepared = client.prepare(text).await.unwrap();
    assert!(prepared.is_idempotent());
    stub.execute(delete.clone()).await.unwrap();

    let create = "CREATE TABLE k.m (k int PRIMARY KEY, v list<int>)";
    for change in ["DROP TABLE k.m", create, "INSERT INTO k.m (k, v) VALUES (1, [1, 2, 3])"] {
        client.query(change).send().await.unwrap();
    }
    assert_eq!(stub.execute(delete).await.unwrap_err().code(), Code::NotFound);

    prepared.query().send().await.unwrap();
    assert!(!prepared.is_idempotent());
    let row = client.query("SELECT v FROM k.m").one().await.unwrap().unwrap();
    assert_eq!(row.get::<Vec<i32>>("v").unwrap(), [2, 3]);
    node.stop().await.unwrap();
}

fn parent(trace_id: u128) -> String {
    format!("00-{trace_id:032x}-00000000000000a7-01")
}

fn with_parent<T>(message: T, trace_id: u128) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("traceparent", parent(trace_id).parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traces_are_found_by_the_trace_context_of_their_caller() {
    let (node, client) = start(&[]).await;
    let (mut cql, mut data) = (CqlClient::new(channel(&client).await), DataClient::new(channel(&client).await));
    let select = ExecuteRequest { trace: true, ..request("SELECT v FROM t") };
    let options = Some(v1::Options { trace: true, ..Default::default() });
    let mutations = [1, 2].into_iter().flat_map(|key| crate::mutate(key).mutation).collect();

    cql.execute(with_parent(select.clone(), u128::MAX - 1)).await.unwrap();
    cql.execute(with_parent(ExecuteRequest { traceparent: parent(2), ..select }, 9)).await.unwrap();
    data.mutate(with_parent(v1::MutateRequest { options: options.clone(), ..crate::mutate(1) }, 3)).await.unwrap();
    data.batch(with_parent(v1::BatchRequest { options: options.clone(), mutations }, 4)).await.unwrap();
    data.mutate(with_parent(v1::MutateRequest { options, mutation: None }, 5)).await.unwrap_err();
    // A sampled span does not start a trace by itself.
    data.mutate(with_parent(crate::mutate(1), 9)).await.unwrap();

    for (trace_id, statement, error) in [
        (u128::MAX - 1, "SELECT v FROM t", ""),
        (2, "SELECT v FROM t", ""),
        (3, "Mutate k.t", ""),
        (4, "Batch k.t", ""),
        (5, "", "the request is not valid"),
    ] {
        let found = client.traces_within(trace_id, 10).await.unwrap().traces;
        let [found] = &found[..] else { panic!("{trace_id}: {found:?}") };
        let trace = client.trace(&found.id).await.unwrap();
        assert_eq!((&trace.traceparent, &*trace.statement, &*trace.error), (&parent(trace_id), statement, error));
        assert_eq!(trace.steps.len() > 3, error.is_empty(), "{trace:?}");
    }
    assert_eq!(client.traces_within(9, 10).await.unwrap().traces, []);
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ttls_of_a_collection_are_a_list_with_nulls() {
    let writes = ["UPDATE l SET l = [1] WHERE k = 1", "UPDATE l USING TTL 90000 SET l = l + [2] WHERE k = 1"];
    let (node, client) = start(&[&TABLES[..], &writes].concat()).await;
    let select = "SELECT ttl(l) AS ttls FROM k.l WHERE k = 1";

    let row = client.query(select).one().await.unwrap().unwrap();
    let ttls: Vec<Option<i32>> = row.get("ttls").unwrap();
    assert!(matches!(ttls[..], [None, Some(80_000..=90_000)]), "{ttls:?}");
    assert!(row.get::<Vec<i32>>("ttls").unwrap_err().to_string().contains("read it as an Option"));

    let typed = CqlClient::new(channel(&client).await).execute(request(select)).await.unwrap().into_inner();
    let Some(Kind::List(list)) = &typed.rows[0].values[0].kind else { panic!("{typed:?}") };
    let kinds: Vec<_> = list.items.iter().flat_map(|item| &item.kind).collect();
    assert!(matches!(kinds[..], [Kind::Null(_), Kind::Integer(80_000..=90_000)]), "{kinds:?}");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_floating_point_number_that_may_have_lost_digits_is_no_integer() {
    let (node, client) = start(&["CREATE TABLE n (k int PRIMARY KEY, v bigint)"]).await;
    let update = || client.query("UPDATE k.n SET v = ? WHERE k = 1");

    update().bind(2f64.powi(53) - 1.0).send().await.unwrap();
    for query in [update().bind(2f64.powi(60)), update().bind(2f32.powi(30))] {
        let error = query.send().await.unwrap_err();
        assert!(error.to_string().contains("may have lost digits"), "{error}");
    }
    assert_eq!(integers(client.query("SELECT v FROM k.n"), "v").await, [(1 << 53) - 1]);
    node.stop().await.unwrap();
}
