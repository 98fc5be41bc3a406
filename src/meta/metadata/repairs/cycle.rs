//! The cycle of nightly audits: their window, and when each vnode was last tried and proven.
//!
//! Nights are numbered from 1, and 0 means never. A vnode's *turn* is a night that tries to audit it, in all tables
//! together. The tables without a failure therefore share one list of proofs, which equals the list of turns.
//!
//! **Invariant:** a table's entry for a vnode is either below the table's first night, or at most the last night that
//! proved the table there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, Stamp, TableId, wire_struct};

use super::coverage::{Class, Runs, bounded, class_of, fits};
use super::ending::is_misdated;
use super::schedule::DAY_S;
use super::{AuditCoverage, RepairEditor, RepairJob, RepairMode, RepairSchedule, RepairSummary, Repairs};
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, ClusterState, Level, Reason, Refusal, Verdict};
use crate::ring::Ring;

/// The default window, in seconds. Stored states omit this value, so changing it changes their meaning.
const DEFAULT_WINDOW_S: u32 = 4 * 3_600;

/// The part of the cluster state about the cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cycle {
    /// The window of the nightly audit, in seconds; 0 for no limit.
    window_s: u32,
    /// The number of the last night.
    night: u32,
    /// The nights that one pass over all vnodes takes.
    length: u32,
    /// The start of each night that `turns` or `proofs` names.
    starts: BTreeMap<u32, Stamp>,
    /// The night of each vnode's last turn.
    turns: Runs<u32>,
    /// The night of each vnode's last proof. A new table begins with a copy of `turns`.
    proofs: Vec<Class<u32>>,
    /// The tables of the last night.
    tables: BTreeMap<TableId, TableProgress>,
}

/// One table's progress in the cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TableProgress {
    first_night: u32,
    /// The start of the last night that had no failure in the table, and of which [`has_advanced`] holds.
    advanced_at: Option<Stamp>,
}

wire_struct!(Cycle { window_s, night, length, starts, turns, proofs, tables });
wire_struct!(TableProgress { first_night, advanced_at });

impl Default for Cycle {
    fn default() -> Cycle {
        Cycle {
            window_s: DEFAULT_WINDOW_S,
            night: 0,
            length: 0,
            starts: BTreeMap::new(),
            turns: Runs::empty(),
            proofs: Vec::new(),
            tables: BTreeMap::new(),
        }
    }
}

impl Cycle {
    pub(super) fn advanced_at(&self, table: TableId) -> Option<Stamp> {
        self.tables.get(&table)?.advanced_at
    }
}

impl Repairs {
    /// For how many seconds after its start the nightly audit begins new vnodes; 0 for no limit.
    pub(in crate::metadata) fn audit_window_s(&self, level: Level) -> Option<u32> {
        (level >= Level::THREE).then_some(self.cycle.window_s)
    }

    /// The window in microseconds; `None` if there is no limit.
    pub(in crate::metadata) fn audit_window_us(&self, level: Level) -> Option<u64> {
        self.audit_window_s(level).filter(|seconds| *seconds > 0).map(|seconds| u64::from(seconds) * 1_000_000)
    }

    /// Whether the repair schedule and its window are those of a new cluster.
    pub fn has_default_schedule(&self) -> bool {
        self.schedule() == RepairSchedule::default() && self.cycle.window_s == DEFAULT_WINDOW_S
    }

    /// How many nights the nightly audits take to cover all vnodes. `None` until the first has ended at level 3.
    pub fn audit_cycle_nights(&self) -> Option<u32> {
        (self.cycle.night > 0).then_some(self.cycle.length)
    }

    /// Whether a job is a nightly full audit, which advances the cycle.
    pub(in crate::metadata) fn is_part_of_cycle(&self, level: Level, job: &RepairJob) -> bool {
        let is_full_audit = job.spec.mode == RepairMode::Audit && job.spec.regions.is_empty() && !job.spec.dry_run;
        level >= Level::THREE && job.scheduled && is_full_audit && !self.is_incremental(job.id)
    }

    /// For each vnode: the night of its last turn, and of the oldest proof that any table has in it.
    pub(in crate::metadata) fn audit_turns(&self, ring: &Ring) -> Vec<(u32, u32)> {
        let turns = self.last_turns(ring);
        let oldest = self.cycle.proofs.iter().fold(turns.clone(), |all, (one, _)| all.combine(one, u32::min));
        turns.values().zip(oldest.values()).collect()
    }

    fn last_turns(&self, ring: &Ring) -> Runs<u32> {
        match self.cycle.night {
            0 => ring.vnodes().map(|_| 0).collect(),
            _ => self.cycle.turns.clone(),
        }
    }

    pub(super) fn set_audit_window(
        &mut self,
        schema: &Schema,
        schedule: RepairSchedule,
        window_s: u32,
        at: Stamp,
    ) -> Verdict {
        if window_s > DAY_S {
            return Err(Refusal::new(Reason::BadOption, "repair schedule", "the window must be at most 24 hours"));
        }
        let applied = self.set_schedule(schema, schedule, at)?;
        if self.cycle.window_s == window_s {
            return Ok(applied);
        }
        Arc::make_mut(&mut self.cycle).window_s = window_s;
        Ok(Applied::Changed)
    }
}

