//! A worker's record of the batches that it has run. It is the only durable progress of an audit; losing it repeats
//! work and nothing else.
//!
//! ```text
//! repair-progress    TRFLRPR1 | frame (codec/frame.rs, salt 3) around the ledgers of the open jobs
//! ```
//!
//! A ledger has an extent. Extents follow the released form of a file or an answer, and only if they are not empty.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, RepairCounts, RepairJob};
use trefoil_meta::ring::Ring;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Corrupt, KeyspaceId, Result, Stamp, TableId, Vnode};

use super::extent::ExtentSum;
use super::{Gap, VnodeSet};
use crate::repair::extent::Extent;
use crate::repair::outcome::{AuditOutcome, Finding, Unproven};

const MAGIC: &[u8; 8] = b"TRFLRPR1";
const SALT: u64 = 3;

/// One worker's results of one audit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledger {
    /// The placement versions under which `tables` holds, where they are not 1.
    placements: BTreeMap<Vnode, u64>,
    /// The checked vnodes and the row counts of each table.
    pub(super) tables: BTreeMap<TableId, (VnodeSet, RepairCounts)>,
    pub(super) streamed_bytes: u64,
    pub(super) links: BTreeMap<(String, String), u64>,
    pub(super) extent: ExtentSum,
}

/// A worker's ledgers, by the ID and the start time of their job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledgers(BTreeMap<(u64, Stamp), Ledger>);

/// The form of level 2, without the extent.
impl Wire for Ledger {
    fn put(&self, out: &mut Vec<u8>) {
        self.placements.put(out);
        self.tables.put(out);
        self.streamed_bytes.put(out);
        self.links.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Ledger> {
        Ok(Ledger {
            placements: Wire::read(reader)?,
            tables: Wire::read(reader)?,
            streamed_bytes: Wire::read(reader)?,
            links: Wire::read(reader)?,
            extent: ExtentSum::default(),
        })
    }
}

/// Appends the extent of each ledger, unless all are empty.
pub(super) fn put_extents(out: &mut Vec<u8>, ledgers: &[&Ledger]) {
    if ledgers.iter().any(|ledger| !ledger.extent.is_empty()) {
        for ledger in ledgers {
            ledger.extent.put(out);
        }
    }
}

/// Reads the output of [`put_extents`], which takes up the rest of `reader`.
pub(super) fn read_extents(reader: &mut Reader, ledgers: Vec<&mut Ledger>) -> Result<()> {
    if reader.remaining() == 0 {
        return Ok(());
    }

    let mut are_all_empty = true;
    for ledger in ledgers {
        ledger.extent = Wire::read(reader)?;
        are_all_empty &= ledger.extent.is_empty();
    }
    if are_all_empty {
        return Err(reader.corrupt("empty extents must be left out").into());
    }
    Ok(())
}

impl Ledger {
    fn placement(&self, vnode: Vnode) -> u64 {
        self.placements.get(&vnode).copied().unwrap_or(1)
    }

    /// Forgets the vnodes whose placement version has risen.
    pub(super) fn follow(&mut self, ring: &Ring) {
        let mut moved = VnodeSet::default();
        for (vnode, placement) in (0..).map(Vnode).zip(ring.placements()) {
            if *placement > self.placement(vnode) {
                self.placements.insert(vnode, *placement);
                moved.insert(vnode);
            }
        }

        for (checked, _) in self.tables.values_mut() {
            checked.remove(&moved);
        }
        self.extent.forget(&moved);
    }

    /// Whether every vnode that is checked in `other` is checked here.
    pub(super) fn covers(&self, other: &Ledger) -> bool {
        let empty = VnodeSet::default();
        let own = |table: &TableId| self.tables.get(table).map_or(&empty, |(checked, _)| checked);
        other.tables.iter().all(|(table, (checked, _))| checked.without(own(table)).is_empty())
    }

