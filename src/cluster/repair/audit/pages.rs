//! The driver's side of an incremental audit: it agrees with the replicas on one page of changed rows after another.
//!
//! ```text
//!   Changes   the nearest replica lists a page of its changes
//!   Changes   every replica gets that list, and returns its own changes that are not on it
//!   Select    every replica gets those additions, and scans the union
//! ```
//!
//! The union matters: a replica that has silently lost a deletion does not know that the row has changed. The detour
//! through the nearest replica sends most keys across the WAN only once.

use std::collections::BTreeSet;

use super::message::Request;
use super::plan::Unit;
use super::selection::{Key, Selection};

/// The additions to one page are limited to about this many bytes, however many replicas contribute.
const ADDITIONS_BYTES_MAX: usize = 2 << 20;

/// The progress through the changes of a plan.
#[derive(Debug)]
pub(super) struct Pages {
    /// The start of the page that is being listed or is next; `None` after the last.
    from: Option<Key>,
    /// The nearest replica's list of the page that is being listed.
    known: Option<Selection>,
    /// The units that are compared in full.
    pub(super) whole: BTreeSet<Unit>,
}

impl Pages {
    pub(super) fn new() -> Pages {
        Pages { from: Some(Key::default()), known: None, whole: BTreeSet::new() }
    }

    /// The next question about changes; `None` after the last page.
    pub(super) fn question(&self) -> Option<Request> {
        Some(Request::Changes((self.from.clone()?, self.known.clone().unwrap_or_default())))
    }

    /// Whether the next question is for all replicas, or only for the nearest.
    pub(super) fn asks_all(&self) -> bool {
        self.known.is_some()
    }

    /// Whether an answer ends after the start of its page.
    pub(super) fn makes_progress(&self, answer: &Selection) -> bool {
        self.from.as_ref().is_some_and(|from| answer.reaches(from))
    }

    /// Processes the answers to `question`. Returns the request that scans the page, once the page is agreed and if it
    /// has any rows.
    pub(super) fn on_answers(&mut self, mut answers: Vec<Selection>) -> Option<Request> {
        let Some(mut page) = self.known.take() else {
            self.known = answers.pop();
            return None;
        };

        let mut additions = page.emptied();
        for answer in answers {
            additions.unite(answer);
        }
        additions.limit(ADDITIONS_BYTES_MAX);

        page.unite(additions.clone());
        self.whole.extend(page.whole_units());
        self.from = page.next_page();
        (!page.is_empty()).then_some(Request::Select(additions))
    }
}
