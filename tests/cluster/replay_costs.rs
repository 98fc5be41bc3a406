//! The memory of replaying many updates of one row, and the size of a log that records many versions of the schema.

use futures_util::{StreamExt, stream};
use trefoil_proto::v1::Consistency::One;

use crate::bucket::Bucket;
use crate::bucket_size::bytes_of;
use crate::cluster::{Cluster, ZONES};
use crate::door::{Door, statement};
use crate::process::Settings;
use crate::restore::{Past, text};
use crate::restore_refusals::expect;
use crate::soak;
use crate::wait::until;

/// What a node with the smallest memory budget promises.
const CAP_MIB: u64 = 640;

const UPDATES: u32 = 10_000;
const WRITERS: usize = 32;

async fn one_small_node() -> Past {
    let bucket = Bucket::serve().await;
    let settings = Settings { storage: "memory_mib = 512\n".to_owned(), ..bucket.settings() };
    let mut cluster = Cluster::prepare_in(&ZONES[..1], settings);
    cluster.begin().await;
    Past::of(bucket, cluster).await
}

async fn update(door: &Door, assignment: String) {
    let request = statement(&format!("UPDATE app.hot SET {assignment} WHERE k = 1"), One);
    until("the row is updated", async || door.execute(request.clone()).await.map_err(text)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_of_a_large_row_are_replayed_within_the_memory_budget() {
    let past = one_small_node().await;
    let cluster = &past.cluster;
    let door = cluster.door(1);
    door.apply("CREATE TABLE app.hot (k int PRIMARY KEY, n int, note text, tags set<text>)").await.unwrap();
    past.back_up().await;

    update(&door, format!("note = '{}'", "x".repeat(100_000))).await;
    let assignments = (0..UPDATES).map(|number| format!("n = {number}, tags = tags + {{'{number:017}'}}"));
    stream::iter(assignments).for_each_concurrent(WRITERS, |assignment| update(&door, assignment)).await;
    update(&door, "n = 123456789".to_owned()).await;
    let (at, _) = past.moment();
    past.archived(at).await;

    let row = vec!["123456789", "00000000000000000", "00000000000009999"];
    for (command, expected) in [
        ("backup drill --table app.hot".to_owned(), vec!["equal"]),
        (format!("restore run --table app.hot --as again --at {at} --yes"), Vec::new()),
        (r#"get app.again {"k":1}"#.to_owned(), row.clone()),
        (format!(r#"rewind partitions app.hot {{"k":1}} --at {at} --plan"#), Vec::new()),
        (format!(r#"backup get app.hot {{"k":1}} --at {at}"#), row),
    ] {
        expect(cluster, &command, 0, &expected).await;
        let peak_mib = cluster.node(1).memory_peak_kib() >> 10;
        println!("{command}: {peak_mib} MiB");
        assert!(peak_mib <= CAP_MIB, "{command}: the node took {peak_mib} MiB");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_table_adds_little_to_the_archived_log() {
    let past = one_small_node().await;
    let door = past.cluster.door(1);
    past.back_up().await;

    let tables = soak::count("tables", 300);
    for number in 0..tables {
        door.apply(&format!("CREATE TABLE app.t{number} (k int PRIMARY KEY, v text)")).await.unwrap();
    }
    let (at, _) = past.moment();
    past.archived(at).await;

    let bytes = bytes_of(&past.bucket, "/log/");
    println!("{tables} tables: {bytes} bytes of log");
    assert!(bytes < tables * 2_000, "{tables} tables take {bytes} bytes of log");

    // Only the log knows the last table.
    let last = format!("restore plan --table app.t{} --as again --at {at}", tables - 1);
    expect(&past.cluster, &last, 0, &[]).await;
}
