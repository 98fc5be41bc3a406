//! Backups from one zone: nodes mark their logs, and wait for each other as the server's driver would have them.

use std::collections::BTreeSet;

use trefoil_backup::archive::{Mark, Share};
use trefoil_backup::objects::formats::sections::PartSections;
use trefoil_backup::objects::{Scope, layout};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Result};
use trefoil_storage::snapshot::Snapshot;
use uuid::Uuid;

use super::archiving::ABSENT_AFTER_US;
use crate::node::{Node, Process};
use crate::scheduler::Sim;

/// From the start of a backup: how long suppliers wait for their watermarks, and borrowers for suppliers.
const SUPPLY_US: u64 = ABSENT_AFTER_US + 4_000_000;
const BORROW_US: u64 = SUPPLY_US + 2_000_000;

/// The same for the driver and all parts.
pub const PARTS_US: u64 = BORROW_US + 3_000_000;

impl Node {
    /// Marks the log for the running backup, and returns whether the snapshot is due.
    pub(super) fn is_turn_to_share(&mut self, sim: &mut Sim, backup: Uuid) -> bool {
        if self.archiver().mark.as_ref().is_none_or(|(of, _)| *of != backup) {
            let (node, state, wall_us, stamp) = (self.id(), self.state.clone(), self.wall_us(sim), self.stamp(sim));
            let mark = Mark::take(node, &self.running().store, state, Scope::All, wall_us, || stamp);
            sim.backups.running.as_mut().unwrap().marks.insert(node, mark.stamp);
            self.archiver().mark = Some((backup, mark));
        }
        let running = sim.backups.running.as_ref().unwrap();
        let age_us = sim.now_us - running.began_us;
        let mut unmarked: BTreeSet<NodeId> = sim.metadata.latest().ring().data_nodes().map(|node| node.id).collect();
        unmarked.retain(|node| !running.marks.contains_key(node));
        let through = running.marks.values().max().copied().filter(|_| unmarked.is_empty() || age_us > ABSENT_AFTER_US);
        let process: &Process = self.running();
        let (_, mark) = process.archiver.as_ref().unwrap().mark.as_ref().unwrap();
        let is_absent = |node: NodeId| age_us > BORROW_US || (age_us > ABSENT_AFTER_US && unmarked.contains(&node));
        let objects = &sim.backups.bucket.objects;
        let is_settled = |node: NodeId| is_absent(node) || objects.contains_key(&layout::part(backup, node));
        mark.suppliers().into_iter().all(is_settled)
            && (age_us > SUPPLY_US || mark.can_supply(through, &unmarked, |slice| process.exchange.reconciled(slice)))
    }
}

/// Divides a snapshot that was taken in this very event.
pub(super) fn share(
    sim: &mut Sim,
    process: &Process,
    (snapshot, state): (&Snapshot, &ClusterState),
) -> Result<(Share, PartSections)> {
    let (backup, mark) = process.archiver.as_ref().unwrap().mark.as_ref().unwrap();
    let suppliers = mark.suppliers();
    let parts: Vec<_> = suppliers.iter().filter_map(|node| sim.backups.bucket.part(*backup, *node)).collect();
    let mut sections = PartSections { token_bounds: process.store.token_bounds(), ..PartSections::default() };
    let before = mark.before_snapshot(|slice| process.exchange.reconciled(slice));
    let share = mark.share(snapshot, state, before, |slice| process.exchange.purged(slice), &parts, &mut sections)?;
    if !sections.sharing.suppliers.is_empty() {
        sim.count("parts that borrow SSTables");
    } else if !suppliers.is_empty() && sections.sharing.borrowed.is_empty() {
        sim.count("parts that cannot borrow");
    }
    if sections.sharing.borrowed.keys().any(|(_, vnode)| state.ring().phase(*vnode).is_moving()) {
        sim.count("parts that borrow in Joint");
    }
    Ok((share, sections))
}
