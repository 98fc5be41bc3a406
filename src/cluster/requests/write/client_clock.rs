//! Default timestamps from a clock that is off. One that is ahead would override later writes.
//!
//! | the timestamp is ahead by | the write |
//! |---|---|
//! | up to 10 ms | advances the node's HLC, and starts at once |
//! | up to a second | waits for the node's clock |
//! | more | is refused |
//!
//! One that lags is left to the replicas (`raising.rs`), unless they may have evicted the mark that it is under.
//!
//! **Invariant:** a default timestamp that is a time is below the HLC timestamp of its mutation. A Paxos round moves
//! past the HLC timestamps of a quorum, and so past the timestamps of all acknowledged writes.

use trefoil_model::{Instant, Invalid, Stamp, Timestamp};

use crate::requests::Context;
use crate::requests::changes::TIMESTAMP_AHEAD_MAX_US;
use crate::requests::failure::Failure;
use crate::requests::host::Host;
use crate::requests::operation::WriteRequest;
use crate::requests::timestamp_cache::LAG_MAX_US;

/// How far a client's timestamp may advance the HLC beyond the clock, in microseconds. Waiting requests are resumed at
/// this interval, so a shorter wait is not possible.
pub const OBSERVED_AHEAD_US: i64 = 10_000;

/// The longest wait for the clock to reach a timestamp, in microseconds.
const WAIT_US_MAX: i64 = 1_000_000;

/// What a request must do about a timestamp that it has to follow.
pub(in crate::requests) enum Lead {
    /// Advance the HLC to the timestamp.
    Observe,
    /// Wait until this time.
    Wait(Instant),
    /// Give up: the timestamp is this many microseconds ahead.
    TooFar(i64),
}

impl<H: Host> Context<'_, H> {
    /// Judges a timestamp by this node's clock, or by the majority's if that is later.
    pub(in crate::requests) fn lead_of(&self, timestamp: Timestamp, deadline: Instant) -> Lead {
        let ahead_us = timestamp.0.saturating_sub(self.stamp_us().max(self.majority_stamp_us()));
        if ahead_us <= OBSERVED_AHEAD_US {
            return Lead::Observe;
        }

        let until = self.host.now().plus_us((ahead_us.min(WAIT_US_MAX) - OBSERVED_AHEAD_US).cast_unsigned());
        let has_time = until.plus_us(2 * OBSERVED_AHEAD_US.cast_unsigned()) < deadline;
        if ahead_us <= WAIT_US_MAX && has_time { Lead::Wait(until) } else { Lead::TooFar(ahead_us) }
    }

    /// Makes sure that the write gets an HLC timestamp after its default one. Returns the time until which it must wait
    /// first, if any.
    #[inline]
    pub(in crate::requests) fn follow_client_clock(
        &self,
        request: &mut WriteRequest,
    ) -> Result<Option<Instant>, Failure> {
        let Some(timestamp) = request.default_timestamp else { return Ok(None) };
        let lag_us = self.stamper.latest().0.saturating_sub(timestamp.0);
        if lag_us < 0 && timestamp.0 >= self.stamp_us() {
            return self.follow_clock_ahead(request, timestamp);
        }
        if lag_us > LAG_MAX_US {
            self.check_lagging_clock(request, timestamp, lag_us)?;
        }
        Ok(None)
    }

    #[cold]
    fn check_lagging_clock(&self, request: &WriteRequest, timestamp: Timestamp, lag_us: i64) -> Result<(), Failure> {
        let evicted = self.stamper.cache.evicted_mark((request.table.table.id, request.key.token()));
        if evicted < Some(timestamp) || !request.body.has_default_timestamp() {
            return Ok(());
        }

        Err(request.table.refuse(Invalid::new(format!(
            "the client's clock is {} ms behind the node's, so this write may be lost under an earlier conditional \
             one; correct the clock that is wrong, or give an old timestamp by USING TIMESTAMP",
            lag_us / 1_000
        ))))
    }

    #[cold]
    fn follow_clock_ahead(&self, request: &mut WriteRequest, timestamp: Timestamp) -> Result<Option<Instant>, Failure> {
        if !request.body.has_default_timestamp() {
            return Ok(None);
        }

        // A timestamp just after an observed one comes from a node's clock, and not from the client's.
        let observed = self.now_or(request.observed);
        let lead =
            if timestamp.0 <= observed.0 + 1 { Lead::Observe } else { self.lead_of(timestamp, request.deadline) };
        match lead {
            Lead::Observe => {
                request.observed = observed.max(Stamp(timestamp.0));
                Ok(None)
            }
            Lead::Wait(until) => Ok(Some(until)),
            // It is in another unit, which only some tables accept.
            Lead::TooFar(ahead_us) if ahead_us > TIMESTAMP_AHEAD_MAX_US => Ok(None),
            Lead::TooFar(ahead_us) => Err(request.table.refuse(Invalid::new(format!(
                "the client's clock is {} ms ahead of the node's, so this write would override later ones; correct the \
                 clock that is wrong, or give a future timestamp by USING TIMESTAMP",
                ahead_us / 1_000
            )))),
        }
    }
}
