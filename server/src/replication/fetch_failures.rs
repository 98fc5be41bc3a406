//! Tracks the vnodes whose missing mutations cannot be fetched, for an alarm.

use std::collections::BTreeMap;

use trefoil_model::Instant;
use trefoil_storage::received::Slice;

/// A vnode is stuck once its attempts have failed for this long, in microseconds. A peer restarts in less.
const STUCK_AFTER_US: u64 = 30_000_000;

/// The keyspace vnodes whose latest attempt failed.
#[derive(Default)]
pub(crate) struct FetchFailures(BTreeMap<Slice, Streak>);

struct Streak {
    first: Instant,
    last: Instant,
    reason: String,
}

impl FetchFailures {
    pub(crate) fn failed(&mut self, slice: Slice, reason: String, now: Instant) {
        let first = self.0.get(&slice).map_or(now, |streak| streak.first);
        self.0.insert(slice, Streak { first, last: now, reason });
    }

    /// Forgets the vnodes that are no longer behind.
    pub(crate) fn retain(&mut self, is_behind: impl Fn(&Slice) -> bool) {
        self.0.retain(|slice, _| is_behind(slice));
    }

    pub(crate) fn progressed(&mut self, slice: Slice) {
        self.0.remove(&slice);
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        let mut stuck = self.0.values().filter(|streak| streak.last.since_us(streak.first) >= STUCK_AFTER_US);
        let reason = &stuck.next()?.reason;
        Some(format!(
            "fetching the missing writes of {} vnodes keeps failing: {reason}; check both nodes' disks and logs, and \
             see `trefoil status --replication`",
            1 + stuck.count()
        ))
    }
}

#[cfg(test)]
mod tests {
    use trefoil_model::{KeyspaceId, Vnode};

    use super::*;

    #[test]
    fn only_lasting_failures_raise_the_alarm() {
        let [one, other] = [1, 2].map(|vnode| (KeyspaceId(1), Vnode(vnode)));
        let mut failures = FetchFailures::default();
        for at_us in [0, STUCK_AFTER_US - 1, STUCK_AFTER_US] {
            assert_eq!(failures.alarm(), None);
            failures.failed(one, format!("at {at_us}"), Instant(at_us));
            failures.failed(other, String::new(), Instant(at_us));
        }
        assert!(failures.alarm().is_some_and(|alarm| alarm.contains("2 vnodes keeps failing: at 30000000;")));
        failures.progressed(one);
        failures.failed(one, String::new(), Instant(2 * STUCK_AFTER_US));
        failures.retain(|slice| *slice != other);
        assert_eq!(failures.alarm(), None);
    }
}
