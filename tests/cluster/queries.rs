//! The service `Queries`, and timestamps in the wrong unit.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value as Json, json};
use tonic::{Code, Request, Status};
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::queries_client::QueriesClient;
use trefoil_proto::v1::{self, ExecuteRequest, QueryRequest, QueryResponse, RowForm};

use crate::cluster::Cluster;
use crate::door::{Door, statement, timed};
use crate::process::Settings;

const SCHEMA: [&str; 3] = [
    "CREATE TYPE app.address (street text, \"Zip\" bigint)",
    "CREATE TABLE app.everything (k int, c int, \"Name\" text, n bigint, v varint, d decimal, f float, g double, b blob,
        ok boolean, at timestamp, old timestamp, day date, tm time, du duration, u uuid, ip inet, l list<blob>,
        s set<int>, m map<int, timestamp>, t tuple<int, text>, a address, e vector<float, 2>, z int,
        PRIMARY KEY (k, c))",
    "CREATE TABLE app.counts (k int PRIMARY KEY, n counter)",
];

fn request(text: &str, values: Json) -> QueryRequest {
    QueryRequest { text: text.to_owned(), values: values.to_string(), keyspace: "app".to_owned(), ..Default::default() }
}

async fn attempt(door: &Door, request: QueryRequest, is_retry: bool) -> Result<QueryResponse, Status> {
    let mut request = timed(request);
    if is_retry {
        request.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
    }
    QueriesClient::new(door.channel()).query(request).await.map(tonic::Response::into_inner)
}

/// The flag `applied`, and the rows.
async fn query(door: &Door, text: &str, values: Json) -> (bool, Json) {
    let response = attempt(door, request(text, values), false).await.unwrap();
    (response.applied, response.rows.parse().unwrap())
}

fn trailer<'a>(error: &'a Status, name: &str) -> Option<&'a str> {
    error.metadata().get(name).map(|value| value.to_str().unwrap())
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_run_with_json_and_never_twice() {
    let cluster = Cluster::start(1).await;
    let door = cluster.door(1);
    for text in SCHEMA {
        assert_eq!(query(&door, text, json!([])).await, (true, json!([])));
    }

    every_type_comes_back_unchanged(&door).await;
    conditions_are_reported(&door).await;
    pages_continue_on_any_node(&cluster).await;
    mistakes_are_refused(&door).await;
    only_safe_statements_are_retried(&door).await;
    timestamps_in_other_units_are_refused(&door).await;
}

async fn every_type_comes_back_unchanged(door: &Door) {
    let row = json!({
        "k": 1, "c": 1, "Name": "\"é\u{1}", "n": "9007199254740993", "v": "-123456789012345678901234567890",
        "d": "10.50", "f": 1.5, "g": "NaN", "b": "yv4=", "ok": true,
        "at": "2024-05-01T12:00:00.123Z", "old": "-000001-01-01T00:00:00.000Z",
        "day": "2024-05-01", "tm": "08:12:54.123000000", "du": "-PT1H0.5S", "u": "123e4567-e89b-42d3-a456-426614174000",
        "ip": "192.0.2.1", "l": ["", "AA=="], "s": [1, 2], "m": {"7": "1970-01-01T00:00:00.000Z"}, "t": [1, null],
        "a": {"street": null, "Zip": "12"}, "e": [0.5, -2.5], "z": null,
    });
    let names: Vec<String> = row.as_object().unwrap().keys().map(|name| format!("\"{name}\"")).collect();
    let insert =
        format!("INSERT INTO everything ({}) VALUES ({})", names.join(", "), vec!["?"; names.len()].join(", "));
    query(door, &insert, row.clone()).await;
    assert_eq!(query(door, "SELECT * FROM everything WHERE k = ?", json!([1])).await, (true, json!([row])));

    // Java sends these as numbers. The missing `ok` stays as it is.
    let numbers = r#"{"n": 9223372036854775807, "d": 0.12345678901234567890123, "at": 1000}"#.parse().unwrap();
    query(door, "UPDATE everything SET n = ?, d = ?, at = ?, ok = ? WHERE k = 1 AND c = 1", numbers).await;
    let (_, rows) = query(door, "SELECT n, d, at, ok FROM everything WHERE k = 1", json!({})).await;
    let expected = json!({
        "n": "9223372036854775807", "d": "0.12345678901234567890123", "at": "1970-01-01T00:00:01.000Z", "ok": true,
    });
    assert_eq!(rows, json!([expected]));
}

