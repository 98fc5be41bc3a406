//! Resolves mutations and increments, from clients and from nodes that forward them.

use std::cell::Cell;
use std::sync::Arc;

use trefoil_cluster::requests::changes::Change;
use trefoil_cluster::requests::{Pinned, TableView, WriteBody, WriteRequest};
use trefoil_convert::{counter, key, level, mutation};
use trefoil_cql::modify::{has_equal_keys, unite_equal_keys};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Instant, PartitionKey, Stamp, Table, TableId, Timestamp};
use trefoil_proto::convert::schema;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::request::{Arrival, Reply, Request};
use super::table;
use crate::clock;
use crate::coordinate::client_timestamps;
use crate::coordinate::shared::Shared;
use crate::coordinate::workload::Rpc;
use crate::metrics::labels::Kind;

/// A write that another node has forwarded to this one.
pub(in crate::coordinate) struct Forwarded {
    write: ForwardedWrite,
    bytes: usize,
    hops: u32,
}

enum ForwardedWrite {
    Mutate(Box<v1::MutateRequest>),
    Increment(Box<v1::IncrementRequest>),
}

/// The partition that a write is for.
pub(super) struct Destination {
    pub(super) table: TableView,
    pinned: Pinned,
    pub(super) key: PartitionKey,
}

impl Forwarded {
    /// Returns `None` unless the request holds a mutation or an increment.
    pub(in crate::coordinate) fn new(request: v1::ForwardedRequest, bytes: usize) -> Option<Forwarded> {
        let write = match request.operation?.op? {
            Operation::Mutate(request) => ForwardedWrite::Mutate(request),
            Operation::Increment(request) => ForwardedWrite::Increment(request),
            _ => return None,
        };
        Some(Forwarded { write, bytes, hops: request.hops })
    }

    /// False if the write names a table, or a version of it, that `state` does not have.
    pub(in crate::coordinate) fn fits(&self, state: &ClusterState) -> bool {
        self.table().is_none_or(|named| {
            table::find(state, named).is_some_and(|table| !table.is_staged() && schema::fits(named, table))
        })
    }

    /// Whether the write requires a table ID, or a version of it, that `state` has yet to learn of.
    pub(in crate::coordinate) fn is_ahead_of(&self, state: &ClusterState) -> bool {
        let (Some(named), Some(id)) = (self.table(), self.table_id()) else { return false };
        state.schema().table(id).map_or_else(|| !state.is_dropped(id), |table| named.version > table.version)
    }

    /// The ID of the table, if the write requires one.
    pub(in crate::coordinate) fn table_id(&self) -> Option<TableId> {
        schema::table_id_to_model(&self.table().filter(|named| !named.id.is_empty())?.id).ok()
    }

    fn table(&self) -> Option<&v1::TableRef> {
        match &self.write {
            ForwardedWrite::Mutate(request) => request.mutation.as_ref()?.table.as_ref(),
            ForwardedWrite::Increment(request) => request.table.as_ref(),
        }
    }

    /// Admits and resolves the write. Answers a refused one and returns `None`.
    pub(in crate::coordinate) fn resolve(
        self,
        shared: &Shared,
        state: &Arc<ClusterState>,
        deadline: Instant,
        reply: Reply,
    ) -> Option<(WriteRequest, Request)> {
        // The node that forwarded it has applied the quotas.
        let permit = match shared.admission.admit(self.bytes) {
            Ok(permit) => Cell::new(Some(permit)),
            Err(error) => {
                reply.send(Answer::Error(Box::new(error)));
                return None;
            }
        };

        let arrival = Arrival {
            shared,
            state,
            permit,
            traced: Cell::default(),
            arrived: clock::lately(),
            deadline,
            hops: self.hops,
        };

        match self.write {
            ForwardedWrite::Mutate(request) => arrival.mutate(*request, reply),
            ForwardedWrite::Increment(request) => arrival.increment(*request, reply),
        }
    }
}

