//! The heartbeats of one stream. Each one echoes the other side's latest, so that both sides know whether they are
//! heard, how long a round trip takes, and how far apart their clocks are.
//!
//! ```text
//! ours    sent_us = a ─────────►        each side's monotonic clock is meaningless to the other side
//! theirs          ◄───────────── echo_us = a, unheard_us = the time since a arrived, clock_us
//!         round trip = now - a - unheard_us
//! ```
//!
//! The other side may have heard nothing only because this node was stalled and sent nothing. So the silence that it
//! reports counts only back to the first heartbeat that it has not heard.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Interval;
use trefoil_cluster::liveness::Heartbeat;
use trefoil_model::Instant;
use trefoil_proto::v1;

use crate::clock;

/// The maximum number of sent heartbeats that are remembered until they are echoed. Only the oldest one matters.
const SENT_MAX: usize = 16;

/// The size of a probe, in bytes: more than a jumbo frame.
const PADDING_BYTES: usize = 10 << 10;

/// The padding of a probe. It is random, because links between regions compress their messages.
pub(super) fn padding() -> Bytes {
    let mut bytes = vec![0u8; PADDING_BYTES];
    rand::fill(&mut bytes[..]);
    bytes.into()
}

/// An interval whose ticks are aligned across all streams of this process, so that a node with a hundred peers wakes
/// once for all of them, not once for each.
pub fn in_step(period: Duration) -> Interval {
    clock::in_step(period)
}

/// The heartbeat state of one side of a stream.
pub struct Heartbeats {
    state: Mutex<State>,
}

struct State {
    /// When the last heartbeat came, or the stream began.
    heard: Instant,
    /// The sender's time in that heartbeat, which the next heartbeat echoes.
    echo_us: Option<u64>,
    /// The send times of the heartbeats that the other side has not echoed, oldest first.
    sent: VecDeque<Instant>,
    /// When the other side last said that it was receiving other bytes.
    receiving: Instant,
}

impl Heartbeats {
    /// Creates the state of a new stream.
    pub fn new() -> Heartbeats {
        let now = clock::now();
        Heartbeats { state: Mutex::new(State { heard: now, echo_us: None, sent: VecDeque::new(), receiving: now }) }
    }

    /// The next heartbeat to send.
    pub fn beat(&self, epoch: Option<v1::Epoch>) -> v1::Ping {
        let mut state = self.state.lock();
        let now = clock::now();
        if state.sent.len() < SENT_MAX {
            state.sent.push_back(now);
        }

        v1::Ping {
            clock_us: clock::wall_us(),
            epoch,
            unheard_us: Some(now.since_us(state.heard)),
            sent_us: Some(now.0),
            echo_us: state.echo_us,
            held_step_us: clock::held_step_us().unwrap_or(0),
            catch_up_end_us: clock::catch_up().end_us,
            ..v1::Ping::default()
        }
    }

    /// Whether any heartbeat of the other side has arrived.
    pub fn has_heard(&self) -> bool {
        self.state.lock().echo_us.is_some()
    }

    /// The age of the oldest heartbeat that the other side has not echoed, in microseconds.
    pub(super) fn unechoed_us(&self) -> u64 {
        self.state.lock().sent.front().map_or(0, |sent| clock::now().since_us(*sent))
    }

    /// Records a heartbeat of the other side, and returns its measurements.
    pub fn heard(&self, ping: &v1::Ping) -> Heartbeat {
        let mut state = self.state.lock();
        let now = clock::now();
        (state.heard, state.echo_us) = (now, ping.sent_us);
        while state.sent.pop_front_if(|sent| Some(sent.0) <= ping.echo_us).is_some() {}
        if ping.receiving {
            state.receiving = now;
        }

        let missed_us = state.sent.front().map_or(0, |sent| now.since_us(state.receiving.max(*sent)));
        let round_trip = |sent_us| now.since_us(Instant(sent_us)).saturating_sub(ping.unheard_us.unwrap_or(0));
        Heartbeat {
            unheard_us: ping.unheard_us.map(|unheard_us| unheard_us.min(missed_us)),
            round_trip_us: ping.echo_us.map(round_trip),
            ahead_us: ping.clock_us.saturating_sub(clock::wall_us()),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// A node that was held up has sent nothing; that the other side heard nothing is no fault of the link.
    #[test]
    fn what_was_not_sent_is_not_missed() {
        let heartbeats = Heartbeats::new();
        let ping = |sent_us, echo_us| v1::Ping {
            unheard_us: Some(5_000_000),
            sent_us: Some(sent_us),
            echo_us,
            ..v1::Ping::default()
        };
        assert_eq!(heartbeats.heard(&ping(1, None)).unheard_us, Some(0));
        let first = heartbeats.beat(None).sent_us;
        assert_eq!(heartbeats.heard(&ping(2, first)).unheard_us, Some(0), "it was heard");
        let pass = |us: u64| {
            let began = clock::now();
            while clock::now().since_us(began) < us {
                std::thread::yield_now();
            }
        };
        pass(2);
        heartbeats.beat(None);
        pass(2_000);
        assert!(heartbeats.heard(&ping(3, first)).unheard_us.unwrap() >= 2_000, "it was not");
        let behind_data = v1::Ping { receiving: true, ..ping(4, first) };
        assert_eq!(heartbeats.heard(&behind_data).unheard_us, Some(0), "it is on its way");
    }
}
