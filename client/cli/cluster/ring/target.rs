//! `trefoil ring target`: declares the size that the ring keeps by itself, and shows how far it is from that.

use std::time::Duration;

use clap::{ArgGroup, Args};
use tokio::time::{Instant, sleep};
use trefoil_driver::Client;
use trefoil_proto::v1::{RingStatus, RingTarget, RingTargetStatus, SetRingTargetRequest, ZoneSize};

use super::{change, follow, report};
use crate::args::time_span::seconds;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, escaped};

/// The pause between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Changed progress is printed at most this often.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `trefoil ring target`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").args(["per_zone", "off"])), after_help = "\
The cluster grows, shrinks and replaces nodes until every zone has this size. It starts and stops no
machine: run as many as it wants, and stop only those that it calls removable. Each call replaces the
whole target of its regions. Without options, it shows the target. See docs/unattended.md.

Examples:
  trefoil ring target --per-zone 4 --spares 1
  trefoil ring target --per-zone 2 --wait-removable
  trefoil ring target --json
  trefoil ring target --off")]
pub(super) struct Target {
    /// The nodes with data in each zone
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    per_zone: Option<u32>,
    /// The running spares in each zone [default: 0]
    #[arg(long, value_name = "N", requires = "per_zone")]
    spares: Option<u32>,
    /// Change only this region [default: all that hold data]
    #[arg(long, value_name = "REGION", requires = "change", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    region: Option<String>,
    /// Nodes that must give up their data, separated by commas
    #[arg(long, value_name = "NODE", value_delimiter = ',', requires = "per_zone")]
    remove: Vec<u32>,
    /// The only hosts that may keep data, as in their peer addresses or by the first DNS label, separated by commas
    #[arg(long, value_name = "HOST", value_delimiter = ',', requires = "per_zone")]
    hosts: Vec<String>,
    /// How long a decision must hold before its plan starts [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = seconds, requires = "per_zone")]
    settle: Option<u32>,
    /// How long a parked spare may be off before it retires [default: 3d]
    #[arg(long, value_name = "DURATION", value_parser = seconds, requires = "per_zone")]
    keep_parked: Option<u32>,
    /// Withdraw the target; a running plan continues, and parked spares stay parked
    #[arg(long, conflicts_with_all = ["wait", "wait_removable", "spares", "remove", "hosts", "settle", "keep_parked"])]
    off: bool,
    /// Wait until the ring has this size
    #[arg(long)]
    wait: bool,
    /// Wait only until every machine beyond the target is removable
    #[arg(long, conflicts_with = "wait")]
    wait_removable: bool,
}

impl Target {
    pub(super) async fn run(self, global: &Global) -> Result<()> {
        let is_change = self.per_zone.is_some() || self.off;
        let waits = self.wait || self.wait_removable;
        if !is_change && !waits {
            return show(global, &global.connect_for_status().await?.ring_status().await?);
        }

        let client = global.connect().await?;
        let status = match is_change {
            true => change::retried_with_notes(global, || client.set_ring_target(self.request())).await?,
            false => follow::poll(global, || client.latest_ring_status()).await?,
        };
        show(global, &if waits { self.await_size(&client, global, status).await? } else { status })
    }

    fn request(&self) -> SetRingTargetRequest {
        let target = self.per_zone.map(|per_zone| RingTarget {
            per_zone,
            spares: self.spares.unwrap_or(0),
            remove: self.remove.clone(),
            hosts: self.hosts.clone(),
            settle_s: self.settle,
            keep_parked_s: self.keep_parked,
        });
        SetRingTargetRequest { region: self.region.clone().unwrap_or_default(), target }
    }

    /// The zones that this command is about.
    fn zones<'a>(&'a self, status: &'a RingStatus) -> impl Iterator<Item = &'a ZoneSize> {
        let zones = status.target.iter().flat_map(|target| &target.zones);
        zones.filter(|zone| self.region.as_ref().is_none_or(|region| zone.region == *region))
    }

    /// Polls until the target of `status` is reached. It fails if that target is replaced, because the caller may be
    /// about to stop the machines that it no longer asked for.
    async fn await_size(&self, client: &Client, global: &Global, mut status: RingStatus) -> Result<RingStatus> {
        let targets = |status: &RingStatus| Vec::from_iter(self.zones(status).map(|zone| zone.target.clone()));
        let epoch = |status: &RingStatus| status.epoch.map(|epoch| (epoch.generation, epoch.index));
        let awaited = targets(&status);
        if awaited.is_empty() {
            return Err(Error::Usage("the ring has no target to wait for; set one with --per-zone"));
        }

        let mut noted = String::new();
        let mut next_line = Instant::now();
        loop {
            let is_met = status.target.as_ref().is_some_and(|target| target.is_met);
            if targets(&status) != awaited {
                return Err(Error::TargetChanged);
            } else if is_met || (self.wait_removable && !self.zones(&status).any(|zone| zone.has_surplus)) {
                return Ok(status);
            }

            let line = report::progress(&status);
            if !global.json && line != noted && Instant::now() >= next_line {
                output::note(&line);
                (noted, next_line) = (line, Instant::now() + LINE_INTERVAL);
            }

            sleep(POLL_INTERVAL).await;
            // A node that lags may not know the target yet.
            let polled = follow::poll(global, || client.ring_status()).await?;
            if epoch(&polled) >= epoch(&status) {
                status = polled;
            }
        }
    }
}

fn show(global: &Global, status: &RingStatus) -> Result<()> {
    if global.json {
        return output::line(&report::target_json(status).to_string());
    }
    let Some(target) = &status.target else { return output::line("the ring has no target") };

    let columns = [
        ("zone", Align::Left),
        ("nodes", Align::Right),
        ("spares", Align::Right),
        ("machines wanted", Align::Right),
        ("removable nodes", Align::Left),
    ];
    output::line(&output::table(&columns, target.zones.iter().map(cells).collect()))?;

    let lines = conditions(target).into_iter().chain(report::in_progress(status));
    let lines = lines.chain(target.is_met.then(|| "the ring has the size of its target".to_owned()));
    output::line(&Vec::from_iter(lines).join("\n"))
}

fn cells(zone: &ZoneSize) -> Vec<String> {
    let target = zone.target.clone().unwrap_or_default();
    let removable = Vec::from_iter(zone.removable.iter().map(u32::to_string)).join(", ");
    vec![
        format!("{}/{}", zone.region, zone.zone),
        format!("{} of {}", zone.nodes, target.per_zone),
        format!("{} of {}", zone.spares, target.spares),
        zone.machines_wanted.to_string(),
        if removable.is_empty() { "-".to_owned() } else { removable },
    ]
}

/// The nodes and hosts that the targets name.
fn conditions(status: &RingTargetStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for target in status.zones.iter().filter_map(|zone| zone.target.as_ref()) {
        let remove = (!target.remove.is_empty()).then(|| format!("to remove: {}", output::nodes(&target.remove)));
        let hosts = (!target.hosts.is_empty()).then(|| format!("only on: {}", escaped(&target.hosts.join(", "))));
        for line in remove.into_iter().chain(hosts) {
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    lines
}
