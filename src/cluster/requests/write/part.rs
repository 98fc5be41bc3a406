//! Writes whose mutation is already encoded: the entry and the parts of a logged batch, rewound partitions and reverted
//! rows. Their timestamps, expiries and list positions are fixed, so they can be written any number of times.

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::mutation::for_table;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{ColumnId, Instant, Invalid, Result, Stamp, Table, TableId, Timestamp, Timestamps, Token};

use super::Write;
use super::backdated::{lateness_limit, not_suspended};
use super::compensation::Compensation;
use super::during_undo::check_timestamps;
use super::waiting::Waiting;
use crate::coordinator::Consistency;
use crate::requests::failure::{Cause, Failure};
use crate::requests::handoff::Subject;
use crate::requests::host::{Callers, Host};
use crate::requests::messages::wire::Body;
use crate::requests::operation::{TableView, WriteResult};
use crate::requests::recipient::{Caller, Recipient};
use crate::requests::roles::SerialOps;
use crate::requests::serial::SerialResult;
use crate::requests::stamps::NoStamp;

/// One encoded mutation to write.
#[derive(Debug, Clone)]
pub(in crate::requests) struct Part {
    pub(in crate::requests) mutation: Bytes,
    pub(in crate::requests) table: TableId,
    pub(in crate::requests) token: Token,
    last_column: Option<ColumnId>,
    oldest: Option<Timestamp>,
    pub(in crate::requests) level: Consistency,
    observed: Stamp,
    pub(in crate::requests) deadline: Instant,
    /// Whether the record is tagged as a part of a logged batch.
    is_tagged: bool,
    /// The time at which the part's batch began, if that batch is being replayed.
    logged_at: Option<Stamp>,
    /// Set if the part is a write of a revert.
    compensation: Option<Compensation>,
    /// See [`Write::clock_reading`].
    clock_reading: Option<Timestamp>,
}

/// A part that waits for a timestamp or for a suspension of purging.
pub(in crate::requests) struct WaitingPart<C: Callers> {
    part: Part,
    caller: Caller<C>,
}

impl Part {
    /// Validates every byte of `mutation`.
    pub(in crate::requests) fn check(
        mutation: Bytes,
        level: Consistency,
        observed: Stamp,
        deadline: Instant,
    ) -> Result<Part> {
        let view = MutationView::new(&mutation)?;
        let table = view.table;
        let token = view.token();
        let last_column = view.check()?;
        let oldest = view.oldest()?;
        Ok(Part {
            mutation,
            table,
            token,
            last_column,
            oldest,
            level,
            observed,
            deadline,
            is_tagged: false,
            logged_at: None,
            compensation: None,
            clock_reading: None,
        })
    }

    /// Makes this write a part of a batch whose entry was acknowledged with the HLC timestamp `logged`.
    pub(in crate::requests) fn after_entry(self, logged: Stamp) -> Part {
        Part { observed: logged, is_tagged: true, ..self }
    }

    /// Marks this write as part of the replay of a batch from `logged_at`. Its age then counts from its replica's purge
    /// watermark instead of the clock.
    pub(in crate::requests) fn replayed(self, logged_at: Stamp) -> Part {
        Part { logged_at: Some(logged_at), ..self }
    }

    /// Names the default timestamp that changes of this part have, if any.
    pub(in crate::requests) fn with_clock_reading(self, clock_reading: Option<Timestamp>) -> Part {
        Part { clock_reading, ..self }
    }

    /// Marks this write as a write of a revert, if `compensation` is set.
    pub(in crate::requests) fn compensating(self, compensation: Option<Compensation>) -> Part {
        Part { compensation, ..self }
    }

    /// Makes this a write to another table with the same columns.
    pub(in crate::requests) fn move_to(&mut self, table: TableId) {
        (self.mutation, self.table) = (for_table(&self.mutation, table), table);
    }

