//! `trefoil region remove --accept-loss`: has every surviving node write what the lost region archived but never sent.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::v1::{Membership, RegionSalvageProgress, RegionSalvageRequest};

use crate::cluster::ring::change::retried;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count, escaped};

/// Nodes that work at once.
const NODES_AT_ONCE: usize = 16;

/// Whether any node that answers archives its commit log.
pub(super) async fn has_backups(client: &Client) -> Result<bool> {
    let status = retried(|| client.status()).await?;
    Ok(status.nodes.iter().filter_map(|node| node.report.as_ref()).any(|report| report.archive.is_some()))
}

/// Returns once every node has finished, and prints the result. Fails if an archived write may be left out.
pub(super) async fn run(client: &Client, global: &Global, region: &str) -> Result<()> {
    let mut members = retried(|| client.latest_nodes()).await?;
    members.retain(|node| {
        node.region != region && node.alive && !matches!(node.membership(), Membership::Spare | Membership::Witness)
    });
    if members.is_empty() {
        return Err(Error::Usage("no node of another region is alive; see `trefoil status`"));
    }

    let nodes = members.iter().map(|node| node.id).collect();
    let request = RegionSalvageRequest { region: region.to_owned(), nodes };

    let parts = stream::iter(&request.nodes).map(|node| async {
        let node = *node;
        run_on(global, node, request.clone()).await.map_err(|error| {
            Error::Region(format!(
                "the salvage failed on node {node}, and the region was not removed: {error}; repeat the command, or \
                 pass --no-salvage to give those writes up"
            ))
        })
    });
    let parts: Vec<RegionSalvageProgress> = parts.buffer_unordered(NODES_AT_ONCE).try_collect().await?;

    let writes: u64 = parts.iter().map(|part| part.writes).sum();
    let through_us = parts.iter().filter_map(|part| part.complete_through_us).min();
    let warnings: BTreeSet<&String> = parts.iter().flat_map(|part| &part.warnings).collect();
    if !warnings.is_empty() {
        let warnings: Vec<&str> = warnings.into_iter().map(String::as_str).collect();
        return Err(Error::Region(format!(
            "the salvage is incomplete after {}, and the region was not removed: {}; repair that and repeat the \
             command, or pass --no-salvage to give the rest up",
            count(writes, "write"),
            warnings.join("; ")
        )));
    }

    if global.json {
        return output::line(&json!({ "salvaged_writes": writes, "complete_through_us": through_us }).to_string());
    }
    let since = through_us.map_or_else(String::new, |at| format!(", all after {}", Stamp(at).exact()));
    output::line(&format!(
        "\nsalvaged {} that never left {}; only those that it had not archived are lost{since}",
        count(writes, "write"),
        escaped(region)
    ))
}

/// The sum of one node's messages.
async fn run_on(global: &Global, node: u32, request: RegionSalvageRequest) -> Result<RegionSalvageProgress> {
    let client = global.connect_to(node).await?;
    let mut updates = client.salvage_region(request).await?;

    let mut sum = RegionSalvageProgress::default();
    while let Some(update) = updates.try_next().await? {
        if !update.retrying.is_empty() && !global.json {
            output::note(&format!("node {node} is retrying: {}", update.retrying));
        }
        sum.writes += update.writes;
        sum.warnings.extend(update.warnings);
        if update.is_complete {
            return Ok(RegionSalvageProgress { complete_through_us: update.complete_through_us, ..sum });
        }
    }
    Err(Error::Usage("the node stopped before it had finished"))
}
