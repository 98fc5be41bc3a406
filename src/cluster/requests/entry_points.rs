//! The calls with which a host starts operations. Each delegates to the type that does the job.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{Instant, NodeId, Stamp};

use super::Coordinator;
use super::batch::OpenBatch;
use super::host::{Callers, Host, Reader, Writer};
use super::operation::{ReadRequest, WriteRequest};
use super::read::search::{Filter, ViewSource};
use super::serial::SerialRequest;
use super::write::compensation::Compensation;
use super::write::hints::RoutedHint;
use crate::coordinator::Consistency;
use crate::hints::delivery::Outcome;

impl<H: Host> Coordinator<'_, H> {
    /// Starts a write, or forwards it to a replica if this node may not coordinate it.
    #[inline]
    pub fn write(&mut self, request: WriteRequest, writer: Writer<H>) {
        self.writes().write(request, writer);
    }

    /// Gives a write without a default timestamp the `common` one of its statement. The first such write issues it.
    #[inline]
    pub fn share_timestamp(&self, request: &mut WriteRequest, common: &mut Option<Stamp>) {
        self.node.share_timestamp(request, common);
    }

    /// Ends all writes because the node is stopping.
    #[inline]
    pub fn end_all_writes(&mut self) {
        self.replicator().end_all_writes();
    }

    /// Sends a hint. Its outcome is either returned as the error or passed to [`Host::finish_hint`].
    #[inline]
    pub fn send_hint(&mut self, hint: RoutedHint) -> Result<(), Outcome> {
        self.hint_sender().send_hint(hint)
    }

    /// Starts reads that fail unless `replica` takes part. Each has one target, within one vnode. Its result is passed
    /// to [`Host::on_command_answered`], and then it ends with an empty page. The readers must not take plain rows.
    #[inline]
    pub fn read_fragments(&mut self, reads: Vec<(ReadRequest, Reader<H>)>, replica: NodeId) {
        self.reads().read_fragments(reads, replica);
    }

    /// Starts reads that arrived together.
    #[inline]
    pub fn read(&mut self, reads: impl IntoIterator<Item = (ReadRequest, Reader<H>)>) {
        self.reads().read(reads);
    }

    /// Starts a read that may leave out the rows and columns which `filter` does not ask for. It may also return them,
    /// so the caller filters the page again.
    #[inline]
    pub fn search(&mut self, request: ReadRequest, filter: Arc<Filter>, reader: Reader<H>) {
        self.searches().search(request, filter, reader);
    }

    /// Starts a read of a materialized view. The request has the view's table, but its targets and paging state, like
    /// the rows of the page, have the view's keys. The caller applies `limit` and `per_partition_limit` itself.
    #[inline]
    pub fn read_view(&mut self, request: ReadRequest, source: Arc<ViewSource>, reader: Reader<H>) {
        self.searches().read_view(request, source, reader);
    }

    /// Starts a conditional write or a serial read, or hands it to the partition's leader.
    #[inline]
    pub fn serial(&mut self, request: SerialRequest, caller: <H::Callers as Callers>::Serial) {
        self.paxos().serial(request, caller);
    }

    /// Starts the write of an encoded mutation, under an HLC timestamp after `observed`. Needs cluster level 2.
    #[inline]
    pub fn write_encoded(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        observed: Stamp,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        self.parts().write_encoded(mutation, level, observed, deadline, caller);
    }

    /// Like `write_encoded`, for a write of a revert. Needs cluster level 5.
    #[inline]
    pub fn write_compensation(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        compensation: Compensation,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        self.parts().write_compensation(mutation, level, compensation, deadline, caller);
    }

    /// Writes a mutation that a lost region had logged at `logged_at`. Needs cluster level 4.
    pub fn write_salvaged(
        &mut self,
        mutation: Bytes,
        level: Consistency,
        logged_at: Stamp,
        deadline: Instant,
        caller: <H::Callers as Callers>::Serial,
    ) {
        self.parts().write_salvaged(mutation, level, logged_at, deadline, caller);
    }

    /// Starts a logged batch. All parts must have the same level and deadline. The level is raised to a quorum.
    #[inline]
    pub fn logged_batch(&mut self, parts: Vec<WriteRequest>, caller: <H::Callers as Callers>::Serial) {
        self.batches().logged_batch(parts, caller);
    }

    /// Completes a batch that [`open_batches`](super::open_batches) has found. Its entry may be on this replica only,
    /// so it is written again first. The entry's new timestamp also makes the other replicas postpone their replays.
    #[inline]
    pub fn replay_batch(&mut self, batch: OpenBatch) {
        self.batches().replay_batch(batch);
    }
}
