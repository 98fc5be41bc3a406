//! Follows docs/regional-buckets.md, in two regions with TLS, roles and a CQL application.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use trefoil_proto::v1::Consistency::LocalQuorum;
use trefoil_s3::local::HttpFault;

use super::ledger::{Application, Ledger, Site, TABLE, now_us};
use super::lost_region::recover_metadata;
use super::rows::{create, execute, insert, keys, remove, succeeds};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::process::{Place, Settings};
use crate::regions::{EU, Regions, US};
use crate::restore_refusals::{expect, trefoil};
use crate::topology::{no_alarms, operate, prints, refused, scripts};
use crate::wait::until;

const PAGE: &str = "regional-buckets.md";

/// A partition of the application's table.
const ACCOUNT: &str = r#"{"account":0}"#;

/// A region and its bucket.
struct Region {
    name: &'static str,
    nodes: [u32; 3],
    bucket: Bucket,
}

impl Region {
    async fn both() -> (Region, Region) {
        let us = Region { name: "us", nodes: US, bucket: Bucket::serve().await };
        (us, Region { name: "eu", nodes: EU, bucket: Bucket::serve().await })
    }

    /// Gives a node this bucket from its next start on.
    fn assign(&self, cluster: &Cluster, id: u32, prefix: &str, per_region: bool) {
        let node = cluster.node(id);
        let text = std::fs::read_to_string(node.settings_file()).unwrap();
        let (before, rest) = text.split_once("[backup]\n").unwrap();
        let (_, after) = rest.split_once("region = \"us-east-1\"").unwrap();
        let endpoint = self.bucket.place().endpoint;
        let own = format!("endpoint = \"{endpoint}\"\nprefix = \"{prefix}\"\nper_region = {per_region}\n");
        node.configure(&format!("{before}[backup]\n{own}region = \"us-east-1\"{after}"));
    }

    async fn restart(&self, cluster: &mut Cluster, id: u32, prefix: &str, per_region: bool) {
        assert!(cluster.terminate(id).await.success());
        self.assign(cluster, id, prefix, per_region);
        cluster.start_one(id).await;
    }

    /// The options that name the bucket.
    fn options(&self) -> String {
        options(&self.bucket)
    }

    /// The nodes that have objects in a directory such as `/log/` of the bucket.
    fn nodes_with(&self, directory: &str) -> Vec<u32> {
        let paths = self.bucket.objects(directory);
        let has = |node: &u32| paths.iter().any(|path| path.iter().any(|name| *name == *format!("{node:08x}")));
        (1..=6).filter(has).collect()
    }
}

fn options(bucket: &Bucket) -> String {
    format!("--bucket backups --s3-endpoint {} --path-style", bucket.place().endpoint)
}

/// Both regions with the application's table. `eu` uses the bucket of `us` unless each is to have its own.
async fn start(us: &Region, eu: &Region, per_region: bool) -> Site {
    let backup = us.bucket.settings().backup.replace("absent_after_s = 5", "absent_after_s = 20");
    let mut site = Site::prepare_at(Regions::places(), Settings { backup, ..Settings::default() });
    for region in [us, eu].into_iter().filter(|_| per_region) {
        for id in region.nodes {
            region.assign(&site.cluster, id, "", true);
        }
    }
    site.cluster.start_all().await;
    site.install().await;
    site
}

