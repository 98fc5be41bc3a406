//! The runs (origin and incarnation) of one received set, in a sorted list because they are few.
//!
//! A node handles every mutation ID three times and has a set for each keyspace vnode, usually with one run per
//! replica. A tree's root node alone would cost half a kilobyte per set, and an extra cache miss.

use smallvec::SmallVec;
use trefoil_model::NodeId;

use super::Interval;

/// One incarnation of an origin.
pub(super) type Run = (NodeId, u64);

/// The intervals of one incarnation. There is nearly always just one, which is stored inline.
pub(super) type Intervals = SmallVec<Interval, 1>;

/// The intervals of each incarnation, sorted by origin and incarnation. A single entry is stored inline.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Runs(SmallVec<(Run, Intervals), 1>);

impl Runs {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, run: &Run) -> Option<&Intervals> {
        self.search(run).ok().map(|at| &self.0[at].1)
    }

    /// Returns the intervals of `run`, inserting an empty list if it has none.
    pub(super) fn of(&mut self, run: Run) -> &mut Intervals {
        let at = self.search(&run).unwrap_or_else(|vacant| {
            self.0.insert(vacant, (run, Intervals::new()));
            vacant
        });
        &mut self.0[at].1
    }

    pub(super) fn insert(&mut self, run: Run, intervals: Intervals) {
        *self.of(run) = intervals;
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Run) -> bool) {
        self.0.retain(|(run, _)| is_kept(run));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Run, &Intervals)> {
        self.0.iter().map(|(run, intervals)| (run, intervals))
    }

    fn search(&self, run: &Run) -> Result<usize, usize> {
        match self.0.last() {
            // Fast path: the wanted run is nearly always the last one, or sorts after it.
            Some((last, _)) if last == run => Ok(self.0.len() - 1),
            Some((last, _)) if last < run => Err(self.0.len()),
            _ => self.0.binary_search_by(|(other, _)| other.cmp(run)),
        }
    }
}
