//! Turns the changes of a request into the record that every replica logs.

use trefoil_meta::ring::Replicas;
use trefoil_model::catch_up::CatchUp;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Invalid, Mutation, NodeId, PartitionKey, Stamp};

use crate::coordinator::WriteOp;
use crate::requests::Context;
use crate::requests::changes::{self, Change, WriteContext};
use crate::requests::failure::Failure;
use crate::requests::host::Host;
use crate::requests::operation::{WriteRequest, WriteResult};
use crate::requests::route::Route;
use crate::requests::stamps::StampGuard;

/// A write that is ready to be replicated.
pub(super) struct EncodedWrite {
    pub(super) op: WriteOp,
    pub(super) record: CheckedRecord,
    /// The caller's result if the write succeeds.
    pub(super) result: WriteResult,
}

impl<H: Host> Context<'_, H> {
    /// Encodes a write, unless too few replicas are alive for its level or its changes are invalid.
    #[inline]
    pub(super) fn encode_write(
        &self,
        request: &WriteRequest,
        changes: Vec<Change>,
        route: &Route,
        guard: &mut StampGuard<'_>,
    ) -> Result<EncodedWrite, Failure> {
        let op = self.write_op(request.level, &request.table, route)?;
        let encoded = self.encode(request, changes, &route.replicas, guard);
        let (record, result) = encoded.map_err(|invalid| request.table.refuse(invalid))?;
        Ok(EncodedWrite { op, record, result })
    }

    /// Builds the mutation, checks it, assigns its ID and encodes it.
    fn encode(
        &self,
        request: &WriteRequest,
        changes: Vec<Change>,
        replicas: &Replicas,
        guard: &mut StampGuard<'_>,
    ) -> Result<(CheckedRecord, WriteResult), Invalid> {
        let table = &*request.table.table;
        let stamp = guard.stamp;
        let own_id = request_id(self.host.id(), stamp);
        let request_id = if request.request_id.is_empty() { &own_id } else { &request.request_id[..] };
        let context = WriteContext { table, stamp, default_timestamp: request.default_timestamp, request_id };
        let (mutation, warnings) = self.build_mutation(&context, request.key.clone(), changes)?;

        let name = guard.name(table.keyspace, replicas.vnode);
        let record = CheckedRecord::encode(RecordKind::Named(name), table.keyspace, stamp, &mutation);
        // If this fails, the ID stays unused: no replica will ever report it.
        self.check_size(record.bytes().len())?;
        Ok((record, WriteResult { stamp, timestamp: context.timestamp(), warnings }))
    }

    /// Builds the mutation, checks it, and returns it with its warnings.
    pub(in crate::requests) fn build_mutation(
        &self,
        context: &WriteContext<'_>,
        key: PartitionKey,
        changes: Vec<Change>,
    ) -> Result<(Mutation, Vec<String>), Invalid> {
        let catch_up = self.host.catch_up();
        check_catch_up(catch_up, context, &changes)?;

        let now_s = catch_up.wall_us(context.stamp).div_euclid(1_000_000);
        let mutation = changes::build(context, now_s, key, changes)?;
        let warnings = self.host.check_mutation(&mutation, context.table)?;
        Ok((mutation, warnings))
    }

    /// Refuses an encoded mutation that is too large.
    pub(in crate::requests) fn check_size(&self, size: usize) -> Result<(), Invalid> {
        let size_max = self.host.limits().mutation_bytes_max;
        if size > size_max {
            return Err(Invalid::new(format!(
                "the mutation takes {size} bytes, but the limit is {size_max}; split it into several writes"
            )));
        }
        Ok(())
    }
}

/// While timestamps run ahead of the clock, refuses one that comes from a client's wall clock.
fn check_catch_up(catch_up: CatchUp, context: &WriteContext<'_>, changes: &[Change]) -> Result<(), Invalid> {
    let Some(lowest_us) = catch_up.lowest_timestamp_us(context.stamp) else { return Ok(()) };
    let mut timestamps = changes.iter().map(|change| change.timestamp.unwrap_or(context.timestamp()).0);
    let Some(timestamp_us) = timestamps.find(|timestamp_us| *timestamp_us < lowest_us) else { return Ok(()) };
    Err(Invalid::new(format!(
        "timestamp {timestamp_us} µs would lose against earlier writes: the cluster's timestamps (now {} µs) run ahead of \
         the clock until {}; omit the timestamp, or see `trefoil clock`",
        context.stamp.0,
        Stamp(catch_up.end_us)
    )))
}

/// The id of a request that has none. No node issues a timestamp twice.
pub(in crate::requests) fn request_id(node: NodeId, stamp: Stamp) -> [u8; 12] {
    let mut id = [0; 12];
    id[..4].copy_from_slice(&node.0.to_be_bytes());
    id[4..].copy_from_slice(&stamp.0.to_be_bytes());
    id
}
