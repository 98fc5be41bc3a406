//! One node's results of drills, and where its next drill continues. Losing them only restarts the rotation.
//!
//! ```text
//! drills    TRFLDRL1 | frame (codec/frame.rs, salt 4) around the ledger
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Corrupt, Result, Stamp, TableId, Token, wire_enum, wire_struct};
use uuid::Uuid;

use super::plan::{Plan, Sample, offset_of};

const MAGIC: &[u8; 8] = b"TRFLDRL1";
const SALT: u64 = 4;

/// When a table exceeds the disk budget, its samples are halved this many more times, up to `NARROWING_MAX`.
const NARROWING_STEP: u8 = 3;
const NARROWING_MAX: u8 = 30;

/// A proof is overdue after this many intervals of the schedule.
const OVERDUE_INTERVALS: u64 = 3;

const EMPTY_SAMPLE: &str = "the sample had no rows; drill again, or raise backup.drill_disk_mib";

/// The result of a drill for one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The restored sample equals the replica's.
    Equal,
    /// The samples differ, although they must be equal.
    Different {
        /// How the samples differ.
        reason: String,
    },
    /// The drill could show neither equality nor a real difference.
    NotProven {
        /// The reason.
        reason: String,
    },
}

/// The finding of a drill for one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The verdict.
    pub verdict: Verdict,
    /// The rows that were compared.
    pub rows: u64,
    /// The token of the first difference.
    pub first: Option<Token>,
}

/// One drill as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The drill's ID.
    pub id: Uuid,
    /// Its start, by the node's clock.
    pub started: Stamp,
    /// The backup that it restored; nil if it did not get that far.
    pub backup: Uuid,
    /// The bytes that its restore downloaded.
    pub fetched_bytes: u64,
    /// Why it ended early. This is the reason for every table without a finding.
    pub failure: Option<String>,
}

/// Everything that a drill hands to the ledger.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The drill.
    pub summary: Summary,
    /// The tables that were judged.
    pub findings: BTreeMap<TableId, Finding>,
    /// The scratch space that each table took.
    pub used_bytes: BTreeMap<TableId, u64>,
    /// Whether the failure is that the disk budget was exceeded.
    pub is_over_budget: bool,
    /// Whether the failure is a missing or damaged object.
    pub is_damaged: bool,
    /// The estimate for a full restore, in seconds, if the samples were restored.
    pub restore_s: Option<u64>,
}

/// The drill results of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableRecord {
    /// The last drill that covered it.
    pub drill: Uuid,
    /// That drill's verdict. Only an equal sample ends an earlier difference.
    pub verdict: Verdict,
    /// The rows that it compared.
    pub rows: u64,
    /// The estimated size of its sample.
    pub sample_bytes: u64,
    /// The size of the table on this node then.
    pub table_bytes: u64,
    /// The start of the first drill.
    pub since: Stamp,
    /// The start of the last drill that found it equal.
    pub proven: Option<Stamp>,
    /// The next sample starts at this token, counted from the lowest.
    pub cursor: u64,
    /// The number of times that its samples are halved.
    pub narrowing: u8,
}

/// One node's results of drills.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DrillLedger {
    /// The last drill.
    pub last: Option<Summary>,
    /// The start of the last drill of all tables, and whether it exceeded the disk budget.
    pub last_full: Option<(Stamp, bool)>,
    /// The error about a missing or damaged object, until a drill of all tables has restored its samples.
    pub damage: Option<String>,
    /// The latest estimate for a full restore of this node, in seconds.
    pub restore_s: Option<u64>,
    /// The tables. Some may have been dropped since.
    pub tables: BTreeMap<TableId, TableRecord>,
}

wire_enum!(Verdict { 1 => Equal {}, 2 => Different { reason }, 3 => NotProven { reason } });
wire_struct!(Summary { id, started, backup, fetched_bytes, failure });
wire_struct!(TableRecord { drill, verdict, rows, sample_bytes, table_bytes, since, proven, cursor, narrowing });
wire_struct!(DrillLedger { last, last_full, damage, restore_s, tables });

impl Finding {
    /// The finding for a table that was not compared.
    pub fn not_proven(reason: impl Into<String>) -> Finding {
        Finding { verdict: Verdict::NotProven { reason: reason.into() }, rows: 0, first: None }
    }
}

impl TableRecord {
    /// Whether the table has gone unproven for too long, if drills are scheduled `every_us` apart.
    pub fn is_overdue(&self, now: Stamp, every_us: Option<u64>) -> bool {
        let age_us = u64::try_from(now.0.saturating_sub(self.proven.unwrap_or(self.since).0)).unwrap_or(0);
        every_us.is_some_and(|every_us| age_us > every_us * OVERDUE_INTERVALS)
    }
}

