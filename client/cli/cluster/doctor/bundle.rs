//! `trefoil doctor --bundle`: one file with what is needed to diagnose a cluster from afar.
//!
//! The file is JSON Lines, so that it can be written one node at a time. Each line is `{"part": NAME, "data": ...}`,
//! and the last one lists what is missing. A part that cannot be collected does not stop the others.

use std::io::Write;
use std::path::Path;

use futures_util::{StreamExt, stream};
use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_proto::v1::{ListEventsRequest, MetricsText};

use super::cluster::now_us;
use super::redact;
use crate::cluster::{events, settings, status};
use crate::connection::global::Global;
use crate::formats::destination::Destination;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The number of nodes whose metrics are fetched concurrently.
const NODES_AT_ONCE: usize = 8;

/// A bundle that is being written.
pub(super) struct Bundle {
    out: Destination,
    name: String,
    missing: Vec<Missing>,
}

/// A part that could not be collected, of one node or of all.
pub(super) struct Missing {
    part: &'static str,
    node: Option<u32>,
    reason: String,
}

impl Missing {
    pub(super) fn as_json(&self) -> Json {
        json!({ "part": self.part, "node": self.node, "reason": self.reason })
    }

    pub(super) fn describe(&self) -> String {
        let whose = self.node.map_or_else(|| "all nodes".to_owned(), |node| output::nodes(&[node]));
        format!("the bundle lacks the {} of {whose}: {}", self.part, self.reason)
    }
}

impl Bundle {
    /// Opens the file, which replaces an existing one only when it is complete.
    pub(super) fn create(path: &Path) -> Result<Bundle> {
        Ok(Bundle { out: Destination::open(Some(path))?, name: path.display().to_string(), missing: Vec::new() })
    }

    /// Whether the standard output is free for the findings.
    pub(super) fn is_file(&self) -> bool {
        self.out.is_file()
    }

    /// Writes the whole bundle, and returns what it lacks.
    pub(super) async fn collect(mut self, findings: Json, global: &Global) -> Result<Vec<Missing>> {
        self.write("bundle", &json!({ "format": 1, "version": env!("CARGO_PKG_VERSION"), "at_us": now_us() }))?;
        self.write_messages("findings", findings)?;

        match global.connect_for_status().await {
            Ok(client) => {
                let nodes = self.add_status(&client).await?;
                self.add_settings(&client).await?;
                self.add_events(&client).await?;
                self.add_metrics(&client, nodes).await?;
            }
            Err(error) => {
                for part in ["status", "settings", "events", "metrics"] {
                    self.record_missing(part, None, &error.to_string());
                }
            }
        }

        let missing: Json = self.missing.iter().map(Missing::as_json).collect();
        self.write("missing", &missing)?;
        self.out.finish()?;
        Ok(self.missing)
    }

    /// Writes the status, and returns the IDs of the members.
    async fn add_status(&mut self, client: &Client) -> Result<Vec<u32>> {
        let found = match client.status().await {
            Ok(found) => found,
            Err(error) => {
                self.record_missing("status", None, &error.to_string());
                self.record_missing("metrics", None, "the nodes are not known without the status");
                return Ok(Vec::new());
            }
        };

        let mut nodes = Vec::new();
        for member in &found.nodes {
            let id = member.node.as_ref().map_or(0, |node| node.id);
            nodes.push(id);
            if member.report.is_none() {
                self.record_missing("status", Some(id), "it is down or did not answer");
            }
        }

        self.write_messages("status", status::as_json(&found, client.local_region()))?;
        Ok(nodes)
    }

    async fn add_settings(&mut self, client: &Client) -> Result<()> {
        match client.node_settings(&[]).await {
            Ok(mut report) => {
                for (node, reason) in &mut report.missing {
                    self.record_missing("settings", Some(*node), reason);
                    *reason = redact::message(reason);
                }
                let mut json = settings::as_json(&report);
                redact::strings(&mut json, redact::credentials);
                self.write("settings", &json)?;
            }
            Err(error) => self.record_missing("settings", None, &error.to_string()),
        }
        Ok(())
    }

    async fn add_events(&mut self, client: &Client) -> Result<()> {
        match client.events(ListEventsRequest::default()).await {
            Ok(list) => {
                for voter in &list.unreachable {
                    self.record_missing(
                        "events",
                        Some(*voter),
                        "it did not answer; the other voters have copies of most",
                    );
                }
                self.write_messages("events", events::as_json(&list))?;
            }
            Err(error) => self.record_missing("events", None, &error.to_string()),
        }
        Ok(())
    }

    /// Writes each node's metrics. They need no redaction: their labels hold only names of keyspaces, tables and nodes,
    /// and fixed words.
    async fn add_metrics(&mut self, client: &Client, nodes: Vec<u32>) -> Result<()> {
        let fetch = |node: u32| async move { (node, client.metrics_text(node).await) };
        let mut answers = std::pin::pin!(stream::iter(nodes).map(fetch).buffered(NODES_AT_ONCE));
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(MetricsText { text, truncated }) => {
                    self.write("metrics", &json!({ "node": node, "text": text, "truncated": truncated }))?;
                }
                Err(error) => self.record_missing("metrics", Some(node), &error.to_string()),
            }
        }
        Ok(())
    }

    fn record_missing(&mut self, part: &'static str, node: Option<u32>, reason: &str) {
        self.missing.push(Missing { part, node, reason: redact::message(reason) });
    }

    /// Writes a part whose strings may be free text.
    fn write_messages(&mut self, part: &str, mut data: Json) -> Result<()> {
        redact::strings(&mut data, redact::message);
        self.write(part, &data)
    }

    fn write(&mut self, part: &str, data: &Json) -> Result<()> {
        let line = format!("{{\"part\":\"{part}\",\"data\":{data}}}\n");
        self.out.write_all(line.as_bytes()).map_err(|source| Error::write(self.name.as_str(), source))
    }
}