async fn json_lines(cluster: &Cluster, words: &str) -> Vec<Json> {
    let printed = succeeds(cluster, &format!("{words} --json")).await;
    printed.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Takes a backup that no node is absent from, and returns its ID.
async fn back_up(cluster: &Cluster) -> String {
    operate(cluster, "backup create --wait").await;
    let newest = json_lines(cluster, "backup list").await.pop().unwrap();
    assert_eq!(newest["absent"], 0, "{newest}");
    newest["id"].as_str().unwrap().to_owned()
}

async fn cluster_id(cluster: &Cluster, backup: &str) -> String {
    json_lines(cluster, &format!("backup show {backup}")).await[0]["cluster_id"].as_str().unwrap().to_owned()
}

async fn bucket_id(cluster: &Cluster, region: &str) -> String {
    let buckets = json_lines(cluster, "backup buckets").await;
    buckets.iter().find(|bucket| bucket["regions"][0] == region).unwrap()["id"].as_str().unwrap().to_owned()
}

/// Waits until a keyspace's recovery point, as the nodes report it, has passed the present.
async fn recovery_point_passes(cluster: &Cluster, node: u32, keyspace: &str) {
    let since_us = now_us();
    let sample = format!("trefoil_backup_keyspace_rpo_seconds{{keyspace=\"{keyspace}\"}} ");
    until("the recovery point advances", async || {
        let page = cluster.node(node).get("/metrics").await.unwrap();
        let age_s: Option<f64> = page.lines().find_map(|line| line.strip_prefix(&sample)?.parse().ok());
        let is_recent = age_s.is_some_and(|age_s| age_s + 1.0 < (now_us() - since_us) as f64 / 1e6);
        if is_recent { Ok(()) } else { Err(format!("{age_s:?}")) }
    })
    .await;
}

/// Restores the application's table as of a time from all regions, and compares it with the writes before that time.
async fn check_time(site: &Site, application: &mut Application, name: &str, (at_us, writes): (i64, usize)) {
    site.archived(at_us).await;
    operate(&site.cluster, &format!("restore run --table {TABLE} --as {name} --at {at_us} --yes")).await;
    operate(&site.cluster, &format!("role grant shop read --on shop.{name}")).await;

    let now = std::mem::replace(&mut application.ledger, Ledger::of(TABLE, &application.history[..writes]));
    application.check(&format!("shop.{name}")).await;
    application.ledger = now;
}

/// Writes, and returns a time after that with the number of writes so far.
async fn mark(application: &mut Application) -> (i64, usize) {
    application.write(15).await;
    (now_us(), application.history.len())
}

/// Restores into a new cluster in one region, which must then equal the ledger.
async fn restore_elsewhere(region: &str, command: &str, ledger: Ledger) -> (Site, String) {
    let bucket = Bucket::serve().await;
    let mut site = Site::prepare_at(ZONES.map(|zone| Place::in_region(region, zone)).into(), bucket.settings());
    site.cluster.start_all().await;
    let printed = succeeds(&site.cluster, &format!("{command} --with-roles")).await;
    Application::new(&site, ledger).check(TABLE).await;
    (site, printed)
}

async fn survives(loses_eu: bool) {
    let (us, eu) = Region::both().await;
    let mut site = start(&us, &eu, true).await;
    let (survivor, lost) = if loses_eu { (us, eu) } else { (eu, us) };
    let via = (survivor.nodes[0], LocalQuorum);
    let mut application = Application::new(&site, Ledger::default()).within(&survivor.nodes);
    for (table, region) in [("here.t", &survivor), ("there.t", &lost)] {
        create(&site.cluster, table, &format!("{{'{}': 3}}", region.name)).await;
        insert(&site.cluster, (region.nodes[0], LocalQuorum), table, 0..5).await;
    }
    application.write(60).await;
    let backup = back_up(&site.cluster).await;
    let id = cluster_id(&site.cluster, &backup).await;

    for region in [&survivor, &lost] {
        assert_eq!(region.nodes_with("/log/"), region.nodes, "{}", region.name);
        assert_eq!(region.nodes_with("/part/"), region.nodes, "{}", region.name);
    }
    expect(&site.cluster, &format!("backup verify {backup}"), 0, &["0 problems"]).await;
    let lost_id = bucket_id(&site.cluster, lost.name).await;
    expect(&site.cluster, &format!("backup buckets --forget {lost_id}"), 2, &[]).await;

    lost.nodes.into_iter().for_each(|id| site.cluster.kill(id));
    lost.bucket.fail(|_| Some(HttpFault::Answers(404, "NoSuchBucket")));
    let cluster = &site.cluster;
    expect(cluster, &format!("backup buckets --forget {lost_id}"), 2, &["the newest backup needs it"]).await;
    application.write(20).await;
    prints(cluster, "status", &["bucket_unavailable", &format!("--forget {lost_id}")]).await;
    recovery_point_passes(cluster, via.0, "here").await;

    // The lost bucket is unknown, and not empty.
    let unavailable = format!("bucket {lost_id} of region {}", lost.name);
    for (table, key) in [(TABLE, ACCOUNT), ("there.t", r#"{"k":1}"#)] {
        refused(cluster, &format!("backup get {table} {key} --latest"), &unavailable).await;
    }
    expect(cluster, &format!("backup verify {backup}"), 1, &[&unavailable, "1 problem"]).await;
    let verify = format!("backup verify {backup} {} --cluster {id}", survivor.options());
    expect(cluster, &verify, 0, &[&unavailable, "0 problems"]).await;
    assert_eq!(survivor.bucket.objects("/damage/"), Vec::<std::path::PathBuf>::new());

    expect(cluster, "backup prune --run", 1, &["no backup has expired", &unavailable]).await;

    let words = |line: &str| {
        let rename = |word| match word {
            "us" => survivor.name.to_owned(),
            "eu" => lost.name.to_owned(),
            "eu=us" => format!("{}={}", lost.name, survivor.name),
            "BUCKET_ID" => lost_id.clone(),
            other => other.to_owned(),
        };
        line.split_whitespace().skip(1).map(rename).collect::<Vec<_>>().join(" ")
    };
    let runbook = scripts(PAGE, "Recover from the loss of a region and its bucket");
    for line in runbook[..2].iter().flat_map(|script| script.lines()) {
        expect(cluster, &words(line), 0, &[]).await;
    }
    assert_eq!(json_lines(cluster, "backup list").await.pop().unwrap()["tag"], "scheduled-partial");
    expect(cluster, &format!("backup verify {backup}"), 1, &["is forgotten, so only a mirror"]).await;

    // Only `us` has a majority of the voters. It is lost before it has removed the other region, and `eu` after that.
    let mut restore = words(runbook[3].split_once('\\').unwrap().0);
    if !loses_eu {
        recover_metadata(&mut site.cluster, survivor.nodes).await;
    }
    let cluster = &site.cluster;
    let since_us = now_us();
    execute(cluster, via, "DELETE FROM here.t WHERE k IN (1, 2)").await;
    operate(cluster, &format!("revert here.t --since {since_us} --until {} --yes", now_us())).await;
    assert_eq!(keys(cluster, "here.t").await, [0, 1, 2, 3, 4]);
    if !loses_eu {
        operate(cluster, &words(&runbook[2])).await;
        restore = "restore run --all --latest --yes".to_owned();
    }

    application.write(30).await;
    application.check(TABLE).await;
    let plan = format!("backup get {TABLE} {ACCOUNT} --at {} --from-regions {}", now_us(), survivor.name);
    succeeds(cluster, &plan).await;
    site.cluster.kill_all();

    let command = format!("{restore} {} --cluster {id}", survivor.options());
    let (site, _) = restore_elsewhere(survivor.name, &command, application.ledger).await;
    assert_eq!(keys(&site.cluster, "here.t").await, [0, 1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_keeps_its_backups_when_the_other_is_lost_with_its_bucket() {
    survives(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_without_most_voters_keeps_its_backups_too() {
    survives(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_time_stays_restorable_through_a_change_over_and_an_outage_of_a_bucket() {
    let (us, eu) = Region::both().await;
    let mut site = start(&us, &eu, false).await;
    let mut application = Application::new(&site, Ledger::default()).within(&US);
    application.write(30).await;
    let first = back_up(&site.cluster).await;
    let before = mark(&mut application).await;
    assert_eq!(us.bucket.objects("/maintenance/buckets"), Vec::<std::path::PathBuf>::new());

    for id in EU {
        eu.restart(&mut site.cluster, id, "", true).await;
        application.write(5).await;
    }
    let cluster = &site.cluster;
    let between = mark(&mut application).await;
    check_time(&site, &mut application, "between", between).await;
    back_up(cluster).await;
    assert_eq!(eu.nodes_with("/part/"), EU);
    expect(cluster, "backup drill", 0, &["equal"]).await;
    no_alarms(cluster).await;

    // The backup that `us` drives meanwhile is partial, and nothing is taken for lost.
    eu.bucket.fail(|_| Some(HttpFault::Closes));
    prints(cluster, "status", &["bucket_unavailable"]).await;
    let during = mark(&mut application).await;
    let us_only = format!("--endpoint {}", cluster.node(1).place.client);
    operate(cluster, &format!("backup create --tag scheduled --wait {us_only}")).await;
    eu.bucket.fail(|_| None);
    recovery_point_passes(cluster, 1, "shop").await;

    expect(cluster, "backup prune --run", 0, &["of region us", "of region eu"]).await;
    check_time(&site, &mut application, "during", during).await;
    check_time(&site, &mut application, "before", before).await;
    expect(cluster, &format!("backup verify {first}"), 0, &["0 problems"]).await;
    no_alarms(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undone_table_comes_back_from_the_mirror_of_all_buckets() {
    let (us, eu) = Region::both().await;
    let mut site = start(&us, &eu, true).await;
    let mut application = Application::new(&site, Ledger::default()).within(&EU);
    application.write(40).await;
    let id = cluster_id(&site.cluster, &back_up(&site.cluster).await).await;
    application.write(10).await;

    // The backup after the undo fails, so the rows stay in their origin.
    let is_manifest =
        |request: &trefoil_s3::local::Request| request.method == "PUT" && request.path.contains("/backup/");
    eu.bucket.fail(move |request| is_manifest(request).then_some(HttpFault::Answers(403, "AccessDenied")));
    us.bucket.fail(move |request| is_manifest(request).then_some(HttpFault::Answers(403, "AccessDenied")));
    let event = remove(&site.cluster, &format!("TRUNCATE {TABLE}")).await;
    operate(&site.cluster, &format!("undo {event} --yes")).await;
    application.write(10).await;
    application.check(TABLE).await;
    site.archived(now_us()).await;

    let vault = Bucket::serve().await;
    let to = format!("--to backups --to-prefix copy --to-endpoint {} --to-path-style", vault.place().endpoint);
    for _ in 0..2 {
        expect(&site.cluster, &format!("backup mirror {to}"), 0, &["of region us", "of region eu"]).await;
    }
    let prefix = format!("copy/{}", bucket_id(&site.cluster, "eu").await);
    let mixed = format!("backup mirror {} --cluster {id} {}", us.options(), to.replace("copy", &prefix));
    expect(&site.cluster, &mixed, 1, &["the mirror of another bucket"]).await;

    // A prune of one mirror reaches no other bucket.
    let source = format!("{} --prefix {prefix} --cluster {id}", options(&vault));
    expect(&site.cluster, &format!("backup prune --run {source}"), 0, &["leaves out"]).await;
    let leases: BTreeSet<_> = [&us, &eu].iter().flat_map(|region| region.bucket.objects("/lease")).collect();
    assert_eq!(leases, BTreeSet::new());

    site.cluster.kill_all();
    for region in [&us, &eu] {
        region.bucket.fail(|_| Some(HttpFault::Answers(404, "NoSuchBucket")));
    }
    let command = format!("restore run --all --latest --region us=eu --yes {source}");
    let (_, printed) = restore_elsewhere("eu", &command, application.ledger).await;
    assert!(printed.contains("the origin of") && !printed.contains("unavailable"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_with_different_buckets_need_no_option() {
    let (us, eu) = Region::both().await;
    let settings = us.bucket.settings();
    let backup = settings.backup.replace("absent_after_s = 5", "absent_after_s = 20");
    let mut cluster = Cluster::prepare_at(Regions::places(), Settings { backup, ..settings });
    for id in EU {
        eu.assign(&cluster, id, "eu", false);
    }
    cluster.start_all().await;
    create(&cluster, "app.t", "{'us': 3, 'eu': 3}").await;
    insert(&cluster, (1, LocalQuorum), "app.t", 0..5).await;

    let backup = back_up(&cluster).await;
    assert_eq!((us.nodes_with("/part/"), eu.nodes_with("/part/")), (US.to_vec(), EU.to_vec()));
    operate(&cluster, &format!("restore run --table app.t --as copy --backup {backup} --yes")).await;
    assert_eq!(keys(&cluster, "app.copy").await, [0, 1, 2, 3, 4]);
    no_alarms(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forked_log_and_the_bucket_of_another_region_are_named_and_can_be_corrected() {
    let (us, eu) = Region::both().await;
    let mut site = start(&us, &eu, false).await;
    let mut application = Application::new(&site, Ledger::default()).within(&US);
    application.write(20).await;
    back_up(&site.cluster).await;

    // Without the option and without another region to ask, node 4 begins a second log. That cannot join its first one.
    US.into_iter().for_each(|id| site.cluster.kill(id));
    site.cluster.kill(4);
    eu.assign(&site.cluster, 4, "first", false);
    site.cluster.node_mut(4).start();
    until("the second log begins", async || eu.bucket.objects("/log/").pop().ok_or("there is no chunk")).await;
    US.into_iter().for_each(|id| site.cluster.node_mut(id).start());
    for id in 1..=4 {
        site.cluster.node_mut(id).ready().await;
    }
    prints(&site.cluster, "status", &["settings_mismatch"]).await;
    prints(&site.cluster, "status", &["node 4 has begun separate logs"]).await;
    assert_eq!(us.bucket.objects("/maintenance/buckets"), Vec::<std::path::PathBuf>::new());

    for id in EU {
        eu.restart(&mut site.cluster, id, "second", false).await;
    }
    back_up(&site.cluster).await;

    eu.restart(&mut site.cluster, 3, "second", true).await;
    prints(&site.cluster, "status", &["this node is in region us, but its settings name"]).await;
    us.restart(&mut site.cluster, 3, "", false).await;

    let last = mark(&mut application).await;
    back_up(&site.cluster).await;
    check_time(&site, &mut application, "last", last).await;
    let (_, printed) = trefoil(&site.cluster, "backup buckets").await;
    assert_eq!(printed.matches("available").count(), 2, "{printed}");
}
