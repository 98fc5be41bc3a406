//! `trefoil chaos`, `trefoil demo` and the tenants of `trefoil bench`, on real `trefoild dev` clusters.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;
use trefoil_client::{Client, Consistency, Tls};

use crate::dev::Dev;
use crate::process::{free_run, signal};
use crate::wait::{PATIENCE, SOAK_PATIENCE, until};

/// Ports that six nodes take.
const PORTS: u16 = 53;

/// A cluster in the directory `dev`, and a terminal beside it.
pub struct Site {
    pub dev: Dev,
    pub directory: TempDir,
    pub port: u16,
}

fn command(directory: &Path, words: &str) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(words.split(' ')).current_dir(directory).env("AWS_EC2_METADATA_DISABLED", "true").kill_on_drop(true);
    command
}

impl Site {
    pub async fn start(options: &[&str]) -> Site {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_run(PORTS));
        let dev = Dev::start(directory.path(), port, options);
        dev.says("ready").await;
        Site { dev, directory, port }
    }

    fn command(&self, words: &str) -> Command {
        let mut command = command(self.directory.path(), words);
        command.env("TREFOIL_ENDPOINT", format!("127.0.0.1:{}", self.port));
        command
    }

    /// The output of a command, or its error.
    pub async fn run(&self, words: &str) -> Result<String, String> {
        let output = timeout(3 * PATIENCE, self.command(words).output()).await.unwrap().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// The nodes after a chaos command.
    async fn chaos(&self, words: &str) -> Vec<Json> {
        let output: Json = self.run(&format!("chaos {words} --dir dev --json")).await.unwrap().parse().unwrap();
        output["nodes"].as_array().unwrap().clone()
    }

    pub async fn refuses(&self, words: &str, expected: &str) {
        let error = self.run(words).await.unwrap_err();
        assert!(error.contains(expected), "{words}: {error}");
    }

    /// The output of `trefoil status` with these options, asked of one node.
    async fn status(&self, node: u16, options: &str) -> Result<String, String> {
        self.run(format!("status --endpoint {} {options}", self.endpoint(node)).trim_end()).await
    }

    fn endpoint(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.port + 10 * (node - 1))
    }

    async fn leader(&self, node: u16) -> Result<u16, String> {
        let status: Json = self.status(node, "--json").await?.parse().unwrap();
        status["metadata_leader"].as_u64().map(|leader| leader as u16).ok_or_else(|| "no leader".to_owned())
    }

    pub async fn reports(&self, node: u16, expected: &[&str]) {
        until(&format!("the status contains {expected:?}"), async || {
            let status = self.status(node, "").await?;
            if expected.iter().all(|text| status.contains(text)) { Ok(()) } else { Err(status) }
        })
        .await;
    }

    /// Waits until the event log has exactly these faults, each with its cause.
    pub async fn has_recorded(&self, expected: &[&str]) {
        until("the faults are in the event log", async || {
            let listed: Json = self.run("events --topic command --limit 0 --json").await?.parse().unwrap();
            let line = |event: &Json| {
                Some(format!("{}; {}", event["text"].as_str()?.strip_prefix("chaos: ")?, event["cause"].as_str()?))
            };
            let found: Vec<String> = listed["events"].as_array().unwrap().iter().filter_map(line).collect();
            if found == expected { Ok(()) } else { Err(found.join("\n")) }
        })
        .await;
    }
}

fn column(nodes: &[Json], key: &str) -> Json {
    nodes.iter().map(|node| node[key].clone()).collect()
}

