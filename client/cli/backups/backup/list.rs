//! `trefoil backup list` and `show`.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_backup::objects::{IndexEntry, Scope};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_s3::repository::Sizes;
use uuid::Uuid;

use super::bucket::Bucket;
use super::clusters;
use super::damage::Affected;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes};

/// Arguments of `trefoil backup list`.
#[derive(Debug, Args)]
#[command(after_help = "\
`cut` is the time as of which a backup is consistent; `absent` counts the nodes that it was made
without.

The search for clusters makes at most 200 LIST requests and warns if that does not cover the bucket;
narrow it with --prefix. Finding a cluster's latest restorable time reads the header of every log
chunk since its newest backup, for at most a minute.

The sizes are those of the newest full backup's SSTables (files), of all archived logs, and of all
other SSTables (history). In a large bucket the last two are estimated from samples.")]
pub struct List {
    /// Also list the checkpoints: automatic backups that shorten restores, and are kept for 48 hours
    #[arg(long)]
    checkpoints: bool,
    /// Show only what files, logs and history take in the bucket
    #[arg(long)]
    sizes: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Shows what a backup holds.
#[derive(Debug, Args)]
pub struct Show {
    /// The backup ID
    backup: Uuid,
    #[command(flatten)]
    bucket: Bucket,
}

impl List {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        if let Some(location) = self.bucket.without_cluster().filter(|_| !self.sizes) {
            return clusters::list(&location, self.bucket.as_of(), global).await;
        }

        let repository = self.bucket.open_briefly(global).await?;
        if self.sizes {
            let sizes = repository.sizes().await?;
            return output::line(&if global.json { sizes_json(sizes).to_string() } else { sizes_line(sizes) });
        }

        let mut index = repository.find_checked_index().await?.into_index()?;
        let (hidden, listed): (Vec<IndexEntry>, Vec<IndexEntry>) =
            index.entries.into_iter().partition(|entry| entry.is_checkpoint() && !self.checkpoints);
        index.entries = listed;
        let affected = Affected::find(&repository, &index.entries).await;
        let horizon = repository.thinned_before().await?;
        let is_thinned = |entry: &IndexEntry| Some(entry.cut) < horizon;

        if global.json {
            return index.entries.iter().try_for_each(|entry| {
                let mut line = affected.entry_json(entry);
                if is_thinned(entry) {
                    line["thinned"] = Json::Bool(true);
                }
                output::line(&line.to_string())
            });
        }

        let columns = [
            ("cut", Align::Left),
            ("name", Align::Left),
            ("tag", Align::Left),
            ("scope", Align::Left),
            ("objects", Align::Right),
            ("size", Align::Right),
            ("absent", Align::Right),
            ("id", Align::Left),
        ];
        let rows = index.entries.iter().map(|entry| {
            vec![
                entry.cut.exact(),
                entry.name.clone(),
                entry.tag.clone(),
                scope_name(&entry.scope).to_owned(),
                entry.objects.to_string(),
                bytes(entry.bytes),
                entry.absent.to_string(),
                entry.backup.to_string(),
            ]
        });
        output::line(&output::table(&columns, rows.collect()))?;
        affected.print()?;
        for note in repository.buckets().iter().flat_map(|buckets| buckets.forgotten()) {
            output::note(&note);
        }

        if let Some(horizon) = horizon.filter(|_| index.entries.iter().any(is_thinned)) {
            let horizon = horizon.exact();
            output::note(&format!("history is thinned: before {horizon}, only the listed cuts can be restored"));
        }

        if index.entries.is_empty() {
            output::note(&format!("cluster {} has no complete backup in this bucket yet", index.cluster));
            if let Ok(Some(empty)) = repository.empty_backup().await {
                let id = empty.backup;
                output::note(&format!(
                    "its commit logs go back to its start; for its shape, run `trefoil backup show {id}`"
                ));
            }
        } else {
            let unknown = |error: trefoil_s3::Error| format!("warning: the size of the bucket is unknown: {error}");
            output::note(&repository.sizes().await.map_or_else(unknown, sizes_line));
        }

        if let Some(newest) = hidden.last() {
            let number = output::count(hidden.len(), "checkpoint");
            let cut = newest.cut.exact();
            output::note(&format!("{number}, the newest from {cut}; list them with --checkpoints"));
        }

        let restorable = match repository.overview().await {
            Ok(overview) => clusters::restorable(&repository, &overview).await,
            Err(error) => Err(error.into()),
        };
        match restorable {
            Ok(found) => {
                for keyspace in &found.keyspaces {
                    output::note(&clusters::keyspace_line(keyspace));
                }
            }
            Err(reason) => output::note(&format!("warning: the latest restorable time is unknown: {reason}")),
        }
        Ok(())
    }
}

