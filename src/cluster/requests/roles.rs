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

/// Coordinates, forwards and retries the writes of clients, and applies increments to this node's shards.
pub struct Writes<'c, 'n, H: Host> {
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
}

/// Replicates encoded records, for every kind of write, and sends stored hints.
pub struct Replicator<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
}

/// Coordinates ordinary reads.
pub struct Reads<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
}

/// Coordinates searches and reads of materialized views.
pub struct Searches<'c, 'n, H: Host> {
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

/// Runs conditional writes, serial reads, logged batches and writes of encoded mutations, or hands them to other nodes.
pub struct SerialOps<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) latency: &'c mut LatencyTracker,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> SerialOps<'_, 'n, H> {
    #[inline]
    pub(super) fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: self.node, ops: self.ops }
    }

    #[inline]
    pub(super) fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: self.node, ops: self.ops, latency: self.latency }
    }

    #[inline]
    pub(super) fn local_replica(&mut self) -> LocalReplica<'_, 'n, H> {
        LocalReplica { node: self.node, ops: self.ops, partitions: self.partitions }
    }
}

/// Promises ballots, starts the searches of peers, and passes the replies of this node's replica back to them.
pub(super) struct LocalReplica<'c, 'n, H: Host> {
    pub(super) node: &'c mut Context<'n, H>,
    pub(super) ops: &'c mut Ops<H::Callers>,
    pub(super) partitions: &'c SerialPartitions<H::Callers>,
}

impl<'n, H: Host> Coordinator<'n, H> {
    /// Starts writes.
    #[inline]
    pub fn writes(&mut self) -> Writes<'_, 'n, H> {
        Writes {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            counter_locks: self.counters,
        }
    }

    /// Sends hints, and ends writes.
    #[inline]
    pub fn replicator(&mut self) -> Replicator<'_, 'n, H> {
        Replicator { node: &mut self.node, ops: &mut self.in_flight.ops }
    }

    /// Starts reads.
    #[inline]
    pub fn reads(&mut self) -> Reads<'_, 'n, H> {
        Reads { node: &mut self.node, ops: &mut self.in_flight.ops, latency: &mut self.in_flight.latency }
    }

    /// Starts searches and reads of views.
    #[inline]
    pub fn searches(&mut self) -> Searches<'_, 'n, H> {
        Searches {
            node: &mut self.node,
            ops: &mut self.in_flight.ops,
            latency: &mut self.in_flight.latency,
            copysets: &mut self.in_flight.copysets,
        }
    }

    /// Starts conditional writes, logged batches and writes of encoded mutations.
    #[inline]
    pub fn serial_ops(&mut self) -> SerialOps<'_, 'n, H> {
        SerialOps {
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