fn is_running(node: &Json) -> bool {
    signal(node["pid"].as_u64().unwrap() as u32, "0").is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_takes_effect_is_healed_and_is_recorded_once() {
    let mut site = Site::start(&["--chaos", "--vnodes", "8"]).await;
    let client = Client::builder([format!("127.0.0.1:{}", site.port)]).zone("a").connect().await.unwrap();
    let schema = "CREATE KEYSPACE IF NOT EXISTS k; CREATE TABLE IF NOT EXISTS k.t (id int PRIMARY KEY);";
    for statement in trefoil_meta::cql::parse(schema).unwrap() {
        until("the schema is applied", async || client.apply(&statement).await).await;
    }
    let write = |level| client.insert("k.t").key("id", 1).consistency(level).timeout(Duration::from_secs(2)).send();
    assert_eq!(client.ring().await.unwrap().vnode_bits, 3);
    let first = site.chaos("status").await;
    for (fault, key, expected) in [
        ("cut --zone b", "cut", json!([false, true, false])),
        ("pause --node 3", "state", json!(["up", "up", "paused"])),
        ("kill --zone local/b", "state", json!(["up", "killed", "up"])),
    ] {
        until("all replicas answer", async || write(Consistency::All).await).await;
        site.chaos(fault).await;
        until(fault, async || {
            let found = column(&site.chaos("status").await, key);
            if found == expected { Ok(()) } else { Err(found) }
        })
        .await;
        write(Consistency::All).await.unwrap_err();
        until("a quorum answers", async || write(Consistency::Quorum).await).await;
        site.refuses("chaos random --dir dev", "random faults need a healthy cluster").await;
        assert_eq!(column(&site.chaos("heal").await, "state"), json!(["up", "up", "up"]));
    }
    assert_eq!(first.iter().map(is_running).collect::<Vec<_>>(), [true, false, true]);

    site.chaos("delay --node 3 --by 150ms").await;
    let delayed = until("all replicas answer", async || {
        let started = Instant::now();
        write(Consistency::All).await.map(|_| started.elapsed())
    });
    assert!(delayed.await >= Duration::from_millis(300), "a round trip is delayed twice");

    // No node is left to record this.
    site.chaos("kill --node 1,2,3 --for 1ms").await;
    let recorded = [
        "cut off zone b (node 2)",
        "healed node 2",
        "paused node 3",
        "healed node 3",
        "killed zone local/b (node 2)",
        "healed node 2",
        "delayed node 3 by 150 ms",
        "killed nodes 1, 2, 3",
        "healed nodes 1, 2, 3",
    ];
    let recorded = recorded.map(|text| format!("{text}; trefoil chaos"));
    site.has_recorded(&recorded.each_ref().map(String::as_str)).await;

    site.chaos("pause --node 1").await;
    let last = site.chaos("cut --node 2").await;
    site.dev.stop().await;
    assert!(!last.iter().any(is_running));
    let again = Dev::start(site.directory.path(), site.port, &[]);
    until("the number of vnodes is fixed", async || {
        if again.said().contains("--vnodes 8, not --zones 3") { Ok(()) } else { Err(again.said()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_faults_take_effect_and_the_status_names_them() {
    let mut site = Site::start(&["--chaos", "--vnodes", "8"]).await;
    let victim = until("there is a leader", async || site.leader(1).await).await;
    let healthy = victim % 3 + 1;
    let third = healthy % 3 + 1;
    let zone = ["a", "b", "c"][usize::from(healthy - 1)];
    let client = Client::builder([site.endpoint(healthy)]).zone(zone).connect().await.unwrap();
    let apply = async |schema: &str| {
        for statement in trefoil_meta::cql::parse(schema).unwrap() {
            until("the schema is applied", async || client.apply(&statement).await).await;
        }
    };
    apply("CREATE KEYSPACE IF NOT EXISTS k; CREATE TABLE IF NOT EXISTS k.t (id int PRIMARY KEY, v text);").await;
    let write = async |bytes: usize, level: Consistency| {
        // Compression can at best halve it.
        let value: String = (0..bytes).map(|_| char::from(b'a' + rand::random::<u8>() % 16)).collect();
        let started = Instant::now();
        let insert = client.insert("k.t").key("id", 1).value("v", value.as_str());
        insert.consistency(level).send().await.map(|_| started.elapsed())
    };
    let write_to_all =
        async |bytes: usize| until("all replicas answer", async || write(bytes, Consistency::All).await).await;
    let cause = async |fault: &str| site.chaos(&format!("{fault} --node {victim}")).await;
    // Heals the victim and ends its probation, so that no step sees the alarm of the one before.
    let restart = async || {
        cause("kill --for 1ms").await;
        write_to_all(1).await;
    };

    write_to_all(1).await;
    for (fault, bytes) in [("throttle --mbit 1", 64_000), ("loss --percent 100", 1)] {
        cause(fault).await;
        assert!(write_to_all(bytes).await >= Duration::from_millis(200), "{fault}");
        cause("heal").await;
    }

    // The restart of a peer gives the victim something to log.
    cause("stall-log").await;
    site.chaos(&format!("kill --node {third} --for 1ms")).await;
    site.reports(healthy, &["ALARM log_stalled"]).await;
    write_to_all(1).await;
    cause("heal").await;

    cause("block-inbound").await;
    site.reports(healthy, &["ALARM node_impaired", "peer port"]).await;
    until("another node leads", async || {
        if site.leader(healthy).await? == victim { Err("the victim leads".to_owned()) } else { Ok(()) }
    })
    .await;
    apply("CREATE TABLE IF NOT EXISTS k.u (id int PRIMARY KEY);").await;
    restart().await;

    cause("stall-large").await;
    until("a quorum answers", async || write(8_000, Consistency::Quorum).await).await;
    site.reports(healthy, &["MTU"]).await;
    restart().await;

    cause("stutter").await;
    site.reports(healthy, &["is on probation"]).await;

    site.refuses("chaos cut-pair --dir dev --node 1", "exactly two nodes").await;
    site.chaos(&format!("cut-pair --node {victim},{third}")).await;
    let nodes = cause("block-outbound").await;
    let expected = json!(["outbound blocked", "stuttering", format!("cut from node {third}")]);
    assert_eq!(nodes[usize::from(victim - 1)]["faults"], expected);
    assert_eq!(column(&cause("kill --for 1ms").await, "faults"), json!([[], [], []]));

    // Neither fault keeps the cluster from stopping.
    cause("stall-log").await;
    cause("stutter").await;
    site.dev.stop().await;
    let log = fs::read_to_string(site.directory.path().join(format!("dev/node-{victim}/node.log"))).unwrap();
    assert!(log.contains("peer connection") && !log.contains('\0'), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn random_faults_follow_their_seed_and_are_healed_when_interrupted() {
    let site = Site::start(&["--vnodes", "8"]).await;
    let random = async |options: &str| site.run(&format!("chaos random --dir dev --for 50ms {options}")).await.unwrap();
    let plan = random("--seed 7 --rounds 3 --dry-run").await;
    assert_eq!(plan, "1: kill node 1 for 46ms\n2: pause node 2 for 41ms\n3: pause zone local/a for 33ms\n");
    assert_ne!(plan, random("--seed 8 --rounds 3 --dry-run").await);
    site.has_recorded(&[]).await;
    assert_eq!(plan, random("--seed 7 --rounds 3").await);
    let recorded = [
        "killed node 1",
        "healed node 1",
        "paused node 2",
        "healed node 2",
        "paused zone local/a (node 1)",
        "healed zone local/a (node 1)",
    ];
    let recorded = recorded.map(|text| format!("{text}; trefoil chaos random --seed 7"));
    site.has_recorded(&recorded.each_ref().map(String::as_str)).await;

    let mut endless = site.command("chaos random --dir dev --faults pause --for 1h");
    let mut endless = endless.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let is_paused = async || site.chaos("status").await.iter().any(|node| node["state"] == "paused");
    until("a node is paused", async || is_paused().await.then_some(()).ok_or("none is")).await;
    signal(endless.id().unwrap(), "INT").unwrap();
    assert!(timeout(PATIENCE, endless.wait()).await.unwrap().unwrap().success());
    assert!(!is_paused().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_retired_meanwhile_is_not_reported_as_healed() {
    let site = Site::start(&["--spares", "1", "--vnodes", "8"]).await;
    site.chaos("kill --node 4").await;
    until("the dead spare is removed", async || site.run("node remove 4 --yes --wait").await).await;
    site.refuses("chaos heal --node 4 --dir dev", "node 4 has retired").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chaos_reaches_no_other_cluster() {
    let (mut ours, other) = tokio::join!(Site::start(&["--zones", "1"]), Site::start(&["--zones", "1"]));
    let before = [ours.chaos("status").await, other.chaos("status").await];
    let foreign = format!("chaos kill --node 1 --dir dev --endpoint 127.0.0.1:{}", other.port);
    for (words, expected) in [
        (&*foreign, "is not one of its nodes"),
        ("chaos kill --node 1", "no `trefoild dev` cluster is running in trefoil-dev"),
        ("chaos kill --dir dev", "name the nodes with --node or --zone"),
        ("chaos kill --dir dev --node 1,2", "there is no node 2; the cluster has node 1"),
        ("chaos kill --dir dev --zone a,b", "there is no zone \"b\"; the zones are local/a"),
        ("chaos cut --dir dev --node 1", "started with --chaos"),
        ("chaos stall-log --dir dev --node 1", "started with --chaos"),
        ("chaos throttle --dir dev --node 1 --mbit 0", "1..=1000"),
        ("chaos random --dir dev --faults delay", "started with --chaos"),
        ("chaos delay --dir dev --node 1 --by 11s", "from 1ms to 10s"),
    ] {
        ours.refuses(words, expected).await;
    }

    let file = |site: &Site| site.directory.path().join("dev/chaos-control.json");
    let contact = |site: &Site| fs::read_to_string(file(site)).unwrap().parse::<Json>().unwrap();
    let own = contact(&ours);
    // A file that was copied from the other cluster, one with a port that it has taken over, and one with an old token.
    let outdated = [
        contact(&other),
        json!({ "port": contact(&other)["port"], "token": own["token"] }),
        json!({ "port": own["port"], "token": contact(&other)["token"] }),
    ];
    for content in outdated {
        fs::write(file(&ours), content.to_string()).unwrap();
        ours.refuses("chaos kill --node 1 --dir dev", "no `trefoild dev` cluster is running in dev").await;
    }
    fs::write(file(&ours), own.to_string()).unwrap();
    // Silent connections delay no command. Served in turn, they would outlast its timeout.
    let control = ("127.0.0.1", own["port"].as_u64().unwrap() as u16);
    let _silent = [(); 3].map(|()| std::net::TcpStream::connect(control).unwrap());
    let after = [ours.chaos("status").await, other.chaos("status").await];
    assert_eq!(before.map(|nodes| column(&nodes, "pid")), after.each_ref().map(|nodes| column(nodes, "pid")));
    assert!(after.iter().flatten().all(is_running));

    ours.dev.stop().await;
    ours.refuses("chaos status --dir dev", "no `trefoild dev` cluster is running in dev").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_log_in_as_their_own_roles() {
    let site = Site::start(&["--zones", "1", "--tls"]).await;
    let certs = site.directory.path().join("dev/certs");
    let tls = Tls::from_directory(certs.join("admin")).unwrap();
    let admin = Client::builder([format!("127.0.0.1:{}", site.port)]).tls(tls).connect().await.unwrap();
    admin.create_role("shop", None, false).await.unwrap();
    site.run("certs client shop --dir dev/certs").await.unwrap();
    admin.create_role("blog", Some("a password"), false).await.unwrap();
    fs::write(certs.join("blog"), "a password\n").unwrap();

    let bench = "bench read --keys 5 --in-flight 2 --duration 200ms --json --tls-dir dev/certs/admin \
                 --tenant shop,blog --tenant-logins dev/certs";
    for role in ["shop", "blog"] {
        site.refuses(bench, &format!("role {role} ")).await;
        site.run(&format!("role grant {role} read,write --on bench.{role}_kv --tls-dir dev/certs/admin"))
            .await
            .unwrap();
    }
    let measured: Json = site.run(bench).await.unwrap().parse().unwrap();
    assert_eq!(column(measured["tenants"].as_array().unwrap(), "errors"), json!([0, 0]), "{measured}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_demo_doubles_the_ring_and_kills_a_zone_without_a_failed_request() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_run(PORTS));
    let demo = async |more: &str| {
        let words = format!("demo --port {port} --rate 20 --keys 100 --vnodes 8 --timeout 60s {more}");
        let mut demo = command(directory.path(), &words);
        // A shorter wait at the end of each move only saves time.
        demo.env("TREFOIL_REPLICATION_CLOSED_BEHIND_S", "5").env("TMPDIR", directory.path());
        let output = timeout(SOAK_PATIENCE, demo.output()).await.unwrap().unwrap();
        (output.status.success(), output.stdout, String::from_utf8(output.stderr).unwrap())
    };
    let (_, _, error) = demo("--dir .").await;
    assert!(error.contains("the demo needs a new --dir"), "{error}");
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let (_, _, error) = demo("--duration 8s").await;
    assert!(error.contains(&format!("port {port} is in use")), "{error}");
    drop(taken);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);

    let (is_success, stdout, stderr) = demo("--duration 8s --json").await;
    let measured: Json = serde_json::from_slice(&stdout).unwrap_or_else(|_| panic!("{stderr}"));
    assert!(measured["errors"] == 0 && measured["verified"]["violations"] == 0, "{measured}{stderr}");
    assert!(measured["columns"] == 100 && measured["verified"]["reads"].as_u64() > Some(100), "{measured}");
    // On a busy machine the load generator itself can be late.
    assert_eq!(is_success, measured["shed"] == 0 && measured["unfinished"] == 0, "{measured}{stderr}");
    assert_eq!(column(measured["zones"].as_array().unwrap(), "name"), json!(["local/a", "local/b", "local/c"]));
    let report = fs::read_to_string(directory.path().join("trefoil-demo.html")).unwrap();
    assert_eq!(report.contains("nodes is not optimized"), cfg!(debug_assertions), "{stderr}");
    let at = |event| report.find(event).unwrap_or_else(|| panic!("the report lacks {event:?}: {stderr}"));
    assert!(at("all its vnodes have moved") < at("chaos: killed zone c (nodes 3, 6)"));
    if is_success {
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "only the report is left");
    }
}