    /// Adds the result for one table and vnode. If the result does not count as checked, returns the reason.
    fn add(&mut self, finding: &Finding, heals: bool) -> Option<Unproven> {
        let Finding { table, vnode, placement, compared, differing, healed, .. } = *finding;
        let has_moved = placement != self.placement(vnode);
        let unproven = finding.unproven.clone().or(has_moved.then_some(Unproven::PlacementChanged));
        // A nightly audit records every checked vnode as proven.
        let is_unhealed = heals && healed < differing;
        let unproven = unproven.or_else(|| is_unhealed.then(|| Unproven::Invalid("rows were not healed".to_owned())));

        let (checked, counts) = self.tables.entry(table).or_default();
        if unproven.is_none() {
            checked.insert(vnode);
        }
        counts.add(match unproven.as_ref().is_none_or(is_final) {
            true => RepairCounts { compared, differing, healed },
            // The retry counts the rows that still differ.
            false => RepairCounts { compared: 0, differing: healed, healed },
        });
        unproven
    }
}

/// Whether a retry within the same job would be in vain.
fn is_final(unproven: &Unproven) -> bool {
    matches!(
        unproven,
        Unproven::MaybeDeleted | Unproven::Conflict | Unproven::Restoring | Unproven::Suspended | Unproven::Invalid(_)
    )
}

impl Ledgers {
    /// The ledger of a job.
    pub fn of(&self, job: &RepairJob) -> Ledger {
        self.0.get(&(job.id, job.started_at)).cloned().unwrap_or_default()
    }

    /// Adds the outcome of a batch with the amount of data that it has read, and returns its failures.
    /// Removes the ledgers of jobs that have ended.
    pub fn record(
        &mut self,
        state: &ClusterState,
        job: &RepairJob,
        keyspace: KeyspaceId,
        outcome: &AuditOutcome,
        extent: &Extent,
    ) -> Vec<Gap> {
        self.0.retain(|key, _| state.repairs().open_jobs().any(|open| (open.id, open.started_at) == *key));
        let ledger = self.0.entry((job.id, job.started_at)).or_default();
        ledger.follow(state.ring());

        let mut failed: BTreeMap<Unproven, VnodeSet> = BTreeMap::new();
        let mut checked: BTreeMap<TableId, VnodeSet> = BTreeMap::new();
        for finding in &outcome.findings {
            match ledger.add(finding, !job.spec.dry_run) {
                Some(unproven) => failed.entry(unproven).or_default().insert(finding.vnode),
                None => checked.entry(finding.table).or_default().insert(finding.vnode),
            }
        }

        ledger.extent.add_batch(extent, &checked);
        ledger.streamed_bytes = ledger.streamed_bytes.saturating_add(outcome.streamed_bytes);
        for (link, bytes) in &outcome.links {
            let sum = ledger.links.entry(link.clone()).or_default();
            *sum = sum.saturating_add(bytes.hashes).saturating_add(bytes.rows);
        }

        let gap = |(why, vnodes): (Unproven, VnodeSet)| Gap {
            keyspace,
            vnodes,
            reason: why.to_string(),
            is_final: is_final(&why),
        };
        failed.into_iter().map(gap).collect()
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = self.0.to_wire();
        put_extents(&mut payload, &Vec::from_iter(self.0.values()));

        let mut out = MAGIC.to_vec();
        put_frame(&mut out, SALT, &payload);
        out
    }

    /// Reads the output of [`Ledgers::encode`].
    pub fn decode(bytes: Bytes) -> Result<Ledgers> {
        const WHAT: &str = "repair progress";
        let frame = if bytes.starts_with(MAGIC) { bytes.slice(MAGIC.len()..) } else { Bytes::new() };
        let mut reader = match read_frame(&frame, SALT) {
            Framed::Whole(payload, taken) if taken == frame.len() => Reader::new(WHAT, payload),
            _ => return Err(Corrupt::new(WHAT, "wrong magic number, length or checksum").into()),
        };

        let mut ledgers = Ledgers(Wire::read(&mut reader)?);
        read_extents(&mut reader, ledgers.0.values_mut().collect())?;
        reader.end()?;
        Ok(ledgers)
    }
}
