//! Decides which replica offers its version of a differing item to which others.
//!
//! The newest version is offered first. Usually it contains the others, and then they are never sent. Each region gets
//! a version from a holder of its own if it has one, and otherwise across the WAN, once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use trefoil_model::NodeId;

use super::content::Version;
use super::items::Item;
use super::message::Verdict;
use super::ties::Inquiry;
use super::wire::Hash;

/// How often an item with withheld data or a tie is inspected again.
const RETRIES_MAX: u8 = 2;

/// One item whose hashes differed.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) item: Item,
    /// The versions that have not been offered yet; `None` until the item is inspected.
    pub(super) versions: Option<VecDeque<Held>>,
    /// Whether some replica lacked a part.
    pub(super) differs: bool,
    /// Whether some replica refused a part that may have been deleted.
    pub(super) is_withheld: bool,
    /// Whether some replica failed to read or write it.
    pub(super) has_failed: bool,
    /// Set while a tie keeps the item from being offered.
    pub(super) inquiry: Option<Inquiry>,
    /// Whether some replica accepted a part since the last inspection.
    has_spread: bool,
    retries: u8,
}

/// A version and the replicas that have it.
#[derive(Debug)]
pub(super) struct Held {
    version: Version,
    /// The replicas that have this version, the nearest first.
    holders: Vec<NodeId>,
    is_attested: bool,
}

/// The answers to the offers of one version.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// The version that each source found and offered.
    pub(super) versions: Vec<Option<Hash>>,
    pub(super) verdicts: Vec<(NodeId, Verdict)>,
}

impl Case {
    pub(super) fn new(item: Item) -> Case {
        Case {
            item,
            versions: None,
            differs: false,
            is_withheld: false,
            has_failed: false,
            inquiry: None,
            has_spread: false,
            retries: 0,
        }
    }

    /// Takes each replica's version. `witnesses` are the vnode's established replicas, also those that take no part.
    pub(super) fn on_inspected(&mut self, found: &[(NodeId, Option<Version>)], witnesses: &[NodeId]) {
        let mut versions: Vec<Held> = Vec::new();
        for (node, version) in found.iter().filter_map(|(node, version)| Some((*node, (*version)?))) {
            if let Some(held) = versions.iter_mut().find(|held| held.version == version) {
                held.holders.push(node);
                continue;
            }
            // A tombstone is purged only once all replicas have it, so the holders of deleted data have each lost it.
            // That may happen to one replica or one region, but hardly to a majority.
            let agreeing = found.iter().filter(|(_, other)| other.is_some_and(|it| it.live == version.live));
            let is_attested = 2 * agreeing.filter(|(node, _)| witnesses.contains(node)).count() > witnesses.len();
            versions.push(Held { version, holders: vec![node], is_attested });
        }

        versions.sort_by_key(|held| Reverse(held.version.newest));
        self.versions = Some(versions.into());
    }

    /// The next version to offer: whether it is attested, and the targets of each source. Skips versions that no
    /// present replica can offer or needs.
    pub(super) fn next_offers(
        &mut self,
        present: &[NodeId],
        region: impl Fn(NodeId) -> u32,
    ) -> Option<(bool, BTreeMap<NodeId, Vec<NodeId>>)> {
        let versions = self.versions.as_mut()?;
        loop {
            let held = versions.front()?;
            let sources = || held.holders.iter().filter(|holder| present.contains(holder));

            let mut offers: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
            for target in present.iter().filter(|node| !held.holders.contains(node)) {
                let near = sources().find(|source| region(**source) == region(*target));
                if let Some(source) = near.or(sources().next()) {
                    offers.entry(*source).or_default().push(*target);
                }
            }

            if !offers.is_empty() {
                return Some((held.is_attested, offers));
            }
            versions.pop_front();
        }
    }

    /// Takes the answers to all offers of [`Case::next_offers`].
    pub(super) fn on_offered(&mut self, offers: &Offers) {
        let Some(versions) = &mut self.versions else { return };
        let Some(held) = versions.pop_front() else { return };

        let verdicts = || offers.verdicts.iter().map(|(_, verdict)| verdict);
        let is_withheld = verdicts().any(|verdict| verdict.withheld);

        // If the source's row has changed since, the other holders may lack a part of the offer.
        if !is_withheld && offers.versions.iter().all(|offered| *offered == Some(held.version.hash)) {
            let is_contained = |node: &NodeId| offers.verdicts.iter().any(|(by, it)| by == node && !it.has_more);
            versions.retain(|other| !other.holders.iter().any(is_contained));
        }

        self.is_withheld |= is_withheld;
        self.has_spread |= verdicts().any(|verdict| verdict.lacked && !verdict.withheld);
        // Healing may have deleted the withheld data, or brought it to a majority.
        if versions.is_empty() && self.is_withheld && self.has_spread {
            self.retry();
        }
    }

    /// Stops the offers, because `node` has refused one for a tie.
    pub(super) fn on_tied(&mut self, node: NodeId) {
        self.versions = Some(VecDeque::new());
        self.inquiry = Some(Inquiry::new(node));
    }

    /// Schedules another inspection of the item. Returns false if the retries are used up.
    pub(super) fn retry(&mut self) -> bool {
        if self.retries >= RETRIES_MAX {
            return false;
        }
        (self.versions, self.is_withheld, self.has_spread) = (None, false, false);
        self.retries += 1;
        true
    }

    /// Gives up on the item.
    pub(super) fn fail(&mut self) {
        (self.versions, self.has_failed) = (Some(VecDeque::new()), true);
    }
}

#[cfg(test)]
mod tests {
    use crate::naive::partition_key;

    use super::*;
    use crate::repair::audit::items::{Place, Position};

    /// Whether old data that `holders` have is attested, in a move from nodes 1 to 3 to nodes 1 to 6.
    fn is_attested(holders: &[u32]) -> bool {
        let version = Version { hash: Hash(1), live: Hash(1), newest: (1, None) };
        let found: Vec<_> = (1..=6).map(|node| (NodeId(node), holders.contains(&node).then_some(version))).collect();
        let mut case =
            Case::new(Item { unit: 0, position: Position { partition: partition_key(1), place: Place::Static } });
        case.on_inspected(&found, &[1, 2, 3].map(NodeId));
        case.next_offers(&[1, 2, 3, 4, 5, 6].map(NodeId), |_| 0).is_some_and(|(is_attested, _)| is_attested)
    }

    #[test]
    fn new_holders_do_not_attest_the_rows_that_they_have_copied() {
        assert!(!is_attested(&[1, 4, 5, 6]));
        assert!(is_attested(&[1, 2]));
    }
}