async fn conditions_are_reported(door: &Door) {
    let update = "UPDATE kv SET v = 2 WHERE k = 1 IF v = ?";
    assert_eq!(query(door, update, json!([1])).await, (false, json!([])));

    let before_us = now_us();
    let insert = request("INSERT INTO kv (k, v) VALUES (1, 1) IF NOT EXISTS", json!([]));
    let inserted = attempt(door, insert, false).await.unwrap();
    assert!(inserted.applied && inserted.rows == "[]" && inserted.timestamp_us >= before_us, "{inserted:?}");

    assert_eq!(query(door, update, json!([5])).await, (false, json!([{"v": "1"}])));
    assert_eq!(query(door, update, json!([1])).await, (true, json!([])));

    let written_us = now_us();
    for (text, expected_us) in [("UPDATE kv SET v = 3 WHERE k = 9", written_us), ("SELECT v FROM kv WHERE k = 9", 0)] {
        let timed = QueryRequest { timestamp_us: written_us, ..request(text, json!([])) };
        assert_eq!(attempt(door, timed, false).await.unwrap().timestamp_us, expected_us, "{text}");
    }

    let aliased = "SELECT ok AS \"[applied]\" FROM everything WHERE k = 1";
    assert_eq!(query(door, aliased, json!([])).await, (true, json!([{"[applied]": true}])));
}

async fn pages_continue_on_any_node(cluster: &Cluster) {
    query(&cluster.door(1), "UPDATE everything SET z = 0 WHERE k = 2 AND c IN ?", json!([[0, 1, 2, 3, 4]])).await;

    let mut next = QueryRequest { page_rows: 2, ..request("SELECT c FROM everything WHERE k = 2", json!([])) };
    let mut pages = Vec::new();
    for node in 1..=3 {
        let page = attempt(&cluster.door(node), next.clone(), false).await.unwrap();
        pages.push(page.rows.parse::<Json>().unwrap());
        next.paging_state = page.paging_state;
    }
    assert_eq!(json!(pages), json!([[{"c": 0}, {"c": 1}], [{"c": 2}, {"c": 3}], [{"c": 4}]]));
    assert_eq!(next.paging_state, "");
}

