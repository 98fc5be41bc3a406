//! Backups while a region is down, and restores from the region that is left.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::timeout;
use trefoil_model::Stamp;
use trefoil_proto::v1::Consistency::LocalQuorum;
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::{Change, RowRef, TableRef};

use super::{EU, Regions, US};
use crate::bucket::{ACCESS_KEY, Bucket, SECRET_KEY};
use crate::cluster::Cluster;
use crate::door::{Door, write_request};
use crate::process::{Place, Settings};
use crate::restore::{Model, text};
use crate::restore_refusals::{expect, trefoil};
use crate::wait::{PATIENCE, until};

/// Restores both regions into the one of a single node.
const INTO_ONE_NODE: &str = "--region us=local:1 --region eu=local:1";

/// A bucket, and the options that name one cluster's backups in it.
pub struct Archive {
    pub bucket: Bucket,
    options: String,
}

fn settings(bucket: &Bucket) -> Settings {
    let backup = bucket.settings().backup;
    Settings { backup, replication: "report_ms = 200\nclosed_behind_s = 2\n".to_owned(), ..Regions::settings() }
}

impl Archive {
    pub async fn of(bucket: Bucket, cluster: &Cluster) -> Archive {
        let status: Json = trefoil(cluster, "status --json").await.1.parse().unwrap();
        let (endpoint, id) = (bucket.place().endpoint, status["cluster_id"].as_str().unwrap());
        Archive { options: format!("--bucket backups --path-style --s3-endpoint {endpoint} --cluster {id}"), bucket }
    }

