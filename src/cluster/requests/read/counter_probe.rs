//! The read that precedes a write to a counter table; `write::counter_order` says why.
//!
//! It takes a page from each replica that the write's level needs, and neither compares nor repairs them: the replicas
//! of a busy counter always differ.

use trefoil_model::{Direction, Slice, Stamp, Target};

use super::Session;
use super::session::{ReadSession, Receiver};
use crate::coordinator::{ReadAnswer, ReadGuards};
use crate::requests::failure::Failure;
use crate::requests::host::{Callers, Host, Writer};
use crate::requests::operation::{ReadRequest, ReadTarget, WriteBody, WriteRequest};
use crate::requests::roles::Reads;
use crate::requests::trace::Trace;

/// A write that waits for its probe.
pub(in crate::requests) struct Probe<C: Callers> {
    pub(in crate::requests) request: WriteRequest,
    pub(in crate::requests) writer: C::Writer,
    /// The latest HLC timestamp that the peers have seen, however far ahead it is.
    pub(in crate::requests) seen: Stamp,
    pub(in crate::requests) trace: Option<Trace>,
}

impl<H: Host> Reads<'_, '_, H> {
    /// Starts the probe of a write, which then continues as deferred work.
    pub(in crate::requests) fn probe_counters(&mut self, write: WriteRequest, writer: Writer<H>) {
        let (slice, page_bytes) = match &write.body {
            WriteBody::Increment(increment) if increment.clustering.is_some() => (increment.slice(), u32::MAX),
            // The smallest page has only the partition's deletion and its static row.
            _ => (Slice::all(), 1),
        };
        let request = ReadRequest {
            table: write.table.clone(),
            targets: vec![ReadTarget { target: Target::Partition(write.key.clone()), slices: vec![slice] }],
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: None,
            page_rows: 1,
            page_bytes,
            paging: None,
            guards: ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX },
            level: write.level,
            deadline: write.deadline,
            observed: write.observed,
        };

        let host = &mut self.node.host;
        host.trace_step(|| "Asking the replicas about earlier writes of the counters".to_owned());
        let trace = host.current_trace().cloned();
        let probe = Box::new(Probe { request: write, writer, seen: Stamp::default(), trace });
        let session = ReadSession::new(request, Receiver::Probe(probe), host.recently(), host.majority_wall_us());
        self.run_reads(vec![session]);
    }

    /// Ends a probe with the fragments of all its pages.
    pub(super) fn answer_probe(&mut self, mut session: Session<H>, answer: &ReadAnswer) {
        if let Receiver::Probe(probe) = &mut session.reader
            && let WriteBody::Increment(increment) = &mut probe.request.body
            && let Err(error) = answer.fragments.iter().try_for_each(|fragment| increment.note_deletions(fragment))
        {
            return self.fail_read(session, Failure::unreadable_counters(error));
        }
        self.answer_page(session, None);
    }
}
