//! Logged batches: mutations of several partitions, of which all are applied in the end, or none.
//!
//! ```text
//!   build and check all parts ─► write the entry ─► write the parts ─► answer, and delete the entry
//!   an entry that outlives its coordinator ─► found by a replica's scan ─► write the parts ─► delete the entry
//! ```
//!
//! The entry is a row in the table of batches of each keyspace that has a part, under the key of its first part. So
//! dropping one keyspace does not leave the batch incomplete in the others.
//!
//! **Invariants:**
//!
//! - No part is written before the entry is on a quorum.
//! - The entry is deleted only when every part is on a quorum, or can never be written.
//! - Once the entry was sent, every failure has an unknown outcome.
//! - By HLC timestamp, the entry precedes every part and its deletion follows them, so a restore to a time between two
//!   parts finds the entry live.

mod entry;

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Instant, InternalTable, Invalid, PartitionKey, Stamp, Table, TableId, Token};

use super::Context;
use super::changes::WriteContext;
use super::failure::{Cause, Effect, Failure};
use super::host::{Callers, Host, SerialMetric};
use super::in_flight::Op;
use super::operation::{TableView, WriteBody, WriteRequest, WriteResult};
use super::recipient::Caller;
use super::roles::SerialOps;
use super::serial::SerialResult;
use super::write::dropped_columns::without_dropped_columns;
use super::write::during_undo::{check_timestamps, timestamps_of};
use super::write::part::Part;
use super::write::waiting::Waiting;
use crate::coordinator::Consistency;

use entry::Entry;
pub use entry::archived_parts;
pub(super) use entry::reencode_entry;
pub use entry::{OpenBatch, open_batches};

/// How long a replay may take, in microseconds.
const REPLAY_TIMEOUT_US: u64 = 5_000_000;

/// A batch is refused unless its parts can be replayed for at least this long, in microseconds.
const REPLAY_MARGIN_US: i64 = 50_000_000;

/// A batch that is being written or replayed.
pub(super) struct Batch<C: Callers> {
    entry: Entry,
    /// The copies of the entry in the other keyspaces.
    copies: Vec<Entry>,
    parts: Vec<Part>,
    /// The table of each part. Empty in a replay, which does not follow a TRUNCATE.
    tables: Vec<Arc<Table>>,
    /// Whether the entry is written.
    is_logged: bool,
    /// The effect that a failure reports. It is `Unknown` once parts or copies of the entry were sent.
    effect: Effect,
    /// The number of writes in flight.
    pending: usize,
    /// The receiver of the result; `Nobody` in a replay.
    caller: Caller<C>,
    written: WriteResult,
    failure: Option<Failure>,
}

impl<C: Callers> Batch<C> {
    fn new(entry: Entry, parts: Vec<Part>, caller: Caller<C>, written: WriteResult) -> Batch<C> {
        let tables = Vec::new();
        let effect = Effect::NotApplied;
        Batch {
            entry,
            copies: Vec::new(),
            parts,
            tables,
            is_logged: false,
            effect,
            pending: 0,
            caller,
            written,
            failure: None,
        }
    }
}

impl<H: Host> SerialOps<'_, '_, H> {
    /// Starts a logged batch. All parts must have the same level and deadline. The level is raised to a quorum.
    pub fn logged_batch(&mut self, mut parts: Vec<WriteRequest>, caller: <H::Callers as Callers>::Serial) {
        match parts.iter_mut().try_fold(None, |until, part| Ok(until.max(self.node.follow_client_clock(part)?))) {
            Ok(None) => {}
            Ok(Some(until)) => return self.node.wait_until(self.ops, Waiting::Batch(parts, caller), until),
            Err(failure) => return self.node.conclude(Caller::Host(caller), Err(failure)),
        }

        let caller = Caller::Host(caller);
        let tables = parts.iter().map(|part| part.table.table.clone()).collect();
        match self.node.build_batch(parts) {
            Ok((entry, logged, parts, written)) => {
                self.write_entry(Batch { tables, ..Batch::new(entry, parts, caller, written) }, logged);
            }
            Err(failure) => self.node.conclude(caller, Err(failure)),
        }
    }

