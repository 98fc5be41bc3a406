//! The nightly schedule of repair jobs, and the age of each table's last proof.
//!
//! The state records the time up to which the schedule has been served. A job is due if a scheduled time lies between
//! that and now, so any number of missed nights is made up by one job, and of several proposals only the first counts.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_model::{Stamp, TableId, wire_struct};

use super::{RepairChange, RepairMode, RepairScope, RepairSpec, RepairStarter, Repairs};
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, Entry, Reason, Refusal, Verdict};

pub(super) const DAY_S: u32 = 86_400;
const DAY_US: i64 = DAY_S as i64 * 1_000_000;

/// The first scheduled job of a cluster starts at least this long after its first table was observed.
const FIRST_JOB_DELAY_US: i64 = DAY_US / 2;

/// How long a scheduled job waits for a replica, in seconds: long enough for a reboot.
const SCHEDULED_GIVE_UP_AFTER_S: u32 = 900;

/// How long an advancing cycle of nightly audits can postpone a table's alarm. A slower cycle raises it.
const CYCLE_US_MAX: i64 = 30 * DAY_US;

/// When jobs start by themselves, and when their absence raises an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairSchedule {
    /// Whether a job over all tables starts every day.
    pub enabled: bool,
    /// The mode of scheduled jobs.
    pub mode: RepairMode,
    /// Its start, in seconds after midnight UTC.
    pub time_of_day_s: u32,
    /// The age of a table's last verification that raises the alarm, in seconds; 0 for no alarm.
    pub alarm_after_s: u32,
}

impl Default for RepairSchedule {
    /// Stored states omit this value, so changing it changes their meaning.
    fn default() -> RepairSchedule {
        RepairSchedule { enabled: true, mode: RepairMode::Audit, time_of_day_s: 2 * 3_600, alarm_after_s: 3 * DAY_S }
    }
}

impl RepairSchedule {
    /// The latest scheduled time at or before `now`.
    fn latest(&self, now: Stamp) -> Stamp {
        let offset = i64::from(self.time_of_day_s) * 1_000_000;
        Stamp(now.0.saturating_sub(now.0.saturating_sub(offset).rem_euclid(DAY_US)))
    }
}

/// When a table was last proven equal on all its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verification {
    /// A time at which the table already existed.
    pub observed_at: Stamp,
    /// The start of the last audit that proved it, or of the nightly audit that last proved its oldest vnode.
    pub verified_at: Option<Stamp>,
    /// The start of the last reconcile job that proved it.
    pub reconciled_at: Option<Stamp>,
}

impl Verification {
    pub(super) fn new(observed_at: Stamp) -> Verification {
        Verification { observed_at, verified_at: None, reconciled_at: None }
    }
}

wire_struct!(RepairSchedule { enabled, mode, time_of_day_s, alarm_after_s });
wire_struct!(Verification { observed_at, verified_at, reconciled_at });

impl Repairs {
    /// The schedule.
    pub fn schedule(&self) -> RepairSchedule {
        self.ledger.schedule
    }

    /// The record of a table, once a job or the scheduler has observed it.
    pub fn verification(&self, table: TableId) -> Option<Verification> {
        self.ledger.tables.get(&table).copied()
    }

    /// Whether a table has gone without an audit for longer than the schedule allows. A nightly audit that covers only
    /// a part of it counts, if it renewed some of the table's oldest proofs and no failure persists.
    pub fn is_verification_overdue(&self, table: TableId, now: Stamp) -> bool {
        let limit_us = i64::from(self.ledger.schedule.alarm_after_s) * 1_000_000;
        let Some(record) = self.verification(table) else { return false };

        // A time far in the future was recorded by a wrong clock, and must not silence the alarm until then.
        let is_plausible = |at: &Stamp| at.0 <= now.0.saturating_add(DAY_US);
        let oldest = record.verified_at.filter(is_plausible).unwrap_or(record.observed_at).0;
        let advanced_at = self.cycle.advanced_at(table).filter(is_plausible).map_or(oldest, |at| at.0);
        let since = advanced_at.clamp(oldest, oldest.saturating_add(CYCLE_US_MAX));
        limit_us > 0 && now.0.saturating_sub(since) > limit_us
    }