impl RepairEditor<'_> {
    /// Adds the night of the job at `position`, and verifies each table as of its oldest proof.
    pub(super) fn record_night(
        &mut self,
        position: usize,
        unproven: &BTreeSet<TableId>,
        coverage: &AuditCoverage,
        ended_at: Stamp,
    ) -> Result<(), Refusal> {
        let job = &self.repairs.ledger.jobs[position];
        let old = self.repairs.cycle.clone();
        if !self.repairs.is_part_of_cycle(self.level, job) || !fits(self.ring, &coverage.tried, &coverage.proven) {
            let explanation = "it is not a nightly audit, or its result does not fit the ring";
            return Err(Refusal::new(Reason::BadOption, format!("repair job {}", job.id), explanation));
        }

        let night = old.night.saturating_add(1);
        let started_at = job.started_at;
        let last_turns = self.repairs.last_turns(self.ring);
        let renew = |last: u32, is_renewed: bool| if is_renewed { night } else { last };
        let turns = last_turns.combine(&coverage.tried, renew);
        let mut starts = old.starts.clone();
        starts.insert(night, started_at);

        let mut alike = BTreeMap::<_, Vec<TableId>>::new();
        for table in job.tables.iter().copied().filter(|table| self.schema.tables.contains_key(table)) {
            alike.entry((class_of(&old.proofs, table), class_of(&coverage.proven, table))).or_default().push(table);
        }

        let mut classes: BTreeMap<Runs<u32>, BTreeSet<TableId>> = BTreeMap::new();
        let mut tables = BTreeMap::new();
        for ((earlier, tonight), members) in alike {
            let before = earlier.map_or(&last_turns, |at| &old.proofs[at].0);
            let after = tonight.map_or_else(|| before.clone(), |at| before.combine(&coverage.proven[at].0, renew));
            let is_advancing = has_advanced((&last_turns, before), (&turns, &after));

            let oldest = oldest_night(&after);
            // A wrong clock may have put the starts out of order.
            let earliest = starts.range(oldest..).map(|(_, start)| *start).min();
            let verified_at = earliest.filter(|earliest| {
                starts.get(&oldest).is_none_or(|start| !is_misdated(self.level, *start, ended_at.min(*earliest)))
            });

            for table in members.iter().copied() {
                let new = TableProgress { first_night: night, advanced_at: None };
                let mut standing = old.tables.get(&table).copied().unwrap_or(new);
                if is_advancing && !unproven.contains(&table) {
                    standing.advanced_at = Some(started_at);
                }
                if let Some(at) = verified_at.filter(|_| oldest >= standing.first_night) {
                    Arc::make_mut(&mut self.repairs.ledger).record_proof(table, RepairMode::Audit, at, ended_at);
                }
                tables.insert(table, standing);
            }

            classes.entry(after).or_default().extend(members);
        }

        let proofs = bounded(classes, &turns);
        let named: BTreeSet<u32> = proofs.iter().flat_map(|(class, _)| class.values()).chain(turns.values()).collect();
        starts.retain(|number, _| named.contains(number));
        let length = cycle_length(&turns, night, unproven.is_empty());

        self.repairs.cycle = Arc::new(Cycle { window_s: old.window_s, night, length, starts, turns, proofs, tables });
        Ok(())
    }
}

/// The vnodes, counted once per table, that a nightly audit with this summary has left for later nights.
pub(in crate::metadata) fn deferred_vnodes(ring: &Ring, summary: &RepairSummary) -> u64 {
    (u64::from(summary.tables) * u64::from(ring.vnode_bits().count())).saturating_sub(summary.vnodes)
}

fn oldest_night(nights: &Runs<u32>) -> u32 {
    nights.values().min().unwrap_or(0)
}

/// Whether a night has renewed one of a table's oldest proofs and, if the table had failed in some vnodes, has reduced
/// their number. Each argument holds the turns and the table's proofs, before or after the night.
fn has_advanced(before: (&Runs<u32>, &Runs<u32>), after: (&Runs<u32>, &Runs<u32>)) -> bool {
    let failures = |(turns, proofs): (&Runs<u32>, &Runs<u32>)| {
        turns.values().zip(proofs.values()).filter(|(turn, proof)| proof < turn).count()
    };
    let oldest = oldest_night(before.1);
    after.1.count(oldest) < before.1.count(oldest) && failures(after) < failures(before).max(1)
}

/// The length of the cycle: the nights from the oldest turn through this one, or more if a full pass takes longer at
/// this night's pace. A night with failures says nothing about the pace.
fn cycle_length(turns: &Runs<u32>, night: u32, is_healthy: bool) -> u32 {
    let measured = night.saturating_sub(oldest_night(turns)).saturating_add(1);
    match turns.count(night) {
        tried if tried > 0 && is_healthy => measured.max(turns.values().count().div_ceil(tried) as u32),
        _ => measured,
    }
}

pub(crate) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.repairs.cycle != Cycle::default() {
        Cycle::put(&state.repairs.cycle, out);
    }
}

pub(crate) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let cycle = Cycle::read(reader)?;
    let is_consistent = match cycle.night {
        0 => cycle == Cycle { window_s: cycle.window_s, ..Cycle::default() },
        _ => fits(&state.ring, &cycle.turns, &cycle.proofs),
    };
    if !is_consistent || cycle.window_s > DAY_S || state.level < Level::THREE {
        return Err(reader.corrupt("the audit cycle is inconsistent").into());
    }
    state.repairs.cycle = Arc::new(cycle);
    Ok(())
}
