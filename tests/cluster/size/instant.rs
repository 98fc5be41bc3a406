//! Measures an instant and an ordinary restore from a slow bucket, at `mib` of data and at a tenth of it
//! (`.ci/run soak instant profile=release`). It asserts only the rows that it reads.
//!
//! Each cluster has one node, and so one replica. The run needs about three times `mib` in the temporary directory.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_client::SnapshotOf;
use trefoil_model::{Mutation, Table};
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{BackupPhase, BackupPlace, RestorePlan, RestoreRequest};
use trefoil_storage::store::Store;
use uuid::Uuid;

use super::dataset::{KV, begin_loading, load};
use super::nodes::{planted_with, poll, settings, start_together};
use super::requests::{check_first_rows, check_row, write};
use super::slow_link::{LATENCY, SlowLink};
use super::tables::{DAY_US, KEYSPACE, create_keyspace, create_table, inserted, mutation, named, noise, partition_key};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::soak;
use crate::wait::{SOAK_PATIENCE, until, until_within};

const VALUE_BYTES: usize = 1 << 10;
const PARTITION_ROWS: i64 = 16;
const PARTITIONS_PER_MIB: u64 = 64;

/// An SSTable has 64 MiB.
const PARTITIONS_PER_FILE: usize = 4_096;

/// The partitions that are written after the backup, so that only the log has them.
const LOGGED: Range<i64> = -200..0;

/// The reads of one measurement of latency, and how many of them run at once.
const READS: usize = 20;
const READS_AT_ONCE: usize = 4;

fn value(p: i64, c: i64) -> Bytes {
    noise((p << 32) | (c << 16), VALUE_BYTES)
}

/// Writes SSTables that do not overlap, without the log or compactions, and closes the store.
fn plant(store: Store, tables: &[Table], partitions: i64, now_us: i64) {
    let (table, at_us) = (named(tables, KV), now_us - DAY_US);
    let mut keys: Vec<i64> = (0..partitions).collect();
    keys.sort_by_cached_key(|p| partition_key(*p).token());
    let partition = |p: i64| mutation(table, p, (0..PARTITION_ROWS).map(|c| (c, inserted(table, value(p, c), at_us))));
    let file = |keys: &[i64]| (at_us, keys.iter().copied().map(partition).collect::<Vec<Mutation>>());
    begin_loading(&store, tables);
    load(&store, table, keys.chunks(PARTITIONS_PER_FILE).map(file));
    store.close().unwrap();
}

/// The bucket of a cluster that is gone.
struct Archive {
    bucket: Bucket,
    cluster: Uuid,
    at_us: i64,
    mib: u64,
}

impl Archive {
    async fn of(mib: u64) -> Archive {
        let (bucket, schema) = (Bucket::serve().await, [create_keyspace(), create_table(KV, "")]);
        let fill = |store: Store, tables: &[Table], now_us: i64| {
            plant(store, tables, (mib * PARTITIONS_PER_MIB) as i64, now_us);
        };
        let mut source = planted_with(&["a"], &schema, fill).await;
        Bucket::give_credentials(source.node_mut(1));
        let Settings { backup, replication, .. } = bucket.settings();
        let backup = backup + "mib_per_s = 1048576\ndrill_every_h = 0\n";
        start_together(&mut source, &[1], &Settings { backup, replication, ..settings() }).await;
        let client = source.client().await;
        let begun = until("a backup begins", async || client.create_backup("", "", SnapshotOf::All).await).await;
        let backup = Uuid::from_slice(&begun.backup).unwrap();
        poll(SOAK_PATIENCE, "the backup is complete", async || {
            let jobs = client.backup_status(Some(backup)).await.map_err(|error| error.to_string())?;
            if jobs.iter().any(|job| job.phase() == BackupPhase::Complete) { Ok(()) } else { Err(format!("{jobs:?}")) }
        })
        .await;
        let door = source.door(1);
        for p in LOGGED {
            write(&door, KV, p, 0..PARTITION_ROWS).await;
        }
        let cluster = Uuid::from_slice(&door.ring().await.unwrap().cluster_id).unwrap();
        let at_us = crate::plant::now().timestamp.0;
        let probe = format!("restore plan --table {KEYSPACE}.{KV} --as probe --at {at_us}");
        poll(SOAK_PATIENCE, "the log is archived", async || {
            let (code, printed) = crate::restore_refusals::trefoil(&source, &probe).await;
            if code == 0 { Ok(()) } else { Err(printed) }
        })
        .await;
        source.kill_all();
        Archive { bucket, cluster, at_us, mib }
    }
}

/// An empty cluster that reaches an archive through a link of its own.
struct Target<'a> {
    archive: &'a Archive,
    cluster: Cluster,
    link: SlowLink,
}