    /// Runs `trefoil backup WORDS` without a cluster: the exit code, stdout and stderr.
    pub async fn run(&self, words: &str) -> (i32, String, String) {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
        command.arg("backup").args(words.split(' ').chain(self.options.split(' '))).env_clear().envs([
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);
        let output = timeout(PATIENCE, command.kill_on_drop(true).output()).await.unwrap().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    /// The exported rows, and stderr.
    pub async fn export(&self, words: &str) -> (Model, String) {
        let (code, out, notes) = self.run(&format!("export {words}")).await;
        assert_eq!(code, 0, "{words}: {notes}");
        (rows(&out), notes)
    }

    /// Waits until `backup list` shows that the region has archived all writes so far.
    async fn has_archived(&self, region: &str) {
        let now = Stamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64).to_string();
        until("the region has archived all writes", async || {
            let (_, _, notes) = self.run("list").await;
            let after = notes.split_once(&format!("from region {region}: ")).map(|(_, after)| after);
            // Times sort as text, here to the millisecond.
            if after.is_some_and(|reach| reach.starts_with('2') && reach[..23] > now[..23]) {
                Ok(())
            } else {
                Err(notes)
            }
        })
        .await;
    }

    /// An empty cluster of one node that can read the bucket.
    async fn new_cluster(&self) -> Cluster {
        let mut cluster = Cluster::prepare_in(&["a"], self.bucket.settings());
        cluster.start_all().await;
        cluster
    }
}

fn rows(lines: &str) -> Model {
    let row = |row: Json| (row["k"].as_i64().unwrap(), row["v"].as_i64().unwrap());
    lines.lines().filter(|line| line.starts_with('{')).map(|line| row(line.parse().unwrap())).collect()
}

pub async fn scan(cluster: &Cluster, table: &str) -> Model {
    let (code, printed) = trefoil(cluster, &format!("scan {table}")).await;
    assert_eq!(code, 0, "{printed}");
    rows(&printed)
}

async fn create(door: &Door, keyspace: &str, replication: &str) {
    door.apply(&format!("CREATE KEYSPACE {keyspace} WITH replication = {replication}")).await.unwrap();
    door.apply(&format!("CREATE TABLE {keyspace}.kv (k bigint PRIMARY KEY, v bigint)")).await.unwrap();
}

/// Writes a row of `KEYSPACE.kv` at LOCAL_QUORUM, or deletes it if there is no value.
async fn change(door: &Door, (keyspace, model): (&str, &mut Model), key: i64, value: Option<i64>) {
    let mut request = write_request(key, value.unwrap_or(0), LocalQuorum);
    let mutation = request.mutation.as_mut().unwrap();
    mutation.table = Some(TableRef { keyspace: keyspace.to_owned(), name: "kv".to_owned(), ..TableRef::default() });
    if let Some(value) = value {
        model.insert(key, value);
    } else {
        model.remove(&key);
        mutation.changes = vec![Change { op: Some(Op::DeleteRow(RowRef::default())), ..Change::default() }];
    }
    until("the write is acknowledged", async || door.mutate(request.clone()).await.map_err(text)).await;
}

/// The expected rows of `app.kv`, which is in both regions, and of `near.kv`, which is only in `eu`.
#[derive(Default)]
struct Expected {
    app: Model,
    near: Model,
}

impl Expected {
    /// Writes 20 rows to both tables, and deletes an older one.
    async fn write(&mut self, door: &Door, round: i64) {
        let writes = (20 * round..20 * round + 20).map(|key| (key, Some(key + 1_000)));
        for (key, value) in writes.chain([(round, None)]) {
            change(door, ("app", &mut self.app), key, value).await;
            change(door, ("near", &mut self.near), key, value).await;
        }
    }
}

/// Waits until every node of `eu` reports that `near` advances and `app` does not, and `status` warns of it.
async fn recovery_points_diverge(cluster: &Cluster, outage: Instant) {
    for id in EU {
        until("only the recovery point of near advances", async || {
            let down_s = outage.elapsed().as_secs_f64();
            let metrics = cluster.node(id).get("/metrics").await.map_err(text)?;
            let gauge = |name: &str| {
                let value = metrics.lines().find_map(|line| line.strip_prefix(&format!("trefoil_backup_{name} ")));
                value.map_or(f64::NAN, |value| value.parse().unwrap())
            };
            let of = |keyspace: &str| gauge(&format!("keyspace_rpo_seconds{{keyspace=\"{keyspace}\"}}"));
            let (all, app, near) = (gauge("rpo_seconds"), of("app"), of("near"));
            assert!(all == app && app > down_s, "{all} s and {app} s after {down_s} s");
            let have_diverged = app > gauge("rpo_max_seconds") && app > near + 15.0;
            if have_diverged { Ok(()) } else { Err(format!("app {app} s, near {near} s")) }
        })
        .await;
    }
    expect(cluster, "status", 0, &["keyspace app: the latest restorable time is", "no quorum in region us has"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_the_surviving_region_archived_are_restored_and_never_dropped_silently() {
    let bucket = Bucket::serve().await;
    let mut regions = Regions::start_with(Duration::ZERO, settings(&bucket)).await;
    let (us, eu, mut expected) = (regions.cluster.door(1), regions.cluster.door(4), Expected::default());
    create(&eu, "near", "{'eu': 3}").await;
    expected.write(&eu, 0).await;
    expect(&regions.cluster, "backup create --wait", 0, &[]).await;
    let archive = Archive::of(bucket, &regions.cluster).await;

    // Only `us` has, and archives, one write and one deletion. Then it is lost, and the metadata log's quorum with it.
    regions.cut_off("us").await;
    change(&us, ("app", &mut expected.app), 500, Some(1)).await;
    change(&us, ("app", &mut expected.app), 10, None).await;
    archive.has_archived("us").await;
    US.into_iter().for_each(|id| regions.cluster.kill(id));
    let (outage, before_outage) = (Instant::now(), expected.app.clone());
    expected.write(&eu, 1).await;
    let (code, refusal) = trefoil(&regions.cluster, "backup create --tag scheduled-partial").await;
    assert!(code != 0 && refusal.contains("is reserved"), "{refusal}");
    expect(&regions.cluster, "backup create --tag scheduled --wait", 0, &["partial: ", "region us"]).await;
    expected.write(&eu, 2).await;
    recovery_points_diverge(&regions.cluster, outage).await;
    archive.has_archived("eu").await;
    EU.into_iter().for_each(|id| regions.cluster.kill(id));

    let partial: Json = archive.run("list --json").await.1.lines().last().unwrap().parse().unwrap();
    assert_eq!(partial["tag"], "scheduled-partial");
    let partial = partial["id"].as_str().unwrap();
    assert_eq!(archive.run(&format!("verify {partial}")).await.0, 0);

    let fresh = archive.new_cluster().await;
    let restore = |words: &str| format!("restore {words} {INTO_ONE_NODE} {}", archive.options);
    let (code, refusal) = trefoil(&fresh, &restore("run --all --latest --yes")).await;
    let options = ["--from-regions eu reaches", "keyspace near by itself reaches"];
    assert!(code == 1 && options.iter().all(|option| refusal.contains(option)), "{code}: {refusal}");
    let at = refusal.split_once("--at ").unwrap().1.split(' ').next().unwrap();
    assert_eq!(archive.export(&format!("app.kv --at {at}")).await.0, before_outage);
    let (code, _, refusal) = archive.run("export app.kv --latest --json").await;
    assert!(code == 1 && refusal.contains(r#""hazard":"STRANDED_WRITES""#), "{code}: {refusal}");
    expect(&fresh, &restore("plan --keyspace near --latest"), 0, &[partial]).await;
    expect(&fresh, &restore("plan --keyspace near --latest --from-regions us"), 1, &["only in eu"]).await;
    assert_eq!(archive.export("near.kv --latest").await.0, expected.near);

    let warning = "keyspace app: writes acknowledged only in region us after 20";
    expect(&fresh, &restore("run --all --latest --from-regions eu --yes"), 0, &[warning, "may reappear"]).await;
    assert_eq!((scan(&fresh, "app.kv").await, scan(&fresh, "near.kv").await), (expected.app.clone(), expected.near));

    // The partial backup knows nothing of `us`, and says so.
    let (found, notes) = archive.export(&format!("app.kv --latest --from-regions eu --backup {partial}")).await;
    expected.app.remove(&500);
    expected.app.insert(10, 1_010);
    assert!(found == expected.app && notes.contains("only in region us at any time"), "{found:?}: {notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scheduler_backs_up_the_surviving_region_even_without_an_earlier_backup() {
    let bucket = Bucket::serve().await;
    let places = [("eu", "a"), ("eu", "b"), ("us", "a")].map(|(region, zone)| Place::in_region(region, zone));
    let mut regions = Regions::prepare(places.into(), Duration::ZERO, settings(&bucket));
    let (cluster, mut expected) = (&mut regions.cluster, Expected::default());
    cluster.begin().await;
    create(&cluster.door(1), "near", "{'eu': 2}").await;
    create(&cluster.door(1), "far", "{'us': 1}").await;
    let archive = Archive::of(bucket, cluster).await;
    cluster.kill(3);
    cluster.kill(1);
    let file = std::fs::read_to_string(cluster.node(1).settings_file()).unwrap();
    cluster.node(1).configure(&file.replace("every_h = 0", "every_h = 1"));
    cluster.start_one(1).await;
    expected.write(&cluster.door(1), 0).await;
    until("a partial backup is listed", async || archive.bucket.objects("/index").pop().ok_or("no index")).await;
    expected.write(&cluster.door(1), 1).await;
    let during_the_outage = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros();
    archive.has_archived("eu").await;
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(archive.bucket.objects("/intent/").len(), 1, "a partial backup satisfies the schedule");

    let fresh = archive.new_cluster().await;
    let restore = |words: &str| format!("restore run --all --latest --yes {words}{INTO_ONE_NODE} {}", archive.options);
    expect(&fresh, &restore(""), 1, &["the regions to rely on with --from-regions"]).await;
    let warnings = ["keyspace far: its tables are left out", "keyspace app: writes acknowledged only in region us"];
    expect(&fresh, &restore("--from-regions eu "), 0, &warnings).await;
    assert_eq!((scan(&fresh, "app.kv").await, scan(&fresh, "near.kv").await), (expected.app.clone(), expected.near));
    expect(&fresh, "scan far.kv", 1, &["far.kv"]).await;

    // Once the region is back, the logs alone hold that time, and the partial backup must not stand in their way.
    let export = format!("export app.kv --at {during_the_outage}");
    assert!(archive.run(&export).await.2.contains("the regions to rely on with --from-regions"));
    // Without a schedule, no full backup follows.
    cluster.node(1).configure(&file);
    cluster.start_all().await;
    let exported = until("both regions have archived that time", async || match archive.run(&export).await {
        (0, out, _) => Ok(rows(&out)),
        (.., notes) => Err(notes),
    });
    assert_eq!(exported.await, expected.app);

    let latest =
        until("the latest time needs no regions", async || match archive.run("export app.kv --latest").await {
            (0, out, _) => Ok(rows(&out)),
            (.., notes) => Err(notes),
        });
    assert_eq!(latest.await, expected.app);
}
