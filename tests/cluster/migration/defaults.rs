//! Exports and imports without options give the right rows, or an error whose advice works.

use std::fs;
use std::time::UNIX_EPOCH;

use super::{FORMATS, OLD_US, SLACK_S, Site, fill};
use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::{expect, trefoil};
use crate::wait::until;

const SCHEMA: &str = "CREATE KEYSPACE one WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
                      CREATE TABLE one.kv (k int PRIMARY KEY, v int);";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiries_survive_files_and_a_directory_holds_one_export() {
    let site = Site::start().await;
    fill(&site.client).await;

    expiries_survive(&site).await;
    dsbulk_revives_no_deleted_row(&site).await;
    a_directory_holds_one_export(&site).await;
}

/// Checks that a table has the values of `app.source`, and that they and their rows last as long.
async fn assert_same_expiries(site: &Site, table: &str) {
    let mut found = Vec::new();
    for table in ["app.source", table] {
        let rows = site.rows(table).await;
        let mut cells = Vec::new();
        for row in &rows {
            for (name, _) in row.heading().columns() {
                cells.extend(row.metadata(name).unwrap());
                cells.extend(row.elements(name).unwrap().iter().map(|element| element.cell));
            }
            // The row that was only updated must end with its value.
            cells.extend(row.marker().unwrap().or(row.metadata("a").unwrap()));
        }

        let values = Vec::from_iter(rows.iter().map(|row| row.values().unwrap()));
        found.push((values, Vec::from_iter(cells.iter().map(|cell| cell.expires_at_s.unwrap_or(0)))));
    }

    let is_on_time = |(source, copy): (&i64, &i64)| (-1..=SLACK_S).contains(&(copy - source));
    assert_eq!((&found[1].0, found[1].1.len()), (&found[0].0, found[0].1.len()), "{table}");
    assert!(found[0].1.iter().zip(&found[1].1).all(is_on_time), "{table}: {found:?}");
}

async fn expiries_survive(site: &Site) {
    for format in FORMATS {
        let export = format!("export app.source plain.{format}");
        if format == "jsonl" {
            site.ok(&export).await;
        } else {
            site.fails(&export, "--expiry keep").await;
            site.ok(&format!("{export} --expiry keep")).await;
        }

        site.ok(&format!("import app.{format} plain.{format}")).await;
        assert_same_expiries(site, &format!("app.{format}")).await;
    }

    // This table has a default TTL, which its permanent values must not get.
    site.ok("export app.csv again.csv").await;
    site.ok("import app.csv again.csv").await;
    assert_same_expiries(site, "app.csv").await;

    site.fails("export app.csv --dialect cqlsh", "--expiry drop").await;
    assert!(!site.ok("export app.csv --dialect cqlsh --expiry drop").await.contains("expiry"));
}

