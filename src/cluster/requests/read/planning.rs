//! Plans one command of a read: what it asks for, which replicas are asked first, and how many must answer.

use std::sync::Arc;

use trefoil_model::{Instant, ReadCommand, Slice, Target, Timestamp};

use super::session::ReadSession;
use super::{fragments, speculation};
use crate::coordinator::{Consistency, Order, Requirement};
use crate::requests::host::{Callers, Host};
use crate::requests::operation::TableView;
use crate::requests::roles::Reads;
use crate::requests::route::Route;

/// The live replicas of a command, in the order in which they are asked.
pub(super) struct Ranking {
    pub(super) order: Order,
    pub(super) ranked_at: Instant,
    /// How long a replica in this zone may take before another is asked, in microseconds; 0 if none is preferred.
    pub(super) zone_wait_us: u64,
}

impl<C: Callers> ReadSession<C> {
    /// The command that continues the read within `target`.
    #[inline]
    pub(super) fn command(&self, target: Target, slices: Vec<Slice>, limit_bytes: u32) -> Arc<ReadCommand> {
        let starts_partition = matches!(target, Target::Partition(_)) && self.after.is_none();
        Arc::new(ReadCommand {
            table: self.request.table.table.id,
            limit_rows: self.assembler.command_rows(starts_partition),
            target,
            slices,
            direction: self.request.direction,
            after: self.after.clone(),
            now_s: self.now_s,
            limit_bytes,
        })
    }
}

impl<H: Host> Reads<'_, '_, H> {
    /// Tombstones below this timestamp may be purged on some replicas and not on others, so digests ignore them.
    /// While purging is suspended, all tombstones count: they may hide backdated writes.
    pub(super) fn purged_below(&self, table: &TableView, target: &Target) -> Option<Timestamp> {
        table.state.purged_below(&table.table, self.node.reconciled(table.keyspace.id, target))
    }

    /// Orders the live replicas by distance and by latency.
    #[inline]
    pub(super) fn rank_replicas(
        &mut self,
        session: &ReadSession<H::Callers>,
        target: &Target,
        route: &Route,
    ) -> Ranking {
        // Equally near replicas share the partitions. Each replica always gets the same partitions, which its cache
        // then holds.
        let spread = match target {
            Target::Partition(key) => key.token().0 as usize,
            Target::Scan(_) => session.commands as usize,
        };

        let node = &*self.node;
        let request = &session.request;
        let replicas = &route.replicas;
        let distances = node.distances(&request.table.state, replicas);
        let alive = node.host.alive(replicas) & route.counted();
        let now = node.host.recently();

        let latency = &mut *self.latency;
        let mut order = latency.order(replicas, &distances, alive, spread, |id| node.host.backlog(id));
        let zone_wait_us = speculation::zone_wait_us(request.level, request.deadline.since_us(now))
            .filter(|wait_us| latency.prefer_zone(&mut order, replicas, &distances, *wait_us));
        node.put_probation_last(&mut order, replicas);
        Ranking { order, ranked_at: now, zone_wait_us: zone_wait_us.unwrap_or(0) }
    }

    /// The answers that a command needs: those of its level, and those of the replicas that must take part.
    #[inline]
    pub(super) fn requirement_of(&self, session: &ReadSession<H::Callers>, route: &Route) -> Requirement {
        let level = if session.asks_all.is_some() { Consistency::All } else { session.request.level };
        let requirement = self.node.requirement(level, &session.request.table.state, route);
        match session.fragments_of {
            Some(replica) => fragments::including(requirement, route, replica),
            None => session.reader.with_nominators(requirement, route),
        }
    }
}

/// The slices of a command. An empty list selects whole partitions too, and is shorter on the wire.
#[inline]
pub(super) fn slices_to_send(slices: &[Slice]) -> Vec<Slice> {
    if *slices == [Slice::all()] { Vec::new() } else { slices.to_vec() }
}
