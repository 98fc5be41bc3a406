//! Counts memory against a limit, and against the limits of the budgets that it is part of.
//!
//! A budget has room until it is used up, whatever the size of the next item. So a large item cannot starve, and one
//! that exceeds the limit can run alone. In return, each thread may overshoot the limit by one item.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A request or a result below this many bytes never waits for memory. The limit on requests bounds their sum.
pub const SMALL_BYTES: usize = 16 << 10;

/// A limit on bytes, and their count.
#[derive(Debug)]
pub struct Budget {
    max: usize,
    used: AtomicUsize,
    parent: Option<Arc<Budget>>,
}

/// Bytes that count against a budget until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    /// A budget of `max` bytes.
    pub fn new(max: usize) -> Arc<Budget> {
        Arc::new(Budget { max, used: AtomicUsize::new(0), parent: None })
    }

    /// A budget that may use one in `divisor` bytes of this one.
    pub fn part(self: &Arc<Self>, divisor: usize) -> Arc<Budget> {
        Arc::new(Budget { max: self.max / divisor, used: AtomicUsize::new(0), parent: Some(self.clone()) })
    }

    /// The limit.
    pub fn max(&self) -> usize {
        self.max
    }

    /// The sum of its charges, and of those of its parts.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Counts `bytes`, with or without room.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { budget: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Whether this budget and those above it have room, apart from the caller's `own` bytes.
    pub fn has_room(&self, own: usize) -> bool {
        self.levels().all(|level| level.used().saturating_sub(own) < level.max)
    }

    /// Whether the top budget is overdrawn by less than a quarter, apart from the caller's `own` bytes. That reserve
    /// lets work finish that cannot wait.
    pub fn has_reserve(&self, own: usize) -> bool {
        self.levels().last().is_some_and(|top| top.used().saturating_sub(own) < top.max.saturating_add(top.max / 4))
    }

    /// Whether new work may start. A part that holds nothing may use the reserve, so that other parts cannot starve it.
    pub fn admits(&self) -> bool {
        self.has_room(0) || (self.used() < SMALL_BYTES && self.has_reserve(0))
    }

    fn levels(&self) -> impl Iterator<Item = &Budget> {
        std::iter::successors(Some(self), |level| level.parent.as_deref())
    }
}

impl Charge {
    /// The bytes that it counts.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` from now on, with or without room.
    pub fn resize(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            for level in self.budget.levels() {
                level.used.fetch_add(change, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_limited_by_itself_and_by_the_whole_but_is_not_starved() {
        let whole = Budget::new(8 << 20);
        let (busy, idle) = (whole.part(2), whole.part(2));
        let mut charge = busy.charge(4 << 20);
        assert!(!busy.admits() && busy.has_room(charge.bytes()) && idle.has_room(0));
        charge.resize(9 << 20);
        assert!(!idle.has_room(0) && idle.admits());
        charge.resize(10 << 20);
        assert!(!idle.admits() && busy.has_reserve(charge.bytes()));
        drop(charge);
        assert_eq!((whole.used(), busy.used()), (0, 0));
    }
}
