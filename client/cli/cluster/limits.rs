//! `trefoil limits`: shows and changes the adaptive limit and the quotas.

use std::net::IpAddr;
use std::num::NonZeroU32;

use clap::{Args, Subcommand};
use jiff::SignedDuration;
use serde_json::{Value as Json, json};
use trefoil_driver::{AdaptiveLimit, Quota, QuotaSubject, TrafficLimits};
use trefoil_meta::metadata::LimitChange;
use trefoil_proto::convert::limits::limits_to_model;
use trefoil_proto::v1::LimitsChanged;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// Arguments of `trefoil limits`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without a command, shows the limits. Every node enforces them on its own, so all numbers are per
node. A change is in force on all live nodes when the command returns; see docs/overload.md.

A cluster has at most 1,000 quotas. The role or table of a quota must exist. Limits survive a
TRUNCATE, restarts and a forced recovery, and a restore with --with-settings brings them back.

Examples:
  trefoil limits set --table demo.flights --rate 50000 --concurrency 2000
  trefoil limits adaptive --target-delay 5ms
  trefoil limits
  trefoil limits remove --table demo.flights
  trefoil limits fixed")]
pub struct Limits {
    #[command(subcommand)]
    command: Option<LimitsCommand>,
}

#[derive(Debug, Subcommand)]
enum LimitsCommand {
    /// Create or replace the quota of a role, a client address or a table
    #[command(after_help = "\
A request must pass all quotas that match it. The whole quota is replaced: an omitted --rate or
--concurrency is unlimited. Dropping a role or table removes its quota.")]
    Set {
        #[command(flatten)]
        subject: SubjectArguments,
        #[command(flatten)]
        quota: QuotaArguments,
    },
    /// Remove a quota
    Remove(SubjectArguments),
    /// Under overload, limit each tenant's queue by its queueing delay
    #[command(after_help = "\
A tenant's requests wait in a queue of their own on each request thread. Under overload, its length
is limited so that they wait about the target delay. Omitted options return to their defaults.")]
    Adaptive {
        /// How long requests should wait, from 100us to 1s [default: 2ms]
        #[arg(long, value_name = "DURATION", value_parser = microseconds)]
        target_delay: Option<u32>,
        /// The lowest limit of a queue, in requests
        #[arg(long, value_name = "N", default_value_t = AdaptiveLimit::default().floor)]
        floor: u32,
        /// The highest limit of a queue, in requests; at most 1000000
        #[arg(long, value_name = "N", default_value_t = AdaptiveLimit::default().ceiling)]
        ceiling: u32,
    },
    /// Turn the adaptive limit off, leaving the setting limits.requests_in_flight and the quotas (the default)
    Fixed,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct SubjectArguments {
    /// The requests of this role
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Separately, the requests of every role without a quota of its own
    #[arg(long)]
    each_role: bool,
    /// The requests from this client address
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Separately, the requests from every address without a quota of its own
    #[arg(long)]
    each_address: bool,
    /// The requests for this table
    #[arg(long, value_name = "KEYSPACE.TABLE")]
    table: Option<TableName>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct QuotaArguments {
    /// Requests per second on each node, at most 10000000; a batch counts once per mutation
    #[arg(long, value_name = "N", value_parser = positive)]
    rate: Option<NonZeroU32>,
    /// Requests in flight on each node
    #[arg(long, value_name = "N", value_parser = positive)]
    concurrency: Option<NonZeroU32>,
}

fn positive(text: &str) -> Result<NonZeroU32, &'static str> {
    text.parse().map_err(|_| "expected a whole number from 1 to 4294967295; omit the option for no limit")
}

fn microseconds(text: &str) -> Result<u32, &'static str> {
    let parsed = text.parse::<SignedDuration>().ok().and_then(|duration| u32::try_from(duration.as_micros()).ok());
    parsed.ok_or("expected a duration from 100us to 1s, like 2ms")
}

impl From<SubjectArguments> for QuotaSubject {
    fn from(arguments: SubjectArguments) -> QuotaSubject {
        match arguments {
            SubjectArguments { role: Some(name), .. } => QuotaSubject::Role(name),
            SubjectArguments { address: Some(address), .. } => QuotaSubject::Address(address),
            SubjectArguments { table: Some(name), .. } => QuotaSubject::Table(name.keyspace, name.table),
            SubjectArguments { each_role: true, .. } => QuotaSubject::EachRole,
            SubjectArguments { .. } => QuotaSubject::EachAddress,
        }
    }
}

