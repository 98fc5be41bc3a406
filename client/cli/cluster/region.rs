//! `trefoil region`: adds and removes a whole region.
//!
//! The cluster runs both as plans, so these commands only start one, or find it running, and wait.

mod salvage;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use serde_json::json;
use trefoil_driver::Client;
use trefoil_meta::metadata::Plan;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1::ring_goal::Change;
use trefoil_proto::v1::{AddRegion, Membership, RemoveRegion, RingGoal, RingMember};

use super::ring::change::{self, Confirmation};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, bytes, count, escaped};

/// The interval between polls for nodes that have yet to join.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The subcommands of `trefoil region`.
#[derive(Debug, Subcommand)]
pub enum RegionCommand {
    /// Load the nodes that have joined a new region from a backup, repair them, and put them into service
    #[command(after_help = "\
The other regions keep serving. The work continues if this command is interrupted; repeat the
command to follow it. docs/regions.md has the procedure.")]
    Add(Add),
    /// Remove all replicas in a region, and retire its nodes
    #[command(after_help = "\
The work continues if this command is interrupted; repeat the command to follow it.
docs/regions.md has the procedure.")]
    Remove(Remove),
}

/// Arguments of `trefoil region add`.
#[derive(Debug, Args)]
pub struct Add {
    /// The new region
    #[arg(value_name = "REGION", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// How many zones it must have [default: as many as the largest region]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    zones: Option<u16>,
    /// How many nodes each of them must have
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    nodes_per_zone: u16,
    /// Wait for missing nodes to join, instead of failing
    #[arg(long)]
    wait_for_nodes: bool,
    /// Replicate only these keyspaces, optionally with this many replicas [default: all, with as many as elsewhere]
    #[arg(long, value_name = "KS[:N]", value_delimiter = ',', value_parser = keyspace_copies)]
    keyspace: Vec<(String, u32)>,
    /// Copy all data across the WAN instead of loading a backup, and do not audit it
    #[arg(long)]
    stream: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Arguments of `trefoil region remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// The region
    #[arg(value_name = "REGION", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// The region is lost for good: salvage its archived writes, and give up the others that never left it
    #[arg(long)]
    accept_loss: bool,
    /// Also drop the keyspaces that exist only there; the plan shows how to restore them
    #[arg(long, requires = "accept_loss")]
    drop_keyspaces: bool,
    /// The default with backups: first write what it archived, but never sent, into the live tables
    #[arg(long, requires = "accept_loss")]
    salvage: bool,
    /// Give up its archived writes and deletions too
    #[arg(long, requires = "accept_loss", conflicts_with = "salvage")]
    no_salvage: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Parses `KS[:N]` into a keyspace and its number of replicas, which is 0 if it is not given.
fn keyspace_copies(text: &str) -> Result<(String, u32), String> {
    match text.split_once(':').map(|(name, copies)| (name, copies.parse())) {
        None => Ok((text.to_owned(), 0)),
        Some((name, Ok(copies @ 1..))) => Ok((name.to_owned(), copies)),
        Some(_) => Err("expected a keyspace, or a keyspace and at least one replica, as in shop:2".to_owned()),
    }
}

impl RegionCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        match self {
            RegionCommand::Add(add) => add.run(&client, global).await,
            RegionCommand::Remove(remove) => remove.run(&client, global).await,
        }
    }
}

/// Follows the plan with this purpose if it is running. Returns whether it was.
async fn resume(client: &Client, global: &Global, purpose: &str) -> Result<bool> {
    let status = change::retried(|| client.latest_ring_status()).await?;
    let Some(plan) = status.running.as_ref().filter(|plan| plan.purpose == purpose) else { return Ok(false) };
    let id = plan.id.clone();
    change::follow_plan(client, global, status, id).await.map(|()| true)
}

async fn start(global: &Global, change: Change, yes: bool, first: impl Future<Output = Result<()>>) -> Result<()> {
    let goal = RingGoal { change: Some(change), ..RingGoal::default() };
    change::apply_after(global, goal, None, &Confirmation { yes, wait: true }, first).await
}

impl Add {
    async fn run(self, client: &Client, global: &Global) -> Result<()> {
        if !resume(client, global, &Plan::purpose_of_adding(&self.name)).await? {
            let is_serving = |node: &RingMember| node.region == self.name && node.membership() == Membership::Serving;
            if !change::retried(|| client.latest_nodes()).await?.iter().any(is_serving) {
                self.await_nodes(client).await?;
                let keyspaces = self.keyspace.iter().cloned().collect_map();
                let add = AddRegion { name: self.name.clone(), keyspaces, stream: self.stream };
                start(global, Change::AddRegion(add), self.yes, async { Ok(()) }).await?;
            }
        }
        self.report(&change::retried(|| client.nodes()).await?, global)
    }

    async fn await_nodes(&self, client: &Client) -> Result<()> {
        let mut noted = String::new();
        while let Some(missing) = self.missing(&change::retried(|| client.nodes()).await?) {
            if !self.wait_for_nodes {
                return Err(Error::Region(format!("{missing}\nThen repeat this command.")));
            }

            if missing != noted {
                output::note(&format!("{missing}\nWaiting for them."));
                noted = missing;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The instructions for starting the nodes that the region lacks, if any.
    fn missing(&self, members: &[RingMember]) -> Option<String> {
        let serving: Vec<&RingMember> =
            members.iter().filter(|node| node.membership() == Membership::Serving).collect();
        let zones_of = |region: &str| -> BTreeSet<&str> {
            members.iter().filter(|node| node.region == region).map(|node| node.zone.as_str()).collect()
        };
        let largest = serving.iter().map(|node| zones_of(&node.region)).max_by_key(BTreeSet::len).unwrap_or_default();

        let mut zones: BTreeSet<String> = zones_of(&self.name).into_iter().map(str::to_owned).collect();
        let mut names =
            largest.iter().map(|name| (*name).to_owned()).chain((1_u32..).map(|number| format!("z{number}")));
        while zones.len() < self.zones.map_or(largest.len(), usize::from) {
            zones.extend(names.next());
        }

        let seed = serving.iter().find(|node| node.alive).map_or("ADDRESS", |node| &node.client_address);
        let mut lacking = 0_u32;
        let mut commands = String::new();
        for zone in &zones {
            let is_there = |node: &&RingMember| node.region == self.name && node.zone == *zone && node.alive;
            let short = usize::from(self.nodes_per_zone).saturating_sub(members.iter().filter(is_there).count()) as u32;
            if short > 0 {
                lacking += short;
                let zone = escaped(&format!("{}/{zone}", self.name)).into_owned();
                let hosts = count(short, "host");
                commands += &format!(
                    "\n  trefoild serve --join {seed} --token-file token --zone {zone} --data-dir DIR    # on {hosts}"
                );
            }
        }

        (lacking > 0).then(|| {
            format!(
                "region {} lacks {}. Create a token, copy it to the new hosts, and start them:\n  \
                 trefoil token create --uses {lacking} > token{commands}",
                escaped(&self.name),
                count(lacking, "running node")
            )
        })
    }

    fn report(&self, members: &[RingMember], global: &Global) -> Result<()> {
        let inside = members.iter().filter(|node| node.region == self.name);
        let from_bucket = inside.fold(0_u64, |sum, node| sum.saturating_add(node.seeded_bytes));
        let sent = members.iter().filter_map(|node| node.copied_to_regions.get(&self.name));
        let across_wan = sent.fold(0_u64, |sum, bytes| sum.saturating_add(*bytes));
        output::line(&match global.json {
            true => json!({ "region": self.name, "bucket_bytes": from_bucket, "wan_bytes": across_wan }).to_string(),
            false => format!(
                "region {} is serving; it has loaded {} from the bucket and {} across the WAN (counted since each \
                 node's start, without new writes)",
                escaped(&self.name),
                bytes(from_bucket),
                bytes(across_wan)
            ),
        })
    }
}

impl Remove {
    async fn run(self, client: &Client, global: &Global) -> Result<()> {
        let purpose = Plan::purpose_of_removing(&self.name);
        if !self.accept_loss && resume(client, global, &purpose).await? {
            return Ok(());
        }
        let ended = change::retried(|| client.latest_ring_status()).await?.ended;
        if ended.is_some_and(|plan| plan.purpose == purpose && !plan.aborted) {
            if self.salvage {
                output::note("warning: nothing is salvaged now, because that is possible only before the removal");
            }
            let text = format!("region {} has been removed", escaped(&self.name));
            return output::line(&if global.json { json!({ "removed": self.name }).to_string() } else { text });
        }

        let salvages = self.salvage || (self.accept_loss && !self.no_salvage && salvage::has_backups(client).await?);
        let give_up_unsalvaged = salvages || self.no_salvage;
        let Remove { name, accept_loss, drop_keyspaces, .. } = self;
        let first = async { if salvages { salvage::run(client, global, &name).await } else { Ok(()) } };
        let remove = RemoveRegion { name: name.clone(), accept_loss, drop_keyspaces, give_up_unsalvaged };
        start(global, Change::RemoveRegion(remove), self.yes, first).await
    }
}
