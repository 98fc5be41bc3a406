//! What was backed up comes back: in any shape, as of any moment, whole or a table of it; and what is damaged is refused.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use tonic::Code;
use trefoil_backup::objects::{LogChunk, Part, layout};
use trefoil_client::Client;
use trefoil_model::NodeId;
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_proto::v1::backup_client::BackupClient;
use trefoil_proto::v1::change::Op;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{
    BackupJob, BackupPhase, BackupStatusRequest, Change, CreateBackupRequest, MutateRequest, Mutation, RestoreRegion,
    RestoreRequest, RowRef, TableRef,
};
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::damaged::file_of;
use crate::door::{Door, options, table, timed, value};
use crate::index_builds::{built, check_lookups, create_index};
use crate::partial::{Partial, cells};
use crate::process::Settings;
use crate::wait::{PATIENCE, until};

/// What a table should hold.
pub type Model = BTreeMap<i64, i64>;

/// A cluster with data, a bucket, and what the data was at some moments.
pub struct Past {
    pub bucket: Bucket,
    pub cluster: Cluster,
    pub id: Uuid,
    pub model: Model,
    steps: u64,
}

impl Past {
    pub async fn begin() -> Past {
        let bucket = Bucket::serve().await;
        let cluster = Cluster::start_with(1, bucket.settings()).await;
        Past::of(bucket, cluster).await
    }

    /// A running cluster that backs up to this bucket.
    pub async fn of(bucket: Bucket, cluster: Cluster) -> Past {
        let id = cluster_id(&cluster).await;
        Past { bucket, cluster, id, model: Model::new(), steps: 0 }
    }

    /// Writes, overwrites and deletes, each acknowledged at a quorum; nodes take turns.
    pub async fn live(&mut self, steps: u64) {
        for _ in 0..steps {
            self.steps += 1;
            let noise = self.steps.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
            let (key, door) = ((noise % 200) as i64, self.cluster.door(1 + (self.steps % 3) as u32));
            if noise.is_multiple_of(4) {
                delete(&door, key).await;
                self.model.remove(&key);
            } else {
                let new = self.steps as i64;
                until("the write is acknowledged", async || door.write(key, new, Quorum).await.map_err(text)).await;
                self.model.insert(key, new);
            }
        }
    }

    /// A moment later than everything so far, and what there was at it.
    pub fn moment(&self) -> (i64, Model) {
        (now_us(), self.model.clone())
    }

    pub async fn back_up(&self) -> BackupJob {
        self.backed_up(self.begin_backup(CreateBackupRequest::default()).await).await
    }

    async fn begin_backup(&self, asked: CreateBackupRequest) -> BackupJob {
        let mut client = BackupClient::new(self.cluster.door(1).channel());
        client.create_backup(timed(asked)).await.unwrap().into_inner()
    }

    /// Waits until a backup is complete.
    async fn backed_up(&self, begun: BackupJob) -> BackupJob {
        let client = BackupClient::new(self.cluster.door(1).channel());
        until("the backup is complete", async || {
            let asked = BackupStatusRequest { backup: begun.backup.clone() };
            let mut client = client.clone();
            let job = client.backup_status(timed(asked)).await.map_err(text)?.into_inner().jobs.remove(0);
            if job.phase() == BackupPhase::Complete { Ok(job) } else { Err(format!("{job:?}")) }
        })
        .await
    }

    pub fn request(&self, what: What, when: When) -> RestoreRequest {
        RestoreRequest {
            place: Some(self.bucket.place()),
            cluster: self.id.as_bytes().to_vec().into(),
            what: Some(what),
            when: Some(when),
            ..RestoreRequest::default()
        }
    }

    /// Waits until the archive reaches this moment.
    pub async fn archived(&self, at_us: i64) {
        let asked = self.request(What::Table(app_kv()), When::AtUs(at_us));
        let asked = RestoreRequest { table_as: "none".to_owned(), ..asked };
        let client = Client::connect(self.cluster.endpoints().remove(0)).await.unwrap();
        until("the archive reaches the moment", async || {
            client.plan_restore(asked.clone()).await.map(drop).map_err(text)
        })
        .await;
    }
}