    /// Completes a batch that [`open_batches`](super::open_batches) has found. Its entry may be on this replica only,
    /// so it is written again first. The entry's new timestamp also makes the other replicas postpone their replays.
    pub fn replay_batch(&mut self, OpenBatch { mut entry, mutations }: OpenBatch) {
        let Some(batches) = TableView::of(self.node.state, entry.table) else { return };
        let deadline = self.node.host.now().plus_us(REPLAY_TIMEOUT_US);
        let logged_at = entry.logged_at(&batches.table).unwrap_or(entry.stamp);
        let Some(parts) = self.node.parts_to_replay(mutations, logged_at, deadline) else { return };

        self.node.host.count_serial(SerialMetric::BatchReplayed);
        let Some(renewed) = self.node.renew_entry(&mut entry, &parts, deadline) else { return };
        let written = WriteResult { stamp: entry.stamp, timestamp: entry.stamp.timestamp(), warnings: Vec::new() };
        self.write_entry(Batch::new(entry, parts, Caller::Nobody, written), renewed);
    }

    fn write_entry(&mut self, mut batch: Batch<H::Callers>, entry: Part) {
        let (copies, writes): (Vec<Entry>, Vec<Part>) = self.node.copies_of(&batch, &entry).into_iter().unzip();
        if !copies.is_empty() {
            // One copy suffices for a replay, even if another is refused.
            batch.effect = Effect::Unknown;
        }
        batch.copies = copies;

        (batch.pending, batch.is_logged, batch.failure) = (1 + writes.len(), false, None);
        let id = self.ops.insert(Op::Batch(Box::new(batch)));
        for write in std::iter::once(entry).chain(writes) {
            self.write_part(write, Caller::Op(id));
        }
    }

    fn write_parts(&mut self, mut batch: Box<Batch<H::Callers>>) {
        let logged = batch.written.stamp;
        let parts: Vec<Part> = batch.parts.iter().map(|part| part.clone().after_entry(logged)).collect();
        (batch.pending, batch.is_logged, batch.effect) = (parts.len(), true, Effect::Unknown);

        let id = self.ops.insert(Op::Batch(batch));
        for part in parts {
            self.write_part(part, Caller::Op(id));
        }
    }

    /// Takes the result of the entry's or a part's write. Returns the batch if it waits for more.
    pub(super) fn on_batch_step(
        &mut self,
        mut batch: Box<Batch<H::Callers>>,
        step: Result<SerialResult, Failure>,
    ) -> Option<Op<H::Callers>> {
        match step {
            Ok(step) => {
                batch.written.stamp = batch.written.stamp.max(step.page.stamp);
                // Only a part that was raised reports a timestamp below its HLC timestamp.
                if let Some(raised) = step.written.filter(|part| part.timestamp < part.stamp.timestamp()) {
                    batch.written.timestamp = batch.written.timestamp.max(raised.timestamp);
                }
            }
            Err(failure) => batch.failure = batch.failure.take().or(Some(failure)),
        }

        batch.pending -= 1;
        match batch.pending {
            0 if batch.failure.is_none() && !batch.is_logged && !batch.parts.is_empty() => self.write_parts(batch),
            0 if batch.failure.is_some() && batch.is_logged => match self.node.follow_truncations(&mut batch) {
                Some(renewed) => self.write_entry(*batch, renewed),
                None => self.end_batch(*batch),
            },
            0 => self.end_batch(*batch),
            _ => return Some(Op::Batch(batch)),
        }
        None
    }

    /// Answers the caller, and deletes the entry of a complete batch. Nothing waits for the deletion, because an entry
    /// that remains is only replayed.
    fn end_batch(&mut self, Batch { entry, copies, caller, written, failure, effect, .. }: Batch<H::Callers>) {
        let last_step = written.stamp.max(entry.stamp);
        let result = match (failure, effect) {
            (None, _) => Ok(written),
            (Some(failure), Effect::NotApplied) => Err(failure),
            (Some(failure), Effect::Unknown) => Err(Failure { effect, ..failure }),
        };

        for entry in std::iter::once(entry).chain(copies) {
            let (true, Some(table)) = (result.is_ok(), TableView::of(self.node.state, entry.table)) else { continue };
            let now = self.node.now_or_seen();
            let deadline = self.node.host.now().plus_us(REPLAY_TIMEOUT_US);
            let level = self.node.durable_level(&table, entry.key.token());
            if let Ok(deletion) = Part::check(entry.deletion(now.max(last_step)), level, last_step, deadline) {
                self.write_part(deletion, Caller::Nobody);
            }
        }

        self.node.conclude(caller, result.map(SerialResult::of_write));
    }
}

