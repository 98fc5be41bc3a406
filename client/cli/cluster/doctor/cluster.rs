//! Checks of a running cluster, from the reports of its nodes.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use tonic::Code;
use trefoil_driver::Client;
use trefoil_proto::v1::{KeyspaceReplication, NodeReport, NodeStatus, SettingsReport, StatusResponse, Topology};

use super::finding::{self, Finding, Severity, Verdict};
use crate::cluster::status::{self, recovery_point};
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::count;

const SUBJECT: &str = "cluster";
/// A larger difference between two clocks is a warning.
const CLOCK_WARN_MS: i64 = 100;

/// Runs all checks. A cluster that cannot be reached is one failed check.
pub(super) async fn check(global: &Global) -> Vec<Finding> {
    let failed = |error: super::Error| vec![Finding::new("connection", SUBJECT, (Severity::Failed, error.to_string()))];
    ask(global).await.unwrap_or_else(failed)
}

async fn ask(global: &Global) -> Result<Vec<Finding>> {
    let client = global.connect_for_status().await?;
    let asked_us = now_us();
    let mut status = client.status_from_all("").await?;
    status.nodes = status.nodes.iter().filter(|node| !status::is_switched_off(&status, node)).cloned().collect();
    let mut findings = judge(&status, asked_us, now_us());

    let verdict = match client.ring().await {
        Ok(topology) => replicas(&topology),
        Err(error) => (Severity::Skipped, format!("cannot list the keyspaces: {error}")),
    };
    findings.push(Finding::new("replicas", SUBJECT, verdict));

    let mut with_data = status.nodes;
    with_data.retain(|node| node.node.as_ref().is_none_or(|node| node.id != status.witness));
    findings.push(Finding::new("bucket", SUBJECT, bucket(&client, &with_data).await));
    findings.extend(unknown_locks(&with_data).map(|verdict| Finding::new("bucket", SUBJECT, verdict)));

    let compared = match client.node_settings(&[]).await {
        Ok(report) => settings(&report),
        Err(error) => vec![(Severity::Skipped, format!("cannot compare the settings: {error}"))],
    };
    findings.extend(compared.into_iter().map(|verdict| Finding::new("settings", SUBJECT, verdict)));
    Ok(findings)
}

/// A warning that names the keyspaces with one replica.
fn replicas(topology: &Topology) -> Verdict {
    let is_single = |keyspace: &&KeyspaceReplication| match keyspace.replication.is_empty() {
        true => topology.zones.len() == 1,
        false => keyspace.replication.values().sum::<u32>() == 1,
    };
    let names: Vec<&str> = topology.keyspaces.iter().filter(is_single).map(|keyspace| keyspace.name.as_str()).collect();
    if names.is_empty() {
        return (Severity::Ok, "no keyspace has only one replica".to_owned());
    }

    let remedy = match topology.zones.len() {
        1 => "join nodes in other zones, and add them with `trefoil ring apply --add` (docs/topology.md)",
        _ => "raise the replication with ALTER KEYSPACE",
    };
    (
        Severity::Warning,
        format!("keyspaces with one replica: {}; losing a node loses data, so {remedy}", names.join(", ")),
    )
}

/// One failure for each setting on which the nodes must agree and do not.
pub(super) fn settings(report: &SettingsReport) -> Vec<Verdict> {
    let conflicts = report.settings.iter().map(|setting| &setting.conflict).filter(|conflict| !conflict.is_empty());
    let failed = |conflict: &String| (Severity::Failed, format!("{conflict}; use one value, and restart those nodes"));
    let failures: Vec<Verdict> = conflicts.map(failed).collect();
    if !failures.is_empty() {
        return failures;
    }

    let nodes = count(report.nodes.len(), "node");
    let differing = report.settings.iter().filter(|setting| setting.differs).count();
    vec![match (report.missing.first_key_value(), differing) {
        (Some((node, reason)), _) => (Severity::Skipped, format!("no conflict among {nodes}; node {node}: {reason}")),
        (None, 0) => (Severity::Ok, format!("equal on {nodes}")),
        (None, _) => {
            (Severity::Ok, format!("no conflict; `trefoil settings --diff` shows the {differing} that differ"))
        }
    }]
}

pub(super) fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64)
}

fn reports(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter_map(|node| node.report.as_ref())
}

/// The findings in a status that was requested at `asked_us` and arrived at `answered_us`, by this host's clock.
pub(super) fn judge(status: &StatusResponse, asked_us: i64, answered_us: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in &status.nodes {
        let subject = format!("node {}", node.node.as_ref().map_or(0, |node| node.id));
        let mut add = |check, verdict| findings.push(Finding::new(check, &subject, verdict));
        let Some(report) = &node.report else {
            add("state", (Severity::Failed, "does not respond; see docs/recovery.md".to_owned()));
            continue;
        };

        let is_broken =
            status::is_cut_off(node) || !report.log_failure.is_empty() || !report.storage_failure.is_empty();
        for line in status::troubles(node) {
            let message = line.strip_prefix(&format!("{subject}: ")).unwrap_or(&line).to_owned();
            add("state", (if is_broken { Severity::Failed } else { Severity::Warning }, message));
        }

        let unreported = || (Severity::Skipped, "not reported by this node".to_owned());
        add("clock", clock(report, asked_us, answered_us));
        add("descriptors", report.open_files_max.map_or_else(unreported, finding::descriptors));
        let space = report.disk_free_bytes.zip(report.disk_total_bytes);
        add("disk", space.map_or_else(unreported, |(free, total)| finding::disk_space(free, total)));
        let expiry = |until_s| finding::expiry("the certificate", until_s, answered_us / 1_000_000);
        let without_tls = || (Severity::Skipped, "does not use TLS".to_owned());
        add("certificate", report.certificate_expires_s.map_or_else(without_tls, expiry));
    }

    findings.push(Finding::new("metadata", SUBJECT, leader(status)));
    findings.push(Finding::new("versions", SUBJECT, versions(status)));
    findings.extend(target(status).map(|verdict| Finding::new("target", SUBJECT, verdict)));
    findings
}