impl Show {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let repository = self.bucket.open_briefly(global).await?;
        let manifest = repository.manifest(self.backup).await?;
        let state = ClusterState::decode(manifest.state.clone())?;
        let tables: Vec<String> = state
            .schema()
            .tables()
            .filter(|table| !table.is_staged() && manifest.scope.covers(Scope::Table(table.id), &state))
            .filter_map(|table| Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name)))
            .collect();

        // The manifest is shown even if the logs cannot be read.
        let missing = repository.unloaded_tables(&manifest).await.ok();
        let details = json!({
            "backup": entry_json(&IndexEntry::of(&manifest)),
            "began_at": manifest.began_at.to_string(),
            "cluster": state.name(),
            "cluster_id": repository.cluster().to_string(),
            "vnodes": state.ring().vnode_bits().count(),
            "regions": regions(manifest.scope, &state),
            "replication": replication(manifest.scope, &state),
            "tables": tables,
            "tables_missing": missing,
            "parts": manifest.parts.iter().map(|part| json!({
                "node": part.node.0, "files": part.files, "bytes": part.file_bytes,
            })).collect::<Vec<_>>(),
            "pieces": manifest.chunks.len(),
            "piece_bytes": manifest.chunks.iter().map(|chunk| chunk.object.bytes).sum::<u64>(),
            "absent": manifest.absent.iter().map(|absent| json!({
                "node": absent.node.0, "why": absent.reason,
            })).collect::<Vec<_>>(),
        });

        if global.json {
            return output::line(&details.to_string());
        }
        let text = serde_json::to_string_pretty(&details).unwrap_or_default();
        output::line(&text)
    }
}

fn sizes_line(sizes: Option<Sizes>) -> String {
    let Some(Sizes { files, logs, history, is_estimate, .. }) = sizes else {
        return "there is no complete backup".to_owned();
    };
    let about = if is_estimate { "about " } else { "" };
    format!("in the bucket: files {}, logs {about}{}, history {about}{}", bytes(files), bytes(logs), bytes(history))
}

/// All values are null without a backup.
fn sizes_json(sizes: Option<Sizes>) -> Json {
    json!({
        "file_bytes": sizes.map(|sizes| sizes.files),
        "log_bytes": sizes.map(|sizes| sizes.logs),
        "history_bytes": sizes.map(|sizes| sizes.history),
        "estimated": sizes.map(|sizes| sizes.is_estimate),
    })
}

/// The replication factors of each keyspace of a backup, by region.
fn replication(scope: Scope, state: &ClusterState) -> BTreeMap<&str, BTreeMap<&str, u32>> {
    let ring = state.ring();
    let mut all = BTreeMap::new();
    for keyspace in scope.keyspaces(state) {
        // A keyspace that names no region has a copy in every zone.
        let copies = |region: &str| match keyspace.replication.is_empty() {
            true => ring.zones_in(region),
            false => keyspace.replication.get(region).copied().unwrap_or(0),
        };
        let by_region = ring.region_names().map(|region| (region, copies(region))).filter(|(_, copies)| *copies > 0);
        all.insert(keyspace.name.as_str(), by_region.collect_map());
    }
    all
}

/// Each region with its nodes by zone, and the zones that a new cluster needs there to keep every keyspace's copies.
fn regions(scope: Scope, state: &ClusterState) -> BTreeMap<&str, Json> {
    let ring = state.ring();
    let replication = replication(scope, state);
    let mut all = BTreeMap::new();
    for region in ring.region_names() {
        let mut zones: BTreeMap<&str, u32> = BTreeMap::new();
        for node in ring.data_nodes().filter(|node| node.zone.region == region) {
            *zones.entry(node.zone.name.as_str()).or_default() += 1;
        }
        let needed = replication.values().filter_map(|copies| copies.get(region).copied()).max();
        all.insert(region, json!({ "nodes_by_zone": zones, "zones_needed": needed.unwrap_or(0) }));
    }
    all
}

/// A backup as `--json` prints it.
pub fn entry_json(entry: &IndexEntry) -> Json {
    json!({
        "id": entry.backup.to_string(),
        "name": entry.name,
        "tag": entry.tag,
        "of": scope_name(&entry.scope),
        "cut": entry.cut.to_string(),
        "cut_us": entry.cut.0,
        "objects": entry.objects,
        "bytes": entry.bytes,
        "absent": entry.absent,
    })
}

fn scope_name(scope: &Scope) -> &'static str {
    match scope {
        Scope::All => "all",
        Scope::Keyspace(_) => "a keyspace",
        Scope::Table(_) => "a table",
    }
}
