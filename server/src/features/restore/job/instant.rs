//! The extra steps of an instant restore: holding its backup against pruning, opening the tables early, switching to a
//! mirror, and monitoring each node's load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use trefoil_backup::objects::empty::EMPTY_BACKUP;
use trefoil_convert::removal::removed_from_proto;
use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, NodeId, Stamp, TableId};
use trefoil_proto::v1;
use trefoil_s3::Class;
use trefoil_s3::repository::{BadFile, Connect};
use uuid::Uuid;

use super::RestoreContext;
use super::hold::hold;
use super::plan::{failed, id, invalid, location, other_places};
use crate::archive::errors::refuse_unless_transient;
use crate::clock;
use crate::runtime::erased::spawn_blocking;

/// The timeout of a proposal to the metadata log.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a damaged object is tried again.
const RETRY_DAMAGED: Duration = Duration::from_secs(30);

/// Decodes a plan from the metadata log. Returns the default record if it cannot be decoded.
pub(crate) fn record_in(plan: &Bytes) -> v1::RestoreRecord {
    v1::RestoreRecord::decode(plan.clone()).unwrap_or_default()
}

/// Whether a restore whose tables are still closed is an instant one.
pub(super) fn is_planned(state: &ClusterState, restore: Uuid) -> bool {
    state.loads().closed().get(&restore).is_some_and(|known| record_in(&known.plan).instant)
}

/// Opens the tables. The attached nodes must be a quorum of every vnode.
pub(super) async fn open(context: &RestoreContext, restore: Uuid) {
    match context.cluster.log.propose(Entry::RestoreOpened(restore), PROPOSE_TIMEOUT).await {
        Ok(_) => tracing::info!(%restore, "the tables of an instant restore are open; the nodes go on loading them"),
        Err(error) => tracing::warn!(%restore, %error, "cannot open the tables of an instant restore; retrying"),
    }
}

/// Protects the backup of an instant restore from pruning, or fails. Does nothing if the plan requires no hold.
pub(crate) async fn require_hold(context: &RestoreContext, restore: Uuid, plan: &Bytes) -> Result<(), v1::Error> {
    let record = record_in(plan);
    let Some(order) = record.order.filter(|_| record.instant && !record.no_hold) else { return Ok(()) };
    let refused = |reason: String| {
        precondition(format!(
            "cannot protect the backup from pruning: {reason}; or pass --no-hold, and do not prune the bucket until \
             the tables are loaded"
        ))
    };

    let repository = hold(context, restore, &order).await.map_err(|error| refuse_unless_transient(error, refused))?;
    // A prune removes a backup from the index a day before it deletes any of its objects, and every later prune sees
    // the hold.
    let backup = id("backup", &order.backup)?;
    let index = repository.index().await.map_err(failed)?;
    if backup != EMPTY_BACKUP && !index.entries.iter().any(|entry| entry.backup == backup) {
        return Err(refused(format!("backup {backup} is marked for deletion; choose another")));
    }
    Ok(())
}

/// Fails unless the plan's bucket has its log chunks, and the SSTables of its tables. Returns the other buckets
/// that it has read.
pub(crate) async fn check_source(
    record: v1::RestoreRecord,
    connect: Connect,
) -> Result<Vec<v1::BackupPlace>, v1::Error> {
    let order = record.order.unwrap_or_default();
    let removed = record.removed.as_ref().map(removed_from_proto).transpose().map_err(|reason| invalid(&reason))?;
    let opened = connect.repository(location(&order.place.unwrap_or_default()), id("cluster", &order.cluster)?).await;
    let repository = opened.map_err(failed)?.summarizing().before(removed);

    let ends: BTreeMap<NodeId, u64> = record.logs.iter().map(|log| (NodeId(log.node), log.last_piece)).collect_map();
    let incomplete = |reason: String| {
        precondition(format!("that bucket cannot take over: {reason}; complete it with `trefoil backup mirror`"))
    };
    let moment = repository.moment_again(Stamp(order.through_us), id("backup", &order.backup)?, &ends).await;
    let moment = moment.map_err(|error| match error.class {
        Class::Retry | Class::Denied => failed(error),
        _ if error.is_archived() => failed(error),
        _ => incomplete(error.to_string()),
    })?;

    // With other chunks, the nodes could choose other copies than those that they have begun to load.
    if moment.logs() != ends {
        return Err(incomplete("it lacks log chunks of the restore".to_owned()));
    }

    let tables = order.tables.iter().map(|table| id("table", &table.source).map(TableId));
    let tables = tables.collect::<Result<BTreeSet<TableId>, v1::Error>>()?;
    match repository.check_files(&moment.manifest, Some(&tables), None).await.map_err(failed)? {
        Ok(_) => Ok(other_places(&repository)),
        Err(BadFile { key, .. }) => Err(incomplete(format!("object {key} is missing or has the wrong size"))),
    }
}

fn precondition(text: String) -> v1::Error {
    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
}

/// Monitors this node's task of an open instant restore.
#[derive(Default)]
pub(super) struct Watch {
    /// The plan as of the previous check.
    plan: Option<Bytes>,
    /// The task's last error, until it loads something again.
    error: Option<String>,
    /// When a task that damage has stopped may start again.
    retry_at: Option<Instant>,
}

impl Watch {
    /// Interrupts the task if the plan has switched to a mirror. Returns whether the catch-up may act on `share`, the
    /// task's status.
    pub(super) async fn follow(
        &mut self,
        context: &RestoreContext,
        (restore, plan): (Uuid, &Bytes),
        share: &v1::RestoreShare,
    ) -> bool {
        if self.plan.replace(plan.clone()).is_some_and(|before| before != *plan) {
            let tasks = context.tasks.clone();
            if let Err(error) = spawn_blocking(move || tasks.interrupt(restore)).await {
                tracing::warn!(%restore, %error, "cannot interrupt a restore task to read from another bucket");
            }
            self.retry_at = Some(clock::now());
            return false;
        }

        if !share.error.is_empty() {
            self.error = Some(share.error.clone());
        } else if share.bytes_loaded > 0 || share.state() == v1::RestoreShareState::Done {
            self.error = None;
        }

        if share.state() != v1::RestoreShareState::Stopped || share.retry {
            self.retry_at = None;
            return true;
        }
        *self.retry_at.get_or_insert_with(|| clock::after(RETRY_DAMAGED)) <= clock::now()
    }

    /// The message of the alarm `restore_load_stalled`.
    pub(super) fn alarm(&self, restore: Uuid) -> Option<String> {
        self.error.as_ref().map(|error| {
            format!(
                "this node cannot load a restore, so reads of data that is not local may fail: {error}; fix that, or \
                 read from a mirror with `trefoil restore switch {restore} --bucket NAME --prefix PREFIX`"
            )
        })
    }
}
