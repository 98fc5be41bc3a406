//! `trefoil migrate` between two clusters. The source is a Trefoil node with TLS, which it reads over CQL with a role
//! that may not write.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::process::Command;
use trefoil_client::{Client, Value};

use crate::cluster::Cluster;
use crate::process::{Settings, free_run};
use crate::wait::until;

/// The clock time in 2020 that `@` stands for in statements, without its last two digits.
const OLD: &str = "16000000000000";
/// Dual writes begin at `@50`.
const ASSUMED: &str = "--dual-writes-since 1600000000000050";
const KEEP: &str = "--row-markers keep --unknown-ttl none";
const COMPARE: &str = "compare --settle 50ms --parallel 2 --page-rows 7";
const NARROW_ROWS: u64 = 200;
const WIDE_ROWS: u64 = 100;

const SOURCE: &str = "
    CREATE KEYSPACE app WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 1};
    CREATE TYPE app.point (x int, y int);
    CREATE TABLE app.rich (p int, c int, s text STATIC, a int, b text, l list<int>, t set<text>, m map<int, text>,
        u point, f frozen<list<int>>, e vector<float, 2>, d duration, PRIMARY KEY (p, c))
        WITH CLUSTERING ORDER BY (c DESC) AND default_time_to_live = 50000;
    CREATE INDEX by_b ON app.rich (b);
    CREATE TABLE app.narrow (p int PRIMARY KEY, v int);
    CREATE MATERIALIZED VIEW app.by_v AS SELECT * FROM app.narrow WHERE v IS NOT NULL AND p IS NOT NULL
        PRIMARY KEY (v, p);
    CREATE TABLE app.places (p frozen<point> PRIMARY KEY, v blob, w int);
    CREATE TABLE app.prices (p decimal, c decimal, v int, PRIMARY KEY (p, c));
    CREATE TABLE app.counts (p int, c int, s counter STATIC, n counter, PRIMARY KEY (p, c));
    CREATE ROLE reader WITH PASSWORD = 'only-reading' AND LOGIN = true;
    GRANT SELECT ON KEYSPACE app TO reader;
    INSERT INTO app.rich (p, c, a, l, t, m, u, f, e, d)
        VALUES (1, 1, 1, [1], {'a'}, {1: 'a'}, {y: 1}, [1], [1.0, 2.0], 3d) USING TIMESTAMP @10 AND TTL 0;
    UPDATE app.rich USING TIMESTAMP @30 AND TTL 9000 SET b = 'b', t = t + {'b'}, m[2] = 'b', u.x = 2
        WHERE p = 1 AND c = 1;
    INSERT INTO app.rich (p, c, a) VALUES (1, 2, 2) USING TIMESTAMP @10;
    INSERT INTO app.rich (p, c, a, b) VALUES (1, blobAsInt(0x), blobAsInt(0x), '') USING TIMESTAMP @10;
    UPDATE app.rich USING TIMESTAMP @20 SET s = 'only static' WHERE p = 2;
    INSERT INTO app.rich (p, c) VALUES (3, 1) USING TIMESTAMP @10 AND TTL 0;
    UPDATE app.rich USING TIMESTAMP @20 SET s = 'wide' WHERE p = 4;
    INSERT INTO app.places (p, v) VALUES ({x: 1}, 0x01) USING TIMESTAMP @10;
    INSERT INTO app.prices (p, c, v) VALUES (1.50, 12.50, 1) USING TIMESTAMP @10;
    UPDATE app.counts SET n = n + 5, s = s + 7 WHERE p = 1 AND c = 1;
    UPDATE app.counts SET n = n + 6 WHERE p = 1 AND c = 2";

const BEFORE_THE_COPY: &str = "
    UPDATE app.rich USING TIMESTAMP @60 AND TTL 0 SET l = l + [2], t = t - {'a'} WHERE p = 1 AND c = 1;
    DELETE FROM app.rich USING TIMESTAMP @60 WHERE p = 1 AND c = 2;
    UPDATE app.counts SET n = n + 1 WHERE p = 1 AND c = 1";

/// The first write is older than another cell of its row.
const AFTER_THE_COPY: &str = "
    UPDATE app.rich USING TIMESTAMP @20 AND TTL 0 SET a = 20 WHERE p = 1 AND c = 1;
    UPDATE app.rich USING TIMESTAMP @70 AND TTL 0 SET l = l + [3] WHERE p = 1 AND c = 1";

const ONLY_IN_THE_SOURCE: &str = "
    INSERT INTO app.narrow (p, v) VALUES (-1, 1) USING TIMESTAMP @80;
    UPDATE app.narrow USING TIMESTAMP @80 SET v = 1 WHERE p = 1;
    DELETE FROM app.narrow USING TIMESTAMP @80 WHERE p = 2";

