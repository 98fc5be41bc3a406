//! `trefoil status`: the state of each node, and problems that need attention.

mod change_streams;
pub mod drills;
mod indexes;
mod links;
pub mod recovery_point;
mod regions;
mod replication;

use serde_json::{Value as Json, json};
use trefoil_proto::v1::{
    Alarm, ArchiveStanding, Epoch, Membership, NodeStatus, PeerView, QuarantinedFile, StatusResponse, SuspendedTable,
};

use super::members::{cluster_id, epoch_json, liveness, member_json};
use super::node::membership_name;
use super::repair::verifications;
use super::ring;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align, bytes, count};

/// Arguments of `trefoil status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Asks every node, and shows the cluster as the best-connected one sees it. A node is `up`, on
`probation` (up, but failing), `cut off` (it answers, but its heartbeats are missing), `down`, or `no
answer` (up, but it sent no report). Problems are listed below the table.

The replication lag from one region to another is the age of the oldest write coordinated in the
first that a quorum in the second has not reported. Under load, up to about 6 s is normal.

With --replication or --vnodes, `missing` counts the mutations that the node lacks, `lagging` the
vnodes that lack any, and `unreadable` the vnodes that serve no reads until they catch up.
`reconciled` is the time up to which all replicas hold every write, and `purgeable` the time up to
which tombstones may be purged.

With --coordinator, only that node is asked. At most 50 indexes are shown for each node.

Examples:
  trefoil status
  trefoil status --links
  trefoil status --replication
  trefoil status --vnodes demo
  trefoil status --connect-wait 30 --json")]
pub struct Status {
    /// Show the replication state of each keyspace on each node
    #[arg(long)]
    replication: bool,
    /// Show the replication state of each vnode of this keyspace, worst first
    #[arg(long, value_name = "KEYSPACE", conflicts_with = "replication")]
    vnodes: Option<String>,
    /// Show who hears whom, with round trips and reconnects
    #[arg(long)]
    links: bool,
}

impl Status {
    /// Shows the nodes and what they are doing, or the replication state of their data.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect_for_status().await?;
        let status = client.status_from_all(self.vnodes.as_deref().unwrap_or_default()).await?;
        if global.json {
            let mut json = as_json(&status, client.local_region());
            json["drills"] = drills::as_json(&drills::fetch(&client, &status.nodes).await);
            return output::line(&json.to_string());
        }

        let is_overview = self.vnodes.is_none() && !self.replication;
        match self.vnodes {
            Some(keyspace) => replication::show_vnodes(&status.nodes, &keyspace)?,
            None if self.replication => replication::show(&status.nodes)?,
            None => show(&status, client.local_region()).and_then(|()| verifications::show(&status.verifications))?,
        }
        if let Some(nights) = status.audit_cycle_nights.filter(|_| is_overview) {
            output::line(&verifications::cycle_line(nights))?;
        }
        if is_overview {
            drills::show(&drills::fetch(&client, &status.nodes).await, drills::SHOWN_MAX)?;
        }

        if self.links || (is_overview && links::is_notable(&status.nodes)) {
            output::line(&format!("\n{}\n", links::table(&status.nodes)))?;
        }

        let lines = status.nodes.iter().flat_map(troubles).chain(overdue(&status.nodes));
        let lines = lines.chain(recovery_point::missed(&status.nodes)).chain(restoring(&status.nodes));
        let lines = lines.chain(suspended_tables(&status).iter().map(suspended_line));
        lines.chain(unfinished(&status)).try_for_each(|line| output::line(&line))
    }
}

/// A reminder while a node supports a higher level than the cluster's.
fn unfinished(status: &StatusResponse) -> Option<String> {
    let level = status.level;
    let mut reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let is_unfinished = reports.any(|report| report.level_max > level);
    is_unfinished.then(|| format!("an upgrade from cluster level {level} is unfinished; see `trefoil upgrade status`"))
}

