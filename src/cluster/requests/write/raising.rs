//! Plain writes whose timestamp is not above a conditional write of the same row. The replicas store such a write like
//! any other, but say so in their answers (`timestamp_cache.rs`). Its caller then waits for a quorum to agree:
//!
//! | a quorum has answered | the write |
//! |---|---|
//! | above | is acknowledged: no conditional write that was acknowledged before it began has a later timestamp |
//! | lagging | is written again with its HLC timestamp in place of its own, and acknowledged after that |
//! | neither | fails with an unknown outcome |
//!
//! **Why raising undoes no later work.** The HLC timestamp was issued when the request arrived, before anybody could
//! see the write, so a conditional write that has seen it has a later one. An earlier attempt of the request that a
//! quorum read has seen is on a quorum, and one of those replicas does not answer *lagging*.

use bytes::Bytes;
use trefoil_model::codec::mutation::{encode_mutation, unpack_mutation};
use trefoil_model::reconcile::shadow_row;
use trefoil_model::{Complex, Invalid, LiveColumns, Mutation, MutationBuilder, Result, Row, Timestamp};

use super::{Source, Write};
use crate::coordinator::{Consistency, FailureReason, ReplicaMask, bit, indices};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Callers, Host};
use crate::requests::operation::TableView;
use crate::requests::roles::Replicator;
use crate::requests::route::Route;
use crate::requests::timestamp_cache::{LAG_MAX_US, Standing};

/// What the replicas have said about the timestamp of one attempt.
#[derive(Default)]
pub(in crate::requests) struct Standings {
    /// The standing on this node's own replica, which counts once that has logged the record.
    pub(super) own: Standing,
    lagging: ReplicaMask,
    overtaken: ReplicaMask,
    /// Whether the level is met, and the caller waits for a quorum to agree.
    pub(super) is_undecided: bool,
}

impl Standings {
    /// Takes the standing out of a replica's answer, and returns whether the replica has stored the record.
    #[inline]
    pub(super) fn count(&mut self, replica: usize, answer: Result<(), FailureReason>) -> Result<(), FailureReason> {
        match answer {
            Err(FailureReason::Lagging) => self.lagging |= bit(replica),
            Err(FailureReason::Overtaken) => self.overtaken |= bit(replica),
            answer => return answer,
        }
        Ok(())
    }

    pub(super) fn are_above(&self) -> bool {
        self.lagging | self.overtaken == 0
    }
}

impl<H: Host> Replicator<'_, '_, H> {
    /// Answers or raises an undecided write, unless further answers can change the decision.
    #[cold]
    pub(super) fn decide_standing(&mut self, write: &mut Write<H::Callers>) {
        let Some(table) = TableView::of(self.node.state, write.record.table()) else {
            return self.fail_undecided(write);
        };
        let route = table.route(write.record.token());
        let quorum = self.node.requirement(quorum_for(write.level), &table.state, &route);
        let is_quorum = |replicas: ReplicaMask| quorum.met_by(in_route(write, replicas, &route));

        let Standings { lagging, overtaken, .. } = write.standings;
        let above = write.op.acknowledged() & !lagging & !overtaken;
        let lagging = write.op.acknowledged() & lagging;
        let outstanding = write.op.outstanding();
        if is_quorum(above) {
            write.standings.is_undecided = false;
            self.node.answer(write, Ok(()));
        } else if is_quorum(lagging) {
            write.standings.is_undecided = false;
            if self.raise(write, &table, route).is_none() {
                self.fail_undecided(write);
            }
        } else if !is_quorum(above | outstanding) && !is_quorum(lagging | outstanding) {
            self.fail_undecided(write);
        }
    }

    /// Starts the raised write, which takes over the caller. Returns `None` if this node cannot.
    fn raise(&mut self, write: &mut Write<H::Callers>, table: &TableView, route: Route) -> Option<()> {
        let from = write.clock_reading?;
        let to = write.stamp().timestamp();
        if !self.node.may_coordinate(table.keyspace.id, &route) {
            return None;
        }
        let op = self.node.write_op(write.level, table, &route).ok()?;

        let mutation = Bytes::copy_from_slice(write.record.encoded_mutation());
        let mutation = unpack_mutation(mutation, &LiveColumns::of(&table.table)).ok()?;
        let mut encoded = Vec::new();
        encode_mutation(&raised(mutation, from, to), &mut encoded);
        let record = write.record.raised(&encoded).ok()?;

        let mut guard = self.node.next_stamp(write.stamp()).ok()?;
        if !table.state.allows_new_id(&table.table, &record, guard.stamp).ok()? {
            return None;
        }
        let (caller, mut result) = write.caller.take()?;
        let record = record.named_anew(guard.name(table.keyspace.id, route.replicas.vnode), guard.stamp);
        self.node.host.on_stamped(&record, None);
        self.node
            .host
            .trace_step(|| format!("Raising the timestamp by {} µs, above a conditional write", to.0 - from.0));

        (result.stamp, result.timestamp) = (guard.stamp, to);
        let mut again = Write::new(op, route, record, write.level, write.deadline);
        again.caller = Some((caller, result));
        again.source = std::mem::replace(&mut write.source, Source::Step);
        self.replicate(again, Some(table.table.options.durability));
        drop(guard);
        Some(())
    }