/// `None` if the ring has no target.
fn target(status: &StatusResponse) -> Option<Verdict> {
    let target = status.ring.as_ref()?.target.as_ref()?;
    let severity = if target.is_blocked { Severity::Warning } else { Severity::Ok };
    Some(match target.is_met {
        true => (severity, "the ring has its size".to_owned()),
        false => (severity, format!("not met yet: {}", target.waiting.join("; "))),
    })
}

fn clock(report: &NodeReport, asked_us: i64, answered_us: i64) -> Verdict {
    if let Some(off_us) = report.clock_off_us {
        let off_ms = (off_us / 1_000).abs();
        return (Severity::Failed, format!("differs from the other nodes by {off_ms} ms; see docs/recovery.md"));
    }

    let offsets = report.peers.iter().filter_map(|peer| peer.clock_ahead_us);
    let peers_ms = offsets.map(|ahead_us| (ahead_us / 1_000).abs()).max().unwrap_or(0);
    // The node read its clock at some time during the call.
    let own_us = report.clock_us.saturating_sub(answered_us).max(asked_us.saturating_sub(report.clock_us));
    match (peers_ms, own_us / 1_000) {
        (ms, _) if ms > CLOCK_WARN_MS => (Severity::Warning, format!("differs from a peer by {ms} ms; check NTP")),
        (_, ms) if ms > CLOCK_WARN_MS => (Severity::Warning, format!("differs from this host by {ms} ms; check NTP")),
        _ => (Severity::Ok, format!("within {CLOCK_WARN_MS} ms of its peers and of this host")),
    }
}

fn leader(status: &StatusResponse) -> Verdict {
    match status.metadata_leader {
        0 => (Severity::Failed, "there is no leader, so schema changes fail; see `trefoil status`".to_owned()),
        node => (Severity::Ok, format!("node {node} is the leader")),
    }
}

fn versions(status: &StatusResponse) -> Verdict {
    let build = |report: &NodeReport| (report.version.clone(), report.level_max);
    let builds: BTreeSet<(String, u32)> = reports(&status.nodes).map(build).collect();
    let level = status.level;
    let names: Vec<String> = builds.iter().map(|(version, level)| format!("{version} (level {level})")).collect();

    match (builds.first(), names.join(", ")) {
        (_, names) if builds.len() > 1 => (Severity::Warning, format!("nodes run {names}; see docs/upgrading.md")),
        (Some((_, supported)), names) if *supported > level => (
            Severity::Warning,
            format!("nodes run {names}, but the cluster is at level {level}; run `trefoil upgrade finish`"),
        ),
        (_, names) => (Severity::Ok, format!("nodes run {names}; this command is {}", env!("CARGO_PKG_VERSION"))),
    }
}

/// Whether every node can write to the bucket, and one can list it.
async fn bucket(client: &Client, nodes: &[NodeStatus]) -> Verdict {
    if let Some(verdict) = archives(nodes) {
        return verdict;
    }
    match client.backups_complete().await {
        Ok(backups) => match status::overdue(nodes).or_else(|| recovery_point::missed(nodes).pop()) {
            Some(overdue) => (Severity::Warning, overdue),
            None => (Severity::Ok, format!("reachable, with {}", count(backups.len(), "complete backup"))),
        },
        Err(error) if error.code() == Code::PermissionDenied => (Severity::Skipped, error.to_string()),
        Err(error) => (Severity::Failed, format!("cannot list the backups: {error}")),
    }
}

/// A warning if a node may not read the bucket's locks.
fn unknown_locks(nodes: &[NodeStatus]) -> Option<Verdict> {
    let mut archives = reports(nodes).filter_map(|report| report.archive.as_ref());
    let denial = &archives.find(|archive| !archive.locks_unknown.is_empty())?.locks_unknown;
    let text = "the nodes may not read the bucket's locks; if it has Object Lock, they do not extend them";
    Some((Severity::Warning, format!("{text}: {denial}")))
}

/// The problem with the nodes' uploads, if there is one.
pub(super) fn archives(nodes: &[NodeStatus]) -> Option<Verdict> {
    let archives: Vec<_> = reports(nodes).filter_map(|report| report.archive.as_ref()).collect();
    if archives.is_empty() {
        return Some((Severity::Warning, "backups are not configured; see docs/backup.md".to_owned()));
    }
    if archives.len() < reports(nodes).count() {
        return Some((Severity::Failed, "only some nodes have a [backup] section; add it to all".to_owned()));
    }
    let trouble = archives.iter().find_map(|archive| archive.troubles.first())?;
    Some((Severity::Failed, format!("uploads fail: {trouble}")))
}