pub fn text(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as i64
}

pub fn app_kv() -> TableRef {
    table().unwrap()
}

async fn cluster_id(cluster: &Cluster) -> Uuid {
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    Uuid::from_slice(&client.status().await.unwrap().cluster_id).unwrap()
}

pub async fn delete(door: &Door, key: i64) {
    use trefoil_proto::v1::value::Kind;
    let change = Change { op: Some(Op::DeleteRow(RowRef::default())), ..Change::default() };
    let mutation = Mutation { table: table(), partition: vec![value(Kind::Integer(key))], changes: vec![change] };
    let request = MutateRequest { options: options(Quorum), mutation: Some(mutation) };
    until("the deletion is acknowledged", async || door.mutate(request.clone()).await.map_err(text)).await;
}

/// An empty cluster with a node in each of these zones.
pub async fn empty(past: &Past, zones: &[&str], settings: Settings) -> Cluster {
    let settings = Settings { cluster_name: "again".to_owned(), backup: past.bucket.settings().backup, ..settings };
    let mut cluster = Cluster::prepare_in(zones, settings);
    cluster.start_all().await;
    cluster
}

/// Restores, and returns once the tables are open.
pub async fn restore(cluster: &Cluster, request: RestoreRequest) {
    let client = Client::connect(cluster.endpoints().remove(0)).await.unwrap();
    let began = client.run_restore(request).await.unwrap();
    over(&client, Some(Uuid::from_slice(&began.restore).unwrap())).await;
}

/// Waits until this restore is over, or all are: their tables are open on every node.
pub async fn over(client: &Client, restore: Option<Uuid>) {
    until("the restore is over", async || {
        let restores = client.restores(restore).await.map_err(text)?;
        if restores.is_empty() { Ok(()) } else { Err(format!("{restores:?}")) }
    })
    .await;
}

