//! The two rules by which a tombstone becomes old enough to be purged.

use super::time::{EXPIRY_MAX_S, Timestamp};

/// The measure of the age of a table's tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PurgeBy {
    /// Their write timestamps, which must be microseconds since 1970. Deleted data never returns.
    #[default]
    Timestamp,
    /// The time at which they were written, as in Cassandra, whatever their timestamps mean. A write that arrives more
    /// than the table's lateness after a deletion may undo it.
    DeletionTime,
}

/// A digest bound up to this value is a deletion time: seconds since 1970, counted from `i64::MIN`. No bound on
/// timestamps is that low, because it lies at most 2^32 seconds before a clock.
const DELETION_BOUND_MAX: i64 = i64::MIN + EXPIRY_MAX_S;

impl PurgeBy {
    /// The value of the table option `purge_by`.
    pub fn word(self) -> &'static str {
        match self {
            PurgeBy::Timestamp => "timestamp",
            PurgeBy::DeletionTime => "deletion_time",
        }
    }

    /// Whether a tombstone that was written in the second `deleted_s` is older than `horizon`.
    pub fn is_older(self, horizon: Timestamp, timestamp: Timestamp, deleted_s: i64) -> bool {
        match self {
            PurgeBy::Timestamp => timestamp < horizon,
            PurgeBy::DeletionTime => deleted_s < horizon.0.div_euclid(1_000_000),
        }
    }

    /// This rule and a horizon in one number, as requests for digests carry them. It rises with the horizon.
    pub fn digest_bound(self, horizon: Timestamp) -> Timestamp {
        match self {
            PurgeBy::Timestamp => horizon,
            PurgeBy::DeletionTime => Timestamp(i64::MIN + horizon.0.div_euclid(1_000_000).clamp(0, EXPIRY_MAX_S)),
        }
    }
}

/// [`PurgeBy::is_older`] for a [`PurgeBy::digest_bound`].
#[inline]
pub fn is_below_bound(bound: Timestamp, timestamp: Timestamp, deleted_s: i64) -> bool {
    if bound.0 <= DELETION_BOUND_MAX { deleted_s < bound.0 - i64::MIN } else { timestamp < bound }
}

/// The deletion time of an expired cell: as in Cassandra, the second in which it was written.
#[inline]
pub fn written_s(ttl_s: u32, expiry_s: i64) -> i64 {
    expiry_s.saturating_sub(i64::from(ttl_s))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_digest_bound_hides_what_its_rule_purges(
            horizon in -EXPIRY_MAX_S * 1_000_000..EXPIRY_MAX_S * 1_000_000,
            timestamp in any::<i64>(),
            offset_s in -2..=2i64,
        ) {
            let deleted_s = (horizon / 1_000_000 + offset_s).clamp(0, EXPIRY_MAX_S);
            let (horizon, timestamp) = (Timestamp(horizon), Timestamp(timestamp));
            for rule in [PurgeBy::Timestamp, PurgeBy::DeletionTime] {
                let is_hidden = is_below_bound(rule.digest_bound(horizon), timestamp, deleted_s);
                prop_assert_eq!(is_hidden, rule.is_older(horizon, timestamp, deleted_s));
            }
        }
    }
}