const ONLY_IN_THE_TARGET: &str = "
    UPDATE app.narrow USING TIMESTAMP @80 SET v = 0 WHERE p = 3;
    UPDATE app.narrow USING TIMESTAMP @10 AND TTL 9000 SET v = 4 WHERE p = 4;
    UPDATE app.rich USING TIMESTAMP @80 SET l = l + [4], m[3] = 'c', u.y = 9 WHERE p = 1 AND c = 1;
    UPDATE app.rich USING TIMESTAMP @80 SET s = 'other' WHERE p = 4;
    INSERT INTO app.rich (p, c) VALUES (4, -1) USING TIMESTAMP @80;
    UPDATE app.counts SET n = n + 1 WHERE p = 1 AND c = 2";

const GUESSED: &str = "
    CREATE KEYSPACE hidden WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 1};
    GRANT SELECT ON KEYSPACE hidden TO reader;
    CREATE TABLE hidden.seats (p int PRIMARY KEY, v int);
    INSERT INTO hidden.seats (p) VALUES (1) USING TIMESTAMP @10;
    UPDATE hidden.seats USING TIMESTAMP @20 AND TTL 9000 SET v = 1 WHERE p = 1;
    CREATE TABLE hidden.blocked (p int PRIMARY KEY) WITH default_time_to_live = 1;
    INSERT INTO hidden.blocked (p) VALUES (1) USING TIMESTAMP @10 AND TTL 0;
    CREATE TABLE hidden.flags (p int PRIMARY KEY, v int);
    UPDATE hidden.flags USING TIMESTAMP @10 SET v = 1 WHERE p IN (1, 2);
    CREATE TABLE hidden.doc (p int PRIMARY KEY, l list<text>) WITH purge_by = 'deletion_time';
    INSERT INTO hidden.doc (p, l) VALUES (1, ['old']) USING TIMESTAMP 7;
    INSERT INTO hidden.doc (p, l) VALUES (2, ['last']) USING TIMESTAMP 9223372036854775807";

/// One node, and its CQL address.
async fn start(settings: Settings, is_secured: bool) -> (Cluster, SocketAddr) {
    let mut cluster = Cluster::prepare_in(&["a"], Settings { vnodes: 16, ..settings });
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_run(1)));
    if is_secured {
        cluster.use_tls();
        let auth = "[auth]\nrequired = true\nsuperusers = [\"admin\"]\n";
        cluster.node(1).add_settings(auth);
    }
    cluster.node_mut(1).set_variable("TREFOIL_NODE_CQL_ADDRESS", &address.to_string());
    cluster.start_all().await;
    (cluster, address)
}