fn show(status: &StatusResponse, local_region: Option<&str>) -> Result<()> {
    output::line(&format!(
        "cluster {} ({}), epoch {}, metadata leader: {}, level {}, reported by node {}\n",
        status.cluster_name,
        cluster_id(&status.cluster_id),
        epoch(status.epoch.as_ref()),
        if status.metadata_leader == 0 { "none".to_owned() } else { format!("node {}", status.metadata_leader) },
        status.level,
        status.answered_by,
    ))?;

    let columns = [
        ("node", Align::Right),
        ("zone", Align::Left),
        ("address", Align::Left),
        ("state", Align::Left),
        ("version", Align::Left),
        ("uptime", Align::Right),
        ("epoch", Align::Right),
        ("vnodes", Align::Right),
        ("commit log", Align::Right),
        ("memtables", Align::Right),
        ("sstables", Align::Right),
        ("size", Align::Right),
        ("snapshots", Align::Right),
        ("hints", Align::Right),
        ("in flight", Align::Right),
        ("commit", Align::Left),
        ("level", Align::Right),
    ];
    output::line(&output::table(
        &columns,
        status.nodes.iter().map(|node| cells(node, is_switched_off(status, node))).collect(),
    ))?;

    regions::status_lines(status, local_region)
        .iter()
        .chain(&ring_lines(status))
        .chain(&indexes::lines(status))
        .chain(&change_streams::lines(status))
        .try_for_each(|line| output::line(line))
}

fn cells(status: &NodeStatus, is_switched_off: bool) -> Vec<String> {
    let node = status.node.clone().unwrap_or_default();
    let state = match (node.alive, &status.report) {
        _ if is_switched_off => "parked",
        (true, None) if !node.on_probation => "no answer",
        (false, Some(_)) => "cut off",
        _ => liveness(&node),
    };

    let mut cells = vec![
        node.id.to_string(),
        format!("{}/{}", node.region, node.zone),
        node.client_address.clone(),
        state.to_owned(),
    ];
    let vnodes = status.vnodes.to_string();

    let Some(report) = &status.report else {
        cells.extend(["-".to_owned(), "-".to_owned(), "-".to_owned(), vnodes]);
        cells.extend(std::iter::repeat_n("-".to_owned(), 9));
        return cells;
    };

    cells.extend([
        report.version.clone(),
        indicatif::HumanDuration(std::time::Duration::from_secs(report.uptime_s)).to_string(),
        epoch(report.epoch.as_ref()),
        vnodes,
        bytes(report.log_bytes),
        bytes(report.memtable_bytes),
        report.sstables.to_string(),
        bytes(report.sstable_bytes),
        bytes(report.snapshot_only_bytes),
        bytes(report.hint_bytes),
        report.requests_in_flight.to_string(),
        if report.commit.is_empty() { "-".to_owned() } else { report.commit.clone() },
        report.level_max.to_string(),
    ]);
    cells
}

/// Whether a node has answered the client, but the node whose view is shown does not hear it.
pub fn is_cut_off(status: &NodeStatus) -> bool {
    status.report.is_some() && status.node.as_ref().is_some_and(|node| !node.alive)
}