impl From<LimitsCommand> for LimitChange {
    fn from(command: LimitsCommand) -> LimitChange {
        match command {
            LimitsCommand::Set { subject, quota: QuotaArguments { rate, concurrency } } => {
                LimitChange::SetQuota(subject.into(), Quota { rate, concurrency })
            }
            LimitsCommand::Remove(subject) => LimitChange::RemoveQuota(subject.into()),
            LimitsCommand::Adaptive { target_delay, floor, ceiling } => {
                let target_us = target_delay.unwrap_or(AdaptiveLimit::default().target_us);
                LimitChange::SetAdaptive(Some(AdaptiveLimit { target_us, floor, ceiling }))
            }
            LimitsCommand::Fixed => LimitChange::SetAdaptive(None),
        }
    }
}

impl Limits {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let Some(change) = self.command.map(LimitChange::from) else {
            return show(global, &global.connect_for_status().await?.traffic_limits().await?);
        };
        change.check().map_err(|refusal| Error::Arguments(refusal.to_string()))?;

        let client = global.connect().await?;
        let changed = match &change {
            LimitChange::SetQuota(subject, quota) => client.set_quota(subject, *quota).await?,
            LimitChange::RemoveQuota(subject) => client.remove_quota(subject).await?,
            LimitChange::SetAdaptive(adaptive) => client.set_adaptive_limit(*adaptive).await?,
        };
        report(global, &change, changed)
    }
}

fn report(global: &Global, change: &LimitChange, changed: LimitsChanged) -> Result<()> {
    let LimitsChanged { applied, limits, nodes_behind } = changed;
    if global.json {
        let limits = limits_to_model(limits.unwrap_or_default()).map_err(|error| Error::Client(error.into()))?;
        let all = json!({ "applied": applied, "limits": as_json(&limits), "nodes_behind": nodes_behind });
        return output::line(&all.to_string());
    }

    output::line(&format!("{change}{}", if applied { "" } else { " (unchanged)" }))?;
    if !nodes_behind.is_empty() {
        let nodes = output::nodes(&nodes_behind);
        output::note(&format!(
            "warning: not confirmed by {nodes}; a node that runs but is cut off enforces the previous limits until it \
             reconnects"
        ));
    }
    Ok(())
}

fn show(global: &Global, limits: &TrafficLimits) -> Result<()> {
    if global.json {
        return output::line(&as_json(limits).to_string());
    }

    output::line(&LimitChange::SetAdaptive(limits.adaptive).to_string())?;
    if limits.quotas.is_empty() {
        return output::line("no quotas");
    }

    let cell = |limit: Option<NonZeroU32>| limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
    let row = |(subject, quota): (&QuotaSubject, &Quota)| {
        vec![subject.to_string(), cell(quota.rate), cell(quota.concurrency)]
    };
    let columns = [("quota per node", Align::Left), ("requests/s", Align::Right), ("concurrency", Align::Right)];
    output::line(&output::table(&columns, limits.quotas.iter().map(row).collect()))
}

fn as_json(limits: &TrafficLimits) -> Json {
    let adaptive = limits.adaptive.map(|AdaptiveLimit { target_us, floor, ceiling }| {
        json!({ "target_delay_us": target_us, "floor": floor, "ceiling": ceiling })
    });

    let quota = |(subject, quota): (&QuotaSubject, &Quota)| {
        let (kind, name) = match subject {
            QuotaSubject::Role(name) => ("role", Some(name.clone())),
            QuotaSubject::EachRole => ("each_role", None),
            QuotaSubject::Address(address) => ("address", Some(address.to_string())),
            QuotaSubject::EachAddress => ("each_address", None),
            QuotaSubject::Table(keyspace, table) => ("table", Some(format!("{keyspace}.{table}"))),
        };
        json!({ "subject": kind, "name": name, "rate": quota.rate, "concurrency": quota.concurrency })
    };
    json!({ "adaptive": adaptive, "quotas": limits.quotas.iter().map(quota).collect::<Vec<_>>() })
}