async fn execute(client: &Client, script: &str) {
    for statement in script.replace('@', OLD).split(';') {
        client.query(statement).send().await.unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
}

async fn select(client: &Client, statement: &str) -> Vec<Vec<Option<Value>>> {
    client.query(statement).all().await.unwrap().iter().map(|row| row.values().unwrap()).collect()
}

fn verdict(lines: &[Json]) -> Json {
    ["equal", "differing", "corrected"].into_iter().map(|key| (key, lines.last().unwrap()[key].clone())).collect()
}

/// The guesses in the summary of each table.
fn guesses(lines: &[Json]) -> Json {
    lines.iter().filter_map(|line| Some((line["table"].as_str()?, line.get("guesses")?.clone()))).collect()
}

struct Site {
    source: Client,
    target: Client,
    /// The options that name the source.
    source_options: Vec<String>,
    endpoint: String,
    directory: TempDir,
}

impl Site {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
        command.args(["--json", "migrate"]).args(line.split(' ')).current_dir(self.directory.path()).env_clear();
        if !line.contains("--source ") {
            command.args(&self.source_options);
        }
        command.envs([("TREFOIL_ENDPOINT", self.endpoint.as_str()), ("TREFOIL_SOURCE_PASSWORD", "only-reading")]);
        command.kill_on_drop(true);
        command
    }

    /// Runs `trefoil migrate LINE`, which must exit with `code`. Returns its results and its error.
    async fn run(&self, line: &str, code: i32) -> (Vec<Json>, String) {
        let output = self.command(line).output().await.unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}: {stdout}{stderr}");
        (stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), stderr)
    }

    async fn write_to_both(&self, script: &str) {
        execute(&self.source, script).await;
        execute(&self.target, script).await;
    }

    async fn assert_same(&self, statement: &str) {
        let expected = select(&self.source, statement).await;
        assert!(!expected.is_empty(), "{statement}");
        assert_eq!(select(&self.target, statement).await, expected, "{statement}");
    }

    async fn fill(&self) {
        execute(&self.source, SOURCE).await;
        let narrow = (0..NARROW_ROWS).map(|p| format!("INSERT INTO app.narrow (p, v) VALUES ({p}, {p})"));
        let wide = (0..WIDE_ROWS).map(|c| format!("INSERT INTO app.rich (p, c, a) VALUES (4, {c}, {c})"));
        let batch = format!(
            "BEGIN UNLOGGED BATCH USING TIMESTAMP @10 {} APPLY BATCH",
            Vec::from_iter(narrow.chain(wide)).join(" ")
        );
        execute(&self.source, &batch).await;
    }

    async fn check(&self) {
        let (lines, _) = self.run("check", 0).await;
        let tables = lines.iter().filter(|line| line["needs_pause"].is_boolean());
        let paused: Vec<Json> = tables.map(|line| json!([line["table"], line["needs_pause"]])).collect();
        let expected = json!([
            ["app.counts", true],
            ["app.narrow", false],
            ["app.places", false],
            ["app.prices", false],
            ["app.rich", false],
        ]);
        assert_eq!(json!(paused), expected);
        assert!(lines.iter().any(|line| line["finding"] == "warning" && line["subject"] == "app.prices"), "{lines:?}");
        assert!(self.target.schema().await.unwrap().tables.is_empty());
        assert!(self.run("roles", 1).await.1.contains("--schema-only"));

        self.run("copy --schema-only", 0).await;
        execute(&self.target, "DROP INDEX app.by_b").await;
        let (lines, _) = self.run("check app.rich", 1).await;
        assert_eq!(lines[lines.len() - 2]["subject"], "app.by_b", "the problem comes last: {lines:?}");

        self.run("copy --schema-only", 0).await;
        let statements =
            "SELECT * FROM by_v WHERE v = ?;\nSELECT nothing FROM rich;\nDELETE FROM narrow WHERE p = ? IF EXISTS;";
        fs::write(self.directory.path().join("app.cql"), statements).unwrap();
        let (lines, _) = self.run("check --statements app.cql --keyspace app", 1).await;
        let subjects = |level: &str| {
            json!(lines.iter().filter(|line| line["finding"] == level).map(|line| &line["subject"]).collect::<Vec<_>>())
        };
        assert_eq!((subjects("problem"), subjects("pause")), (json!(["line 2"]), json!(["app.counts", "app.narrow"])));
        assert_eq!(lines.last().unwrap()["statements"], 3);
    }

    async fn copy_roles(&self) {
        for created in [true, false] {
            let (lines, _) = self.run("roles", 0).await;
            assert!(lines.iter().any(|line| line["role"] == "reader" && line["created"] == created), "{lines:?}");
        }

        execute(&self.target, "REVOKE SELECT ON KEYSPACE app FROM reader").await;
        self.run("roles", 1).await;
        self.run("roles --extend-roles", 0).await;
        self.assert_same("LIST ALL PERMISSIONS OF reader").await;
    }

    async fn copy_after_a_kill(&self) {
        let mut slow = self.command("copy app.narrow --progress p --parallel 2 --rate 4");
        let mut slow = slow.stdout(Stdio::null()).spawn().unwrap();
        until("the copy has recorded tokens", async || match fs::read_to_string(self.directory.path().join("p")) {
            Ok(text) if text.contains("..") => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        slow.kill().await.unwrap();
        let mut rows = 0;
        for part in ["1/2", "2/2"] {
            let (lines, _) = self.run(&format!("copy app.narrow --progress p --part {part}"), 0).await;
            rows += lines.last().unwrap()["rows"].as_u64().unwrap();
        }
        assert!(rows < NARROW_ROWS, "{rows} rows were read again");
        self.assert_same("SELECT p, v, writetime(v) FROM app.narrow").await;
    }

    async fn copy_the_rest(&self) {
        for (options, missing) in [
            (KEEP.to_owned(), "--dual-writes-since"),
            (format!("{ASSUMED} --unknown-ttl none"), "--row-markers"),
            (format!("{ASSUMED} --row-markers keep"), "--unknown-ttl"),
        ] {
            let (_, error) = self.run(&format!("copy app.rich --progress p --parallel 2 {options}"), 1).await;
            assert!(error.contains(missing), "{error}");
        }

        let large = format!("INSERT INTO app.places (p, v) VALUES ({{x: 2, y: 2}}, 0x{})", "00".repeat(70_000));
        execute(&self.source, &large).await;
        execute(&self.source, "UPDATE app.places SET w = 1 WHERE p = {x: 2, y: 2}").await;
        let copy = format!("copy --progress p --parallel 2 --page-rows 7 {ASSUMED} {KEEP}");
        let (lines, error) = self.run(&copy, 1).await;
        assert!(error.contains("1 row (") && error.contains("1 table of counters"), "{error}");
        assert!(lines.iter().any(|line| line["key"] == json!({ "p": { "x": 2, "y": 2 } })), "{lines:?}");
        assert_eq!(select(&self.target, "SELECT p FROM app.places").await.len(), 1, "a refused row leaves nothing");

        execute(&self.source, "UPDATE app.places SET v = 0x02 WHERE p = {x: 2, y: 2}").await;
        self.run(&format!("{copy} --writes-paused"), 0).await;
        self.run("copy app.counts --progress again --parallel 2 --writes-paused", 0).await;
    }

    async fn assert_same_values(&self) {
        for table in ["rich", "narrow", "places", "prices", "counts", "rich WHERE b = 'b'", "by_v WHERE v = 7"] {
            self.assert_same(&format!("SELECT * FROM app.{table}")).await;
        }
    }

    /// Checks by CQL alone what `compare` is to confirm.
    async fn assert_same_times(&self) {
        self.assert_same("SELECT writetime(s), writetime(a), writetime(t), writetime(m), writetime(u) FROM app.rich")
            .await;
        let ttls = "SELECT ttl(f) AS f, ttl(b) AS b FROM app.rich WHERE p = 1 AND c = 1";
        let row = self.target.query(ttls).one().await.unwrap().unwrap();
        assert_eq!(row.get::<Option<i32>>("f").unwrap(), None, "a permanent cell took the table's default TTL");
        assert!((1..=9_001).contains(&row.get::<i32>("b").unwrap()));
        let empty = "SELECT a FROM app.rich WHERE p = 1 AND c = blobAsInt(0x)";
        let row = self.target.query(empty).one().await.unwrap().unwrap();
        assert_eq!(row.bytes("a").unwrap().map(|bytes| bytes.len()), Some(0));
    }

    async fn compare_and_correct(&self) {
        execute(&self.source, ONLY_IN_THE_SOURCE).await;
        execute(&self.target, ONLY_IN_THE_TARGET).await;
        let (lines, _) = self.run(COMPARE, 1).await;
        let mut found = BTreeMap::new();
        for line in lines.iter().filter(|line| line["difference"].is_string()) {
            let (table, key) = (line["table"].as_str().unwrap(), &line["key"]);
            let earlier = found.insert(format!("{table} {} {}", key["p"], key["c"]), line["difference"].clone());
            assert_eq!(earlier, None, "{line}");
        }
        let expected = json!({
            "app.counts 1 2": "value",
            "app.narrow -1 null": "missing",
            "app.narrow 1 null": "write_time",
            "app.narrow 2 null": "surplus",
            "app.narrow 3 null": "value",
            "app.narrow 4 null": "expiry",
            "app.rich 1 1": "value",
            "app.rich 4 null": "value",
            "app.rich 4 -1": "surplus",
        });
        assert_eq!(json!(found), expected);

        self.run(&format!("{COMPARE} --correct --source-consistency ONE"), 2).await;
        let (lines, _) = self.run(&format!("{COMPARE} --correct --writes-paused {KEEP}"), 1).await;
        assert_eq!(verdict(&lines), json!({ "equal": false, "differing": 9, "corrected": 9 }), "{lines:?}");
        let (_, error) = self.run(COMPARE, 1).await;
        assert!(error.contains("only write times differ"), "{error}");
        self.run(&format!("{COMPARE} --ignore-write-times"), 0).await;
        // A correction at the present time would hide these writes.
        self.write_to_both("UPDATE app.narrow USING TIMESTAMP @82 SET v = 82 WHERE p IN (2, 3, 4)").await;
        self.assert_same_values().await;
    }

    async fn undelete(&self) {
        execute(&self.target, "DELETE FROM app.narrow USING TIMESTAMP @90 WHERE p = 5").await;
        let compare = format!("{COMPARE} app.narrow --ignore-write-times");
        for (options, corrected) in [("--correct", 0), ("--correct --undelete", 1)] {
            let (lines, _) = self.run(&format!("{compare} {options}"), 1).await;
            let expected = json!({ "equal": false, "differing": 1, "corrected": corrected });
            assert_eq!(verdict(&lines), expected, "{lines:?}");
        }
        self.run(&compare, 0).await;
        self.assert_same("SELECT * FROM app.narrow").await;
    }

    async fn guess(&self) {
        execute(&self.source, GUESSED).await;
        let (_, error) = self.run("copy hidden --progress p --row-markers hidden.flag=none", 2).await;
        assert!(error.contains("--row-markers names hidden.flag"), "{error}");

        // One of its timestamps is far ahead.
        self.run(&format!("copy hidden --schema-only {ASSUMED}"), 0).await;
        execute(&self.target, "ALTER TABLE hidden.doc WITH purge_by = 'deletion_time'").await;

        let options =
            format!("hidden {ASSUMED} --row-markers hidden.flags=none --row-markers hidden=keep --unknown-ttl none");
        let expected = json!({
            "hidden.blocked": { "kept": 1 },
            "hidden.doc": { "inserted": 2, "list": 2 },
            "hidden.flags": { "updated": 2 },
            "hidden.seats": { "kept": 1 },
        });
        for command in ["check --extend-roles", "copy --parallel 1 --progress p", "copy --parallel 1 --progress again"]
        {
            assert_eq!(guesses(&self.run(&format!("{command} {options}"), 0).await.0), expected, "{command}");
        }
        let (lines, _) = self.run(&format!("{COMPARE} hidden --list-guesses"), 0).await;
        assert_eq!((&lines.last().unwrap()["guesses"], &lines.last().unwrap()["guessed"]), (&expected, &json!(6)));
        assert!(
            lines.contains(&json!({ "table": "hidden.seats", "key": { "p": 1 }, "guessed": ["kept"] })),
            "{lines:?}"
        );

        self.write_to_both("DELETE v FROM hidden.flags WHERE p = 1").await;
        self.write_to_both("UPDATE hidden.doc USING TIMESTAMP 8 SET l = ['new'] WHERE p = 1").await;
        for table in ["blocked", "doc", "flags", "seats"] {
            self.assert_same(&format!("SELECT * FROM hidden.{table}")).await;
        }
    }

    async fn restore_a_row_that_a_guess_let_expire(&self) {
        self.run(&format!("copy hidden.blocked --parallel 1 --progress wrong.p {ASSUMED} --unknown-ttl row"), 0).await;
        until("the row expires", async || match select(&self.target, "SELECT * FROM hidden.blocked").await.len() {
            0 => Ok(()),
            rows => Err(format!("{rows} rows")),
        })
        .await;
        self.run(&format!("{COMPARE} hidden.blocked --correct {ASSUMED} {KEEP}"), 1).await;
        self.assert_same("SELECT * FROM hidden.blocked").await;

        execute(&self.target, "ALTER TABLE hidden.blocked WITH default_time_to_live = 0").await;
        for command in ["check --extend-roles", COMPARE] {
            let (lines, _) = self.run(&format!("{command} hidden.blocked"), 1).await;
            assert!(json!(lines).to_string().contains("default_time_to_live = 1"), "{lines:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_checked_copied_compared_and_corrected() {
    let small_values =
        Settings { guardrails: "value_kib_warn = 32\nvalue_kib_max = 64\n".to_owned(), ..Settings::default() };
    let ((source, address), (target, own_address)) =
        tokio::join!(start(Settings::default(), true), start(small_values, false));
    let options = format!("--source {address} --source-user reader --source-tls-any-name --source-tls-dir");
    let mut source_options: Vec<String> = options.split(' ').map(str::to_owned).collect();
    source_options.push(source.certs().join("admin").display().to_string());
    let site = Site {
        source: source.client().await,
        target: target.client().await,
        source_options,
        endpoint: target.endpoints().join(","),
        directory: tempfile::tempdir().unwrap(),
    };
    site.fill().await;

    let (_, error) = site.run(&format!("copy --schema-only --source {own_address}"), 2).await;
    assert!(error.contains("the same cluster"), "{error}");
    fs::write(site.directory.path().join("wrong"), "not-the-password").unwrap();
    let (_, error) = site.run("check --source-password-file wrong", 1).await;
    assert!(error.contains("cannot connect to the source") && !error.contains("not-the-password"), "{error}");

    site.check().await;
    site.copy_roles().await;
    site.write_to_both(BEFORE_THE_COPY).await;
    site.copy_after_a_kill().await;
    site.copy_the_rest().await;
    site.write_to_both(AFTER_THE_COPY).await;
    site.assert_same_values().await;
    site.assert_same_times().await;
    site.run(COMPARE, 0).await;
    site.compare_and_correct().await;
    site.undelete().await;
    site.guess().await;
    site.restore_a_row_that_a_guess_let_expire().await;
}