/// What every replica has, in the table of `SCHEMA`.
pub async fn rows(cluster: &Cluster) -> Model {
    let door = cluster.door(1);
    until("all replicas answer", async || door.scan(All).await.map_err(text)).await.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_comes_back_in_any_shape_as_of_any_moment() {
    let mut past = Past::begin().await;
    let mut partial = Partial::begin(&past.cluster).await;
    create_index(&past.cluster, "app.kv", "v").await;
    past.live(400).await;
    partial.live(200).await;
    let first = past.begin_backup(CreateBackupRequest::default()).await;
    // While it runs.
    past.live(200).await;
    partial.live(100).await;
    past.backed_up(first).await;
    past.live(100).await;
    partial.live(100).await;
    let (at, then) = past.moment();
    let partial_then = partial.model.clone();
    past.live(200).await;
    partial.live(100).await;
    past.back_up().await;
    past.live(100).await;
    partial.live(100).await;
    assert!(cells(&past.cluster).await == partial.model, "before anything was lost");
    let (last, model) = past.moment();
    past.archived(last).await;
    past.cluster.kill_all();

    let local = Settings::default();
    let same = empty(&past, &["a", "b", "c"], local.clone()).await;
    restore(&same, past.request(What::All(true), When::AtUs(at))).await;
    assert!(rows(&same).await == then, "as of a moment between two backups");
    assert!(cells(&same).await == partial_then, "parts of rows, as of then");
    built(&same).await;
    check_lookups(&same, "app.kv", "v", &then).await;
    drop(same);

    let two = empty(&past, &["a", "b"], local.clone()).await;
    restore(&two, past.request(What::All(true), When::AtUs(last))).await;
    assert!(rows(&two).await == model, "two zones");
    assert!(cells(&two).await == partial.model, "parts of rows, two zones");
    drop(two);

    let elsewhere = Settings { region: "elsewhere".to_owned(), vnodes: 16, ..local };
    let five = empty(&past, &["x", "y", "z", "x", "y"], elsewhere).await;
    restore(&five, past.request(What::All(true), When::Latest(true))).await;
    assert!(rows(&five).await == model, "five nodes, other zones, another region, other vnodes");
    assert!(cells(&five).await == partial.model, "parts of rows, five nodes");
    five.door(1).write(1_000, 1, Quorum).await.unwrap();
    assert_eq!(five.door(2).read(1_000, Quorum).await.unwrap(), Some(1), "it is a cluster like any other");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_comes_back_beside_the_one_that_lost_something() {
    let mut past = Past::begin().await;
    past.live(200).await;
    past.back_up().await;
    past.live(100).await;
    let (at, then) = past.moment();
    // The mistake.
    let keys: Vec<i64> = past.model.keys().copied().collect();
    for key in keys {
        delete(&past.cluster.door(1), key).await;
    }
    past.archived(at).await;
    let whole = past.request(What::All(true), When::AtUs(at));
    let client = Client::connect(past.cluster.endpoints().remove(0)).await.unwrap();
    let refused = client.plan_restore(whole).await.unwrap_err();
    assert!(refused.to_string().contains("without keyspaces"), "{refused}");
    let over = past.request(What::Table(app_kv()), When::AtUs(at));
    let refused = [client.plan_restore(over.clone()).await.map(drop), client.run_restore(over.clone()).await.map(drop)];
    for refused in refused.map(Result::unwrap_err) {
        assert!(refused.to_string().contains("already exists"), "{refused}");
    }

    restore(&past.cluster, RestoreRequest { table_as: "before".to_owned(), ..over }).await;
    let found = client.select("app.before").all().await.unwrap();
    assert_eq!(found.len(), then.len());
    assert!(rows(&past.cluster).await.is_empty(), "the live table is as it was");

    // What was loaded is in no log: a backup is made by itself, and brings the restored table back too.
    until("a backup of what was restored is complete", async || {
        let jobs = client.backup_status(None).await.map_err(text)?;
        let is_made = |job: &BackupJob| job.tag == "restored" && job.phase() == BackupPhase::Complete;
        if jobs.iter().any(is_made) { Ok(()) } else { Err(format!("{jobs:?}")) }
    })
    .await;
    let before = TableRef { name: "before".to_owned(), ..app_kv() };
    let again = past.request(What::Table(before), When::Cut(true));
    restore(&past.cluster, RestoreRequest { table_as: "again".to_owned(), ..again }).await;
    assert_eq!(client.select("app.again").all().await.unwrap().len(), then.len());
}

/// A region that keyspaces name must be there, by its name or another.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_by_placement_and_regions_may_be_called_otherwise() {
    let mut past = Past::begin().await;
    let door = past.cluster.door(1);
    door.apply("CREATE KEYSPACE placed WITH replication = {'local': 3}").await.unwrap();
    door.apply("CREATE TABLE placed.t (k bigint PRIMARY KEY, v bigint)").await.unwrap();
    past.live(50).await;
    past.back_up().await;
    past.cluster.kill_all();

    let settings = Settings { region: "far".to_owned(), ..Settings::default() };
    let far = empty(&past, &["p", "q"], settings).await;
    let request = past.request(What::All(true), When::Cut(true));
    let client = Client::connect(far.endpoints().remove(0)).await.unwrap();
    let refused = client.run_restore(request.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("region \"local\" does not exist"), "{refused}");
    let region = RestoreRegion { old: "local".to_owned(), new: "far".to_owned(), copies: 2 };
    let request = RestoreRequest { regions: vec![region], ..request };
    let warning =
        "each of the keyspaces app, placed gets the replication {'far': 2}, and had {'local': 3} in the backup";
    assert_eq!(client.plan_restore(request.clone()).await.unwrap().warnings, [warning]);
    restore(&far, request).await;
    assert!(rows(&far).await == past.model);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_damaged_or_missing_is_refused_by_name_before_anything_serves() {
    let mut past = Past::begin().await;
    past.live(200).await;
    past.back_up().await;
    past.cluster.kill_all();
    let fresh = empty(&past, &["a", "b", "c"], Settings::default()).await;
    let client = Client::connect(fresh.endpoints().remove(0)).await.unwrap();
    let request = past.request(What::All(true), When::Cut(true));
    client.plan_restore(request.clone()).await.unwrap();
    for part in ["/obj/", "/part/", "/backup/"] {
        let object = past.bucket.objects(part).into_iter().next().unwrap();
        let key: String = object.file_name().unwrap().to_string_lossy().chars().take(36).collect();
        let bytes = std::fs::read(&object).unwrap();
        let damages: [(&str, Option<Vec<u8>>); 2] =
            [("missing", None), ("cut short", Some(bytes[..bytes.len() / 2].to_vec()))];
        for (damage, left) in damages {
            match left {
                Some(left) => std::fs::write(&object, left).unwrap(),
                None => std::fs::remove_file(&object).unwrap(),
            }
            let refused = client.run_restore(request.clone()).await.expect_err(damage);
            let is_named = refused.to_string().contains(&key);
            assert!(is_named, "{damage} {}: {refused}", object.display());
            assert_ne!(refused.code(), Code::Internal, "{refused}");
        }
        std::fs::write(&object, &bytes).unwrap();
    }
    assert!(client.schema().await.unwrap().keyspaces.is_empty(), "a refused restore made something");
    restore(&fresh, request).await;
    assert!(rows(&fresh).await == past.model);
}

/// Files are copied as they stand, with what they hold of columns that were dropped since: a restore to a time before brings
/// such a column back, one to a time after does not, not even in a column that takes its name.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_a_dropped_column_comes_back_in_one_of_its_name() {
    let past = Past::begin().await;
    let door = past.cluster.door(1);
    door.apply("CREATE TABLE app.wide (k bigint PRIMARY KEY, v bigint, w bigint)").await.unwrap();
    let client = Client::connect(past.cluster.endpoints().remove(0)).await.unwrap();
    let write = async |key: i64| {
        let insert = client.insert("app.wide").key("k", key).value("v", key).value("w", -key);
        insert.send().await.unwrap();
    };
    for key in 0..50 {
        write(key).await;
    }
    past.back_up().await;
    // In a log alone.
    for key in 50..60 {
        write(key).await;
    }
    let (before, _) = past.moment();
    door.apply("ALTER TABLE app.wide DROP w").await.unwrap();
    let (after, _) = past.moment();
    past.archived(after).await;
    let wide = TableRef { name: "wide".to_owned(), ..app_kv() };
    for (at, name) in [(before, "had_it"), (after, "had_it_not")] {
        let asked = past.request(What::Table(wide.clone()), When::AtUs(at));
        restore(&past.cluster, RestoreRequest { table_as: name.to_owned(), ..asked }).await;
    }
    let found = async |table: &str| -> Vec<(i64, Option<i64>, Option<i64>)> {
        let rows = client.select(table).all().await.unwrap();
        let mut rows: Vec<_> =
            rows.iter().map(|row| (row.get("k").unwrap(), row.get("v").unwrap(), row.get("w").unwrap())).collect();
        rows.sort();
        rows
    };
    assert_eq!(found("app.had_it").await, (0..60).map(|key| (key, Some(key), Some(-key))).collect::<Vec<_>>());
    assert!(client.select("app.had_it_not").all().await.unwrap()[0].get::<Option<i64>>("w").is_err());
    door.apply("ALTER TABLE app.had_it_not ADD w bigint").await.unwrap();
    client.refresh_table("app.had_it_not").await.unwrap();
    assert_eq!(found("app.had_it_not").await, (0..60).map(|key| (key, Some(key), None)).collect::<Vec<_>>());
}

/// One bit of any object that a restore needs: it is refused, or stops before the table opens, and names the object.
#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_is_found_and_named_before_anything_serves() {
    let mut past = Past::begin().await;
    past.live(200).await;
    let key = layout::part(Uuid::from_slice(&past.back_up().await.backup).unwrap(), NodeId(1));
    let part = Part::decode(&key, &past.bucket.object(&format!("{}/{key}", past.id)).unwrap()).unwrap();
    let first_chunk = layout::chunk(part.node, part.first_chunk);
    let log = format!("/{}", layout::log_of(part.node));
    let earlier = past.bucket.objects(&log);
    past.live(100).await;
    past.archived(past.moment().0).await;

    // A plan avoids the chunks that it finds damaged. It reads the last ones in full, but only a load reads this one.
    let chunks = past.bucket.objects(&log).into_iter().filter(|path| !earlier.contains(path));
    let unplanned = chunks.max_by_key(|path| std::fs::metadata(path).map_or(0, |it| it.len())).unwrap();
    past.live(10).await;
    past.archived(past.moment().0).await;
    let (at, then) = past.moment();
    past.archived(at).await;

    let client = Client::connect(past.cluster.endpoints().remove(0)).await.unwrap();
    let asked = past.request(What::Table(app_kv()), When::AtUs(at));
    let mut number = 0;
    for kind in ["/obj/", log.as_str(), "/part/", "/backup/", "/index"] {
        let mut named = 0;
        let is_log = kind == log;
        let objects = past.bucket.objects(kind).into_iter().filter(|path| *path != unplanned);
        let objects = objects.skip_while(|path| is_log && !path.ends_with(&first_chunk)).take(6);
        for object in objects.chain(is_log.then(|| unplanned.clone())) {
            number += 1;
            let table = format!("try_{number}");
            let whole = std::fs::read(&object).unwrap();
            let mut damaged = whole.clone();
            damaged[if object == unplanned { whole.len() - 1 } else { whole.len() / 3 }] ^= 1;
            std::fs::write(&object, &damaged).unwrap();
            let ended = tried(&client, RestoreRequest { table_as: table.clone(), ..asked.clone() }).await;
            std::fs::write(&object, &whole).unwrap();
            let name = object.file_name().unwrap().to_string_lossy();
            let key: String = name.chars().take(36).collect();
            match ended {
                // Of a copy that is not needed, or of another table; or of a log that the other replicas replace.
                Ok(warnings) => {
                    assert_eq!(client.select(format!("app.{table}")).all().await.unwrap().len(), then.len());
                    assert_ne!(object, unplanned, "{warnings:?}");

                    let is_needed = is_log && {
                        let chunk = LogChunk::decode(&format!("{}{name}", &log[1..]), &whole.into()).unwrap();
                        chunk.head.stamps.is_some_and(|(lowest, _)| lowest.0 <= at)
                    };
                    let is_named = warnings.iter().any(|warning| warning.contains(&key));
                    assert!(is_named || !is_needed, "{}: {warnings:?}", object.display());
                }
                Err(reason) => {
                    assert!(reason.contains(&key), "{}: {reason}", object.display());
                    named += 1;
                }
            }
        }
        // The manifests stand in for the index.
        assert_eq!(named > 0, kind != "/index", "{named} refusals for damage in {kind}");
    }
}

