//! `trefoil rewind partitions` gives back every kind of cell exactly, and refuses what is unsafe; and the commands that
//! an operator uses around it: `backup get --since`, and the prune of the packaged timer.

use std::fs;

use serde_json::{Value as Json, json};
use trefoil_backup::objects::layout;
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{Cell, Projection, ReadRequest, Row, Slice, TableRef};
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::{read_request, statement, value};
use crate::process::Settings;
use crate::restore::{Model, Past, app_kv, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

/// Each service, with its sample options.
const PRUNE: [&str; 2] = [
    include_str!("../../../server/packaging/trefoil-prune.service"),
    include_str!("../../../server/packaging/prune.env"),
];
const MIRROR: [&str; 2] = [
    include_str!("../../../server/packaging/trefoil-mirror.service"),
    include_str!("../../../server/packaging/mirror.env"),
];

/// Partitions of `app.t`: three that are damaged in different ways, and an intact one.
const DAMAGED: [i64; 4] = [1, 2, 3, 4];
/// A partition with a deletion that is dated an hour ahead.
const FUTURE: i64 = 5;
/// A partition that exceeds one mutation.
const LARGE: i64 = 6;

pub async fn begin() -> Past {
    let bucket = Bucket::serve().await;
    let (limits, replication) = ("mutation_mib_max = 1\n".to_owned(), "report_ms = 200\nclosed_behind_s = 2\n".into());
    let cluster = Cluster::start_with(1, Settings { limits, replication, ..bucket.settings() }).await;
    Past::of(bucket, cluster).await
}

pub async fn execute(cluster: &Cluster, statements: &[&str]) {
    for cql in statements {
        cluster.door(1).execute(statement(cql, All)).await.unwrap();
    }
}

/// Partitions of `app.t` with their row markers, TTLs, expiry times and list positions, but without write times.
async fn contents(cluster: &Cluster, keys: &[i64]) -> Vec<(Row, Cell)> {
    let mut found: Vec<(Row, Cell)> = Vec::new();
    for key in keys {
        let mut request = ReadRequest {
            table: Some(TableRef { name: "t".to_owned(), ..app_kv() }),
            projection: Some(Projection { with_elements: true, ..Projection::default() }),
            target: Some(Target::Slice(Slice { partition: vec![value(Kind::Integer(*key))], ranges: Vec::new() })),
            ..read_request(0, All)
        };
        loop {
            let page = cluster.door(2).read_page(request.clone()).await.unwrap();
            found.extend(page.rows.into_iter().zip(page.row_markers));
            if page.paging_state.is_empty() {
                break;
            }
            request.paging_state = page.paging_state;
        }
    }
    for cell in found.iter_mut().flat_map(|(row, marker)| row.cells.iter_mut().chain([marker])) {
        cell.timestamp_us = None;
        cell.elements.iter_mut().for_each(|element| element.timestamp_us = 0);
    }
    found
}

/// Runs `trefoil rewind partitions app.t`, which must exit with `code`, and returns its result. On a busy machine the
/// archive may lag so far that the rewind is refused at first.
pub async fn rewind(cluster: &Cluster, keys: &[i64], options: &str, code: i32) -> Json {
    let keys: Vec<String> = keys.iter().map(|key| format!(r#"{{"k":{key}}}"#)).collect();
    let words = format!("rewind partitions app.t {} {options} --json", keys.join(" "));
    let (found, printed) = until("the archive could undo a rewind", async || match trefoil(cluster, &words).await {
        (_, printed) if printed.contains("pass --no-undo") => Err(printed),
        ended => Ok(ended),
    })
    .await;
    assert_eq!(found, code, "{words}: {printed}");
    serde_json::from_str(printed.lines().next().unwrap()).unwrap()
}

/// The numbers of changed partitions, and of added, changed and removed rows.
fn counts(result: &Json) -> [u64; 4] {
    ["partitions_changed", "rows_added", "rows_changed", "rows_removed"].map(|name| result[name].as_u64().unwrap())
}

/// Writes rows before and after a backup.
async fn fill(past: &Past) {
    let cluster = &past.cluster;
    let columns = "k bigint, c int, s text STATIC, v text, l list<int>, m map<int, int>, PRIMARY KEY (k, c)";
    cluster.door(1).apply(&format!("CREATE TABLE app.t ({columns})")).await.unwrap();
    cluster.door(1).apply("CREATE TABLE app.hits (k bigint PRIMARY KEY, n counter)").await.unwrap();
    let in_files = [
        "INSERT INTO app.t (k, c, s, v, l, m) VALUES (1, 1, 'one', 'a', [3, 1, 3], {1: 1}) USING TTL 5000",
        "INSERT INTO app.t (k, c) VALUES (1, 2)",
        "INSERT INTO app.t (k, c, v) VALUES (1, 3, 'deleted on purpose')",
        "UPDATE app.t SET s = 'two', v = 'b', l = [1] WHERE k = 2 AND c = 1",
        "INSERT INTO app.t (k, s) VALUES (4, 'only static')",
        "INSERT INTO app.t (k, c, v) VALUES (5, 1, 'e')",
    ];
    execute(cluster, &in_files).await;
    let large = "x".repeat(50_000);
    for row in 0..24 {
        execute(cluster, &[&format!("INSERT INTO app.t (k, c, v) VALUES ({LARGE}, {row}, '{large}')")]).await;
    }
    past.back_up().await;
    let in_logs = [
        "UPDATE app.t USING TTL 9000 SET m[2] = 2, l = [0] + l WHERE k = 1 AND c = 1",
        "DELETE FROM app.t WHERE k = 1 AND c = 3",
    ];
    execute(cluster, &in_logs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_come_back_exactly_and_the_rewind_can_be_undone() {
    let mut past = begin().await;
    let cluster = &past.cluster;
    fill(&past).await;
    let (then, large) = (contents(cluster, &DAMAGED).await, contents(cluster, &[LARGE]).await);
    let (at, _) = past.moment();
    let mistakes = [
        "DELETE FROM app.t WHERE k = 1",
        "UPDATE app.t SET s = 'wrong', v = 'wrong', l = l + [2] WHERE k = 2 AND c = 1",
        "INSERT INTO app.t (k, c, v) VALUES (3, 1, 'new')",
        &format!("DELETE FROM app.t USING TIMESTAMP {} WHERE k = {FUTURE} AND c = 1", at + 3_600_000_000),
        &format!("DELETE FROM app.t WHERE k = {LARGE}"),
        &format!("INSERT INTO app.t (k, c, v) VALUES ({LARGE}, 99, 'new')"),
    ];
    execute(cluster, &mistakes).await;
    let (damaged, (damaged_at, _)) = (contents(cluster, &DAMAGED).await, past.moment());
    past.archived(damaged_at).await;

    let get = format!(r#"backup get app.t {{"k":2}} --since {at} --at {damaged_at}"#);
    let lines = [r#"~ {"k":2} static  s: "two" -> "wrong""#, r#"~ {"k":2,"c":1}  v: "b" -> "wrong", l: [1] -> [1,2]"#];
    expect(cluster, &get, 0, &lines).await;
    expect(cluster, &format!("{get} --json"), 0, &[r#""before":{"v":"b","l":[1]}"#]).await;

    let plan = rewind(cluster, &[1, 2, 3, 4, 1, 77], &format!("--at {at} --plan"), 0).await;
    assert_eq!((counts(&plan), &plan["partitions"], &plan["partitions_empty"]), ([3, 3, 2, 1], &json!(5), &json!(1)));
    let changes = plan["changes"].as_array().unwrap();
    let row = changes.iter().find(|change| change["key"] == json!({ "k": 1, "c": 1 })).unwrap();
    assert_eq!(row["after"], json!({ "v": "a", "l": [0, 3, 1, 3], "m": { "1": 1, "2": 2 } }));
    assert!(plan["warnings"].to_string().contains("revive a lock"), "{plan}");
    let unconfirmed = format!(r#"rewind partitions app.t {{"k":3}} --at {at}"#);
    expect(cluster, &unconfirmed, 2, &[r#"- {"k":3,"c":1}  v: "new""#, "would rewind 1 of 1", "pass --yes"]).await;
    assert_eq!(contents(cluster, &DAMAGED).await, damaged);

    let run = format!("--at {at} --yes");
    let rewound = rewind(cluster, &DAMAGED, &run, 0).await;
    assert_eq!((counts(&rewound), contents(cluster, &DAMAGED).await), ([3, 3, 2, 1], then.clone()));
    assert_eq!(counts(&rewind(cluster, &DAMAGED, &run, 0).await), [0; 4], "a repetition writes nothing");
    unsafe_rewinds_are_refused(cluster, &run, &large).await;

    let undo_at = rewound["undo_at_us"].as_i64().unwrap();
    until("the rewind is an event", async || match trefoil(cluster, "events").await {
        (_, printed) if printed.contains(&format!("undo with --at {undo_at}")) => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
    past.archived(undo_at).await;
    rewind(cluster, &DAMAGED, &format!("--at {undo_at} --yes"), 0).await;
    assert_eq!(contents(cluster, &DAMAGED).await, damaged);

    // The table gets another ID, with the same columns.
    cluster.door(1).apply("TRUNCATE app.t").await.unwrap();
    rewind(cluster, &DAMAGED, &run, 0).await;
    assert_eq!(contents(cluster, &DAMAGED).await, then);
    cluster.door(1).apply("DROP TABLE app.t").await.unwrap();
    cluster.door(1).apply("CREATE TABLE app.t (k bigint, c int, n int, PRIMARY KEY (k, c))").await.unwrap();
    let misread = format!(r#"rewind partitions app.t {{"k":1}} {run} --no-undo"#);
    expect(cluster, &misread, 1, &["the table was replaced"]).await;
    a_quorum_suffices_on_request(&mut past.cluster, at).await;
    the_timers_commands_work_and_prune_names_other_clusters(&past).await;
    a_rewind_that_could_not_be_undone_is_refused(&past, at).await;
}

async fn unsafe_rewinds_are_refused(cluster: &Cluster, run: &str, large: &[(Row, Cell)]) {
    expect(cluster, &format!(r#"rewind partitions app.hits {{"k":1}} {run}"#), 1, &["it has counters"]).await;
    let before = contents(cluster, &[FUTURE, LARGE]).await;
    let result = rewind(cluster, &[FUTURE, LARGE], run, 1).await;
    for (key, reason) in [(FUTURE, "a write or deletion dated"), (LARGE, "--non-atomic")] {
        let refused = result["refused"].as_array().unwrap().iter().find(|refused| refused["key"]["k"] == key);
        assert!(refused.unwrap()["reason"].as_str().unwrap().contains(reason), "{result}");
    }
    assert_eq!(contents(cluster, &[FUTURE, LARGE]).await, before);
    let in_parts = format!("{run} --non-atomic");
    assert_eq!(counts(&rewind(cluster, &[LARGE], &in_parts, 0).await), [1, 24, 0, 1]);
    assert!(contents(cluster, &[LARGE]).await == large);
    assert_eq!(counts(&rewind(cluster, &[LARGE], &in_parts, 0).await), [0; 4]);
}

/// The arguments with which a packaged service runs `trefoil`.
fn arguments([service, sample]: [&str; 2]) -> String {
    let options = sample.lines().find_map(|line| line.strip_prefix("OPTIONS=")).unwrap().trim_matches('"');
    let command = service.lines().find_map(|line| line.trim().strip_prefix("/usr/bin/trefoil ")).unwrap();
    command.replace("$OPTIONS", options).trim_end().to_owned()
}

async fn the_timers_commands_work_and_prune_names_other_clusters(past: &Past) {
    let other = Uuid::from_u128(0x07);
    let directory = past.bucket.root().join("backups/old").join(layout::cluster_prefix(other));
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(layout::INDEX), "left over").unwrap();
    let (code, printed) = trefoil(&past.cluster, &arguments(PRUNE)).await;
    let named: Vec<&str> = printed.lines().filter(|line| line.starts_with("another cluster")).collect();
    assert!(code == 0 && named.len() == 1 && named[0].contains(&format!("{other} --prefix old")), "{printed}");
    assert!(directory.join(layout::INDEX).exists());
    // The sample's target does not exist, so its arguments are only parsed.
    expect(&past.cluster, &format!("{} --help", arguments(MIRROR)), 0, &["--to-profile"]).await;
}

/// `app.kv` was empty at that time.
async fn a_quorum_suffices_on_request(cluster: &mut Cluster, at: i64) {
    let door = cluster.door(2);
    for key in 1..=3 {
        until("the write is acknowledged", async || door.write(key, key, All).await.map_err(text)).await;
    }
    cluster.kill(3);
    let words = format!(r#"rewind partitions app.kv {{"k":1}} {{"k":2}} --at {at} --yes --no-undo --quorum"#);
    expect(cluster, &words, 0, &["rewound 2 of 2 partitions", "the undo time is", "to undo it"]).await;
    let found = until("a quorum answers", async || door.scan(Quorum).await.map_err(text)).await;
    assert_eq!(Model::from_iter(found), Model::from([(3, 3)]));
    cluster.start_one(3).await;
}

/// The archive falls behind while nothing can be uploaded. A restored table is no obstacle by itself.
async fn a_rewind_that_could_not_be_undone_is_refused(past: &Past, at: i64) {
    past.bucket.fail(|request| (request.method == "PUT").then_some(HttpFault::Answers(403, "AccessDenied")));
    expect(&past.cluster, &format!("restore run --table app.kv --as copy --at {at} --yes"), 0, &[]).await;
    let words = format!(r#"rewind partitions app.copy {{"k":1}} --at {at} --yes"#);
    until("the rewind is refused for the archive's lag", async || {
        let (code, printed) = trefoil(&past.cluster, &words).await;
        let is_refused = code == 1 && printed.contains("recovery point objective") && printed.contains("--no-undo");
        if is_refused { Ok(()) } else { Err(printed) }
    })
    .await;
    expect(&past.cluster, &format!("{words} --no-undo"), 1, &["did not exist then"]).await;
}