impl<H: Host> Context<'_, H> {
    /// Validates and encodes the parts. Returns the entry, its write, the parts' writes, and the result of the batch.
    fn build_batch(&mut self, requests: Vec<WriteRequest>) -> Result<(Entry, Part, Vec<Part>, WriteResult), Failure> {
        let invalid = |reason: String| Failure::not_applied(Cause::Invalid(Invalid::new(reason)));
        let first = requests.first().ok_or_else(|| invalid("the batch changes nothing".to_owned()))?;

        let table = TableView::of(self.state, TableId::internal(first.table.keyspace.id, InternalTable::Batches));
        let table = table.ok_or_else(Failure::table_dropped)?;
        let key = first.key.clone();
        let deadline = first.deadline;
        let batch_id = if first.request_id.is_empty() { self.host.new_request_id() } else { first.request_id.clone() };

        // A copy of the entry differs only in its key, whose length takes up to two more bytes.
        let elsewhere = requests.iter().filter(|request| request.table.keyspace.id != first.table.keyspace.id);
        let key_growth = elsewhere.map(|it| (it.key.bytes().len() + 2).saturating_sub(key.bytes().len())).max();
        let key_growth = key_growth.unwrap_or(0);

        let stamp = self.common_stamp(requests.iter().map(|request| request.observed).fold(first.observed, Stamp::max));
        let timestamp = first.default_timestamp.unwrap_or(stamp.timestamp());
        let mut parts = Vec::new();
        let mut written = WriteResult { stamp, timestamp, warnings: Vec::new() };
        for request in requests {
            let (part, warnings) = self.build_part(request, stamp, &batch_id, deadline)?;
            parts.push(part);
            written.warnings.extend(warnings);
        }

        let refuse = |error: trefoil_model::Error| invalid(error.to_string());
        let level = self.durable_level(&table, key.token());
        let entry = Entry::new(&table.table, key, (&batch_id, self.host.id()), stamp).map_err(refuse)?;
        let mutation = entry.insertion(parts.iter().map(|part| part.mutation.clone()).collect());
        self.check_size(mutation.len() + key_growth).map_err(|too_large| invalid(too_large.reason))?;
        Ok((entry, Part::check(mutation, level, stamp, deadline).map_err(refuse)?, parts, written))
    }

    fn build_part(
        &self,
        mut request: WriteRequest,
        stamp: Stamp,
        batch_id: &Bytes,
        deadline: Instant,
    ) -> Result<(Part, Vec<String>), Failure> {
        request.table.refresh(self.state);
        let WriteRequest { table, key, body, level, default_timestamp, request_id, .. } = request;
        let has_default_timestamp = body.has_default_timestamp();
        let changes = match body {
            WriteBody::Changes(changes) if !table.table.has_counters() => changes,
            _ => return Err(table.refuse(Invalid::new("a logged batch cannot change counters; use an unlogged one"))),
        };

        let level = match level {
            Consistency::One => self.durable_level(&table, key.token()),
            Consistency::LocalOne => Consistency::LocalQuorum,
            level => level,
        };

        self.check_backpressure(&table)?;
        // Refuse a level that cannot be met while the batch can still fail without effect.
        self.write_op(level, &table, &table.route(key.token()))?;

        let request_id = if request_id.is_empty() { batch_id } else { &request_id };
        let context = WriteContext { table: &table.table, stamp, default_timestamp, request_id };
        check_timestamps(self.state, &table, key.token(), timestamps_of(&changes, context.timestamp()))?;
        let (mutation, warnings) = self.build_mutation(&context, key, changes).map_err(|error| table.refuse(error))?;

        let mut out = Vec::new();
        encode_mutation(&mutation, &mut out);
        let part = Part::check(out.into(), level, stamp, deadline).map_err(|error| table.refuse(error.into()))?;

        if part.is_too_late(&table, stamp, Stamp(stamp.0.saturating_add(REPLAY_MARGIN_US))) {
            let reason = "a logged batch needs 50 s of the table's lateness to be replayed in; use a later timestamp, \
                          or an unlogged batch";
            return Err(table.refuse(Invalid::new(reason)));
        }
        Ok((part.with_clock_reading(has_default_timestamp.then(|| context.timestamp())), warnings))
    }

    /// The write that stores an entry again, with these parts.
    fn renew_entry(&self, entry: &mut Entry, parts: &[Part], deadline: Instant) -> Option<Part> {
        let level = self.durable_level(&TableView::of(self.state, entry.table)?, entry.key.token());
        entry.stamp = self.now_or_seen().max(Stamp(entry.stamp.0.saturating_add(1)));
        let renewed = entry.insertion(parts.iter().map(|part| part.mutation.clone()).collect());
        Part::check(renewed, level, entry.stamp, deadline).ok()
    }

    /// The copies of a batch's entry in the keyspaces of its other parts, each with a write like `own`.
    fn copies_of(&self, batch: &Batch<H::Callers>, own: &Part) -> Vec<(Entry, Part)> {
        let mut copies = Vec::new();
        let mut covered =
            self.state.schema().table(batch.entry.table).map(|table| vec![table.keyspace]).unwrap_or_default();
        for part in &batch.parts {
            let Some(table) = self.state.schema().table(part.table).filter(|it| !covered.contains(&it.keyspace)) else {
                continue;
            };
            let Ok(view) = MutationView::new(&part.mutation) else { continue };
            covered.push(table.keyspace);

            let copy = batch.entry.copy_in(table.keyspace, PartitionKey::from_bytes(part.mutation.slice_ref(view.key)));
            let Some(batches) = TableView::of(self.state, copy.table) else { continue };
            let mutation = copy.insertion(batch.parts.iter().map(|part| part.mutation.clone()).collect());
            let write = Part::check(mutation, self.durable_level(&batches, part.token), copy.stamp, own.deadline);
            copies.extend(write.ok().map(|write| (copy, write)));
        }
        copies
    }

    /// Moves the parts of truncated tables to their successors. If there are any, returns the write of the new entry.
    fn follow_truncations(&self, batch: &mut Batch<H::Callers>) -> Option<Part> {
        let mut deadline = None;
        for (part, table) in batch.parts.iter_mut().zip(&mut batch.tables) {
            if let Some(successor) = TableView::successor(self.state, table) {
                part.move_to(successor.table.id);
                (*table, deadline) = (successor.table, Some(part.deadline));
            }
        }

        self.renew_entry(&mut batch.entry, &batch.parts, deadline.filter(|deadline| self.host.now() < *deadline)?)
    }

    /// The parts of an open batch that can still be written. `None` if this node does not know all tables yet.
    fn parts_to_replay(&self, mutations: Vec<Bytes>, logged_at: Stamp, deadline: Instant) -> Option<Vec<Part>> {
        let mut parts = Vec::new();
        for mutation in mutations {
            let mutation = without_dropped_columns(self.state, &mutation).unwrap_or(mutation);
            let Ok(mut part) = Part::check(mutation, Consistency::Quorum, logged_at, deadline) else { continue };
            if self.state.is_dropped(part.table) {
                continue;
            }

            let table = TableView::of(self.state, part.table)?;
            part = part.replayed(logged_at);
            part.level = self.durable_level(&table, part.token);
            parts.push(part);
        }
        Some(parts)
    }

    pub(super) fn report_dropped_part(&mut self, table: &TableView, logged_at: Stamp) {
        tracing::error!(
            table = table.name(),
            %logged_at,
            "dropped a part of a logged batch: it is older than the table's lateness, and might undo a deletion"
        );
        self.host.count_serial(SerialMetric::BatchPartDropped);
    }

    /// The lowest level that survives the loss of a node: a quorum of this region, or of all regions if this one has no
    /// replica.
    fn durable_level(&self, table: &TableView, token: Token) -> Consistency {
        let local = self.requirement(Consistency::LocalQuorum, &table.state, &table.route(token));
        if local.met_by(local.replicas()) { Consistency::LocalQuorum } else { Consistency::Quorum }
    }
}
