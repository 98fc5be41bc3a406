//! Which operations share a round, and how they become one proposal.
//!
//! Operations that need the same read are evaluated one after the other, each on the rows as its predecessors have left
//! them. Every write has its own timestamp. All take effect at the instant at which the proposal is chosen.

use std::sync::Arc;

use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::{
    ClusteringKey, Instant, Invalid, Mutation, MutationBuilder, NodeId, PartitionKey, Row, Slice, Stamp, Timestamp,
};

use super::claims::check_claim;
use super::proposal::{Proposal, ProposalId};
use super::proposer::Proposer;
use super::{SerialRequest, SerialResult};
use crate::coordinator::ResultRow;
use crate::requests::Context;
use crate::requests::changes::{Change, ChangeOp, WriteContext};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Callers, Host};
use crate::requests::operation::{ReadRequest, ResultPage, WriteResult};
use crate::requests::recipient::Caller;
use crate::requests::trace::Trace;
use crate::requests::write::during_undo::{check_timestamps, timestamps_of};
use crate::requests::write::encoding::request_id;

/// A round postpones further operations once it has evaluated this many bytes of rows and changes.
const ROUND_BYTES_MAX: usize = 256 << 10;

/// A conditional write or a serial read on its leader.
pub(super) struct Operation<C: Callers> {
    pub(super) request: SerialRequest,
    pub(super) key: PartitionKey,
    /// The node that received the request.
    pub(super) origin: NodeId,
    pub(super) caller: Caller<C>,
    /// The operation's number among all operations that have entered a queue of this node.
    pub(super) arrival: u64,
    /// A traced operation has a round of its own.
    pub(super) trace: Option<Trace>,
}

/// The result of a proposal for one operation.
#[allow(clippy::large_enum_variant, reason = "nearly all are answers")]
pub(super) enum Outcome {
    Answer(Result<SerialResult, Failure>),
    /// The operation has no part in the proposal, and returns to the queue.
    Postponed,
}

/// The changes of one applied write.
struct Applied {
    mutation: Mutation,
    encoded: Vec<u8>,
}

impl<C: Callers> Operation<C> {
    pub(super) fn deadline(&self) -> Instant {
        self.request.read.deadline
    }

    /// Whether one read, one quorum and one commit serve both operations.
    pub(super) fn can_share(&self, other: &Operation<C>) -> bool {
        let own = &self.request.read;
        let theirs = &other.request.read;
        let limits = |it: &ReadRequest| (it.limit, it.per_partition_limit, it.page_rows, it.page_bytes, it.guards);
        let region = |it: &Operation<C>| own.table.state.ring().region_of(it.origin);
        (self.request.serial, self.request.program.is_some()) == (other.request.serial, other.request.program.is_some())
            && (own.level, own.direction, limits(own)) == (theirs.level, theirs.direction, limits(theirs))
            && (&own.targets, &own.paging, &own.table.table) == (&theirs.targets, &theirs.paging, &theirs.table.table)
            && region(self) == region(other)
            && self.trace.is_none()
            && other.trace.is_none()
    }
}

impl Outcome {
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Outcome::Answer(Ok(SerialResult { written: Some(_), .. })))
    }
}

