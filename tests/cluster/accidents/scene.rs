//! The setting of a recovery: a [`Site`] with two tables, an index, a quota and a backup, whose nodes are killed at the
//! steps of a command.

use std::net::SocketAddr;

use serde_json::Value as Json;
use trefoil_proto::v1::{ApplySchemaRequest, TableRef};

use super::gate::{Gate, Requests};
use super::ledger::{Application, Ledger, Rows, Site, TABLE, Write};
use super::operator::{Operator, persist};
use super::reader::{Contents, JOURNAL, Reader, TABLES};
use crate::bucket::Bucket;
use crate::soak;
use crate::topology::operate;
use crate::verify::become_equal;

pub const CREATE_JOURNAL: &str =
    "CREATE TABLE shop.journal (account bigint, entry bigint, amount bigint, PRIMARY KEY (account, entry))";

/// The commands whose output no recovery may change.
const LISTINGS: [&str; 2] = ["role list", "limits"];

/// Rows that are looked up in the index.
const INDEX_PROBES: usize = 4;

/// A step of a command, and the requests to the bucket without which it cannot end.
#[derive(Clone, Copy)]
pub struct Step(&'static str, pub Requests);

pub const PLANNING: Step = Step("planning", ("GET", "/part/"));
/// A rewind is planned, and about to enter the metadata log.
pub const BEGINNING: Step = Step("beginning", ("PUT", "/hold/"));
pub const LOADING: Step = Step("loading", ("GET", "/obj/"));
/// The end of the loading, which the victim misses.
pub const FINISHING: Step = Step("finishing", ("GET", "/obj/"));
pub const BACKING_UP: Step = Step("backing up the result", ("PUT", "/part/"));

/// The victim of each round. `None` is the sample, in which each step names its own victim, if any.
pub fn victims() -> Vec<Option<u32>> {
    match soak::parameter::<u32>("victim") {
        Some(victim) => {
            assert!((1..=3).contains(&victim), "victim={victim}: the nodes are 1, 2 and 3");
            vec![Some(victim)]
        }
        None if soak::is_set("exhaustive") => vec![Some(1), Some(2), Some(3)],
        None => vec![None],
    }
}

/// Names the rows that differ from the result of these writes.
pub fn compare(writes: &[Write], found: &Contents) -> Result<(), String> {
    let faults = TABLES.into_iter().zip(found).filter_map(|(table, rows)| {
        Ledger::of(table, writes).compare(rows.clone()).err().map(|faults| format!("{table}: {faults}"))
    });
    let faults: Vec<String> = faults.collect();
    if faults.is_empty() { Ok(()) } else { Err(faults.join("\n")) }
}

pub struct Scene {
    pub site: Site,
    pub operator: Operator,
    /// The node that is killed at every step, unless this is the sample.
    pub victim: Option<u32>,
    /// The command under test, for messages.
    pub command: String,
    kills: Vec<String>,
    listings: Vec<Vec<Json>>,
    pub gate: Gate,
    /// `None` if the soak has started another S3 server.
    pub bucket: Option<Bucket>,
}

impl Scene {
    /// The application has rows in the backup, and others only in the commit logs. `schema` adds tables.
    pub async fn begin(victim: Option<u32>, schema: &[&str]) -> (Scene, Application) {
        println!("== a new cluster; the victim of every step: {victim:?}");
        let (bucket, other) = (Bucket::serve().await, soak::parameter::<SocketAddr>("s3"));
        let own = bucket.place().endpoint;
        let gate = Gate::open(other.unwrap_or_else(|| own.trim_start_matches("http://").parse().unwrap())).await;
        let mut settings = bucket.settings();
        settings.backup = settings.backup.replace(&own, &gate.endpoint);
        let site = Site::with_settings(settings).await;
        site.install().await;
        let (operator, bucket) = (Operator::new(&site.cluster), other.is_none().then_some(bucket));
        let (command, kills, listings) = (String::new(), Vec::new(), Vec::new());
        let mut scene = Scene { site, operator, victim, command, kills, listings, gate, bucket };
        scene.apply(&[CREATE_JOURNAL]).await;
        let text = "CREATE INDEX ON shop.ledger (amount)".to_owned();
        let index = ApplySchemaRequest { text, ..ApplySchemaRequest::default() };
        scene.site.cluster.client().await.apply_cql(index).await.unwrap();
        scene.apply(schema).await;
        operate(&scene.site.cluster, &format!("role grant shop read,write --on {JOURNAL}")).await;

        let mut application = Application::new(&scene.site, Ledger::default());
        application.tables = TABLES.to_vec();
        application.write(200).await;
        operate(&scene.site.cluster, &format!("limits set --table {JOURNAL} --rate 100")).await;
        application.during(operate(&scene.site.cluster, "backup create --wait")).await;
        application.write(30).await;
        scene.listings = scene.list().await;
        (scene, application)
    }

    pub async fn apply(&self, statements: &[&str]) {
        for statement in statements {
            println!("> {statement}");
            self.site.cluster.door(1).apply(statement).await.unwrap();
        }
    }

    /// Connects to a node that is no victim. The sample must spare node 3.
    pub async fn reader(&self) -> Reader {
        Reader::open(&self.site, self.victim.map_or(3, |victim| victim % 3 + 1)).await
    }

    /// Lets the command run up to `step`, where it stays until the next call. Kills and restarts the victim there.
    pub async fn interrupt(&mut self, step: Step, sampled: Option<u32>) {
        self.take_down(step, sampled).await;
        self.restart().await;
    }

    /// The same, but the victim stays down until the command has reached the next step. Returns the victim.
    pub async fn take_down(&mut self, Step(name, requests): Step, sampled: Option<u32>) -> Option<u32> {
        self.gate.hold(requests, &format!("the step \"{name}\" is reached in {}", self.story())).await;
        self.restart().await;
        self.kill(name, sampled)
    }

    /// Kills the victim, if this step has one, and returns it.
    pub fn kill(&mut self, step: &str, sampled: Option<u32>) -> Option<u32> {
        let victim = self.victim.or(sampled)?;
        let kill = format!("node {victim} at \"{step}\" of `{}`", self.command);
        println!("-- killing {kill}");
        self.kills.push(kill);
        self.site.cluster.kill(victim);
        Some(victim)
    }

    pub async fn restart(&mut self) {
        if self.site.cluster.running().len() < 3 {
            self.site.cluster.start_all().await;
            println!("-- all nodes run again");
        }
    }

    /// What a failure must name.
    pub fn story(&self) -> String {
        format!("`{}` (killed so far: [{}])", self.command, self.kills.join("; "))
    }

    /// Checks all but the rows after a recovery, and returns the rows.
    pub async fn inspect(&self, reader: &mut Reader) -> Contents {
        let story = self.story();
        persist(&format!("every node has loaded after {story}"), async || {
            let loading = self.operator.run("restore status").await?;
            if loading.is_empty() { Ok(()) } else { Err(Json::Array(loading).to_string()) }
        })
        .await;
        // Before the reads, which would repair the replicas.
        for table in TABLES {
            println!("-- comparing the replicas of {table}");
            let (keyspace, name) = table.split_once('.').unwrap();
            let table = TableRef { keyspace: keyspace.to_owned(), name: name.to_owned(), ..TableRef::default() };
            become_equal(&self.site.cluster.door(1), Some(table)).await;
        }
        assert_eq!(self.list().await, self.listings, "the grants and quotas after {story}");
        let contents = reader.contents().await;
        for (key, (amount, _)) in contents[0].iter().step_by(contents[0].len() / INDEX_PROBES + 1) {
            assert_eq!(reader.keys_with(*amount).await, [*key], "the index entry of {amount} after {story}");
        }
        reader.exceed_quota().await;
        contents
    }

    /// As [`Scene::inspect`], and the rows must be the result of exactly these writes.
    pub async fn expect(&self, reader: &mut Reader, writes: &[Write]) {
        let contents = self.inspect(reader).await;
        compare(writes, &contents).unwrap_or_else(|faults| panic!("wrong rows after {}:\n{faults}", self.story()));
    }

    /// Restores [`TABLE`] as `shop.NAME`, which must be the result of these writes. This adds a grant, so no inspection
    /// may follow.
    pub async fn expect_copy(&self, name: &str, when: &str, writes: &[Write]) -> Rows {
        self.operator.repeat(&format!("restore run --table {TABLE} --as {name} {when} --yes")).await;
        let (copy, mut application) = (format!("shop.{name}"), Application::new(&self.site, Ledger::of(TABLE, writes)));
        operate(&self.site.cluster, &format!("role grant shop read --on {copy}")).await;
        application.check(&copy).await;
        application.rows(&copy).await.unwrap()
    }

    async fn list(&self) -> Vec<Vec<Json>> {
        let mut listings = Vec::new();
        for words in LISTINGS {
            listings.push(persist(words, async || self.operator.run(words).await).await);
        }
        listings
    }
}
