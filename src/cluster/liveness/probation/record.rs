//! A node's recent faults, and how long it must work without one to be trusted again.

use trefoil_model::Instant;
use trefoil_model::pacing::backoff;

/// A node is suspect once it has this many faults.
const SUSPECT_FAULTS: u32 = 2;

/// A node with this many faults counts as failing persistently.
pub(super) const PERSISTENT_FAULTS: u32 = 5;

/// The length of the first probation, in microseconds. It doubles with every third fault, since one freeze causes
/// three.
const TERM_US: u64 = 10_000_000;
const TERM_US_MAX: u64 = 60_000_000;

/// Faults are forgotten once the node has worked for this many microseconds after its probation.
const MEMORY_US: u64 = 60_000_000;

/// Faults within this many microseconds count as one, because each lane has its own link.
const SAME_FAULT_US: u64 = 700_000;

/// A suspect that has worked for this many microseconds is preferred to one that fails now.
const RECOVERED_US: u64 = 5_000_000;

/// After a node's faults are cleared, new ones are ignored for this many microseconds, because links do not all time
/// out at once.
const EXCUSE_US: u64 = 3_000_000;

/// Evidence that a node has not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A link carried no heartbeat there and back in time, or lost many packets.
    Stalled,
    /// A link was closed because it was silent.
    TimedOut,
    /// A link ended although the node kept running.
    Reconnected,
    /// A new link carried its handshake, but no large message.
    Unproven,
    /// This node shares a failing link with most of its peers.
    ManyLinks,
    /// One write to the disk took seconds.
    DiskStalled,
    /// One write to the disk has hung.
    DiskHung,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    faults: u32,
    cause: &'static str,
    counted_at: Option<Instant>,
    excused_until: Instant,
    /// For how long the node has been alive since its last fault.
    worked_us: u64,
}

impl Fault {
    /// Describes the fault for an operator.
    pub fn cause(self) -> &'static str {
        match self {
            Fault::Stalled | Fault::TimedOut => {
                "its link has stalled; look for pauses of the process, packet loss or a saturated network"
            }
            Fault::Reconnected => "its link keeps breaking; check the network",
            Fault::Unproven => "small messages pass, but large ones do not; check the path's MTU and packet loss",
            Fault::ManyLinks => "its links with most peers have stalled; check its network",
            Fault::DiskStalled | Fault::DiskHung => "writes to its disk have stalled; check the disk",
        }
    }
}

impl Record {
    pub(super) fn excused(now: Instant) -> Record {
        Record { excused_until: now.plus_us(EXCUSE_US), ..Record::default() }
    }

    pub(super) fn forget_if_recovered(&mut self) {
        if self.faults() > 0 && self.worked_us >= RECOVERED_US {
            *self = Record::default();
        }
    }

    pub(super) fn add(&mut self, fault: Fault, now: Instant) {
        if now < self.excused_until {
            return;
        }

        // A timeout explains the reconnect that follows it.
        if fault != Fault::Reconnected || self.faults() == 0 {
            self.cause = fault.cause();
        }

        if self.counted_at.is_none_or(|at| now.since_us(at) >= SAME_FAULT_US) {
            self.counted_at = Some(now);
            self.faults += 1;
        }

        let least = match fault {
            Fault::Stalled | Fault::Reconnected | Fault::DiskStalled => 1,
            Fault::TimedOut | Fault::DiskHung => SUSPECT_FAULTS,
            Fault::Unproven | Fault::ManyLinks => PERSISTENT_FAULTS,
        };
        self.faults = self.faults.max(least);
        self.worked_us = 0;
    }

    pub(super) fn worked(&mut self, passed_us: u64) {
        self.worked_us += passed_us;
        if self.worked_us > self.term_us() + MEMORY_US {
            *self = Record::default();
        }
    }

    /// The number of faults while the node is suspect, and otherwise 0.
    pub(super) fn faults(&self) -> u32 {
        if self.worked_us < self.term_us() { self.faults } else { 0 }
    }

    /// Why the node is suspect, if it is.
    pub(super) fn cause(&self) -> Option<&str> {
        (self.faults() > 0).then_some(self.cause)
    }

    fn term_us(&self) -> u64 {
        self.faults.checked_sub(SUSPECT_FAULTS).map_or(0, |more| backoff(TERM_US, more / 3, TERM_US_MAX))
    }
}