async fn mistakes_are_refused(door: &Door) {
    let set = |column: &str, value: Json| {
        request(&format!("UPDATE everything SET {column} = ? WHERE k = 3 AND c = 1"), json!([value]))
    };
    let valid = || set("z", json!(1));
    for (request, message) in [
        (set("z", json!(1.5)), "invalid value for z of type int"),
        (set("z", json!("")), "send null instead"),
        (set("b", json!({"type": "Buffer", "data": [1]})), "base64"),
        (set("b", json!("0xcafe01")), "looks like hexadecimal"),
        (set("at", json!(1_714_564_800.5)), "expected a timestamp"),
        (set("at", json!("2023-02-31T10:00:00Z")), "no such day"),
        (set("at", json!("2024-05-01T12:00:00")), "no time zone"),
        (set("f", json!(1e39)), "out of range"),
        (request("UPDATE kv SET v = ? WHERE k = 3 IF v = ?", json!({"v": 1})), "several markers are for v"),
        (QueryRequest { timestamp_us: now_us() + 3_600_000_000, ..valid() }, "current time in microseconds"),
        (set("day", json!("20240501")), "expected a date"),
        (set("a", json!({"zip": 1})), "has no field zip"),
        (QueryRequest { values: "[1] [2]".to_owned(), ..valid() }, "not JSON"),
        (QueryRequest { values: "1".to_owned(), ..valid() }, "array or object"),
        (QueryRequest { values: r#"{"y": 1}"#.to_owned(), ..valid() }, "no bind marker named y"),
        (QueryRequest { values: String::new(), ..valid() }, "expected 1 values, got 0"),
        (QueryRequest { consistency: "QUOROM".to_owned(), ..valid() }, "name of a level"),
        (QueryRequest { serial_consistency: "ALL".to_owned(), ..valid() }, "SERIAL or LOCAL_SERIAL"),
        (QueryRequest { timestamp_us: now_us() / 1_000, ..valid() }, "current time in microseconds"),
        (QueryRequest { paging_state: "?".to_owned(), ..valid() }, "paging_state"),
        (request("USE app", json!([])), "no session"),
    ] {
        let error = attempt(door, request, false).await.unwrap_err();
        assert!(error.code() == Code::InvalidArgument && error.message().contains(message), "{message}: {error}");
        assert_eq!(trailer(&error, "trefoil-outcome"), Some("NOT_APPLIED"));
    }
    assert_eq!(query(door, "SELECT * FROM everything WHERE k = 3", json!([])).await.1, json!([]));
}

async fn only_safe_statements_are_retried(door: &Door) {
    let marked =
        |text| QueryRequest { timestamp_us: now_us(), request_id: "id".to_owned(), ..request(text, json!([])) };
    let append = "UPDATE everything SET l = l + [0x01] WHERE k = 4 AND c = 1";
    for request in [
        marked("UPDATE counts SET n = n + 1 WHERE k = 4"),
        marked("INSERT INTO everything (k, c) VALUES (4, 2) IF NOT EXISTS"),
        marked("TRUNCATE everything"),
        QueryRequest { request_id: String::new(), ..marked(append) },
        QueryRequest { timestamp_us: 0, ..marked("INSERT INTO everything (k, c) VALUES (4, 3)") },
    ] {
        let error = attempt(door, request.clone(), true).await.unwrap_err();
        let trailers = ["trefoil-outcome", "grpc-retry-pushback-ms"].map(|name| trailer(&error, name));
        assert_eq!((error.code(), trailers), (Code::Unavailable, [Some("UNKNOWN"), Some("-1")]), "{request:?}");
    }

    let safe = marked(append);
    for is_retry in [false, true] {
        attempt(door, safe.clone(), is_retry).await.unwrap();
    }
    let read = attempt(door, request("SELECT c, l FROM everything WHERE k = 4", json!([])), true).await.unwrap();
    assert_eq!(read.rows.parse::<Json>().unwrap(), json!([{"c": 1, "l": ["AQ=="]}]));
    assert_eq!(query(door, "SELECT * FROM counts", json!([])).await.1, json!([]));

    // The first attempt may have been applied, whatever happens to the second.
    let error = attempt(door, QueryRequest { values: "[1]".to_owned(), ..safe }, true).await.unwrap_err();
    assert_eq!((error.code(), trailer(&error, "trefoil-outcome")), (Code::InvalidArgument, Some("UNKNOWN")));
}

async fn timestamps_in_other_units_are_refused(door: &Door) {
    let write = async |text, timestamp_us| {
        door.execute(ExecuteRequest { default_timestamp_us: Some(timestamp_us), ..statement(text, Quorum) }).await
    };
    let any = "UPDATE app.everything SET z = 1 WHERE k = 5 AND c = 1";
    let bounded = "UPDATE app.kv SET v = 1 WHERE k = 5";

    let last_year_us = now_us() - 365 * 86_400_000_000;
    let mistakes = [
        (now_us() / 1_000, "in milliseconds"),
        (last_year_us / 1_000, "in milliseconds"),
        (now_us() / 1_000_000, "in seconds"),
        (now_us() * 1_000, "three days ahead"),
    ];
    for (timestamp_us, cause) in mistakes {
        for text in [any, bounded] {
            let error = write(text, timestamp_us).await.unwrap_err();
            assert!(error.message.contains(cause) && error.message.contains("purge_by = 'deletion_time'"), "{error:?}");
        }
    }

    // Version numbers, and the write times of imported data.
    for timestamp_us in [7, now_us() / 2, now_us()] {
        assert_eq!(write(any, timestamp_us).await.unwrap().warnings, Vec::<String>::new());
    }

    door.apply("ALTER TABLE app.everything WITH purge_by = 'deletion_time'").await.unwrap();
    for (timestamp_us, _) in mistakes {
        assert_eq!(write(any, timestamp_us).await.unwrap().timestamp_us, timestamp_us);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_value_with_a_huge_json_text_stays_within_the_memory_budget() {
    const ELEMENTS: i32 = 250_000;
    // One lane serves these requests in turn, and each takes seconds in a debug build.
    fn patient<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(Duration::from_secs(120));
        request
    }

    let settings = Settings { storage: "memory_mib = 512\n".to_owned(), ..Settings::default() };
    let mut cluster = Cluster::prepare_in(&["a"], settings);
    cluster.begin().await;

    let door = cluster.door(1);
    let fields: Vec<String> = (0..100).map(|number| format!("a_long_field_name_{number} int")).collect();
    query(&door, &format!("CREATE TYPE wide ({})", fields.join(", ")), json!([])).await;
    query(&door, "CREATE TABLE lists (k int PRIMARY KEY, v frozen<list<frozen<wide>>>)", json!([])).await;

    // Each element has 8 bytes: the length of its first field, and the value 1.
    let elements = (0..ELEMENTS).flat_map(|_| [8, 4, 1]);
    let list = raw([ELEMENTS].into_iter().chain(elements).flat_map(i32::to_be_bytes).collect());
    let text = "INSERT INTO app.lists (k, v) VALUES (1, ?)".to_owned();
    let insert = ExecuteRequest { text, values: vec![list], ..ExecuteRequest::default() };
    let mut cql = CqlClient::new(door.channel());
    cql.execute(patient(insert)).await.unwrap();

    for (selection, code) in [("v", Code::OutOfRange), ("JSON v", Code::InvalidArgument)] {
        let select = request(&format!("SELECT {selection} FROM lists"), json!([]));
        let error = QueriesClient::new(door.channel()).query(patient(select)).await.unwrap_err();
        assert_eq!(error.code(), code, "{error}");
    }
    let text = "SELECT v FROM app.lists".to_owned();
    let select = ExecuteRequest { text, row_form: RowForm::Json.into(), ..ExecuteRequest::default() };
    let error = cql.execute(patient(select)).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument, "{error}");

    // Typed values have all fields. The advice of their errors works.
    let select = ExecuteRequest { text: "SELECT v FROM app.lists".to_owned(), ..ExecuteRequest::default() };
    let error = cql.execute(patient(select.clone())).await.unwrap_err();
    assert!(error.code() == Code::OutOfRange && error.message().contains("ROW_FORM_RAW"), "{error}");
    let select = ExecuteRequest { row_form: RowForm::Raw.into(), ..select };
    cql.clone().max_decoding_message_size(32 << 20).execute(patient(select)).await.unwrap();

    let mut data = DataClient::new(door.channel());
    let table = v1::TableRef { keyspace: "app".to_owned(), name: "lists".to_owned(), ..Default::default() };
    let target = v1::read_request::Target::Scan(Default::default());
    let scan = v1::ReadRequest { table: Some(table), target: Some(target), ..Default::default() };
    let error = data.read(patient(scan.clone())).await.unwrap_err();
    assert!(error.code() == Code::OutOfRange && error.message().contains("VALUE_FORM_RAW"), "{error}");
    let projection = v1::Projection { value_form: v1::ValueForm::Raw.into(), ..Default::default() };
    data.read(patient(v1::ReadRequest { projection: Some(projection), ..scan })).await.unwrap();

    // Values just within the limit are served, or refused as an overload while others wait to be sent.
    query(&door, "CREATE TABLE shorter (k int PRIMARY KEY, v frozen<list<frozen<wide>>>)", json!([])).await;
    let list = raw([20_000].into_iter().chain([8, 4, 1].repeat(20_000)).flat_map(i32::to_be_bytes).collect());
    let text = "INSERT INTO app.shorter (k, v) VALUES (1, ?)".to_owned();
    cql.execute(patient(ExecuteRequest { text, values: vec![list], ..ExecuteRequest::default() })).await.unwrap();

    let select = ExecuteRequest { text: "SELECT v FROM app.shorter WHERE k = 1".to_owned(), ..Default::default() };
    let read = async || {
        let mut cql = CqlClient::new(door.channel()).max_decoding_message_size(32 << 20);
        let answer = cql.execute(patient(select.clone())).await;
        answer.map_or_else(|error| error.code(), |_| Code::Ok)
    };
    let codes = futures_util::future::join_all((0..6).map(|_| read())).await;
    let is_expected = |code: &Code| matches!(code, Code::Ok | Code::ResourceExhausted);
    assert!(codes.contains(&Code::Ok) && codes.iter().all(is_expected), "{codes:?}");

    // Literals grow by their omitted fields too.
    let literals = vec!["{a_long_field_name_99: 1}"; 20_000].join(",");
    let insert = request(&format!("INSERT INTO lists (k, v) VALUES (2, [{literals}])"), json!([]));
    let error = QueriesClient::new(door.channel()).query(patient(insert)).await.unwrap_err();
    assert!(error.message().contains("literals omit more than"), "{error}");

    let peak_mib = cluster.node(1).memory_peak_kib() >> 10;
    assert!(peak_mib <= 640, "the node has taken {peak_mib} MiB");
}
