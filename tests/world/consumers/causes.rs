//! What can explain a reset, a final error or a repeated event. Without a cause, each could hide a lost event.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tonic::Code;
use trefoil_client::changes::{ChangeView, ResetReason};

use crate::cluster::Cluster;
use crate::ledger::{Effect, Ledger, SECOND_US, now_us};
use crate::swarm::{Kind, Switch};
use crate::tables::{Part, Table, Timestamps};
use crate::trace::elapsed;

/// How far the watermark can be past a command when a consumer learns of it, without and with faults.
const DELAY_US: i64 = 10 * SECOND_US;
const FAULT_DELAY_US: i64 = 120 * SECOND_US;

/// How long a quorum of a region can lack a metadata entry, without and with faults.
const METADATA_LAG_US: i64 = SECOND_US;
const METADATA_FAULT_LAG_US: i64 = 50 * SECOND_US;

/// These lose mutation IDs. The audit that follows can wait for the rest of the history.
const LOST_COPIES: &[Switch] = &[
    Switch::DamagedFile,
    Switch::RevertedDisk,
    Switch::Replacement,
    Switch::LastCopy,
    Switch::RegionLoss,
    Switch::SiteLoss,
];

/// The history of one table's stream.
pub struct Causes {
    pub(super) cluster: Arc<Cluster>,
    pub(super) ledger: Ledger,
    pub(super) table: Table,
    /// `None` while the stream may be off.
    turned_on_us: Cell<Option<i64>>,
    shortest_kept_s: Cell<u32>,
}

impl Causes {
    pub(super) fn new(cluster: &Arc<Cluster>, ledger: &Ledger, table: Table) -> Causes {
        Causes {
            cluster: cluster.clone(),
            ledger: ledger.clone(),
            table,
            turned_on_us: Cell::new(None),
            shortest_kept_s: Cell::new(u32::MAX),
        }
    }

    /// A command is about to set `changes_kept_s`.
    pub fn begin_setting(&self, kept_s: u32) {
        match kept_s {
            0 => self.turned_on_us.set(None),
            _ => self.shortest_kept_s.set(self.shortest_kept_s.get().min(kept_s)),
        }
    }

    /// That command has succeeded.
    pub fn end_setting(&self, kept_s: u32) {
        if kept_s > 0 && !self.is_on() {
            self.turned_on_us.set(Some(now_us()));
        }
    }

    /// Whether the table is sure to have a stream. One that came back from a backup may have none.
    pub fn is_on(&self) -> bool {
        self.is_on_since(i64::MAX)
    }

    pub(super) fn is_on_since(&self, since_us: i64) -> bool {
        self.turned_on_us.get().is_some_and(|on_us| on_us < since_us && !self.had(on_us, is_drop))
    }

    fn had(&self, since_us: i64, is_cause: fn(&Effect) -> bool) -> bool {
        self.ledger.had_effect(&self.table.name, since_us, is_cause)
    }

    /// Whether a fault or a node's retirement can have disturbed anything from `time_us` on.
    pub(super) fn had_faults(&self, time_us: i64) -> bool {
        let age = Duration::from_micros(now_us().abs_diff(time_us - FAULT_DELAY_US));
        let since = elapsed().saturating_sub(age);
        let incidents = &self.cluster.incidents;
        incidents.health_since(since).has_faults() || incidents.any_since(&[Switch::Moves], since)
    }

    /// The time of the oldest cause that a consumer with this watermark may still have to learn of.
    fn oldest_cause_us(&self, position_us: i64) -> i64 {
        position_us - if self.had_faults(position_us) { FAULT_DELAY_US } else { DELAY_US }
    }

