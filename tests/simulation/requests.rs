//! The simulation's front end: turns the requests of clients and peers into the core's resolved operations.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, PagingState, ReadGuards};
use trefoil_cluster::requests::changes::{Change, Increment};
use trefoil_cluster::requests::{
    Filter, PeerRequest, PeerWork, Pinned, ReadRequest, ReadTarget as CoreTarget, RelayRequest, TableView, WriteBody,
    WriteRequest,
};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Instant, Slice, Stamp, Target, Timestamp, TokenRange};
use trefoil_storage::index::{Analyzer, Limit, Predicate, Test};

use super::event::{Read, ReadTarget, Return, Work};
use super::host::{Caller, Reader, Writer};
use super::increments;
use super::node::Node;
use super::scheduler::Sim;
use super::schema::{COUNTERS, FINGERPRINT, VALUE};

/// The timeout of every request.
pub const TIMEOUT_US: u64 = 2_000_000;

impl Node {
    /// Starts the write with this number in the history.
    pub fn mutate(&mut self, sim: &mut Sim, call: u64, write: u64, level: Consistency, observed: Stamp) {
        let change = sim.history.change(write);
        let table = self.table(sim, change.table);
        let body = WriteBody::Changes(vec![sim.shape.schema.change(&table.table, change, write)]);
        let default_timestamp = change.timestamp_us.map(Timestamp);
        let request = write_request(sim, table, change.partition, body, write);
        self.start_write(sim, WriteRequest { level, observed, default_timestamp, ..request }, Caller::Client(call));
    }

    /// Starts the increment with this number, or the deletion that takes its place.
    pub fn increment(&mut self, sim: &mut Sim, number: u64) {
        let ((partition, row), table) = (increments::counter_of(number), self.table(sim, COUNTERS));
        let (key, adds) = (sim.shape.schema.partition(partition).clone(), vec![(VALUE, increments::amount(number))]);
        let increment = Increment::new(&table.table, key, &[vec![row].into()], adds).unwrap();
        let body = match increments::deletion(number) {
            Some(op) => WriteBody::Changes(vec![Change { timestamp: None, ttl_s: None, op }]),
            None => WriteBody::Increment(Box::new(increment)),
        };
        let request = write_request(sim, table, partition, body, number);
        self.start_write(sim, request, Caller::Increments);
    }

    fn start_write(&mut self, sim: &mut Sim, request: WriteRequest, caller: Caller) {
        let writer = Writer::new(sim, &request, caller);
        self.coordinate(sim, |coordinator| coordinator.writes().write(request, writer));
    }

    /// Starts the read of one page.
    pub fn read(&mut self, sim: &mut Sim, call: u64, read: &Read, level: Consistency, observed: Stamp, state: &Bytes) {
        let schema = &sim.shape.schema;
        let (target, slice) = match read.target {
            ReadTarget::Row(partition, row) => {
                (Target::Partition(schema.partition(partition).clone()), schema.slice(row))
            }
            ReadTarget::Partition(partition) => (Target::Partition(schema.partition(partition).clone()), Slice::all()),
            ReadTarget::Scan => (Target::Scan(TokenRange::ALL), Slice::all()),
        };
        let request = ReadRequest {
            table: self.table(sim, read.table),
            targets: vec![CoreTarget { target, slices: vec![slice] }],
            direction: read.direction,
            limit: None,
            per_partition_limit: None,
            page_rows: read.page_rows,
            page_bytes: read.page_bytes,
            paging: (!state.is_empty()).then(|| Box::new(PagingState::decode(state, FINGERPRINT).unwrap())),
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            level,
            deadline: Instant(sim.now_us + TIMEOUT_US),
            observed,
        };
        let id = request.table.table.id;
        let suspension = self.state.suspensions().suspended(id).map(|_| self.state.suspensions().suspension_count(id));
        let reader = Reader { call, demand: sim.shape.demand(level, self.at), began_us: sim.now_us, suspension };
        if !call.is_multiple_of(4) {
            return self.coordinate(sim, |coordinator| coordinator.reads().read([(request, reader)]));
        }
        // Every value passes this filter, so the history can hold it to the guarantees of a plain read.
        let test = Test::Range { lower: Some(Limit { value: Bytes::new(), inclusive: true }), upper: None };
        let predicates = vec![Predicate { column: VALUE, test, analyzer: Analyzer::default() }];
        let filter = Arc::new(Filter { predicates, columns: Some(vec![VALUE]), ..Filter::default() });
        self.coordinate(sim, |coordinator| coordinator.searches().search(request, filter, reader));
    }

    /// Executes a peer's request.
    pub fn serve(&mut self, sim: &mut Sim, peer: (usize, Return), placement: u64, timeout_us: u64, work: Work) {
        if let Work::Relay { record, .. } = &work {
            self.on_relay_request(peer, record);
        }
        let work = match work {
            Work::Write(record) => CheckedRecord::check(record).map(|(record, last)| PeerWork::Write(record, last)),
            Work::Relay { record, others, is_awaited } => CheckedRecord::check(record).map(|(record, last_column)| {
                PeerWork::Relay(Box::new(RelayRequest { record, last_column, others, is_awaited }))
            }),
            Work::Hint(record) => CheckedRecord::check(record).map(|(record, last)| PeerWork::Hint(record, last)),
            Work::Read(command, unseen) => Ok(PeerWork::Read(command, unseen)),
            Work::Serial(bytes) => Ok(PeerWork::Serial(bytes)),
            Work::Sync => Ok(PeerWork::Sync),
            Work::Forward(request) => Ok(PeerWork::Forward(request, 0)),
        };
        if let Ok(PeerWork::Write(record, _)) = &work {
            sim.on_write_arrived(self.at, peer, placement, record);
        }
        let request = PeerRequest { peer, placement, deadline: Instant(sim.now_us + timeout_us), work: work.unwrap() };
        self.coordinate(sim, |coordinator| coordinator.serve([request]));
    }

    fn table(&self, sim: &Sim, table: usize) -> TableView {
        TableView::of(&self.state, sim.shape.schema.tables[table].id).unwrap()
    }
}

/// A write at QUORUM.
pub fn write_request(sim: &Sim, table: TableView, partition: u8, body: WriteBody, number: u64) -> WriteRequest {
    WriteRequest {
        table,
        pinned: Pinned::default(),
        key: sim.shape.schema.partition(partition).clone(),
        body,
        level: Consistency::Quorum,
        deadline: Instant(sim.now_us + TIMEOUT_US),
        observed: Stamp(0),
        default_timestamp: None,
        request_id: number.to_be_bytes().to_vec().into(),
        hops: 0,
    }
}
