//! Orders the increments and deletions of a counter table by the replicas' knowledge, not by anybody's clock.
//!
//! A deletion removes the shards that were born up to its timestamp. The coordinator may have missed an acknowledged
//! write, and its clock may lag. So each write first *probes* as many replicas as its level needs. If the levels of two
//! writes overlap, the later one hears from a replica that has the earlier one:
//!
//! - An increment learns of the deletions of its counters, and avoids the shards that they remove.
//! - A deletion learns the latest timestamp that those replicas have seen, and gets a later one. No shard that they
//!   have acknowledged was born after that.
//!
//! A deletion that runs twice may remove more the second time, so it is retried no more than an increment is.

use trefoil_model::catch_up::AHEAD_MAX_US;
use trefoil_model::{Instant, Invalid, Stamp};

use super::Admission;
use super::waiting::Waiting;
use crate::coordinator::Consistency;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Host, Writer};
use crate::requests::operation::{WriteBody, WriteRequest};
use crate::requests::roles::Writes;

impl<H: Host> Writes<'_, '_, H> {
    /// Starts an increment or a deletion with its probe, or forwards it.
    pub(super) fn write_counters(&mut self, mut request: WriteRequest, writer: Writer<H>) {
        request.default_timestamp = None;
        if let WriteBody::Changes(changes) = &request.body
            && let Some(index) = changes.iter().position(|change| change.timestamp.is_some())
        {
            let invalid = Invalid::new("counters take no timestamp: a deletion removes what was added before it");
            let failure = request.table.refuse(Invalid { change: Some(index), ..invalid });
            return self.node.host.finish_write(writer, Err(failure));
        }

        request.table.refresh(self.node.state);
        request.follow_truncation(self.node.state);
        let route = request.table.route(request.key.token());
        let is_alone =
            matches!(request.level, Consistency::One | Consistency::LocalOne) || route.replicas.nodes.len() == 1;
        match self.admit_write(&request, &route) {
            Ok(Admission::Coordinate) if is_alone => self.coordinate(request, writer),
            Ok(Admission::Coordinate) => self.reads().probe_counters(request, writer),
            Ok(Admission::Forward) => self.forward(request, writer, &route),
            Err(failure) => self.node.host.finish_write(writer, Err(failure)),
        }
    }

    /// Continues a write whose probe has returned the latest timestamp that its replicas have `seen`.
    pub(in crate::requests) fn on_probed(
        &mut self,
        request: WriteRequest,
        writer: Writer<H>,
        seen: Result<Stamp, Failure>,
    ) {
        match seen {
            Err(failure) => self.node.host.finish_write(writer, Err(failure)),
            // A replica's timestamps run far ahead just after its restart, or if its clock is wrong. No shard that it
            // has accepted is that far ahead, so the deletion waits until it is later than any such shard.
            Ok(seen) if matches!(request.body, WriteBody::Changes(_)) && self.node.observe(seen).is_err() => {
                let until = self.node.host.now().plus_us(AHEAD_MAX_US.unsigned_abs());
                self.delete_counters_at(Box::new(request), writer, until);
            }
            Ok(_) => self.coordinate(request, writer),
        }
    }

    /// Continues a probed deletion once the time `until` has come.
    pub(in crate::requests) fn delete_counters_at(
        &mut self,
        request: Box<WriteRequest>,
        writer: Writer<H>,
        until: Instant,
    ) {
        if until >= request.deadline {
            let message = "a replica's clock is ahead, so deleting counters takes half a second; allow more time";
            let failure = Failure::not_applied(Cause::DeadlineExceeded(message.to_owned()));
            self.node.host.finish_write(writer, Err(failure));
        } else if self.node.host.now() < until {
            self.node.wait_for_stamp(self.ops, Waiting::CounterDeletion(request, writer, until), until);
        } else {
            self.coordinate(*request, writer);
        }
    }
}