async fn dsbulk_revives_no_deleted_row(site: &Site) {
    let header = "p,c,a,writetime(a),ttl(a),t";
    site.ok(r#"delete app.source {"p":8}"#).await;

    site.write("unload.csv", &format!("{header}\n8,1,x,{OLD_US},9000,[]\n"));
    site.ok("import app.source unload.csv --dialect dsbulk").await;

    site.write("unload.csv", &format!("{header}\n8,2,x,{OLD_US},9000,\"[\\\"a\\\"]\"\n"));
    site.fails("import app.source unload.csv --dialect dsbulk", "--missing-times row").await;
    site.ok("import app.source unload.csv --dialect dsbulk --missing-times row").await;

    assert!(site.client.select("app.source").key("p", 8).all().await.unwrap().is_empty());
}

async fn a_directory_holds_one_export(site: &Site) {
    site.ok("backup create --wait").await;
    let list: serde_json::Value = site.ok("backup list --json").await.parse().unwrap();
    let backup = list["id"].as_str().unwrap();
    let export = format!("backup export app.source --backup {backup} --format parquet --expiry keep --directory lake");

    site.ok(&format!("{export} --part 1/2")).await;
    site.fails("import app.parquet lake/app.source", "only 1 of the 2 parts").await;
    site.ok(&format!("{export} --part 2/2")).await;
    site.fails(&export, "empty that directory").await;
    assert!(site.ok("import app.parquet lake/app.source").await.starts_with("5 rows"));

    let later = "backup export app.source --at now --format parquet --expiry keep --part 1/2 --directory";
    site.fails(&format!("{later} lake"), "give all parts the same time").await;
    site.ok(&format!("{later} other")).await;
    let part = |directory: &str| site.directory.path().join(directory).join("app.source/part-00001-of-00002.parquet");
    fs::copy(part("other"), part("lake")).unwrap();
    site.fails("import app.parquet lake/app.source", "parts of different backups or times").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_latest_time_has_every_acknowledged_write_and_is_refused_after_a_removal() {
    let site = Site::start().await;
    site.ok("backup create --wait").await;

    site.ok(r#"put app.kv {"k":1,"v":4711}"#).await;
    site.ok("restore run --table app.kv --as copy --yes").await;
    assert!(site.ok("scan app.copy").await.contains("4711"));
    site.ok(r#"put app.kv {"k":2,"v":4712}"#).await;
    assert!(site.ok(r#"backup get app.kv {"k":2} --latest"#).await.contains(r#""v":4712"#));

    for statement in ["TRUNCATE app.kv", "DROP TABLE app.kv"] {
        site.cluster.door(1).apply(statement).await.unwrap();
        for command in ["restore run --table app.kv --as again --yes", "backup export app.kv --latest"] {
            let (is_ok, said) = site.run(command).await;
            let names = [statement, "--before-event", "trefoil undo"];
            assert!(!is_ok && names.iter().all(|name| said.contains(name)), "{command}: {said}");
        }
    }
}

/// Starts nodes in one zone, whose clocks are ahead by `offset_s`, and creates [`SCHEMA`].
async fn start(nodes: usize, offset_s: i64) -> Cluster {
    let mut cluster = Cluster::prepare_in(&vec!["a"; nodes], Settings::default());
    for id in 1..=nodes as u32 {
        cluster.node_mut(id).set_variable("TREFOIL_CLOCK_OFFSET_MS", &(offset_s * 1_000).to_string());
    }
    cluster.start_all().await;

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), SCHEMA).unwrap();
    expect(&cluster, &format!("schema apply {}", file.path().display()), 0, &[]).await;
    cluster
}

/// Runs an import of `content` into `one.kv`, and checks its exit code and output.
async fn import(cluster: &Cluster, content: &str, code: i32, expected: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), content).unwrap();
    expect(cluster, &format!("import one.kv {} --format csv", file.path().display()), code, &[expected]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_from_a_wrong_clock_neither_hides_nor_loses_writes() {
    let (behind, ahead, far_ahead) = tokio::join!(start(1, -30), start(1, 30), start(1, 300));

    for content in ["k,v\n1,1\n", "k,v\n1,1\n1,2\n", "k,v,expiry(*)\n1,1,\n1,2,\n"] {
        import(&behind, content, 1, "ms ahead of the node's").await;
    }
    assert!(behind.client().await.select("one.kv").all().await.unwrap().is_empty());

    // The second write follows the cluster's time.
    let client = ahead.client().await;
    for _ in 0..2 {
        client.insert("one.kv").key("k", 1).value("v", 0).send().await.unwrap();
    }
    import(&ahead, "k,v\n1,7\n", 0, "1 row").await;
    assert_eq!(client.select("one.kv").one().await.unwrap().unwrap().get::<i32>("v").unwrap(), 7);

    // An expiry does not move with the importer's clock, whereas a file's TTLs count from its age.
    let clock_s = || UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let now_s = clock_s();
    for (cluster, offset_s) in [(&behind, -30), (&ahead, 30)] {
        let written_us = (now_s - 60) * 1_000_000;
        import(cluster, &format!("k,v,writetime(*),expiry(*)\n2,1,{written_us},{}\n", now_s + 900), 0, "1 row").await;

        let exported_s = clock_s();
        import(cluster, &format!("k,v,writetime(*),ttl(*)\n3,1,{written_us},900\n"), 0, "1 row").await;

        let client = cluster.client().await;
        for (key, expected_s) in [(2, now_s + 900), (3, exported_s + offset_s + 900)] {
            let row = client.select("one.kv").key("k", key).with_elements().one().await.unwrap().unwrap();
            let late_s = row.metadata("v").unwrap().unwrap().expires_at_s.unwrap() - expected_s;
            assert!((-10..=15).contains(&late_s), "key {key} expires {late_s} s late at an offset of {offset_s} s");
        }
    }

    import(&far_ahead, "k,v\n1,7\n", 1, "ms behind the cluster's").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_export_needs_every_node() {
    let cluster = start(2, 0).await;
    import(&cluster, &(0..10).fold("k,v\n".to_owned(), |text, key| text + &format!("{key},1\n")), 0, "10 rows").await;

    // A node marks the vnodes of a new keyspace that it does not hold in the background.
    let directories = until("one node's snapshot is refused", async || {
        trefoil(&cluster, "snapshot remove both").await;
        expect(&cluster, "snapshot create both", 0, &[]).await;
        let directories = [1, 2].map(|id| {
            let mut all = fs::read_dir(cluster.node(id).data_directory().join("store/snapshots")).unwrap();
            all.next().unwrap().unwrap().path().display().to_string()
        });

        match trefoil(&cluster, &format!("snapshot export --table one.kv {}", directories[0])).await {
            (1, said) if said.contains("name the directory of every node") => Ok(directories),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    let export = format!("snapshot export --table one.kv {}", directories[0]);
    expect(&cluster, &format!("{export} --accept-incomplete"), 0, &["from 1 snapshot"]).await;
    expect(&cluster, &format!("{export} {}", directories[1]), 0, &["10 rows from 2 snapshots"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_export_needs_a_replica_that_has_coordinated_no_write() {
    let cluster = Cluster::start(1).await;
    expect(&cluster, "snapshot create all", 0, &[]).await;
    let [first, second, third] = [1, 2, 3].map(|id| {
        let mut all = fs::read_dir(cluster.node(id).data_directory().join("store/snapshots")).unwrap();
        all.next().unwrap().unwrap().path().display().to_string()
    });

    let export = format!("snapshot export --table app.kv {first} {second}");
    expect(&cluster, &format!("{export} {second}"), 1, &["only 2 of the 3 replicas"]).await;
    expect(&cluster, &format!("{export} {third}"), 0, &["from 3 snapshots"]).await;
}
