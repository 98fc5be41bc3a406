//! The inputs of a merge: streams of fragments, and rows that can be reconciled.

use crate::Result;
use crate::cell::Deletion;
use crate::cost::ReadCost;
use crate::fragment::Fragment;
use crate::key::Bound;

/// The operations on a row that a merge needs.
pub trait Reconcile: Sized {
    /// Merges two versions of one row.
    fn merge(self, other: Self) -> Result<Self>;

    /// Removes the data that an enclosing deletion covers. Returns `None` if nothing is left.
    fn under(self, deletion: Deletion) -> Result<Option<Self>>;
}

/// A callback that is offered a row's encoded entry, and the encoded row within it. Returns whether it has taken the
/// row.
pub type TakeRow<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool> + 'a;

/// A source of fragments with the invariants of [`crate::fragment`].
///
/// After `Err` or `Ok(None)` it yields nothing more; an error is never swallowed (tests `b112_*`).
pub trait Stream<R> {
    /// The next fragment, or `None` at the end.
    fn next(&mut self) -> Result<Option<Fragment<R>>>;

    /// Asks the stream to skip ahead to `place`, because `deletion` covers everything between the caller's position and
    /// `place`, in the direction of the stream. Returns whether the stream has skipped, which it does only if it need
    /// not read the data in between.
    ///
    /// After a skip, the fragment that the stream returned last counts as never returned. `seen` is the stream's range
    /// deletion that is open as far as the caller has consumed it.
    fn pass(&mut self, place: &Bound, deletion: Deletion, seen: Option<Deletion>) -> Result<bool> {
        let _ = (place, deletion, seen);
        Ok(false)
    }

    /// May be called after a fragment that was a row. Offers that row and the rows that directly follow it, up to but
    /// excluding `until`, and may stop at any of them. Returns how many were taken; if any, the stream continues after
    /// the last one.
    fn offer_rows(&mut self, _until: Option<&[u8]>, _take: &mut TakeRow<'_>) -> Result<u64> {
        Ok(0)
    }

    /// The work that the stream has done so far.
    fn cost(&self) -> ReadCost {
        ReadCost::default()
    }
}

impl<R, S: Stream<R> + ?Sized> Stream<R> for Box<S> {
    fn next(&mut self) -> Result<Option<Fragment<R>>> {
        (**self).next()
    }

    fn pass(&mut self, place: &Bound, deletion: Deletion, seen: Option<Deletion>) -> Result<bool> {
        (**self).pass(place, deletion, seen)
    }

    fn offer_rows(&mut self, until: Option<&[u8]>, take: &mut TakeRow<'_>) -> Result<u64> {
        (**self).offer_rows(until, take)
    }

    fn cost(&self) -> ReadCost {
        (**self).cost()
    }
}
