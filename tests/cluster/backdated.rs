//! Tables with `timestamps = 'any'`: old write times survive everything, and purging is suspended and resumes.

use std::time::Duration;

use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{self, All, One, Quorum};
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{CompactRequest, MutateRequest, Projection, ReadRequest, RestoreRequest};

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::{Door, answer, read_request, table, timed, write_request};
use crate::process::Settings;
use crate::replication::{all_gone, delete_request, fast, file_bytes, flush_and_compact, metric};
use crate::restore::{Past, app_kv, restore, text};
use crate::verify::verify;
use crate::wait::{until, until_within};

/// A day in 2015, in microseconds since 1970.
const OLD_US: i64 = 1_430_000_000_000_000;

/// The row that is deleted before a backdated write to it.
const DELETED: i64 = 0;

const SUSPENDED: &str = "replication_purge_suspended_tables";

fn write_at(key: i64, timestamp_us: i64, level: Consistency) -> MutateRequest {
    let mut request = write_request(key, key, level);
    request.mutation.as_mut().unwrap().changes[0].timestamp_us = Some(timestamp_us);
    request
}

async fn import(door: &Door, key: i64, level: Consistency) {
    until("the write is acknowledged", async || door.mutate(write_at(key, OLD_US + key, level)).await.map_err(text))
        .await;
}

/// The write time of a row of a table in `app`, if the row exists.
async fn write_time(door: &Door, name: &str, key: i64, level: Consistency) -> Option<i64> {
    let projection = Some(Projection { with_metadata: true, ..Projection::default() });
    let mut request = ReadRequest { projection, ..read_request(key, level) };
    name.clone_into(&mut request.table.as_mut().unwrap().name);
    let page = until("the read is answered", async || door.read_page(request.clone()).await.map_err(text)).await;
    page.rows.first().map(|row| row.cells[0].timestamp_us.unwrap())
}

/// Deletes a row, and purges its tombstone on nodes 1 and 2 only: node 3 keeps it in its memtable.
async fn purge_unevenly(door: &Door) {
    door.mutate(MutateRequest { options: crate::door::options(All), ..delete_request(DELETED) }).await.unwrap();
    door.flush(1).await;
    door.flush(2).await;
    until("nodes 1 and 2 have purged", async || {
        let asked = CompactRequest { table: table(), nodes: vec![1, 2] };
        answer(ClusterClient::new(door.channel()).compact(timed(asked)).await).map_err(text)?;
        let bytes = file_bytes(door).await;
        if bytes == [0, 0, 0] { Ok(()) } else { Err(format!("{bytes:?} bytes are left")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_write_times_are_kept_and_purging_is_suspended_and_resumes() {
    let bucket = Bucket::serve().await;
    let mut cluster = Cluster::prepare(1, Settings { backup: bucket.settings().backup, vnodes: 8, ..fast() });
    cluster.start_all().await;
    let door = cluster.door(1);
    door.apply("CREATE KEYSPACE app").await.unwrap();
    let create = "CREATE TABLE app.kv (k bigint PRIMARY KEY, v bigint) WITH lateness = 1 AND timestamps = 'any'";
    door.apply(create).await.unwrap();
    purge_unevenly(&door).await;
    assert_eq!(metric(&cluster, 1, SUSPENDED).await, 0.0, "ordinary writes suspend nothing");

    import(&door, DELETED, All).await;
    cluster.kill(3);
    for key in 1..10 {
        import(&door, key, Quorum).await;
    }
    assert_eq!(metric(&cluster, 1, SUSPENDED).await, 1.0);
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    let suspended = client.status().await.unwrap().nodes.remove(0).report.unwrap().purge_suspended;
    assert!(matches!(&suspended[..], [only] if only.table == "kv" && only.vnodes_merged == 0), "{suspended:?}");
    cluster.start_one(3).await;
    cluster.settled().await;
    flush_and_compact(&door).await;
    let mut past = Past::of(bucket, cluster).await;
    past.back_up().await;
    past.cluster.kill_all();
    past.cluster.start_all().await;

    until_within(Duration::from_secs(180), "purging resumes", async || {
        match metric(&past.cluster, 1, SUSPENDED).await {
            0.0 => Ok(()),
            tables => Err(format!("{tables} tables are suspended")),
        }
    })
    .await;
    // No read has repaired this row: the merge has brought node 3's tombstone to the others.
    let (last, differing, _) = verify(&past.cluster, 1).await;
    assert!(last.differing_partitions == 0 && last.vnodes_not_compared == 0, "{last:?} {differing:?}");
    assert_eq!(write_time(&door, "kv", DELETED, One).await, None);

    let request = past.request(What::Table(app_kv()), When::Cut(true));
    restore(&past.cluster, RestoreRequest { table_as: "restored".to_owned(), ..request }).await;
    assert_eq!(write_time(&door, "restored", DELETED, All).await, None, "only node 3's copy has the tombstone");
    for key in 1..10 {
        for name in ["kv", "restored"] {
            assert_eq!(write_time(&door, name, key, All).await, Some(OLD_US + key), "row {key} of {name}");
        }
        door.mutate(delete_request(key)).await.unwrap();
    }
    all_gone(&door).await;

    let refused = door.mutate(write_at(1, i64::MAX, Quorum)).await.unwrap_err();
    assert!(refused.message.contains("more than three days ahead"), "{refused:?}");
    door.apply("ALTER TABLE app.kv WITH purge_by = 'deletion_time'").await.unwrap();
    assert_eq!(door.mutate(write_at(1, i64::MAX, Quorum)).await.unwrap().warnings, Vec::<String>::new());
    flush_and_compact(&door).await;
    assert_eq!(write_time(&door, "kv", 1, All).await, Some(i64::MAX));
}
