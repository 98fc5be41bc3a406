//! Keeps pulled changes decoded between their pages. A mutation can have a million rows, and so hundreds of pages.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tonic::Status;
use trefoil_cluster::feed::pull::Change;
use trefoil_model::Table;
use trefoil_model::codec::mutation::{MutationParts, decode_mutation};
use trefoil_proto::v1::ChangeView;

use super::encoder::undecodable;
use super::rereads::{self, Reread};
use crate::memory::ChangeCharge;

/// Pulled changes, in the form that their view needs.
pub(super) enum Prepared {
    Rows(Vec<Reread>),
    Mutations(Vec<MutationParts>),
}

impl Prepared {
    pub(super) fn new(table: &Table, view: ChangeView, changes: &[Change]) -> Result<Prepared, Status> {
        let mut mutations = Vec::with_capacity(changes.len());
        for change in changes {
            mutations.push(decode_mutation(change.mutation.clone()).map_err(undecodable)?);
        }

        Ok(match view {
            ChangeView::Rows => Prepared::Rows(rereads::plan(table, mutations)?),
            ChangeView::Mutations => Prepared::Mutations(mutations),
        })
    }

    /// Its size, without the bytes that it shares with the changes.
    pub(super) fn bytes(&self) -> usize {
        let size = |parts: &MutationParts| {
            size_of_val(parts) + size_of_val(parts.rows.as_slice()) + size_of_val(parts.ranges.as_slice())
        };
        match self {
            Prepared::Rows(plan) => plan.iter().map(Reread::bytes).sum(),
            Prepared::Mutations(mutations) => mutations.iter().map(size).sum(),
        }
    }
}

/// The changes of one call that have a further page.
#[derive(Default)]
pub(super) struct Unfinished(Mutex<Vec<Entry>>);

struct Entry {
    changes: Weak<[Change]>,
    prepared: Prepared,
    _charge: ChangeCharge,
}

impl Unfinished {
    pub(super) fn keep(&self, changes: &Arc<[Change]>, prepared: Prepared, charge: ChangeCharge) {
        self.0.lock().push(Entry { changes: Arc::downgrade(changes), prepared, _charge: charge });
    }

    pub(super) fn free_abandoned(&self) {
        self.0.lock().retain(|entry| entry.changes.strong_count() > 0);
    }

    /// Takes the decoded form of `changes`, if it was kept. Also frees the changes that the feed has abandoned.
    pub(super) fn take(&self, changes: &Arc<[Change]>) -> Option<Prepared> {
        self.free_abandoned();

        let mut entries = self.0.lock();
        let wanted = Arc::downgrade(changes);
        let index = entries.iter().position(|entry| entry.changes.ptr_eq(&wanted))?;
        Some(entries.swap_remove(index).prepared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    #[test]
    fn prepared_changes_are_kept_only_for_their_own_next_page() {
        let [kept, abandoned, other] = [(); 3].map(|()| Arc::<[Change]>::from(Vec::<Change>::new()));
        let memory = Memory::new(1 << 20);
        let unfinished = Unfinished::default();
        unfinished.keep(&abandoned, Prepared::Mutations(Vec::new()), memory.changes.open().charge(1));
        unfinished.keep(&kept, Prepared::Rows(Vec::new()), memory.changes.open().charge(2));
        assert!(unfinished.take(&other).is_none());
        assert_eq!(memory.total.used(), 3);

        drop(abandoned);
        assert!(matches!(unfinished.take(&kept), Some(Prepared::Rows(_))));
        assert!(unfinished.0.lock().is_empty());
        assert_eq!(memory.total.used(), 0);
    }
}