    /// Whether a part of a batch from `logged_at` can no longer be written at `now`: it might undo a purged deletion.
    /// Raising the lateness does not give a batch more time than the tombstones had.
    pub(in crate::requests) fn is_too_late(&self, view: &TableView, logged_at: Stamp, now: Stamp) -> bool {
        self.is_too_late_in(&view.state, &view.table, logged_at, now)
    }

    /// Like `is_too_late`, but by the given version of the metadata.
    pub(in crate::requests) fn is_too_late_in(
        &self,
        state: &ClusterState,
        table: &Table,
        logged_at: Stamp,
        now: Stamp,
    ) -> bool {
        let purged_below = now.0.saturating_sub(i64::from(state.lateness_at(table, now)) * 1_000_000);
        let oldest = self.oldest.filter(|_| table.options.timestamps == Timestamps::Bounded);
        logged_at.0 < purged_below || oldest.is_some_and(|oldest| oldest < lateness_limit(table, now))
    }
}

/// Why a mutation that a lost region had logged cannot be written again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SalvageObstacle {
    /// It has a column that only the lost region knew.
    UnknownColumn,
    /// It might undo a purged deletion, so its coordinator would drop it.
    TooLate,
}

impl SalvageObstacle {
    /// Judges an encoded mutation of the table `view`, whose vnode is purged through `purged`.
    pub fn of(view: &TableView, mutation: Bytes, logged_at: Stamp, purged: Stamp) -> Result<Option<SalvageObstacle>> {
        let part = Part::check(mutation, Consistency::One, logged_at, Instant(0))?;
        let next_column = view.state.schema().next_column(part.table);
        if part.last_column.is_some_and(|last| next_column.is_none_or(|next| last >= next)) {
            return Ok(Some(SalvageObstacle::UnknownColumn));
        }
        Ok(part.is_too_late(view, logged_at, purged).then_some(SalvageObstacle::TooLate))
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Starts the write of an encoded mutation, under an HLC timestamp after `observed`.
    pub fn write_encoded(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        observed: Stamp,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        self.write_checked(Part::check(mutation, level, observed, deadline), caller);
    }

    /// Like `write_encoded`, for a write of a revert.
    pub fn write_compensation(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        compensation: Compensation,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        let part = Part::check(mutation, level, compensation.reversal.until, deadline);
        self.write_checked(part.map(|part| part.compensating(Some(compensation))), caller);
    }

    /// Writes a mutation that a lost region had logged at `logged_at`.
    pub fn write_salvaged(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        logged_at: Stamp,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        let part = Part::check(mutation, level, logged_at, deadline);
        self.write_checked(part.map(|part| part.replayed(logged_at)), caller);
    }

    fn write_checked(&mut self, part: Result<Part>, caller: <H::Callers as Callers>::Serial) {
        let part = part.map_err(|error| Failure::not_applied(Cause::Invalid(error.into()))).and_then(|part| {
            let table = TableView::of(self.node.state, part.table).ok_or_else(Failure::table_dropped)?;
            self.node.check_size(part.mutation.len()).map_err(|invalid| table.refuse(invalid))?;
            check_timestamps(self.node.state, &table, part.token, part.oldest.into_iter())?;
            self.node.check_backpressure(&table).map(|()| part)
        });
        match part {
            Ok(part) => self.write_part(part, Caller::Host(caller)),
            Err(failure) => self.node.conclude(Caller::Host(caller), Err(failure)),
        }
    }

    /// Starts the write, or hands it to a replica if this node may not coordinate it.
    pub(in crate::requests) fn write_part(&mut self, part: Part, caller: Caller<H::Callers>) {
        let Some(table) = TableView::of(self.node.state, part.table) else { return self.write_part_here(part, caller) };
        let route = table.route(part.token);
        if self.node.may_coordinate(table.keyspace.id, &route) && self.node.can_stamp() {
            return self.write_part_here(part, caller);
        }

        let Part { mutation, level, observed, deadline, is_tagged, logged_at, compensation, clock_reading, .. } = part;
        let candidates = self.node.candidates(level, &table, &route).into_iter().rev().collect::<Vec<_>>();
        if candidates.is_empty() {
            let failure = self.node.no_coordinator(level, &table, &route);
            return self.node.conclude(caller, Err(failure));
        }

        let body = match (logged_at, compensation, clock_reading.filter(|_| table.state.level() >= Level::SEVEN)) {
            (Some(logged_at), ..) => Body::ReplayedPart { mutation, level, observed, logged_at },
            (None, Some(compensation), _) => Body::Compensation { mutation, level, compensation },
            (None, None, Some(timestamp)) => Body::TimedPart { mutation, level, observed, timestamp },
            (None, None, None) if is_tagged => Body::BatchPart { mutation, level, observed },
            (None, None, None) => Body::Write { mutation, level, observed },
        };
        self.hand_off((body, Subject::Part(table.table.id)), candidates, deadline, caller);
    }

    /// Starts the write on this node, or refuses it. If the vnode has moved away, its new replicas get the write: they
    /// wait for this node's metadata, so they do not hand it back.
    pub(in crate::requests) fn write_part_here(&mut self, part: Part, caller: Caller<H::Callers>) {
        let state = self.node.state;
        let node = &mut *self.node;
        let is_known = |column: ColumnId| state.schema().next_column(part.table).is_some_and(|next| column < next);
        let Some(table) = TableView::of(state, part.table).filter(|_| part.last_column.is_none_or(is_known)) else {
            let failure =
                if state.is_dropped(part.table) { Failure::table_dropped() } else { Failure::schema_behind() };
            return node.conclude(caller, Err(failure));
        };

        let route = table.route(part.token);
        let options = &table.table.options;
        if !route.has(route.new, node.host.id()) {
            return self.write_part(part, caller);
        }
        if !node.may_coordinate(table.keyspace.id, &route) {
            return node.conclude(caller, Err(Failure::cannot_coordinate()));
        }
        let op = match node.write_op(part.level, &table, &route) {
            Ok(op) => op,
            Err(failure) => return node.conclude(caller, Err(failure)),
        };

        // Read the purge watermark before the clock is locked.
        let purged = part.logged_at.and_then(|_| node.host.purged_through((table.keyspace.id, route.replicas.vnode)));
        let mut guard = match node.next_stamp(part.observed) {
            Ok(guard) => guard,
            Err(NoStamp::Soon) => return self.wait_with_part(part, caller, NoStamp::Soon.into()),
            Err(no_stamp) => return node.conclude(caller, Err(no_stamp.into())),
        };

        let stamp = guard.stamp;
        let oldest = part.oldest.unwrap_or(stamp.timestamp());
        let result = WriteResult { stamp, timestamp: stamp.timestamp(), warnings: Vec::new() };

        if let Some(logged_at) = part.logged_at {
            if part.is_too_late(&table, logged_at, purged.unwrap_or(stamp)) {
                // No client waits for a replay, which must end without this part.
                node.report_dropped_part(&table, logged_at);
                return node.conclude(caller, Ok(SerialResult::of_write(result)));
            }
        } else if let Some(compensation) = part.compensation {
            if !compensation.is_safe(state, part.table, oldest, stamp) {
                let reason = format!("the purging of {} is not suspended for this revert", table.name());
                return node.conclude(caller, Err(Failure::not_applied(Cause::Unavailable(reason))));
            }
        } else if options.timestamps == Timestamps::Bounded && oldest < lateness_limit(&table.table, stamp) {
            let reason = "a part of the batch is older than the table's lateness, and might undo a purged deletion";
            return node.conclude(caller, Err(table.refuse(Invalid::new(reason))));
        }

        if state.backdated_below(&table.table, stamp).is_some_and(|limit| oldest < limit) {
            node.host.on_backdated(part.table, stamp);
            if !state.allows_backdated(part.table, stamp) {
                return self.wait_with_part(part, caller, not_suspended(&table));
            }
        }

        let name = guard.name(table.keyspace.id, route.replicas.vnode);
        let encoded = match part.compensation {
            Some(it) => CheckedRecord::of_revert(name, table.keyspace.id, stamp, it.reversal, &part.mutation),
            None if part.is_tagged => CheckedRecord::batch_part(name, table.keyspace.id, stamp, &part.mutation),
            None => CheckedRecord::around(name, table.keyspace.id, stamp, None, &part.mutation),
        };
        let record = match encoded {
            Ok(record) => record,
            Err(error) => return node.conclude(caller, Err(table.refuse(error.into()))),
        };

        node.host.on_stamped(&record, None);
        let mut write = Write::new(op, route, record, part.level, part.deadline);
        write.is_recovery = part.logged_at.is_some();
        write.clock_reading = part.clock_reading;
        write.caller = Some((Recipient::Step(caller), result));
        self.replicator().replicate(write, Some(options.durability));
        drop(guard);
    }

    /// Tries again shortly, or answers with `failure` if no time is left.
    fn wait_with_part(&mut self, part: Part, caller: Caller<H::Callers>, failure: Failure) {
        let deadline = part.deadline;
        match self.node.host.now() < deadline {
            true => self.node.wait_for_stamp(self.ops, Waiting::Part(Box::new(WaitingPart { part, caller })), deadline),
            false => self.node.conclude(caller, Err(failure)),
        }
    }

    pub(in crate::requests) fn retry_part(&mut self, WaitingPart { part, caller }: WaitingPart<H::Callers>) {
        self.write_part_here(part, caller);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{
        AlterTable, ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, NodeId, OptionChanges, TableOptions,
        Type, VnodeBits,
    };
    use uuid::Uuid;

    use super::*;

    const TABLE: TableId = TableId(Uuid::from_u128(1));
    const SECOND: i64 = 1_000_000;

    /// A table whose lateness was raised from an hour to a day at second 10,000.
    fn raised() -> TableView {
        let zone = Zone { region: "r".into(), name: "a".into() };
        let members = vec![Member { zone, peer_address: "n:1".into(), client_address: "n:2".into() }];
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(0).unwrap(), members };
        let table = CreateTable {
            keyspace: "ks".into(),
            name: "t".into(),
            columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }],
            options: TableOptions::default(),
            if_not_exists: false,
        };
        let set = OptionChanges { lateness_s: Some(86_400), ..OptionChanges::default() };
        let entries = [
            Entry::from(CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false }),
            Entry::CreateTable { id: TABLE, table },
            Entry::from(AlterTable { keyspace: "ks".into(), name: "t".into(), set, ..AlterTable::default() }),
            Entry::PurgeRuleConfirmed { node: NodeId(1), epoch: Epoch::default(), at: Stamp(10_000 * SECOND) },
        ];
        let first = initial_state(&bootstrap, Level::NEWEST).unwrap();
        let state = entries.iter().fold(first, |state, entry| apply(&state, Epoch::default(), entry).0);
        TableView::of(&Arc::new(state), TABLE).unwrap()
    }

    #[test]
    fn a_raised_lateness_replays_no_batch_from_before_purged_deletions() {
        let table = raised();
        for (logged_s, is_too_late) in [(6_399, true), (6_400, false)] {
            let logged_at = Stamp(logged_s * SECOND);
            let part = Part {
                mutation: Bytes::new(),
                table: TABLE,
                token: Token(0),
                last_column: None,
                oldest: Some(logged_at.timestamp()),
                level: Consistency::Quorum,
                observed: logged_at,
                deadline: Instant(0),
                is_tagged: false,
                logged_at: None,
                compensation: None,
                clock_reading: None,
            };
            assert_eq!(part.is_too_late(&table, logged_at, Stamp(20_000 * SECOND)), is_too_late);
        }
    }
}