impl<H: Host> Context<'_, H> {
    /// Evaluates the operations of a round on the result of its read.
    pub(super) fn evaluate(
        &self,
        proposer: &Proposer<H::Callers>,
        mut page: ResultPage,
    ) -> Result<(Proposal, Vec<Outcome>), Failure> {
        let read = &proposer.request.read;
        if proposer.request.program.is_some() {
            check_complete(read, &page)?;
        }

        // Merging can add a timestamp to each cell, so the sum of the writes must stay well below the size limit.
        let bytes_max = ROUND_BYTES_MAX.min(self.host.limits().mutation_bytes_max / 8);
        let mut stamp = proposer.ballot.stamp;
        let mut bytes = 0;
        let mut is_full = false;
        let mut writes = Vec::new();
        let mut outcomes = Vec::with_capacity(proposer.operations.len());

        for (at, operation) in proposer.operations.iter().enumerate() {
            let Some(operation) = operation.as_ref().filter(|it| !is_full && it.deadline() > self.host.recently())
            else {
                outcomes.push(Outcome::Postponed);
                continue;
            };

            stamp = self.next_stamp(stamp)?.stamp;
            let is_last = at + 1 == proposer.operations.len();
            bytes += page.bytes as usize;
            outcomes.push(match self.run_program(operation, &page, stamp) {
                Err(failure) => Outcome::Answer(Err(failure)),
                Ok(None) => {
                    let page =
                        if is_last { std::mem::replace(&mut page, ResultPage::empty(stamp)) } else { page.clone() };
                    Outcome::Answer(Ok(SerialResult { written: None, page }))
                }
                Ok(Some((_, Some(write)))) if !writes.is_empty() && bytes + write.encoded.len() > bytes_max => {
                    is_full = true;
                    Outcome::Postponed
                }
                Ok(Some((written, write))) => {
                    if let Some(write) = write {
                        bytes += write.encoded.len();
                        // A read with a limit lacks the rows that a deletion would uncover.
                        is_full =
                            is_last || bytes > bytes_max || read.limit.is_some() || read.per_partition_limit.is_some();
                        is_full |= proposer.has_future_data;
                        if !is_full {
                            apply(&mut page, write.mutation.clone(), &read.targets[0].slices);
                            // An estimate that stays small when a row is only overwritten.
                            page.bytes = page.bytes.max(write.encoded.len() as u64);
                        }
                        writes.push(write);
                    }
                    Outcome::Answer(Ok(SerialResult::of_write(written)))
                }
            });
            is_full |= bytes > bytes_max;
        }

        let id = ProposalId { stamp, node: self.host.id() };
        Ok((Proposal { id, mutation: merge(writes).map(Into::into) }, outcomes))
    }

    /// Evaluates the program of one operation. Returns `None` for a read or a failed condition. An applied write may
    /// have no changes.
    fn run_program(
        &self,
        Operation { request, key, .. }: &Operation<H::Callers>,
        page: &ResultPage,
        stamp: Stamp,
    ) -> Result<Option<(WriteResult, Option<Applied>)>, Failure> {
        let (table, Some(program)) = (&request.read.table, &request.program) else { return Ok(None) };
        let refuse = |invalid: Invalid| table.refuse(invalid);
        let Some(changes) = self.host.decide(table, program, page).map_err(refuse)? else { return Ok(None) };
        let written = WriteResult { stamp, timestamp: stamp.timestamp(), warnings: Vec::new() };
        if changes.is_empty() {
            return Ok(Some((written, None)));
        }

        let changes = deletions_first(changes, stamp).map_err(refuse)?;
        check_timestamps(self.state, table, key.token(), timestamps_of(&changes, stamp.timestamp()))?;

        let request_id = &request_id(self.host.id(), stamp);
        let context = WriteContext { table: &table.table, stamp, default_timestamp: None, request_id };
        let (mutation, warnings) = self.build_mutation(&context, key.clone(), changes).map_err(refuse)?;
        check_claim(self.state, &request.read, page, &mutation)?;

        let mut encoded = Vec::new();
        encode_mutation(&mutation, &mut encoded);
        // The proposal repeats the key.
        self.check_size(encoded.len() + key.bytes().len()).map_err(refuse)?;
        Ok(Some((WriteResult { warnings, ..written }, Some(Applied { mutation, encoded }))))
    }
}

/// Fails unless the page is complete, because conditions need all rows that they refer to.
fn check_complete(read: &ReadRequest, page: &ResultPage) -> Result<(), Failure> {
    match &page.next {
        None => Ok(()),
        Some(_) if page.bytes < u64::from(read.page_bytes) / 2 => {
            Err(Failure::not_applied(Cause::DeadlineExceeded("the rows could not be read in time".to_owned())))
        }
        Some(_) => Err(read.table.refuse(Invalid::new(format!(
            "the rows that the conditions refer to exceed {} bytes; test fewer or smaller rows",
            read.page_bytes
        )))),
    }
}