/// Restores a table, and returns the plan's warnings. If that is refused, or a node stops, the error says why: then the
/// table was never open, and is gone.
async fn tried(client: &Client, asked: RestoreRequest) -> Result<Vec<String>, String> {
    let table = format!("app.{}", asked.table_as);
    let began = client.run_restore(asked).await.map_err(text)?;
    let restore = Uuid::from_slice(&began.restore).unwrap();
    let stopped = until("the restore is done, or a node stops", async || {
        let restores = client.restores(Some(restore)).await.map_err(text)?;
        let Some(restore) = restores.first() else { return Ok(None) };
        let errors = restore.nodes.iter().filter_map(|node| Some(node.share.as_ref()?.error.clone()));
        errors.into_iter().find(|error| !error.is_empty()).map(Some).ok_or_else(|| format!("{restore:?}"))
    })
    .await;
    let Some(reason) = stopped else { return Ok(began.plan.unwrap().warnings) };
    assert!(client.select(&table).all().await.is_err(), "{table} is open");
    client.cancel_restore(restore).await.unwrap();
    Err(reason)
}

/// All copies were read, for good, of what one node had once lost: nine times the data instead of three.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_lost_once_comes_from_one_copy_again_after_all_were_compared() {
    let mut past = Past::begin().await;
    past.live(100).await;
    past.cluster.door(2).flush(2).await;
    let file = file_of(&past.cluster, 2);
    past.cluster.kill(2);
    std::fs::remove_file(file).unwrap();
    past.cluster.start_one(2).await;
    until("what was lost is rebuilt", async || {
        let is_rebuilt = past.cluster.node(2).log().contains("rebuilt from the other replicas");
        if is_rebuilt { Ok(()) } else { Err("not yet") }
    })
    .await;
    let client = Client::connect(past.cluster.endpoints().remove(0)).await.unwrap();
    let asked = past.request(What::Table(app_kv()), When::Cut(true));
    let asked = RestoreRequest { table_as: "again".to_owned(), ..asked };
    let (mut by_one_copy, started) = (Vec::new(), Instant::now());
    loop {
        past.back_up().await;
        let plan = client.plan_restore(asked.clone()).await.unwrap();
        by_one_copy.push(plan.vnodes_by_one_copy);
        println!("{by_one_copy:?} of {} vnodes come from one copy", plan.vnodes);
        if plan.vnodes_by_one_copy == plan.vnodes {
            break;
        }
        assert!(started.elapsed() < PATIENCE * 3, "all copies are still read");
    }
    restore(&past.cluster, asked).await;
    let restored = client.select("app.again").all().await.unwrap();
    assert_eq!(restored.len(), past.model.len());
}

