//! The purge horizon: how old a table's tombstones must be before neither the other replicas nor late writes can need
//! them.
//!
//! ```text
//! horizon = purged_through(keyspace, vnode) - lateness
//! none if   there is no reconciled watermark, or
//!           the table is being loaded, since older data may still arrive, or
//!           purged_through has not passed the table's purge gate, since backdated writes may still arrive, or
//!           the table has counters, since a later increment may still carry a shard from before a deletion, or
//!           the table purges by deletion time, and the tombstone may come from a record after purged_through
//! ```
//!
//! The last line makes sure that every replica has a tombstone, whatever clock its deletion time came from.
//!
//! An interrupted conditional write is committed later with its original timestamps, whatever the lateness. Its
//! proposal is stored until `purged_through` has passed that commit. So while the keyspace has proposals, the horizon
//! also stays below the ballots that can still be adopted, and below all timestamps of records after `purged_through`.
//! A merge distinguishes those records from older ones by its [`Lineage`].

use std::collections::BTreeMap;

use trefoil_model::{COMMIT_WINDOW_US, DOUBT_US_MAX, PurgeBy, Stamp, TableId, Timestamp, Type, Vnode, invariant};

use super::lineage::Lineage;
use super::purge_rules::PurgeRules;
use crate::compaction::Tombstone;
use crate::store::Content;
use crate::store::tables::table::Table;
use crate::store::tables::view::LiveFile;

const MICROS_PER_SECOND: i64 = 1_000_000;

/// The lowest lateness while there are proposals, in microseconds: the retries of a round, the commit window, and
/// another window for replicas whose watermarks differ.
const PROPOSAL_LATENESS_US: i64 = DOUBT_US_MAX + 2 * COMMIT_WINDOW_US;

/// The horizons of one table at one moment.
pub(in crate::store) struct Horizon {
    table: TableId,
    purged_through: BTreeMap<Vnode, Stamp>,
    lateness_us: i64,
    awaits_commits: bool,
    pub(in crate::store) purge_by: PurgeBy,
    pub(in crate::store) gate: Stamp,
}

impl Horizon {
    pub(in crate::store) fn of(rules: &PurgeRules<'_>, table: &Table) -> Horizon {
        // Read the gate first. If the options change after this, the gate changes too, and the compaction is discarded.
        let gate = table.purge_gate();
        let spec = table.spec();
        let purge_by = table.purge_by();

        // A table without counters never gets any, because the schema cannot add them later.
        let counts = spec.columns.iter().any(|(_, ty)| *ty == Type::Counter);
        // After a log failure nothing can be relied on until the next start. Compaction then still merges files, but
        // purges nothing.
        let may_purge = !counts && spec.content == Content::Whole && rules.log.lock().failure().is_none();
        let purged_through = if may_purge { rules.purged_through(spec.keyspace) } else { BTreeMap::new() };

        let awaits_commits = rules.awaits_commits(spec.keyspace, spec.id);
        let lateness_us = i64::from(spec.lateness_s) * MICROS_PER_SECOND;
        let lateness_us = if awaits_commits { lateness_us.max(PROPOSAL_LATENESS_US) } else { lateness_us };
        Horizon { table: spec.id, purged_through, lateness_us, awaits_commits, purge_by, gate }
    }

    /// The horizon of a vnode, for data whose latest record has the HLC timestamp `newest`.
    fn of_vnode(&self, vnode: Vnode, newest: Stamp) -> Option<Timestamp> {
        let through =
            self.purged_through.get(&vnode).filter(|through| self.gate == Stamp::default() || **through > self.gate)?;
        let is_everywhere = self.purge_by == PurgeBy::Timestamp || newest <= *through;
        is_everywhere.then(|| Timestamp(through.0.saturating_sub(self.lateness_us)))
    }

    /// The horizon of a vnode for tombstones that [`Horizon::is_settled`] accepts.
    pub(super) fn of_settled(&self, vnode: Vnode) -> Option<Timestamp> {
        self.of_vnode(vnode, Stamp(i64::MIN))
    }

    /// Whether this tombstone is not held back by any of the merge's records that are after the watermark.
    pub(super) fn is_settled(&self, vnode: Vnode, lineage: &Lineage, tombstone: Tombstone<'_>) -> bool {
        self.of_vnode(vnode, lineage.newest_dead_by(tombstone.dead_s)).is_some()
            && !self.may_be_open_commit(vnode, lineage.newest_under(tombstone.timestamp))
    }

    /// Whether a record may be the commit of a conditional write that some replica lacks.
    fn may_be_open_commit(&self, vnode: Vnode, stamp: Stamp) -> bool {
        self.awaits_commits && self.purged_through.get(&vnode).is_none_or(|through| stamp > *through)
    }

    /// The horizon of a vnode for all data of a file.
    fn of_file_in(&self, vnode: Vnode, file: &LiveFile) -> Option<Timestamp> {
        let newest = file.meta.stamps.1;
        let horizon = self.of_vnode(vnode, newest)?;
        match file.sstable.stats().timestamps {
            Some((least, _)) if self.may_be_open_commit(vnode, newest) => Some(horizon.min(least)),
            _ => Some(horizon),
        }
    }

    /// Checks a decision to purge a tombstone against the watermark itself, and not the limits derived from it.
    /// `newest` is the HLC timestamp of the latest record that the tombstone may come from.
    pub(in crate::store) fn assert_allows(&self, vnode: Vnode, timestamp: Timestamp, newest: Stamp) {
        let through = self.purged_through.get(&vnode);
        let is_open = self.gate == Stamp::default() || through > Some(&self.gate);
        let is_everywhere = through.is_some_and(|through| match self.purge_by {
            PurgeBy::Timestamp => timestamp.0 < through.0.saturating_sub(self.lateness_us),
            PurgeBy::DeletionTime => newest <= *through,
        });
        invariant!(
            is_open && is_everywhere,
            "table {} purges {timestamp:?} in vnode {}, with watermark {through:?} and gate {:?}",
            self.table,
            vnode.0,
            self.gate
        );
    }

    /// The lowest horizon of a file's vnodes.
    pub(in crate::store) fn of_file(&self, file: &LiveFile) -> Option<Timestamp> {
        let horizons = file.sstable.held_vnodes().iter().map(|vnode| self.of_file_in(vnode, file));
        horizons.min().flatten()
    }

    /// Whether the horizon of any vnode has passed an HLC timestamp.
    pub(super) fn has_passed(&self, stamp: Stamp) -> bool {
        self.purged_through.keys().any(|vnode| self.of_vnode(*vnode, stamp) > Some(stamp.timestamp()))
    }

    /// The write timestamp below which a horizon allows tombstones to be purged.
    pub(super) fn timestamp_limit(&self, horizon: Timestamp) -> Timestamp {
        if self.purge_by == PurgeBy::Timestamp { horizon } else { Timestamp(i64::MAX) }
    }

    /// The timestamp limit for a whole file. When purging by deletion time, there is none unless all its tombstones are
    /// old enough.
    pub(super) fn limit_of_file(&self, file: &LiveFile) -> Option<Timestamp> {
        let horizon = self.of_file(file)?;
        let stats = file.sstable.stats();
        let written_s = stats.expiries_s.map(|_| file.meta.stamps.1.seconds());
        let deleted_s = stats.ldts_s.map(|(_, last_s)| last_s).max(written_s);
        let is_old = self.purge_by == PurgeBy::Timestamp || deleted_s < Some(horizon.0.div_euclid(MICROS_PER_SECOND));
        is_old.then(|| self.timestamp_limit(horizon))
    }
}
