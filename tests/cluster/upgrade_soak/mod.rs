//! The soak `upgrade`: the last release runs side by side with this build, and older ones are migrated after a stop.

mod prune;
mod traffic;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use prost::Message;
use serde_json::json;
use trefoil_client::{Client, Consistency};
use trefoil_proto::v1::peer_client::PeerClient;
use trefoil_proto::v1::{CallKind, CallRequest, PinLevelCall};

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::table;
use crate::load::{HITS, KV, Load};
use crate::process::Settings;
use crate::restore::{Model, text};
use crate::restore_refusals::expect;
use crate::soak;
use crate::upgrade::{NEWEST, RELEASED, apply_when_possible, json_of, logs, refuses_a_running_cluster};
use crate::verify::become_equal;
use crate::wait::{SOAK_PATIENCE, until};

const THIS_BUILD: &str = env!("CARGO_BIN_EXE_trefoild");

/// The releases of cluster levels 1 to 6.
const FIRST: &str = "0ae2ea8";
const SECOND: &str = "24c24626";
const THIRD: &str = "48f3a47e";
const FOURTH: &str = "fe99cf10";
const FIFTH: &str = "c34918fb";
const LATEST: &str = "711ec61f";

/// The directory of a release's binaries, which are built if they are not there.
fn release(commit: &str) -> PathBuf {
    static BUILDING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let releases: PathBuf = soak::parameter("releases").expect("this test runs only as: .ci/run soak upgrade");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let binaries = root.join(releases).join(commit);
    let _building = BUILDING.lock().unwrap();
    let built = Command::new(root.join("tests/releases/build.sh")).arg(commit).arg(&binaries).status().unwrap();
    assert!(built.success(), "cannot build {commit}");
    binaries
}

/// Runs the release's command line, which must succeed, and returns its standard output.
async fn run(program: &Path, endpoints: &[String], words: &str) -> String {
    let mut command = tokio::process::Command::new(program);
    command.args(words.split(' ')).env("TREFOIL_ENDPOINT", endpoints.join(",")).kill_on_drop(true);
    command.env("AWS_ACCESS_KEY_ID", crate::bucket::ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", crate::bucket::SECRET_KEY);
    for _ in 0..3 {
        let output = tokio::time::timeout(SOAK_PATIENCE, command.output()).await.expect(words).unwrap();
        if output.status.success() {
            return String::from_utf8(output.stdout).unwrap();
        }
        // The first release does not retry a schema fetch from a node that is stopping.
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("(1 attempts)") && ["put ", "get "].contains(&&words[..4]), "{words}: {error}");
        println!("repeating {words}: {}", error.trim());
    }
    panic!("{words} keeps failing");
}

/// A cluster under load that began on the release.
struct Rolling {
    cluster: Cluster,
    load: Arc<Load>,
    /// The load through the release's command line.
    commands: Arc<Load>,
    release: PathBuf,
    restarts: u32,
}

impl Rolling {
    async fn start(bucket: &Bucket, commit: &str, level: u32) -> Rolling {
        let release = release(commit);
        // Node 4 does not vote, and pulls the metadata from the others.
        let mut cluster = Cluster::prepare_in(&["a", "b", "c", "a"], bucket.settings());
        cluster.ids().for_each(|id| cluster.node_mut(id).set_program(release.join("trefoild")));
        cluster.node_mut(1).set_variable("TREFOIL_FOUNDING_LEVEL", &level.to_string());
        cluster.begin().await;
        cluster.door(1).apply("CREATE TABLE app.hits (k bigint PRIMARY KEY, n counter)").await.unwrap();

        let client = Client::builder(cluster.endpoints()).consistency(Consistency::Quorum).connect().await.unwrap();
        let load = traffic::start(&client);
        if level > 1 {
            load.spawn(|load| traffic::write_conditionally(load, client));
        }

        let commands = Load::new(SOAK_PATIENCE);
        let program = release.join("trefoil");
        commands.spawn(|commands| traffic::write_by_command(commands, load.clone(), program, cluster.endpoints()));
        Rolling { cluster, load, commands, release, restarts: 0 }
    }