/// A node's problems, one per line.
pub fn troubles(status: &NodeStatus) -> Vec<String> {
    let id = status.node.as_ref().map_or(0, |node| node.id);
    let Some(report) = &status.report else { return Vec::new() };

    let alarm = |alarm: &Alarm| format!("node {id}: ALARM {}: {}", alarm.name, alarm.message);
    let mut lines: Vec<String> = report.alarms.iter().map(alarm).collect();
    if is_cut_off(status) {
        lines.insert(0, format!("node {id}: is running, but other nodes cannot reach it; check the network"));
    }

    if !report.log_failure.is_empty() {
        lines.push(format!("node {id}: the commit log has failed and accepts no writes: {}", report.log_failure));
    }
    if !report.storage_failure.is_empty() {
        lines.push(format!("node {id}: {}", report.storage_failure));
    }
    if report.hints_paused {
        lines.push(format!("node {id}: hint delivery is paused; run `trefoil hints resume`"));
    }
    if report.hints_refused > 0 {
        let refused = count(report.hints_refused, "hint");
        lines.push(format!("node {id}: could not store {refused}; see `trefoil hints`"));
    }
    if let Some(off_us) = report.clock_off_us {
        let ms = off_us.abs() / 1_000;
        let direction = if off_us > 0 { "ahead of" } else { "behind" };
        lines.push(format!("node {id}: clock is {ms} ms {direction} the other nodes; refusing to coordinate writes"));
    }

    lines.extend(report.peers.iter().filter(|peer| peer.state != "alive").map(|peer| {
        let PeerView { node, state, reason, for_ms, .. } = peer;
        format!("node {id}: node {node} has been {state} for {}: {reason}", duration(*for_ms))
    }));
    let suspects = report.peers.iter().filter(|peer| !peer.probation.is_empty());
    lines.extend(suspects.map(|peer| format!("node {id}: node {} is on probation: {}", peer.node, peer.probation)));

    lines.extend(report.archive.iter().flat_map(|archive| archive_troubles(id, archive)));
    lines.extend(replication::troubles(id, report));
    lines.extend(report.quarantined.iter().map(|file| {
        let runs = file.vnodes.iter().map(|run| match run.last - run.first {
            0 => run.first.to_string(),
            _ => format!("{}-{}", run.first, run.last),
        });
        let vnodes = runs.collect::<Vec<_>>().join(", ");
        let QuarantinedFile { path, keyspace, table, reason, .. } = file;
        format!("node {id}: {path} of {keyspace}.{table} is quarantined; unreadable vnodes {vnodes}: {reason}")
    }));
    lines
}

/// The tables whose purging is suspended, according to the node that answered.
fn suspended_tables(status: &StatusResponse) -> &[SuspendedTable] {
    let own = status.nodes.iter().find(|own| own.node.as_ref().is_some_and(|node| node.id == status.answered_by));
    own.and_then(|own| own.report.as_ref()).map_or(&[], |report| &report.purge_suspended)
}

fn suspended_line(SuspendedTable { keyspace, table, until_us, vnodes_merged, vnodes }: &SuspendedTable) -> String {
    format!(
        "table {keyspace}.{table}: tombstone purging is suspended for backdated writes until {}, and then until all \
         replicas are merged ({vnodes_merged} of {vnodes} vnodes done)",
        trefoil_model::Stamp(*until_us)
    )
}

fn suspended_json(SuspendedTable { keyspace, table, until_us, vnodes_merged, vnodes }: &SuspendedTable) -> Json {
    json!({ "keyspace": keyspace, "table": table, "until_us": until_us, "vnodes_merged": vnodes_merged, "vnodes": vnodes })
}

/// Warns if no node knows of a recent enough full backup.
pub fn overdue(nodes: &[NodeStatus]) -> Option<String> {
    let reports = || nodes.iter().filter_map(|node| node.report.as_ref());
    let archives = || reports().filter_map(|report| report.archive.as_ref());
    let most = archives().filter_map(|archive| archive.newest_age_max_ms).max()?;
    let newest = archives().filter_map(|archive| archive.newest_age_ms).min();

    // Without any backup, one has been due since the first node started.
    let age = newest.or_else(|| reports().map(|report| report.uptime_s * 1_000).max())?;
    let problem = match newest {
        Some(_) => format!("the newest full backup is {} old", duration(age)),
        None => format!("no full backup has completed in {}", duration(age)),
    };
    (age > most).then(|| format!("{problem}; the limit is {}; see `trefoil backup status`", duration(most)))
}

/// A line about the tables that restores keep closed.
fn restoring(nodes: &[NodeStatus]) -> Option<String> {
    let tables = nodes.iter().filter_map(|node| Some(node.report.as_ref()?.tables_restoring)).max()?;
    (tables > 0).then(|| format!("{} closed until restored; see `trefoil restore status`", count(tables, "table")))
}

/// Problems with a node's commit log archive.
fn archive_troubles(id: u32, archive: &ArchiveStanding) -> Vec<String> {
    let mut lines = Vec::new();
    let rpo = archive.log_lag_ms.or(archive.rpo_ms);
    let most = archive.rpo_max_ms;

    if let Some(rpo) = rpo.filter(|rpo| *rpo > most) {
        let rpo = duration(rpo);
        let most = duration(most);
        lines.push(format!("node {id}: commit log archiving is {rpo} behind; the limit is {most}"));
    }
    if archive.gaps > 0 && !archive.gaps_covered {
        let gaps = count(archive.gaps, "new gap");
        lines.push(format!(
            "node {id}: the archived commit log has {gaps}, which restores cannot cross; a full backup follows"
        ));
    }

    lines.extend(archive.troubles.iter().map(|trouble| format!("node {id}: backup upload pending: {trouble}")));
    lines
}

