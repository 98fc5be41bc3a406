//! `trefoil verify`: compares all replicas of a table.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::TryStreamExt;
use serde_json::{Value as Json, json};
use trefoil_model::Table;
use trefoil_proto::v1::{DifferingPartition, PartitionHeld, VerifyProgress};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};
use crate::terminal::progress::Progress;
use crate::values::json::key_object;
use crate::values::text::hex;

/// Arguments of `trefoil verify`.
#[derive(Debug, Args)]
#[command(after_help = "\
Every node reads its whole copy of the table and sends digests, which cover tombstones and TTLs.
Differences are rechecked for a few seconds, because writes may be in flight. Each differing
partition is printed with the row count and digest on each node. The exit code is 0 only if every
vnode was compared on all replicas and none differs.

Examples:
  trefoil verify demo.flights --name-at-most 10")]
pub struct Verify {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// Print at most N differing partitions, and only count the rest
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    name_at_most: u32,
}

impl Verify {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        let mut messages = client.verify(&name, self.name_at_most).await?;

        let progress = Progress::vnodes();
        let mut last = VerifyProgress::default();
        while let Some(message) = messages.try_next().await? {
            progress.vnodes_done(message.vnodes_done, message.vnodes);
            for differing in &message.differing {
                progress.suspend(|| output::line(&difference(differing, &view.table, global.json)))?;
            }
            for one in &message.not_compared {
                progress.note(&format!("node {}: {}", one.node, one.reason));
            }
            last = message;
        }

        progress.clear();
        output::line(&summary(&name, &last, global.json))?;
        outcome(&last)
    }
}

/// Fails if replicas differ, or if some vnodes could not be compared.
fn outcome(last: &VerifyProgress) -> Result<()> {
    if last.differing_partitions > 0 {
        return Err(Error::Differing { partitions: last.differing_partitions });
    }
    match last.vnodes - last.vnodes_done + last.vnodes_not_compared {
        0 if last.vnodes > 0 => Ok(()),
        vnodes => Err(Error::NotCompared { vnodes, all: last.vnodes }),
    }
}

fn summary(name: &str, last: &VerifyProgress, is_json: bool) -> String {
    let VerifyProgress { vnodes, vnodes_not_compared, partitions, differing_partitions, .. } = last;
    let is_equal = outcome(last).is_ok();
    if is_json {
        return json!({
            "table": name,
            "equal": is_equal,
            "partitions": partitions,
            "differing_partitions": differing_partitions,
            "vnodes": vnodes,
            "vnodes_not_compared": vnodes_not_compared,
        })
        .to_string();
    }

    let what = match (is_equal, differing_partitions) {
        (true, _) => "all replicas match".to_owned(),
        (false, 0) => "no difference was found".to_owned(),
        (false, differing) => format!("{differing} different"),
    };
    let unknown = match vnodes_not_compared {
        0 => String::new(),
        unknown => format!("; {unknown} of {} could not be compared on all replicas", count(vnodes, "vnode")),
    };
    format!("{name}: {} compared, {what}{unknown}", count(partitions, "partition"))
}

fn difference(differing: &DifferingPartition, table: &Table, is_json: bool) -> String {
    let key = key_object(table.partition_key().map(|column| (column.name.as_str(), &column.ty)), &differing.key);
    if is_json {
        let held = differing.held.iter().map(|held| {
            let digest = (!held.digest.is_empty()).then(|| hex(&held.digest));
            json!({ "node": held.node, "digest": digest, "rows": held.rows })
        });
        let key: Json = serde_json::from_str(&key).unwrap_or(Json::Null);
        return json!({ "key": key, "held": held.collect::<Vec<_>>() }).to_string();
    }

    let mut groups: BTreeMap<&[u8], Vec<&PartitionHeld>> = BTreeMap::new();
    for held in &differing.held {
        groups.entry(held.digest.as_ref()).or_default().push(held);
    }

    let group = |(digest, holders): (&&[u8], &Vec<&PartitionHeld>)| {
        let nodes = output::nodes(&holders.iter().map(|held| held.node).collect::<Vec<_>>());
        match digest.is_empty() {
            true => format!("{nodes}: no data"),
            false => format!("{nodes}: {} ({})", count(holders[0].rows, "row"), &hex(digest)[2..10]),
        }
    };
    format!("{key}  {}", groups.iter().map(group).collect::<Vec<_>>().join("; "))
}