    /// Waits until this many more requests, and one more command, have succeeded.
    async fn advance(&self, requests: u64) {
        tokio::join!(self.load.advance(requests), self.commands.advance(1));
        assert_eq!(self.load.errors.lock().first(), None, "a request failed after its retries");
    }

    async fn released_cli(&self, words: &str) -> String {
        run(&self.release.join("trefoil"), &self.cluster.endpoints(), words).await
    }

    /// Restarts a node with another program as docs/upgrading.md says, and changes the schema through two nodes.
    async fn replace(&mut self, id: u32, program: &Path) {
        println!("node {id}: {}", program.display());
        let requests = soak::count("requests", 1_000);
        assert!(self.cluster.terminate(id).await.success());
        self.advance(requests / 2).await;
        self.cluster.node_mut(id).set_program(program.to_owned());
        self.cluster.start_one(id).await;
        self.cluster.whole().await;
        self.restarts += 1;
        let create = format!("CREATE TABLE IF NOT EXISTS app.t{} (k int PRIMARY KEY, v set<text>)", self.restarts);
        apply_when_possible(&self.cluster, id, &create).await;
        apply_when_possible(&self.cluster, id % 4 + 1, &format!("DROP TABLE IF EXISTS app.t{}", self.restarts - 1))
            .await;
        self.no_alarms().await;
        self.advance(requests / 2).await;
    }

    async fn no_alarms(&self) {
        for id in self.cluster.ids() {
            let client = Client::connect(self.cluster.node(id).place.client.to_string()).await.unwrap();
            until("all nodes are at one epoch without an alarm", async || {
                let status = client.status().await.map_err(text)?;
                let mut reports = status.nodes.iter().map(|node| node.report.as_ref());
                let is_well = reports.all(|report| {
                    report.is_some_and(|it| {
                        it.alarms.is_empty() && it.storage_failure.is_empty() && it.epoch == status.epoch
                    })
                });
                if is_well { Ok(()) } else { Err(text(status)) }
            })
            .await;
        }
    }

    /// Backs up and restores a table with the release's command line.
    async fn back_up_and_restore(&self, name: &str) {
        self.released_cli("flush").await;
        self.released_cli("backup create --wait").await;
        self.restore(name).await;
    }

    async fn restore(&self, name: &str) {
        self.released_cli(&format!("restore run --table app.kv --as {name} --yes")).await;
        let rows = self.released_cli(&format!("scan app.{name} --consistency ALL")).await;
        assert!(rows.lines().count() > 0, "app.{name} is empty");
    }

    /// Stops the load, so that the ledgers are complete.
    async fn stop_load(&self) {
        tokio::join!(self.load.stop(), self.commands.stop());
        assert_eq!(self.load.errors.lock().first(), None, "a request failed after its retries");
    }

