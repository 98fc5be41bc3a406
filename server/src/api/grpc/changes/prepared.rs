//! Keeps pulled changes decoded between their pages. A mutation can have a million rows, and so hundreds of pages.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tonic::Status;
use trefoil::codec::mutation::{MutationParts, decode_mutation};
use trefoil::model::Table;
use trefoil::unstable::feed::pull::Change;
use trefoil_proto::v1::ChangeView;

use super::encoder::undecodable;
use super::rereads::{self, Reread};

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
}

/// The changes of one call that have a further page.
#[derive(Default)]
pub(super) struct Unfinished(Mutex<Vec<Entry>>);

struct Entry {
    changes: Weak<[Change]>,
    prepared: Prepared,
}

impl Unfinished {
    pub(super) fn keep(&self, changes: &Arc<[Change]>, prepared: Prepared) {
        self.0.lock().push(Entry { changes: Arc::downgrade(changes), prepared });
    }

    /// Also frees the changes that the feed has given up.
    pub(super) fn take(&self, changes: &Arc<[Change]>) -> Option<Prepared> {
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.changes.strong_count() > 0);

        let wanted = Arc::downgrade(changes);
        let index = entries.iter().position(|entry| entry.changes.ptr_eq(&wanted))?;
        Some(entries.swap_remove(index).prepared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepared_changes_are_kept_only_for_their_own_next_page() {
        let [kept, abandoned, other] = [(); 3].map(|()| Arc::<[Change]>::from(Vec::<Change>::new()));
        let unfinished = Unfinished::default();
        unfinished.keep(&abandoned, Prepared::Mutations(Vec::new()));
        unfinished.keep(&kept, Prepared::Rows(Vec::new()));
        assert!(unfinished.take(&other).is_none());

        drop(abandoned);
        assert!(matches!(unfinished.take(&kept), Some(Prepared::Rows(_))));
        assert!(unfinished.0.lock().is_empty());
    }
}