impl<'a> Target<'a> {
    async fn start(archive: &'a Archive, link_mib_per_s: u64) -> Target<'a> {
        let server: SocketAddr = archive.bucket.place().endpoint.trim_start_matches("http://").parse().unwrap();
        let mut cluster = Cluster::prepare_in(&["a"], Settings { cluster_name: "again".to_owned(), ..settings() });
        Bucket::give_credentials(cluster.node_mut(1));
        cluster.start_all().await;
        Target { archive, cluster, link: SlowLink::to(server, link_mib_per_s << 20).await }
    }

    async fn plan(&self) -> RestorePlan {
        let request = RestoreRequest {
            place: Some(BackupPlace { endpoint: self.link.endpoint(), ..self.archive.bucket.place() }),
            cluster: Bytes::copy_from_slice(self.archive.cluster.as_bytes()),
            what: Some(What::All(true)),
            when: Some(When::AtUs(self.archive.at_us)),
            instant: true,
            ..RestoreRequest::default()
        };
        self.cluster.client().await.plan_restore(request).await.unwrap()
    }

    async fn run(&self, flag: &str) {
        let Archive { bucket, cluster, at_us, .. } = self.archive;
        let place = format!("--bucket {} --s3-endpoint {} --path-style", bucket.place().bucket, self.link.endpoint());
        let words = format!("restore run {flag} --yes --all --at {at_us} --cluster {cluster} {place}");
        expect(&self.cluster, &words, 0, &[]).await;
    }

    /// The downloaded bytes as a percentage of the values, which do not compress.
    fn percent(&self) -> u64 {
        (self.link.downloaded() * 100 / (self.archive.mib << 20)).min(100)
    }

    async fn until_percent(&self, percent: u64) {
        let is_reached = async || if self.percent() >= percent { Ok(()) } else { Err(self.percent()) };
        until_within(SOAK_PATIENCE * 6, "enough is downloaded", is_reached).await;
    }

    async fn until_loaded(&self) {
        self.until_percent(100).await;
        let client = self.cluster.client().await;
        poll(SOAK_PATIENCE, "everything is loaded", async || {
            let report = client.restore_report(None).await.map_err(|error| error.to_string())?;
            if report.restores.is_empty() && report.catching_up.is_empty() {
                Ok(())
            } else {
                Err(format!("{report:?}"))
            }
        })
        .await;
    }

    /// Reads and checks one partition. Returns the milliseconds that it took.
    async fn read(&self, p: i64) -> f64 {
        let expected: Vec<(i64, Bytes)> = (0..PARTITION_ROWS).map(|c| (c, value(p, c))).collect();
        let (door, began) = (self.cluster.door(1), Instant::now());
        check_first_rows(&door, KV, p, &expected).await;
        began.elapsed().as_secs_f64() * 1e3
    }

    /// Reads and checks random partitions, and one that was only in the log. Describes the latency.
    async fn sample(&self, seed: u64) -> String {
        let (mut random, from) = (StdRng::seed_from_u64(seed), self.percent());
        let partitions = (self.archive.mib * PARTITIONS_PER_MIB) as i64;
        let keys: Vec<i64> = (0..READS).map(|_| random.random_range(0..partitions)).collect();
        let mut ms: Vec<f64> = stream::iter(keys).map(|p| self.read(p)).buffer_unordered(READS_AT_ONCE).collect().await;
        let to = self.percent();
        check_row(&self.cluster.door(1), KV, random.random_range(LOGGED), 0).await;
        ms.sort_by(f64::total_cmp);
        format!("median {:.1} ms, slowest {:.1} ms, at {from} to {to} % loaded", ms[READS / 2], ms[READS - 1])
    }
}

/// Returns the seconds to the first read.
async fn measure_instant(target: Target<'_>) -> f64 {
    let plan = target.plan().await;
    println!("predicted      open after {} s, loaded after {} s", plan.estimated_open_s, plan.estimated_s);
    let began = Instant::now();
    let reads = async {
        target.read(0).await;
        let first_s = began.elapsed().as_secs_f64();
        println!("first read     after {first_s:.1} s");
        println!("reads at 0 %   {}", target.sample(1).await);
        target.until_percent(30).await;
        println!("reads at 30 %  {}", target.sample(2).await);
        first_s
    };
    let ((), first_s) = tokio::join!(target.run("--instant"), reads);
    target.until_loaded().await;
    println!("loaded         after {:.1} s", began.elapsed().as_secs_f64());
    println!("reads at 100 % {}", target.sample(3).await);
    first_s
}

async fn measure_ordinary(target: Target<'_>, link_mib_per_s: u64) {
    let began = Instant::now();
    target.run("--no-wait").await;
    target.until_loaded().await;
    let seconds = began.elapsed().as_secs_f64();
    let mib_per_s = target.link.downloaded() as f64 / f64::from(1 << 20) / seconds;
    let share = 100.0 * mib_per_s / link_mib_per_s as f64;
    println!("ordinary       loaded after {seconds:.1} s: {mib_per_s:.1} MiB/s, {share:.0} % of the link");
    println!("reads after it {}", target.sample(4).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a soak: .ci/run soak instant"]
async fn soak_only_the_time_to_the_first_read_of_a_restore() {
    let (mib, link_mib_per_s) = (soak::count("mib", 5_000), soak::count("link_mib_per_s", 100));
    let mut first_s = Vec::new();
    for mib in [mib.div_ceil(10), mib] {
        let archive = Archive::of(mib).await;
        println!("\n{mib} MiB, one node and one replica; the bucket is {LATENCY:?} away at {link_mib_per_s} MiB/s");
        measure_ordinary(Target::start(&archive, link_mib_per_s).await, link_mib_per_s).await;
        first_s.push(measure_instant(Target::start(&archive, link_mib_per_s).await).await);
    }
    println!("\nten times the data takes {:.2} times as long to the first read", first_s[1] / first_s[0]);
}
