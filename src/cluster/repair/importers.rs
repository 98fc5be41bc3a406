//! Decides whether this node fetches from another region, or waits for a neighbour to do so.
//!
//! The replicas of a region agree on an order for each vnode. The first one that is working is the vnode's *importer*.
//! A node skips a neighbour that stays down, or whose count of imports stands still. No agreement is needed: if two
//! nodes both import a vnode, its data merely crosses the WAN twice.

use std::collections::BTreeMap;

use trefoil_model::{Instant, NodeId};

use super::FetchTiming;
use super::lacking::Importer;

/// The neighbours that this node is waiting for.
#[derive(Debug, Default)]
pub(super) struct Importers {
    /// Since when some missing mutation has been in other regions only.
    since: Option<Instant>,
    awaited: BTreeMap<NodeId, Awaited>,
    /// Whether [`Importers::is_own_turn`] was called in this round.
    is_needed: bool,
}

#[derive(Debug)]
struct Awaited {
    /// Its count of imports, as last answered.
    imports: Option<u64>,
    /// When that count last changed, or the wait began.
    moved: Instant,
    /// Whether a vnode of this round depends on it.
    is_needed: bool,
}

impl Importers {
    /// Whether this node is to import a vnode now. `before` are the replicas that precede it.
    pub(super) fn is_own_turn(&mut self, before: &[Importer], timing: &FetchTiming, now: Instant) -> bool {
        self.is_needed = true;
        let waited_us = now.since_us(*self.since.get_or_insert(now));

        // The neighbours' reports may show that they have the mutations. The nodes of a region rarely start at once.
        let has_given_up = |importer: &Importer| {
            if !importer.is_ready {
                return waited_us >= timing.stall_us / 2;
            }
            let new = Awaited { imports: None, moved: now, is_needed: true };
            let awaited = self.awaited.entry(importer.node).or_insert(new);
            awaited.is_needed = true;
            now.since_us(awaited.moved) >= timing.stall_us
        };

        before.iter().all(has_given_up) && waited_us >= timing.patience_us / 2
    }

    /// Ends a round of [`Importers::is_own_turn`] calls. Returns the neighbours to ask for their progress.
    pub(super) fn end_round(&mut self) -> Vec<NodeId> {
        if !std::mem::take(&mut self.is_needed) {
            self.since = None;
        }
        self.awaited.retain(|_, awaited| std::mem::take(&mut awaited.is_needed));
        self.awaited.keys().copied().collect()
    }

    /// Records a neighbour's reported count of imports.
    pub(super) fn on_progress(&mut self, node: NodeId, imports: u64, now: Instant) {
        let Some(awaited) = self.awaited.get_mut(&node) else { return };
        if awaited.imports.replace(imports).is_some_and(|before| before != imports) {
            awaited.moved = now;
        }
    }
}
