//! Standing join tokens, with which a platform adds nodes unattended, and the warning before one stops working.
//!
//! Only the newest one is watched: it is the successor of all others.

use trefoil_certs::format_time;
use trefoil_meta::metadata::{ClusterState, Fingerprint, TokenRecord};
use trefoil_model::Stamp;

use crate::clock;
use crate::coordinate::Shared;

const DAY_US: i64 = 86_400 * 1_000_000;

/// The warning begins with the last quarter of a token's life, but at most this many microseconds before its end.
const NOTICE_MAX_US: i64 = 30 * DAY_US;

/// The newest standing token of a cluster.
pub(crate) struct StandingToken<'a> {
    token: &'a Fingerprint,
    pub(crate) record: &'a TokenRecord,
}

fn life_us(record: &TokenRecord) -> i64 {
    record.expires.0.saturating_sub(record.created.0)
}

impl StandingToken<'_> {
    pub(crate) fn of(state: &ClusterState) -> Option<StandingToken<'_>> {
        let standing = state.joins().tokens().iter().filter(|(_, record)| record.is_standing());
        standing.max_by_key(|(_, record)| record.created).map(|(token, record)| StandingToken { token, record })
    }

    pub(crate) fn uses_left(&self) -> u32 {
        self.record.uses.saturating_sub(self.record.used)
    }

    /// How the token ends, if that is near or past.
    pub(crate) fn ending(&self, now: Stamp) -> Option<String> {
        let TokenRecord { expires, uses, .. } = *self.record;
        let left_us = expires.0.saturating_sub(now.0);
        let time = || format_time(expires.0.div_euclid(1_000_000));

        match self.uses_left() {
            0 => Some("is used up, so no node can join with it".to_owned()),
            _ if left_us <= 0 => Some(format!("expired at {}, so no node can join with it", time())),
            _ if left_us <= NOTICE_MAX_US.min(life_us(self.record) / 4) => Some(format!("expires at {}", time())),
            left if left <= uses.div_ceil(4) => Some(format!("has {left} of its {uses} uses left")),
            _ => None,
        }
    }
}

/// The message of the alarm `join_token_expiry`. Only voters raise it, so that a large cluster does not repeat it.
pub(crate) fn alarm(shared: &Shared) -> Option<String> {
    let state = shared.cluster.load();
    let standing = StandingToken::of(&state).filter(|_| state.voters().contains(&shared.identity.node))?;
    let ending = standing.ending(Stamp(clock::wall_us()))?;
    let id = standing.token.id();
    Some(format!(
        "the standing join token {id} {ending}; give new nodes one from `trefoil token create --standing`, or run \
         `trefoil token revoke {id}` if none needs it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(days: i64, uses: u32, used: u32) -> TokenRecord {
        TokenRecord { created: Stamp(0), created_by: String::new(), expires: Stamp(days * DAY_US), uses, used }
    }

    #[test]
    fn a_standing_token_ends_with_its_last_month_or_quarter() {
        assert!(record(8, 2, 0).is_standing() && !record(7, 9, 0).is_standing() && !record(99, 1, 0).is_standing());

        for (record, day, expected) in [
            (record(365, 100, 74), 334, None),
            (record(365, 100, 0), 335, Some("expires at 1971-01-01T00:00:00Z")),
            (record(20, 100, 0), 14, None),
            (record(20, 100, 0), 15, Some("expires at 1970-01-21T00:00:00Z")),
            (record(20, 100, 0), 20, Some("expired at 1970-01-21T00:00:00Z, so no node can join with it")),
            (record(365, 100, 75), 0, Some("has 25 of its 100 uses left")),
            (record(365, 100, 100), 0, Some("is used up, so no node can join with it")),
        ] {
            let token = StandingToken { token: &Fingerprint::of(b""), record: &record };
            assert_eq!(token.ending(Stamp(day * DAY_US)).as_deref(), expected, "{record:?} on day {day}");
        }
    }
}
