//! The types into which a [`Coordinator`] divides for a call. Each does one job, and borrows only the state for it.
//!
//! Their methods are in the modules of their jobs. One type reaches another by lending it a part of its own borrows, so
//! the functions here show which job may start which. In all types, `'c` is the call and `'n` is the [`Context`].

use super::host::Host;
use super::in_flight::Ops;
use super::read::LatencyTracker;
use super::read::search::Copysets;
use super::serial::SerialPartitions;
use super::write::counters::CounterLocks;
use super::{Context, Coordinator};

/// Coordinates, forwards and retries the writes of clients. It passes increments on to [`Counters`].
pub(super) struct Writes<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) counter_locks: &'c CounterLocks<H::Callers>,
}

impl<'n, H: Host> Writes<'_, 'n, H> {
    #[inline]
    pub(super) fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: self.node, ops: self.ops, latency: self.latency }
    }

    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: self.node, ops: self.ops }
    }

    #[inline]
    pub(super) fn counters(&mut self) -> Counters<'_, 'n, H> {
        Counters { node: self.node, ops: self.ops, latency: self.latency, counter_locks: self.counter_locks }
    }
}

/// Replicates encoded records, for every kind of write.
pub(super) struct Replicator<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
}

/// Applies increments to this node's shards.
pub(super) struct Counters<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) counter_locks: &'c CounterLocks<H::Callers>,
}

impl<'n, H: Host> Counters<'_, 'n, H> {
    #[inline]
    pub(super) fn writes(&mut self) -> Writes<'_, 'n, H> {
        Writes { node: self.node, ops: self.ops, latency: self.latency, counter_locks: self.counter_locks }
    }

    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: self.node, ops: self.ops }
    }
}

/// Sends stored hints, and rescues those that come too late.
pub(super) struct HintSender<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
}

/// Coordinates ordinary reads.
pub(super) struct Reads<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
}

/// Coordinates searches and reads of materialized views.
pub(super) struct Searches<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) copysets: &'c mut Copysets,
}

impl<'n, H: Host> Searches<'_, 'n, H> {
    #[inline]
    pub(super) fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: self.node, ops: self.ops, latency: self.latency }
    }
}

/// Leads the rounds of conditional writes and serial reads.
pub(super) struct Paxos<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Paxos<'_, 'n, H> {
    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: self.node, ops: self.ops }
    }

    #[inline]
    pub(super) fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: self.node, ops: self.ops, latency: self.latency }
    }

    #[inline]
    pub(super) fn handoffs(&mut self) -> Handoffs<'_, 'n, H> {
        Handoffs { node: self.node, ops: self.ops, latency: self.latency, partitions: self.partitions }
    }

    #[inline]
    pub(super) fn local_replica(&mut self) -> LocalReplica<'_, 'n, H> {
        LocalReplica { node: self.node, ops: self.ops, partitions: self.partitions }
    }
}

/// Hands operations to other nodes, and starts those that are handed to this one. For the serial ones it borrows the
/// state of [`Paxos`].
pub(super) struct Handoffs<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Handoffs<'_, 'n, H> {
    #[inline]
    pub(super) fn paxos(&mut self) -> Paxos<'_, 'n, H> {
        Paxos { node: self.node, ops: self.ops, latency: self.latency, partitions: self.partitions }
    }

    #[inline]
    pub(super) fn parts(&mut self) -> Parts<'_, 'n, H> {
        Parts { node: self.node, ops: self.ops, latency: self.latency, partitions: self.partitions }
    }
}

/// Coordinates writes whose mutation is already encoded. Only its [`Handoffs`] use `latency` and `partitions`.
pub(super) struct Parts<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Parts<'_, 'n, H> {
    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: self.node, ops: self.ops }
    }

    #[inline]
    pub(super) fn handoffs(&mut self) -> Handoffs<'_, 'n, H> {
        Handoffs { node: self.node, ops: self.ops, latency: self.latency, partitions: self.partitions }
    }
}

/// Runs logged batches. It writes their entries and parts through [`Parts`], whose state it borrows.
pub(super) struct Batches<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Batches<'_, 'n, H> {
    #[inline]
    pub(super) fn parts(&mut self) -> Parts<'_, 'n, H> {
        Parts { node: self.node, ops: self.ops, latency: self.latency, partitions: self.partitions }
    }
}

/// Promises ballots, starts the searches of peers, and passes the replies of this node's replica back to them.
pub(super) struct LocalReplica<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Coordinator<'n, H> {
    #[inline]
    pub(super) fn writes(&mut self) -> Writes<'_, 'n, H> {
        Writes {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            counter_locks: self.counters,
        }
    }

    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: &mut self.node, ops: &mut self.in_flight.ops }
    }

    #[inline]
    pub(super) fn counters(&mut self) -> Counters<'_, 'n, H> {
        Counters {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            counter_locks: self.counters,
        }
    }

    #[inline]
    pub(super) fn hint_sender(&mut self) -> HintSender<'_, 'n, H> {
        HintSender { node: &mut self.node, ops: &mut self.in_flight.ops }
    }

    #[inline]
    pub(super) fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: &mut self.node, ops: &mut self.in_flight.ops, latency: &mut self.in_flight.latency }
    }

    #[inline]
    pub(super) fn searches(&mut self) -> Searches<'_, 'n, H> {
        Searches {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            copysets: &mut self.in_flight.copysets,
        }
    }

    #[inline]
    pub(super) fn paxos(&mut self) -> Paxos<'_, 'n, H> {
        Paxos {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            partitions: self.partitions,
        }
    }

    #[inline]
    pub(super) fn handoffs(&mut self) -> Handoffs<'_, 'n, H> {
        Handoffs {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            partitions: self.partitions,
        }
    }

    #[inline]
    pub(super) fn parts(&mut self) -> Parts<'_, 'n, H> {
        Parts {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            partitions: self.partitions,
        }
    }

    #[inline]
    pub(super) fn batches(&mut self) -> Batches<'_, 'n, H> {
        Batches {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            partitions: self.partitions,
        }
    }

    #[inline]
    pub(super) fn local_replica(&mut self) -> LocalReplica<'_, 'n, H> {
        LocalReplica { node: &mut self.node, ops: &mut self.in_flight.ops, partitions: self.partitions }
    }
}