/// Dates partition and range deletions one microsecond before the write, so that, as in Cassandra, one write can clear
/// a partition or a range and fill it again.
fn deletions_first(mut changes: Vec<Change>, stamp: Stamp) -> Result<Vec<Change>, Invalid> {
    for change in &mut changes {
        if change.timestamp.is_some() {
            return Err(Invalid::new("a conditional write cannot have a timestamp of its own"));
        }
        if matches!(change.op, ChangeOp::DeletePartition | ChangeOp::DeleteRange(_)) {
            change.timestamp = Some(Timestamp(stamp.0 - 1));
        }
    }
    Ok(changes)
}

/// The encoding of all writes as one mutation.
fn merge(mut writes: Vec<Applied>) -> Option<Vec<u8>> {
    if writes.len() <= 1 {
        return writes.pop().map(|write| write.encoded);
    }

    let first = &writes[0].mutation;
    let mut encoded = Vec::new();
    let mut builder = MutationBuilder::new(first.table, first.key.clone());
    for write in writes {
        builder.add(write.mutation);
    }
    encode_mutation(&builder.finish(), &mut encoded);
    Some(encoded)
}

/// Turns the page into what the same read would return after `mutation`, which is newer than all stored data.
fn apply(page: &mut ResultPage, mutation: Mutation, slices: &[Slice]) {
    let mut builder = MutationBuilder::new(mutation.table, mutation.key.clone());
    if let Some(static_row) = page.rows.first().and_then(|first| first.static_row.as_deref()) {
        builder.add_static(static_row.clone());
    }
    for ResultRow { clustering, row, .. } in page.rows.drain(..) {
        if let Some(clustering) = clustering {
            builder.add_row(clustering, row);
        }
    }
    builder.add(mutation);

    let Mutation { key, static_row, rows, .. } = builder.finish();
    let static_row = static_row.map(Arc::new);
    let now_s = page.now_s;
    let result =
        |clustering, row| ResultRow { partition: key.clone(), clustering, static_row: static_row.clone(), row };

    let is_read = |key: &ClusteringKey| {
        let first_not_before = slices.partition_point(|slice| slice.end <= key.before());
        slices.get(first_not_before).is_some_and(|slice| slice.start <= key.before())
    };
    let rows = rows.into_iter().filter(|(key, row)| row.is_visible_at(now_s) && is_read(key));
    page.rows.extend(rows.map(|(key, row)| result(Some(key), row)));

    if page.rows.is_empty() && static_row.as_ref().is_some_and(|row| row.is_visible_at(now_s)) {
        page.rows.push(result(None, Row::default()));
    }
}

#[cfg(test)]
mod tests {
    use crate::naive::{delete_rows, deletion, row_key, rows, rows_between, static_value, value};

    use super::*;

    /// The clustering key, the row and the static row of each result, after these mutations.
    fn read_after(mutations: &[Mutation]) -> Vec<(Option<ClusteringKey>, Row, Option<Row>)> {
        let mut page = ResultPage::empty(Stamp(0));
        mutations.iter().for_each(|mutation| apply(&mut page, mutation.clone(), &[rows_between(2, 4)]));
        page.rows.into_iter().map(|it| (it.clustering, it.row, it.static_row.as_deref().cloned())).collect()
    }

    #[test]
    fn a_page_follows_rows_ranges_and_static_columns_within_its_slices() {
        let (empty, shared) = (rows(1, []), || Some(static_value("s", 3)));
        let history = [
            rows(1, [1, 3, 5].map(|key| (key, value("a", 1)))),
            rows(1, [(3, value("b", 2))]),
            Mutation { static_row: shared(), ..empty.clone() },
            delete_rows(1, 0, 9, 4),
            Mutation { deletion: Some(deletion(5)), ..empty },
        ];
        assert_eq!(read_after(&history[..1]), [(Some(row_key(3)), value("a", 1), None)]);
        assert_eq!(read_after(&history[..3]), [(Some(row_key(3)), value("b", 2), shared())]);
        assert_eq!(read_after(&history[..4]), [(None, Row::default(), shared())]);
        assert_eq!(read_after(&history), []);
    }
}