fn archive_json(archive: &ArchiveStanding) -> Json {
    json!({
        "rpo_ms": archive.rpo_ms,
        "rpo_max_ms": archive.rpo_max_ms,
        "log_lag_ms": archive.log_lag_ms,
        "keyspaces": recovery_point::json(archive),
        "newest_backup_age_ms": archive.newest_age_ms,
        "newest_backup_age_max_ms": archive.newest_age_max_ms,
        "files_waiting": archive.files_waiting,
        "gaps": archive.gaps,
        "gaps_covered": archive.gaps_covered,
        "troubles": archive.troubles,
    })
}

fn duration(ms: u64) -> String {
    if ms < 10_000 { format!("{ms} ms") } else { format!("{} s", ms / 1_000) }
}

fn peer_json(peer: &PeerView) -> Json {
    json!({
        "node": peer.node,
        "state": peer.state,
        "reason": (!peer.reason.is_empty()).then_some(&peer.reason),
        "for_ms": peer.for_ms,
        "phi": peer.phi,
        "round_trip_us": peer.round_trip_us,
        "clock_ahead_us": peer.clock_ahead_us,
        "reconnects": peer.reconnects,
        "probation": (!peer.probation.is_empty()).then_some(&peer.probation),
    })
}

fn alarm_json(alarm: &Alarm) -> Json {
    json!({ "name": alarm.name, "message": alarm.message })
}

fn quarantined_json(file: &QuarantinedFile) -> Json {
    json!({
        "path": file.path,
        "keyspace": file.keyspace,
        "table": file.table,
        "vnodes": file.vnodes.iter().map(|run| [run.first, run.last]).collect::<Vec<_>>(),
        "reason": file.reason,
    })
}

/// The output of `--json`, without the drills.
pub fn as_json(status: &StatusResponse, local_region: Option<&str>) -> Json {
    json!({
        "cluster_id": cluster_id(&status.cluster_id),
        "cluster_name": status.cluster_name,
        "answered_by": status.answered_by,
        "epoch": epoch_json(status.epoch.as_ref()),
        "metadata_leader": (status.metadata_leader != 0).then_some(status.metadata_leader),
        "voters": status.voters,
        "local_region": local_region,
        "region_lag": status.region_lag.iter().map(regions::lag_json).collect::<Vec<_>>(),
        "level": status.level,
        "purge_suspended": suspended_tables(status).iter().map(suspended_json).collect::<Vec<_>>(),
        "ring": status.ring.as_ref().map(ring::report::status_json),
        "tables": verifications::as_json(&status.verifications),
        "audit_cycle_nights": status.audit_cycle_nights,
        "change_streams": change_streams::as_json(status),
        "nodes": status.nodes.iter().map(|node| node_json(node, status)).collect::<Vec<_>>(),
    })
}

