//! An export and an import keep write times, expiries and row markers in every format; parts of an export are disjoint
//! and complete; a backup exports several tables as of one time.

mod defaults;

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::process::Command;
use trefoil_client::{CellMetadata, Client, Row, Value};

use crate::bucket::{ACCESS_KEY, Bucket, SECRET_KEY};
use crate::cluster::Cluster;

/// 2020-09-13, far beyond the default lateness.
const OLD_US: i64 = 1_600_000_000_000_000;
/// How much later than the original an imported value may expire: the time that a write takes on a busy machine.
const SLACK_S: i64 = 30;
const FORMATS: [&str; 3] = ["csv", "jsonl", "parquet"];
const COLUMNS: &str = "(p int, c int, s text static, a text, b int, l list<int>, t set<text>, m map<int, text>, \
                       u point, f frozen<list<int>>, PRIMARY KEY (p, c))";
const ANY_TIMESTAMPS: &str = "timestamps = 'any'";

struct Site {
    cluster: Cluster,
    client: Client,
    directory: TempDir,
    _bucket: Bucket,
}

impl Site {
    async fn start() -> Site {
        let bucket = Bucket::serve().await;
        let mut settings = bucket.settings();
        settings.replication = "report_ms = 200\nclosed_behind_s = 2\n".to_owned();
        let cluster = Cluster::start_with(1, settings).await;
        let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
        let site = Site { cluster, client, directory: tempfile::tempdir().unwrap(), _bucket: bucket };
        // Imported values that never expire must not get the default TTL.
        let copies = FORMATS.map(|name| {
            format!("CREATE TABLE app.{name} {COLUMNS} WITH {ANY_TIMESTAMPS} AND default_time_to_live = 500;")
        });
        let source = format!("CREATE TABLE app.source {COLUMNS} WITH {ANY_TIMESTAMPS};");
        site.write("schema.cql", &format!("CREATE TYPE app.point (x int, y int, z int); {source}{}", copies.concat()));
        site.ok("schema apply schema.cql").await;
        site
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.directory.path().join(name), content).unwrap();
    }

    /// The lines of some files, sorted.
    fn lines(&self, names: &[&str]) -> Vec<String> {
        let text: String =
            names.iter().map(|name| fs::read_to_string(self.directory.path().join(name)).unwrap()).collect();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    /// Runs `trefoil LINE`; returns whether it succeeded, and all of its output.
    async fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
        command.args(line.split(' ')).current_dir(self.directory.path()).env_clear().envs([
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("TREFOIL_ENDPOINT", &self.cluster.endpoints().join(",")),
        ]);
        let output = command.kill_on_drop(true).output().await.unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    async fn ok(&self, line: &str) -> String {
        let (is_ok, output) = self.run(line).await;
        assert!(is_ok, "{line}: {output}");
        output
    }

    async fn fails(&self, line: &str, expected: &str) {
        let (is_ok, output) = self.run(line).await;
        assert!(!is_ok && output.contains(expected), "{line}: {output}");
    }

    async fn rows(&self, table: &str) -> Vec<Row> {
        self.client.select(table).with_elements().all().await.unwrap()
    }
}

async fn fill(client: &Client) {
    let insert = |p: i32, c: i32| client.insert("app.source").key("p", p).key("c", c);
    let update = |p: i32, c: i32| client.update("app.source").key("p", p).key("c", c);
    let text = |text: &str| Value::Text(text.to_owned());
    let set = |element: &str| Value::Set(vec![text(element)]);
    let map = |key: i64, value: &str| Value::Map(vec![(Value::Integer(key), text(value))]);
    let writes = [
        // Every cell and element of this row has another timestamp, and some expire.
        insert(1, 1).value("a", "first").value("l", vec![1, 2]).value("t", set("z")).value("m", map(10, "ten")),
        update(1, 1).value("b", 7).value("f", vec![4, 5]).ttl_s(9_000),
        update(1, 1).append("l", vec![3]).append("t", set("a")).append("m", map(9, "nine")).ttl_s(8_000),
        update(1, 1).prepend("l", vec![0]).set_element("u", "z", 3),
        update(1, 1).set_element("u", "x", 1).ttl_s(7_000),
        update(1, 1).value("s", "static"),
        // No marker; only a marker; a marker that expires before its cell; only a static value.
        update(1, 2).value("a", "updated").ttl_s(6_000),
        insert(1, 3).ttl_s(5_000),
        insert(2, 1).ttl_s(4_000),
        update(2, 1).value("a", "lasting").value("l", vec![8, 8]).value("t", set("one")),
        client.update("app.source").key("p", 3).value("s", "alone").ttl_s(3_000),
    ];
    for (write, timestamp_us) in writes.into_iter().zip((OLD_US..).step_by(10)) {
        write.timestamp_us(timestamp_us).send().await.unwrap();
    }
}

/// The metadata of the marker, and of every cell and element.
fn times(row: &Row) -> Vec<Option<CellMetadata>> {
    let mut times = vec![row.marker().unwrap()];
    for (name, _) in row.heading().columns() {
        times.push(row.metadata(name).unwrap());
        times.extend(row.elements(name).unwrap().iter().map(|element| Some(element.cell)));
    }
    times
}