/// Data and schema come back, all of the schema, and nothing else: another id, other names.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_is_another_one() {
    let mut past = Past::begin().await;
    for statement in ["CREATE KEYSPACE idle", "CREATE TYPE app.idle (x int)"] {
        past.cluster.door(1).apply(statement).await.unwrap();
    }
    past.live(30).await;
    past.back_up().await;
    past.cluster.kill_all();
    let mut fresh = empty(&past, &["a", "b", "c"], Settings::default()).await;
    restore(&fresh, past.request(What::All(true), When::Cut(true))).await;
    assert_ne!(cluster_id(&fresh).await, past.id);
    let schema = fresh.door(1).describe().await.unwrap();
    let keyspaces: Vec<&str> = schema.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    assert_eq!((keyspaces, schema.types.len()), (vec!["app", "idle"], 1), "what no table needs");
    // Where there is nothing to load.
    fresh.door(1).apply("DROP KEYSPACE idle").await.unwrap();
    restore(&fresh, past.request(What::Keyspace("idle".to_owned()), When::Cut(true))).await;
    assert_eq!(fresh.door(1).describe().await.unwrap().keyspaces.len(), 2);
    for id in 1..=3 {
        fresh.kill(id);
        fresh.start_one(id).await;
    }
    assert!(rows(&fresh).await == past.model, "after every node was started again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_survives_the_end_of_any_node_and_a_bucket_that_is_busy() {
    let mut past = Past::begin().await;
    past.live(300).await;
    past.back_up().await;
    past.live(100).await;
    let (at, then) = past.moment();
    past.archived(at).await;
    past.cluster.kill_all();
    let mut fresh = empty(&past, &["a", "b", "c"], Settings::default()).await;
    let client = Client::connect(fresh.endpoints().remove(0)).await.unwrap();
    // Now and then the bucket does not serve.
    let asked = AtomicU64::new(0);
    past.bucket.fail(move |request| {
        let is_one = request.method == "GET" && asked.fetch_add(1, Relaxed) % 7 == 3;
        is_one.then_some(HttpFault::Answers(503, "SlowDown"))
    });
    // So slow that it is under way when nodes end.
    let request = RestoreRequest { bytes_per_s: 8_000, ..past.request(What::All(true), When::AtUs(at)) };
    let began = client.run_restore(request).await.unwrap();
    until("a prune is told what is read", async || {
        let holds = past.bucket.objects(&format!("{}/hold/", past.id)).len();
        if holds == 1 { Ok(()) } else { Err(format!("{holds} holds")) }
    })
    .await;
    for id in [1, 3, 2] {
        fresh.kill(id);
        fresh.start_one(id).await;
    }
    let other = Client::connect(fresh.endpoints().remove(1)).await.unwrap();
    over(&other, Some(Uuid::from_slice(&began.restore).unwrap())).await;
    // The one that drove it ends before it has begun the backup that follows: another one does.
    fresh.kill(1);
    until("a backup of what was restored is begun", async || {
        let jobs = other.backup_status(None).await.map_err(text)?;
        if jobs.iter().any(|job| job.tag == "restored") { Ok(()) } else { Err(format!("{jobs:?}")) }
    })
    .await;
    fresh.start_one(1).await;
    assert!(rows(&fresh).await == then);
}