    /// Fails a write that is stored, but perhaps under a conditional one. Sending it again cannot help.
    pub(super) fn fail_undecided(&mut self, write: &mut Write<H::Callers>) {
        write.standings.is_undecided = false;
        let lag_us = write.clock_reading.map_or(0, |timestamp| write.stamp().0.saturating_sub(timestamp.0));
        let cause = match lag_us > LAG_MAX_US {
            true => format!("which is {} ms behind the node's clock (check the client's clock)", lag_us / 1_000),
            false => "which may be a retry, or have met a concurrent write or a restart".to_owned(),
        };
        let reason = format!(
            "a conditional write to the row may have a later timestamp than this write, {cause}; read the row, and \
             write again with a new timestamp if necessary"
        );
        self.node.conclude_write(write, Err(Failure::unknown(Cause::Invalid(Invalid::new(reason)))));
    }
}

/// The replicas that decide for a write at `level`. They overlap those of each commit that a read at the level sees.
fn quorum_for(level: Consistency) -> Consistency {
    match level {
        Consistency::One | Consistency::LocalOne | Consistency::LocalQuorum => Consistency::LocalQuorum,
        Consistency::Two | Consistency::Three | Consistency::Quorum => Consistency::Quorum,
        Consistency::EachQuorum | Consistency::All => Consistency::EachQuorum,
    }
}

/// Some of a write's replicas, by their positions in a route that may be newer.
fn in_route<C: Callers>(write: &Write<C>, replicas: ReplicaMask, route: &Route) -> ReplicaMask {
    let position = |at: usize| route.replicas.nodes.iter().position(|it| it.node == write.replicas.nodes[at].node);
    indices(replicas).filter_map(position).fold(0, |mask, at| mask | bit(at))
}

/// The mutation with `to` in place of the timestamp `from`. List elements keep their positions, so that both versions
/// together are one write.
fn raised(mut mutation: Mutation, from: Timestamp, to: Timestamp) -> Mutation {
    let raise = |timestamp: &mut Timestamp| *timestamp = if *timestamp == from { to } else { *timestamp };
    let raise_row = |row: &mut Row| {
        row.marker.iter_mut().for_each(|marker| raise(&mut marker.timestamp));
        row.deletion.iter_mut().for_each(|deletion| raise(&mut deletion.timestamp));
        row.all_cells_mut().for_each(|cell| raise(&mut cell.timestamp));
        for deletion in row.complex.iter_mut().filter_map(|(_, complex)| complex.deletion.as_mut()) {
            // Replacing a collection deletes it one microsecond before the write.
            match deletion.timestamp.0 == from.0 - 1 {
                true => deletion.timestamp.0 = to.0 - 1,
                false => raise(&mut deletion.timestamp),
            }
        }
    };

    mutation.deletion.iter_mut().for_each(|deletion| raise(&mut deletion.timestamp));
    mutation.ranges.iter_mut().for_each(|range| raise(&mut range.deletion.timestamp));
    mutation.static_row.iter_mut().chain(mutation.rows.iter_mut().map(|(_, row)| row)).for_each(raise_row);

    // A raised deletion may now cover changes that have timestamps of their own.
    let mut builder = MutationBuilder::new(mutation.table, mutation.key.clone());
    mutation.static_row = mutation.static_row.take().map(normalized);
    mutation.rows = std::mem::take(&mut mutation.rows).into_iter().map(|(key, row)| (key, normalized(row))).collect();
    builder.add(mutation);
    builder.finish()
}

/// The row without the data that its own deletions cover.
fn normalized(mut row: Row) -> Row {
    let columns = std::mem::take(&mut row.complex).into_iter();
    row.complex = columns.filter_map(|(id, it)| Some((id, Complex::of(it.deletion, it.cells)?))).collect();
    let Some(deletion) = row.deletion.take() else { return row };
    Row { deletion: Some(deletion), ..shadow_row(row, deletion).unwrap_or_default() }
}