fn assert_same(copy: &[Row], source: &[Row], format: &str) {
    let values = |rows: &[Row]| rows.iter().map(|row| row.values().unwrap()).collect::<Vec<_>>();
    assert_eq!(values(copy), values(source), "{format}");
    for (copy, source) in copy.iter().flat_map(times).zip(source.iter().flat_map(times)) {
        let kept = |cell: Option<CellMetadata>| cell.map(|cell| (cell.timestamp_us, cell.expires_at_s.is_some()));
        let expiry = |cell: Option<CellMetadata>| cell.and_then(|cell| cell.expires_at_s).unwrap_or(0);
        let is_on_time = (-1..=SLACK_S).contains(&(expiry(copy) - expiry(source)));
        assert!(kept(copy) == kept(source) && is_on_time, "{format}: {copy:?}, not {source:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_keep_write_times_and_split_into_parts() {
    let site = Site::start().await;
    fill(&site.client).await;
    let source = site.rows("app.source").await;
    let markers = source.iter().filter(|row| row.marker().unwrap().is_some());
    assert_eq!((source.len(), markers.count()), (5, 3));
    for format in FORMATS {
        site.ok(&format!("export app.source all.{format} --write-times")).await;
        for _ in 0..2 {
            let output = site.ok(&format!("import app.{format} all.{format}")).await;
            assert!(!output.contains("warning"), "{format}: {output}");
            assert_same(&site.rows(&format!("app.{format}")).await, &source, format);
        }
    }
    time_on_disk_counts_against_ttls(&site).await;
    site.write("old.csv", &format!("k,v,writetime(v)\n1,1,{OLD_US}\n"));
    site.fails("import app.kv old.csv", "timestamps = 'any'").await;
    parts_of_a_backup_equal_the_tables_at_its_cut(&site).await;
}

async fn time_on_disk_counts_against_ttls(site: &Site) {
    let exported = SystemTime::now() - Duration::from_secs(3_600);
    let exported_s = exported.duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    site.write("dsbulk.csv", "p,c,a,writetime(a),ttl(a)\n7,1,x,2020-09-13T12:26:40.000001Z,9000\n7,2,y,5,3000\n");
    File::open(site.directory.path().join("dsbulk.csv")).unwrap().set_modified(exported).unwrap();
    let output = site.ok("import app.csv dsbulk.csv").await;
    assert!(output.contains("1 expired row left out") && output.contains("--exported-at"), "{output}");
    let rows = site.client.select("app.csv").key("p", 7).with_elements().all().await.unwrap();
    let cell = rows[0].metadata("a").unwrap().unwrap();
    assert_eq!((rows.len(), cell.timestamp_us, rows[0].marker().unwrap()), (1, OLD_US + 1, Some(cell)));
    assert!((8_999..=9_000 + SLACK_S).contains(&(cell.expires_at_s.unwrap() - exported_s)), "{cell:?}");
}

async fn parts_of_a_backup_equal_the_tables_at_its_cut(site: &Site) {
    site.write("kv.csv", &(0..200).fold("k,v\n".to_owned(), |text, key| text + &format!("{key},{key}\n")));
    site.ok("import app.kv kv.csv").await;
    site.ok("export app.kv kv.jsonl --write-times").await;
    for part in 1..=3 {
        site.ok(&format!("export app.kv kv-{part}.jsonl --write-times --part {part}/3")).await;
        assert!(site.lines(&[&format!("kv-{part}.jsonl")]).len() > 30);
    }
    assert_eq!(site.lines(&["kv-1.jsonl", "kv-2.jsonl", "kv-3.jsonl"]), site.lines(&["kv.jsonl"]));

    site.ok("backup create --wait").await;
    site.ok(r#"put app.kv {"k":1000,"v":1}"#).await;
    site.ok(r#"delete app.source {"p":1}"#).await;
    let list: Json = serde_json::from_str(&site.ok("backup list --json").await).unwrap();
    let backup = list["id"].as_str().unwrap_or_else(|| panic!("{list}"));
    let export = "backup export app.kv app.source --write-times";
    for part in 1..=3 {
        site.ok(&format!("{export} --backup {backup} --directory lake --part {part}/3")).await;
    }
    for (table, whole) in [("kv", "kv.jsonl"), ("source", "all.jsonl")] {
        let parts = [1, 2, 3].map(|part| format!("lake/app.{table}/part-0000{part}-of-00003.jsonl"));
        assert_eq!(site.lines(&parts.each_ref().map(String::as_str)), site.lines(&[whole]));
    }
    let summaries = site.ok(&format!("{export} --latest --directory latest --json")).await;
    let times: Vec<Json> = summaries.lines().map(|line| line.parse::<Json>().unwrap()["at_us"].clone()).collect();
    assert!(times.len() == 2 && times[0] == times[1] && times[0].is_i64(), "{summaries}");
    site.fails(&format!("{export} --latest --directory latest --part 1/2"), "pass --at ").await;
    site.fails(&format!("{export} --latest"), "add --directory").await;
    site.fails("backup export app.kv app.missing --latest --directory none", "app.missing does not exist").await;
    assert!(!site.directory.path().join("none").exists());
}