fn node_json(status: &NodeStatus, cluster: &StatusResponse) -> Json {
    let node = status.node.clone().unwrap_or_default();
    let report = status.report.as_ref().map(|report| {
        json!({
            "version": report.version,
            "commit": (!report.commit.is_empty()).then_some(&report.commit),
            "level_max": report.level_max,
            "epoch": epoch_json(report.epoch.as_ref()),
            "uptime_s": report.uptime_s,
            "voter": report.voter,
            "log_bytes": report.log_bytes,
            "memtable_bytes": report.memtable_bytes,
            "memtables_frozen": report.memtables_frozen,
            "sstables": report.sstables,
            "sstable_bytes": report.sstable_bytes,
            "cache_bytes": report.cache_bytes,
            "requests_in_flight": report.requests_in_flight,
            "snapshots": report.snapshots,
            "snapshot_only_bytes": report.snapshot_only_bytes,
            "tables_leaving": report.tables_leaving,
            "tables_restoring": report.tables_restoring,
            "quarantined": report.quarantined.iter().map(quarantined_json).collect::<Vec<_>>(),
            "alarms": report.alarms.iter().map(alarm_json).collect::<Vec<_>>(),
            "hint_bytes": report.hint_bytes,
            "hint_oldest_s": report.hint_oldest_s,
            "hints_refused": report.hints_refused,
            "hints_paused": report.hints_paused,
            "peers": report.peers.iter().map(peer_json).collect::<Vec<_>>(),
            "clock_off_us": report.clock_off_us,
            "certificate_expires_s": report.certificate_expires_s,
            "replication": replication::as_json(report),
            "catching_up": replication::catching_up_json(report),
            "archive": report.archive.as_ref().map(archive_json),
            "log_failure": (!report.log_failure.is_empty()).then_some(&report.log_failure),
            "storage_failure": (!report.storage_failure.is_empty()).then_some(&report.storage_failure),
        })
    });

    let mut json = member_json(&node, membership_name(membership(cluster, node.id)));
    json["vnodes"] = json!(status.vnodes);
    json["report"] = json!(report);
    if let Some(report) = &status.report {
        indexes::add_json(&mut json["report"], report);
    }
    json
}

/// A node's membership in the ring.
fn membership(status: &StatusResponse, node: u32) -> Membership {
    status.membership.get(&node).map_or(Membership::Serving, |number| Membership::try_from(*number).unwrap_or_default())
}

/// Spares, and the ring changes in progress.
fn ring_lines(status: &StatusResponse) -> Vec<String> {
    let Some(ring) = &status.ring else { return Vec::new() };
    [ring::report::spare_lines(ring), ring::report::in_progress(ring)].concat()
}

/// Whether a node is a parked spare that is switched off, which is no failure.
pub fn is_switched_off(cluster: &StatusResponse, status: &NodeStatus) -> bool {
    let is_parked = |id: u32| cluster.ring.as_ref().is_some_and(|ring| ring.parked.contains(&id));
    status.report.is_none() && status.node.as_ref().is_some_and(|node| is_parked(node.id))
}

fn epoch(epoch: Option<&Epoch>) -> String {
    epoch.map_or_else(|| "-".to_owned(), |epoch| format!("{}.{}", epoch.generation, epoch.index))
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{Node, NodeReport};

    use super::*;

    #[test]
    fn a_node_has_one_state() {
        let state = |alive, report| {
            let node = Node { alive, ..Node::default() };
            cells(&NodeStatus { node: Some(node), report, vnodes: 4 }, false)[3..5].join("|")
        };
        let report = NodeReport { version: "1.0".to_owned(), ..NodeReport::default() };
        assert_eq!(
            [state(true, Some(report.clone())), state(false, Some(report)), state(true, None), state(false, None)],
            ["up|1.0", "cut off|1.0", "no answer|-", "down|-"]
        );
    }

    /// Backups had failed for weeks, the log went on being archived, and nobody was told.
    #[test]
    fn backups_that_do_not_become_complete_are_told_of_once() {
        let node = |newest_age_ms, newest_age_max_ms, uptime_s| {
            let archive = ArchiveStanding { newest_age_ms, newest_age_max_ms, ..ArchiveStanding::default() };
            let report = NodeReport { uptime_s, archive: Some(archive), ..NodeReport::default() };
            NodeStatus { report: Some(report), ..NodeStatus::default() }
        };
        let reported = |nodes: &[NodeStatus]| overdue(nodes).unwrap_or_default();
        assert_eq!(overdue(&[node(Some(900), None, 9_000), NodeStatus::default()]), None, "only when asked for");
        assert_eq!(overdue(&[node(Some(50_000), Some(20_000), 60), node(Some(9_000), Some(20_000), 60)]), None);
        assert!(
            reported(&[node(Some(50_000), Some(20_000), 1), node(None, Some(20_000), 90)])
                .contains("full backup is 50 s old")
        );
        assert!(
            reported(&[node(None, Some(20_000), 1), node(None, Some(20_000), 90)])
                .contains("no full backup has completed in 90 s")
        );
        assert_eq!(overdue(&[node(None, Some(20_000), 19)]), None);
    }
}