    /// When the next scheduled job is due; in the past if one is overdue. `None` while the schedule is off or has not
    /// observed any table yet.
    pub fn next_scheduled_repair(&self) -> Option<Stamp> {
        let schedule = self.ledger.schedule;
        let served = self.ledger.served_through.filter(|_| schedule.enabled)?;
        Some(Stamp(schedule.latest(served).0.saturating_add(DAY_US)))
    }

    /// The entry that starts the scheduled job, if one is due and the previous one has ended.
    pub(in crate::metadata) fn scheduled_repair(&self, schema: &Schema, now: Stamp) -> Option<Entry> {
        if !self.is_due(now) || schema.tables.is_empty() {
            return None;
        }

        let spec = RepairSpec {
            scope: RepairScope::All,
            regions: BTreeSet::new(),
            mode: self.ledger.schedule.mode,
            dry_run: false,
            give_up_after_s: SCHEDULED_GIVE_UP_AFTER_S,
        };
        let key = format!("scheduled {}", self.ledger.schedule.latest(now));
        Some(Entry::Repair(RepairChange::Start { key, spec, starter: RepairStarter::Schedule, at: now }))
    }

    /// The entry that records the existence of new tables and arms the schedule, if either is needed.
    pub(in crate::metadata) fn observation(&self, schema: &Schema, now: Stamp) -> Option<Entry> {
        let is_needed = self.ledger.tables.len() < schema.tables.len() || !self.is_schedule_armed(now);
        (is_needed && !schema.tables.is_empty()).then_some(Entry::Repair(RepairChange::Observe { at: now }))
    }

    pub(super) fn is_due(&self, now: Stamp) -> bool {
        let is_busy = self.open_jobs().any(|job| job.scheduled);
        !is_busy && self.next_scheduled_repair().is_some_and(|next| next <= now)
    }

    /// Whether the schedule is armed. A time far in the future was recorded by a wrong clock, and must not suspend the
    /// schedule until then.
    fn is_schedule_armed(&self, now: Stamp) -> bool {
        self.ledger.served_through.is_some_and(|served| served.0 <= now.0.saturating_add(DAY_US))
    }

    pub(super) fn observe_tables(&mut self, schema: &Schema, at: Stamp) -> Verdict {
        let is_armed = self.is_schedule_armed(at);
        let before = self.ledger.tables.len();
        let ledger = Arc::make_mut(&mut self.ledger);
        for table in schema.tables.keys() {
            ledger.tables.entry(*table).or_insert(Verification::new(at));
        }
        if !is_armed {
            ledger.served_through = Some(Stamp(at.0.saturating_add(FIRST_JOB_DELAY_US)));
        }

        Ok(if is_armed && ledger.tables.len() == before { Applied::AlreadySo } else { Applied::Changed })
    }

    /// Replaces the schedule. A new start time applies from `at` on: the times before it do not count as missed.
    pub(super) fn set_schedule(&mut self, schema: &Schema, schedule: RepairSchedule, at: Stamp) -> Verdict {
        if schedule.time_of_day_s >= DAY_S {
            let explanation = format!("the time of day must be below {DAY_S} seconds");
            return Err(Refusal::new(Reason::BadOption, "repair schedule", explanation));
        }

        let old = self.ledger.schedule;
        if old == schedule {
            return Ok(Applied::AlreadySo);
        }

        self.observe_tables(schema, at)?;
        let ledger = Arc::make_mut(&mut self.ledger);
        if (old.enabled, old.time_of_day_s) != (schedule.enabled, schedule.time_of_day_s) {
            ledger.served_through = Some(at);
        }
        ledger.schedule = schedule;
        Ok(Applied::Changed)
    }
}