impl DrillLedger {
    /// Whether a scheduled drill is due. Drills move towards the time just after a backup, when the logs are shortest.
    pub fn is_due(&self, now: Stamp, newest_cut: Stamp, every_us: u64) -> bool {
        let Some((last, was_over_budget)) = self.last_full else { return true };
        let pause_us = match (was_over_budget, newest_cut > last) {
            (true, _) => every_us / 6,
            (false, true) => every_us / 4 * 3,
            (false, false) => every_us / 4 * 5,
        };
        // A time in the future comes from a wrong clock, and must not postpone drills.
        now.0.abs_diff(last.0) >= pause_us
    }

    /// Records a drill, and forgets the tables that `state` or this node no longer has.
    pub fn record(&mut self, state: &ClusterState, plan: &Plan, outcome: &Outcome) {
        let Outcome { summary, is_over_budget, .. } = outcome;
        let is_excessive =
            |sample: &Sample| plan.is_excessive(sample, outcome.used_bytes.get(&sample.table).copied().unwrap_or(0));
        let is_none_to_blame = !plan.samples.iter().any(is_excessive);

        for sample in &plan.samples {
            let record = self.record_finding(sample, outcome);
            if *is_over_budget && (is_none_to_blame || is_excessive(sample)) {
                // The cause may be one huge partition, which must not stop the rotation.
                if !matches!(record.verdict, Verdict::Different { .. }) {
                    record.cursor = sample.cursors.1;
                }
                record.narrowing = record.narrowing.saturating_add(NARROWING_STEP).min(NARROWING_MAX);
            } else if let Some(Finding { verdict: Verdict::Equal, rows, .. }) = outcome.findings.get(&sample.table)
                && !is_excessive(sample)
            {
                record.narrowing = record.narrowing.saturating_sub(if *rows == 0 { NARROWING_STEP } else { 1 });
            }
        }

        let sampled: BTreeSet<TableId> = plan.samples.iter().map(|sample| sample.table).collect();
        self.tables
            .retain(|table, _| state.schema().table(*table).is_some() && (!plan.is_full || sampled.contains(table)));
        if plan.is_full {
            self.last_full = Some((summary.started, *is_over_budget));
        }
        if outcome.is_damaged {
            self.damage.clone_from(&summary.failure);
        } else if plan.is_full && outcome.restore_s.is_some() {
            self.damage = None;
        }

        self.restore_s = outcome.restore_s.or(self.restore_s);
        self.last = Some(summary.clone());
    }

    fn record_finding(&mut self, sample: &Sample, outcome: &Outcome) -> &mut TableRecord {
        let Summary { id, started, failure, .. } = &outcome.summary;
        let finding = outcome.findings.get(&sample.table).cloned();
        let finding = finding.unwrap_or_else(|| Finding::not_proven(failure.clone().unwrap_or_default()));

        let record = self.tables.entry(sample.table).or_insert_with(|| TableRecord {
            drill: *id,
            verdict: finding.verdict.clone(),
            rows: 0,
            sample_bytes: 0,
            table_bytes: 0,
            since: *started,
            proven: None,
            cursor: sample.cursors.0,
            narrowing: 0,
        });
        (record.drill, record.rows) = (*id, finding.rows);
        (record.sample_bytes, record.table_bytes) = (sample.bytes, sample.table_bytes);

        match &finding.verdict {
            // The table's rows may all lie elsewhere: in a few large partitions, or outside a narrowed sample.
            Verdict::Equal if finding.rows == 0 && sample.bytes < sample.table_bytes => {
                record.verdict = Verdict::NotProven { reason: EMPTY_SAMPLE.to_owned() };
                record.cursor = sample.cursors.1;
                return record;
            }
            Verdict::Equal => (record.proven, record.cursor) = (Some(*started), sample.cursors.1),
            // The next sample begins with the difference, so that no other tokens can end the alarm.
            Verdict::Different { .. } => record.cursor = finding.first.map_or(record.cursor, offset_of),
            Verdict::NotProven { .. } if matches!(record.verdict, Verdict::Different { .. }) => return record,
            Verdict::NotProven { .. } => {}
        }
        record.verdict = finding.verdict;
        record
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put_frame(&mut out, SALT, &self.to_wire());
        out
    }

    /// Reads the output of [`DrillLedger::encode`].
    pub fn decode(bytes: Bytes) -> Result<DrillLedger> {
        const WHAT: &str = "results of drills";
        let frame = if bytes.starts_with(MAGIC) { bytes.slice(MAGIC.len()..) } else { Bytes::new() };
        match read_frame(&frame, SALT) {
            Framed::Whole(payload, taken) if taken == frame.len() => DrillLedger::from_wire(WHAT, payload),
            _ => Err(Corrupt::new(WHAT, "wrong magic number, length or checksum").into()),
        }
    }
}