impl Arrival<'_> {
    /// Resolves a mutation. Answers an invalid one and returns `None`.
    pub(super) fn mutate(&self, request: v1::MutateRequest, reply: Reply) -> Option<(WriteRequest, Request)> {
        let options = request.options.unwrap_or_default();
        let mut admitted = self.open(Kind::Mutate, &options, reply)?;
        let Some(v1::Mutation { table, partition, changes }) = request.mutation else {
            return admitted.with(Err(v1::Error::invalid(v1::InvalidDetail::new("the request has no mutation"))));
        };

        let destination = self.destination(table.as_ref(), partition);
        if let Ok(destination) = &destination {
            admitted.describe(Rpc::Mutate, &destination.table);
        }
        admitted.with(destination.and_then(|destination| self.changes(destination, changes, options)))
    }

    /// Resolves an increment. Answers an invalid one and returns `None`.
    pub(super) fn increment(&self, request: v1::IncrementRequest, reply: Reply) -> Option<(WriteRequest, Request)> {
        let options = request.options.clone().unwrap_or_default();
        let mut admitted = self.open(Kind::Increment, &options, reply)?;

        let pinned = pinned(request.table.as_ref());
        let table = table::resolve(self.state, request.table.as_ref());
        if let Ok(table) = &table {
            admitted.describe(Rpc::IncrementCounters, table);
        }

        admitted.with(table.and_then(|table| {
            let increment =
                counter::increment(request, &table.table).map_err(|detail| table::invalid(&table, detail))?;
            let destination = Destination { table, pinned, key: increment.key.clone() };
            self.request(destination, WriteBody::Increment(Box::new(increment)), options)
        }))
    }

    pub(super) fn destination(
        &self,
        reference: Option<&v1::TableRef>,
        partition: Vec<v1::Value>,
    ) -> Result<Destination, v1::Error> {
        let table = table::resolve(self.state, reference)?;
        let key = key::partition_key(partition, &table.table).map_err(|detail| table::invalid(&table, detail))?;
        Ok(Destination { table, pinned: pinned(reference), key })
    }

    pub(super) fn changes(
        &self,
        destination: Destination,
        changes: Vec<v1::Change>,
        options: v1::Options,
    ) -> Result<WriteRequest, v1::Error> {
        let table = &destination.table;
        let changes = self.resolve_changes(changes, &table.table).map_err(|detail| table::invalid(table, detail))?;
        self.request(destination, WriteBody::Changes(changes), options)
    }

    /// A forwarded write keeps equal keys: they name elements that are stored twice.
    #[inline]
    pub(super) fn resolve_changes(
        &self,
        changes: Vec<v1::Change>,
        table: &Table,
    ) -> Result<Vec<Change>, v1::InvalidDetail> {
        let mut changes = mutation::resolve(changes, table)?;
        if self.hops == 0 && has_equal_keys(table) {
            unite_equal_keys(table, &mut changes)?;
        }
        Ok(changes)
    }

    fn request(&self, to: Destination, body: WriteBody, options: v1::Options) -> Result<WriteRequest, v1::Error> {
        let timestamp = options.default_timestamp_us.map(Timestamp);
        Ok(WriteRequest {
            table: to.table,
            pinned: to.pinned,
            key: to.key,
            body,
            level: level::to_model(options.consistency).map_err(v1::Error::invalid)?,
            deadline: self.deadline,
            observed: Stamp(options.observed_stamp),
            default_timestamp: if self.hops == 0 { timestamp.map(client_timestamps::adapt) } else { timestamp },
            request_id: options.request_id,
            hops: self.hops,
        })
    }
}

fn pinned(reference: Option<&v1::TableRef>) -> Pinned {
    reference.map_or_else(Pinned::default, |named| Pinned { id: !named.id.is_empty(), version: named.version != 0 })
}
