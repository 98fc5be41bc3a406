//! Alarms: conditions of a running node that need an operator.
//!
//! They are computed on demand, and appear in `trefoil status`, as warnings of `/healthz` and in the metric
//! `trefoil_alarms`. `docs/operations.md` lists them.

use trefoil_proto::v1::Alarm;

use super::availability;
use crate::coordinate::{Shared, slowed_alarm};
use crate::features::clock::timekeeping;
use crate::features::repair::admin::conflicts;
use crate::features::ring::admin::progress;
use crate::features::security::admin::standing_token;
use crate::features::{backup, drill, repair, restore};
use crate::log_output::LOG;
use crate::net::connections;
use crate::replication::rollback_loss;

/// Returns the message of an alarm while its condition holds: the cause, and what to do.
type Check = fn(&Shared) -> Option<String>;

/// Every alarm by its name, which is stable.
const ALARMS: &[(&str, Check)] = &[
    ("connections_refused", |_| connections::alarm()),
    ("insecure", |shared| shared.peers.transport().insecure_alarm()),
    ("slowed", |_| slowed_alarm()),
    ("certificate_expiry", |shared| shared.peers.transport().tls()?.expiry_alarm()),
    ("certificate_reload", |shared| shared.peers.transport().tls()?.reload_alarm()),
    ("certificate_revoked", |shared| shared.peers.transport().tls()?.revoked_alarm()),
    ("join_token_expiry", standing_token::alarm),
    ("clock_behind", timekeeping::behind_alarm),
    ("clock_stepped", timekeeping::stepped_alarm),
    ("replica_quorum", |shared| {
        availability::missing_replicas(&shared.cluster.load(), shared.identity.node, &shared.peers.alive())
    }),
    ("metadata_quorum", |shared| availability::missing_voters(&shared.cluster.load(), &shared.peers.alive())),
    ("node_impaired", availability::impairment),
    ("log_stalled", |_| LOG.alarm()),
    ("metadata_behind", |shared| shared.peers.metadata_lag()),
    ("metadata_mismatch", |shared| shared.peers.agreement().mismatch()),
    ("metadata_recovery", |shared| shared.peers.agreement().recovery()),
    ("settings_mismatch", |shared| shared.peers.agreement().settings_mismatch()),
    ("catch_up_stuck", |shared| shared.replication.fetch_failures.lock().alarm()),
    ("compaction_behind", |shared| shared.replica.compaction_behind_alarm(&shared.cluster.load())),
    ("compaction_failing", |shared| shared.replica.compaction_failing_alarm(&shared.cluster.load())),
    ("index_failing", |shared| shared.replica.index_failing_alarm(&shared.cluster.load())),
    ("purge_stalled", |shared| shared.replication.purge_stalls.lock().alarm.clone()),
    ("storage_stalled", |shared| shared.replica.stalled_alarm()),
    ("replica_conflict", |shared| conflicts::alarm(&shared.cluster.load())),
    ("repair_overdue", repair::job::overdue_alarm),
    ("archive_refused", backup::job::alarms::archive_refused),
    ("archive_contested", |shared| shared.archive.as_ref()?.writer.contest()),
    ("archive_behind", backup::job::alarms::archive_behind),
    ("bucket_unavailable", |shared| shared.archive.as_ref()?.buckets.alarm()),
    ("backup_stalled", backup::job::alarms::backup_stalled),
    ("backups_lost", backup::job::alarms::backups_lost),
    ("backup_damaged", |shared| shared.archive.as_ref()?.damage.alarm.lock().clone()),
    ("backup_unlocked", |shared| shared.archive.as_ref()?.lock_alarm.lock().clone()),
    ("prune_overdue", |shared| shared.archive.as_ref()?.overdue.lock().prune.clone()),
    ("mirror_overdue", |shared| shared.archive.as_ref()?.overdue.lock().mirror.clone()),
    ("drill_different", drill::job::results::different_alarm),
    ("drill_overdue", drill::job::results::overdue_alarm),
    ("restore_unprotected", backup::job::alarms::restore_unprotected),
    ("restore_stalled", |shared| shared.replication.stalled_restore.lock().clone()),
    ("restore_load_stalled", |shared| shared.replication.stalled_load.lock().clone()),
    ("restore_catch_up", restore::job::catch_up_alarm),
    ("ring_stuck", progress::stuck_alarm),
    ("data_lost", |shared| rollback_loss::alarm(&shared.cluster.load(), shared.identity.node)),
    ("rebuild_stuck", |shared| shared.replication.stuck_rebuild(&shared.cluster.load())),
];

/// The alarms that are raised now.
pub(crate) fn active(shared: &Shared) -> Vec<Alarm> {
    let raised = |(name, check): &(&str, Check)| Some(Alarm { name: (*name).to_owned(), message: check(shared)? });
    ALARMS.iter().filter_map(raised).collect()
}