    async fn levels(&self) -> serde_json::Value {
        let status = json_of(&self.cluster, "upgrade status").await;
        let nodes = status["nodes"].as_array().unwrap().iter();
        json!([status["level"], nodes.map(|node| &node["level_max"]).collect::<Vec<_>>()])
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn upgrade_from_the_latest_release_roll_back_and_finish_under_load() {
    let bucket = Bucket::serve().await;
    let mut rolling = Rolling::start(&bucket, LATEST, RELEASED).await;
    let old = rolling.release.join("trefoild");
    let new = Path::new(THIS_BUILD);

    for (name, program, level_max) in [("upgraded", new, NEWEST), ("rolled_back", &old, RELEASED)] {
        // Node 1 drives backups and restores, as the only node of its build.
        rolling.replace(1, program).await;
        rolling.back_up_and_restore(&format!("partly_{name}")).await;
        for id in [4, 2, 3] {
            rolling.replace(id, program).await;
        }
        rolling.restore(&format!("before_{name}")).await;
        rolling.back_up_and_restore(name).await;
        assert_eq!(rolling.levels().await, json!([RELEASED, vec![level_max; 4]]));
    }
    for id in [3, 1, 4, 2] {
        rolling.replace(id, new).await;
    }

    expect(&rolling.cluster, "upgrade finish", 0, &[&format!("now at level {NEWEST}")]).await;
    assert_eq!(rolling.levels().await, json!([NEWEST, vec![NEWEST; 4]]));
    rolling.restore("before_finished").await;
    rolling.back_up_and_restore("finished").await;

    assert!(rolling.cluster.terminate(2).await.success());
    refuses_its_directory(&mut rolling.cluster, 2, &old, &format!("cluster level {NEWEST}")).await;
    rolling.stop_load().await;
    check_results(rolling).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn each_older_cluster_is_refused_while_it_runs_and_migrated_after_a_stop() {
    for (commit, level) in [(LATEST, 5), (FIFTH, 5), (FOURTH, 4), (THIRD, 3), (SECOND, 2), (FIRST, 1)] {
        println!("release {commit} at level {level}");
        refuse_and_migrate(commit, level).await;
    }
}

async fn refuse_and_migrate(commit: &str, level: u32) {
    let bucket = Bucket::serve().await;
    let mut rolling = Rolling::start(&bucket, commit, level).await;
    let old = rolling.release.join("trefoild");

    // A rolling upgrade is refused, and the release continues on that directory.
    assert!(rolling.cluster.terminate(1).await.success());
    refuses_a_running_cluster(&mut rolling.cluster, 1, level).await;
    rolling.cluster.node_mut(1).set_program(old.clone());
    rolling.cluster.start_one(1).await;
    rolling.cluster.whole().await;
    rolling.back_up_and_restore("refused").await;

    // Node 4 misses writes, and then the migration.
    assert!(rolling.cluster.terminate(4).await.success());
    rolling.advance(soak::count("requests", 1_000)).await;
    rolling.stop_load().await;
    rolling.cluster.kill_all();

    let cluster = &mut rolling.cluster;
    for id in 1..=3 {
        cluster.node_mut(id).set_program(THIS_BUILD.into());
        cluster.node_mut(id).start();
    }
    for id in 1..=3 {
        cluster.node_mut(id).ready().await;
    }

    // The last release supports the level to which the cluster has been raised.
    if commit != LATEST {
        cluster.node_mut(4).start();
        logs(cluster, 1, &format!("refusing a peer: node 4 runs a build that supports cluster level {level}")).await;
        cluster.kill(4);

        assert!(cluster.terminate(2).await.success());
        refuses_its_directory(cluster, 2, &old, "corrupt").await;
    }
    cluster.node_mut(4).set_program(THIS_BUILD.into());
    cluster.start_one(4).await;
    cluster.whole().await;

    assert_eq!(rolling.levels().await, json!([RELEASED, vec![NEWEST; 4]]));
    expect(&rolling.cluster, "restore run --table app.kv --as migrated --yes", 0, &[]).await;
    expect(&rolling.cluster, "upgrade finish", 0, &[&format!("now at level {NEWEST}")]).await;
    check_results(rolling).await;
}

/// Checks that all replicas have exactly the acknowledged writes.
async fn check_results(Rolling { cluster, load, .. }: Rolling) {
    let client = Client::builder(cluster.endpoints()).consistency(Consistency::Quorum).connect().await.unwrap();
    let rows = client.select("app.kv").all().await.unwrap();
    let rows: Model = rows.iter().map(|row| (row.get("k").unwrap(), row.get("v").unwrap())).collect();
    load.ledger(KV).compare(rows).unwrap();
    let count: i64 = client.select("app.hits").key("k", 1_i64).one().await.unwrap().unwrap().get("n").unwrap();
    load.ledger(HITS).check(1, Some(count)).unwrap();
    become_equal(&cluster.door(1), table()).await;
    assert!(!cluster.ids().any(|id| cluster.node(id).log().contains("metadata differs")));
}

/// Starts a stopped node with the program `old`, which must exit with `reason`, and then with this build.
async fn refuses_its_directory(cluster: &mut Cluster, id: u32, old: &Path, reason: &str) {
    let node = cluster.node_mut(id);
    node.set_program(old.to_owned());
    node.start();
    assert!(!node.ended().await.success());
    let log = node.log();
    let last = log.lines().last().unwrap();
    assert!(last.contains("metadata/state") && last.contains(reason), "{last}");
    println!("the release says: {last}");
    node.set_program(THIS_BUILD.into());
    cluster.start_one(id).await;
    cluster.whole().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn a_pinned_directory_and_a_node_that_was_left_out_keep_the_release_out() {
    let old = release(LATEST).join("trefoild");
    let mut cluster = Cluster::prepare(1, Settings::default());
    // The first member decides the level of a new cluster.
    [1, 3].into_iter().for_each(|id| cluster.node_mut(id).set_program(old.clone()));
    cluster.begin().await;
    assert!(cluster.terminate(1).await.success());
    cluster.node_mut(1).set_program(THIS_BUILD.into());
    cluster.start_one(1).await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS first").await;

    // As if `finish` had been interrupted after it pinned node 2.
    let mut peer = PeerClient::connect(format!("http://{}", cluster.node(2).place.peer)).await.unwrap();
    let kind = CallKind::PinLevel.into();
    let body = PinLevelCall { level: NEWEST }.encode_to_vec().into();
    peer.call(CallRequest { kind, body, node_id: 1, level_max: NEWEST, ..CallRequest::default() }).await.unwrap();
    cluster.kill(2);
    refuses_its_directory(&mut cluster, 2, &old, &format!("cluster level {NEWEST}")).await;
    expect(&cluster, "upgrade status", 0, &["still to upgrade: node 3", "node 2 cannot be rolled back"]).await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS second").await;

    cluster.kill(3);
    cluster.settled().await;
    apply_when_possible(&cluster, 1, "CREATE KEYSPACE IF NOT EXISTS third").await;
    let raised = format!("now at level {NEWEST}");
    expect(&cluster, "upgrade finish --down 3", 0, &[&raised, "refused until upgraded: node 3"]).await;
    cluster.node_mut(3).start();
    logs(&cluster, 1, &format!("refusing a peer: node 3 runs a build that supports cluster level {RELEASED}")).await;
    cluster.sees_alive(1, &[1, 2].into()).await;
    cluster.kill(3);
    cluster.node_mut(3).set_program(THIS_BUILD.into());
    cluster.start_one(3).await;
    apply_when_possible(&cluster, 3, "CREATE KEYSPACE IF NOT EXISTS fourth").await;
    cluster.door(3).write(1, 1, Consistency::All).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn a_new_cluster_of_this_build_waits_for_a_member_of_the_release_to_be_upgraded() {
    let old = release(LATEST).join("trefoild");
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(3).set_program(old);
    cluster.ids().for_each(|id| cluster.node_mut(id).start());
    logs(&cluster, 3, &format!("but the cluster is at level {NEWEST}; upgrade that node")).await;
    cluster.kill(3);
    cluster.node_mut(3).set_program(THIS_BUILD.into());
    cluster.begin().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries of a release: .ci/run soak upgrade"]
async fn this_build_does_not_take_part_in_a_cluster_that_an_older_release_founds() {
    let old = release(FIFTH).join("trefoild");
    let mut cluster = Cluster::prepare(1, Settings::default());
    [1, 3].into_iter().for_each(|id| cluster.node_mut(id).set_program(old.clone()));
    cluster.ids().for_each(|id| cluster.node_mut(id).start());

    assert!(!cluster.node_mut(2).ended().await.success());
    logs(&cluster, 2, "runs an older build at cluster level 5").await;

    cluster.node_mut(2).set_program(old);
    cluster.begin().await;
}