    /// `first_us` is the consumer's first watermark, and `position_us` its latest.
    pub(super) fn explain_reset(
        &self,
        view: ChangeView,
        reason: ResetReason,
        first_us: Option<i64>,
        position_us: i64,
    ) -> bool {
        let since_us = self.oldest_cause_us(position_us);
        match reason {
            ResetReason::Unspecified => false,
            ResetReason::Start => first_us.is_none_or(|first_us| first_us >= since_us),
            ResetReason::Replaced => {
                self.had(since_us, |it| matches!(it, Effect::Truncate { .. } | Effect::Rewind { .. }))
            }
            // The last node can finish a load long after its command.
            ResetReason::Loaded => self.had(0, Effect::is_load),
            ResetReason::ColumnDropped => {
                self.had(since_us, |it| matches!(it, Effect::DropPart { part: Part::Column, .. }))
            }
            ResetReason::Gap if !self.is_on_since(since_us) => true,
            // Healed and merged rows are read again. Only a loss can reset the view of rows.
            ResetReason::Gap if view == ChangeView::Rows => {
                self.cluster.incidents.any_since(LOST_COPIES, Duration::ZERO)
            }
            ResetReason::Gap => self.may_have_healed_rows() || self.may_have_suspended_purging(),
        }
    }

    /// Whether the change log that the table had at `since_us` may have ended.
    pub(super) fn may_have_lost_history(&self, since_us: i64) -> bool {
        !self.is_on_since(since_us)
            || self.had(since_us, |it| matches!(it, Effect::Truncate { .. } | Effect::Rewind { .. }))
    }

    /// Whether an audit may have copied rows without their mutation IDs.
    fn may_have_healed_rows(&self) -> bool {
        let Cluster { incidents, setup, .. } = &*self.cluster;
        let may_abort = |it: &Switch| it.kind() == Kind::Fault || matches!(it, Switch::Interruptions | Switch::Target);
        let may_abort_moves = setup.swarm.on.0.iter().any(may_abort);
        incidents.any_since(LOST_COPIES, Duration::ZERO)
            || (may_abort_moves && incidents.any_since(&[Switch::Moves], Duration::ZERO))
            || (setup.swarm.is_on(Switch::Repair) && self.had_faults(0))
    }

    /// The replicas are merged when that ends.
    fn may_have_suspended_purging(&self) -> bool {
        let Table { timestamps, accepts_any_timestamp, purges_by_deletion_time, .. } = self.table;
        let may_be_delayed = (accepts_any_timestamp || timestamps == Timestamps::Driver) && self.had_faults(0);
        (!purges_by_deletion_time && (timestamps.are_old() || may_be_delayed))
            || self.had(0, |it| is_undo(it) || matches!(it, Effect::Revert { .. }))
    }

    /// The exception `late-reset`: whether an undo has ended so shortly before a watermark that its reset may follow.
    pub(super) fn may_await_reset(&self, watermark_us: i64) -> bool {
        let lag_us = if self.had_faults(watermark_us) { METADATA_FAULT_LAG_US } else { METADATA_LAG_US };
        self.had(watermark_us - lag_us, is_undo) && !self.had(watermark_us, is_undo)
    }

    pub(super) fn explain_error(&self, code: Code, position_us: i64) -> bool {
        let since_us = self.oldest_cause_us(position_us);
        let is_other_table = self.had(since_us, is_drop);
        match code {
            Code::NotFound if is_other_table => true,
            // The exception `stale-schema`.
            Code::NotFound => self.had_faults(position_us) && !self.is_on_since(since_us),
            Code::FailedPrecondition => !self.is_on_since(since_us),
            Code::InvalidArgument => is_other_table,
            Code::OutOfRange => now_us() - since_us > i64::from(self.shortest_kept_s.get()) * SECOND_US,
            // A new cluster gets its roles from the restore.
            Code::Unauthenticated | Code::PermissionDenied => is_other_table && self.cluster.generation() > 1,
            _ => false,
        }
    }
}

fn is_undo(effect: &Effect) -> bool {
    matches!(effect, Effect::Undo { .. })
}

fn is_drop(effect: &Effect) -> bool {
    matches!(effect, Effect::Drop { .. })
}
