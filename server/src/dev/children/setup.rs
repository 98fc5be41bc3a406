//! Makes a cluster ready for its user: starts the nodes, applies the schema, loads the demo, and prints the addresses.

use std::path::Path;

use serde_json::{Value, json};
use trefoil_meta::metadata::Epoch;

use super::Cluster;
use crate::dev::child::Child;
use crate::dev::schema::SchemaFile;
use crate::dev::{DevError, DevOptions, demo, next_steps, print, program, readiness, refusal, say};

/// The options of one run.
pub(in crate::dev) struct Setup {
    /// With the actual directory and port.
    pub options: DevOptions,
    /// The files that no earlier start has applied.
    pub schemas: Vec<SchemaFile>,
    /// Whether this is the first start in the directory.
    pub is_new: bool,
}

impl Cluster {
    pub(super) async fn set_up(&mut self, setup: &Setup) -> Result<(), DevError> {
        let options = &setup.options;
        self.start().await?;
        if options.json || !setup.schemas.is_empty() {
            self.until_usable(setup).await?;
        }

        #[cfg(feature = "dev-s3")]
        self.stores.about().iter().for_each(|line| say(line));
        let cql: Vec<_> = self.children.iter().filter_map(|child| child.place.cql.active).collect();
        if !cql.is_empty() {
            say(&format!("CQL: {}", cql.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")));
        }
        if let Some(first) = self.children.first() {
            say(&format!("console: {}://{}/", self.http_scheme(), first.place.http_address()));
        }
        say("ready");

        if options.demo {
            say(&demo::run(&self.channel()).await?);
        }
        if options.json {
            print(&self.to_json(&options.dir).to_string());
            return Ok(());
        }

        let mut regions = self.children.iter().map(|child| child.place.region.as_str());
        let remote = regions.next().and_then(|first| regions.find(|region| *region != first));
        let remote = remote.filter(|_| self.has_regions());
        // The first node may have been removed.
        let port = self.children.first().map_or(options.port, |first| first.place.port);
        say(&next_steps::text(&DevOptions { port, ..options.clone() }, &program(), self.tls_dir(), remote));
        if let Some(address) = cql.first() {
            say(&next_steps::cqlsh(*address, self.tls_dir()));
        }
        Ok(())
    }

    /// Applies the schema files, and waits until every node can coordinate requests for their tables.
    async fn until_usable(&self, setup: &Setup) -> Result<(), DevError> {
        let directory = &setup.options.dir;
        let channel = self.channel();
        let nodes: Vec<u32> = self.running.iter().copied().collect();
        let unready = |reason: String| refusal(directory, &reason);

        readiness::wait(&channel, &nodes, Epoch::default()).await.map_err(unready)?;
        for file in &setup.schemas {
            let epoch = file.apply(&channel, directory, setup.is_new).await?;
            readiness::wait(&channel, &nodes, epoch).await.map_err(unready)?;
        }
        Ok(())
    }

    fn to_json(&self, directory: &Path) -> Value {
        let node = |Child { place, pid, .. }: &Child| {
            json!({
                "id": place.number,
                "region": place.region,
                "zone": place.zone,
                "spare": place.is_spare,
                "grpc": place.client_address(),
                "cql": place.cql.active.map(|address| address.to_string()),
                "http": place.http_address().to_string(),
                "pid": pid,
            })
        };
        let nodes: Vec<Value> = self.children.iter().map(node).collect();

        json!({
            "dir": directory.to_string_lossy(),
            "endpoints": self.endpoints(),
            "tls_dir": self.tls_dir().map(Path::to_string_lossy),
            "nodes": nodes,
        })
    }
}
