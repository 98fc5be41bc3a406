//! Counts the pages that a read receives against the node's memory.
//!
//! The size of a page is unknown until it arrives. If a large one finds no room, it is discarded. The read then returns
//! the rows that it has, or waits for room and repeats its command.
//!
//! **Invariant:** a read that holds memory never waits for more, so reads cannot deadlock.

use std::sync::Arc;

use trefoil_model::Instant;

use super::Session;
use super::ahead::WIDTH_MAX;
use super::session::{ReadSession, Receiver};
use crate::overload::{Budget, Charge, SMALL_BYTES};
use crate::requests::dispatch::{Deferred, DeferredWork};
use crate::requests::failure::{Failure, RETRY_AFTER_MS};
use crate::requests::host::{Callers, Host};
use crate::requests::in_flight::Op;
use crate::requests::recipient::Caller;
use crate::requests::roles::Reads;

/// The interval at which a waiting read checks for free memory, in microseconds.
const POLL_US: u64 = 5_000;

/// A page ends after its commands have returned this many bytes. Each row keeps its command's whole answer in memory.
const RECEIVED_BYTES_MAX: usize = 64 << 20;

/// The memory that a read may use.
#[derive(Clone)]
pub struct Allowance {
    /// The budget against which the read's pages count.
    pub budget: Arc<Budget>,
    /// Set if the read must not wait: the bytes that its request holds already.
    pub held: Option<usize>,
}

/// The memory of one read.
#[derive(Default)]
pub(super) struct ReadMemory {
    charge: Option<Charge>,
    /// The size of the pages that the read has kept, in bytes.
    received: usize,
    command: PageAdmission,
    /// While the read waits: the time at which it checks for free memory again.
    pub(super) retry_at: Option<Instant>,
}

/// How the large pages of the current command are treated.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum PageAdmission {
    /// The first large page is kept only if there is room for it.
    #[default]
    Unchecked,
    /// Large pages are discarded: replicas were asked for small pages only, because there was no room.
    Probe,
    /// The command has not started, and memory is reserved for it.
    Reserved,
    /// Large pages are kept.
    Admitted,
    /// A page of this many bytes was discarded.
    Refused(usize),
}

impl ReadMemory {
    /// Whether the current command must be given up.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.command, PageAdmission::Refused(_))
    }

    /// Whether the read has waited for memory, and has reserved it for its next command.
    pub(super) fn is_reserved(&self) -> bool {
        self.command == PageAdmission::Reserved
    }

    pub(super) fn received(&self) -> usize {
        self.received
    }

    /// Stops counting pages that are about to be replaced.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.received = self.received.saturating_sub(bytes);
    }

    /// Whether the read has received enough for one page.
    pub(super) fn is_spent(&self) -> bool {
        self.received > RECEIVED_BYTES_MAX
    }

    /// Counts `bytes` that a search has received, and returns whether there was room for them.
    pub(super) fn keep(&mut self, bytes: usize, allowance: impl FnOnce() -> Option<Allowance>) -> bool {
        self.received += bytes;
        let Some(allowance) = (bytes > 0 && self.received >= SMALL_BYTES).then(allowance).flatten() else {
            return true;
        };
        let has_room = self.has_room(&allowance);
        self.charge.get_or_insert_with(|| allowance.budget.charge(0)).resize(self.received);
        has_room
    }

    fn has_room(&self, Allowance { budget, held }: &Allowance) -> bool {
        match (held, self.charge.as_ref().map(Charge::bytes)) {
            (Some(held), own) => budget.has_reserve(held + own.unwrap_or(0)),
            (None, Some(own)) => budget.has_room(own),
            (None, None) => budget.admits(),
        }
    }
}

impl<C: Callers> ReadSession<C> {
    pub(super) fn allowance(&self, host: &impl Host<Callers = C>) -> Option<Allowance> {
        match &self.reader {
            Receiver::Host(reader) => host.allowance(Some(reader)),
            Receiver::Search(part) => part.allowance.clone(),
            Receiver::Ahead(parent) => parent.allowance.clone(),
            // The pages have one row of counters, and must not end before it.
            Receiver::Probe(_) => None,
            // The read of a serial operation cannot end early.
            Receiver::Step(_) => {
                host.allowance(None).map(|it| Allowance { held: self.memory.charge.is_some().then_some(0), ..it })
            }
        }
    }

    /// Whether the session is one of several commands that fill a page side by side, or its only one.
    fn is_one_command(&self) -> bool {
        matches!(self.reader, Receiver::Ahead(_) | Receiver::Probe(_)) || self.fragments_of.is_some()
    }

    /// Starts to count a command, and returns the size at which replicas end its pages.
    pub(super) fn begin_command(&mut self, host: &impl Host<Callers = C>) -> u32 {
        let share = if self.is_one_command() { self.request.page_bytes } else { u32::MAX };
        let bytes_max = host.limits().page_bytes_max.min(share);
        self.memory.command = match self.memory.command {
            PageAdmission::Reserved => PageAdmission::Admitted,
            _ if self.allowance(host).is_none_or(|allowance| self.memory.has_room(&allowance)) => {
                PageAdmission::Unchecked
            }
            _ => PageAdmission::Probe,
        };
        if self.memory.command == PageAdmission::Probe { bytes_max.min(SMALL_BYTES as u32) } else { bytes_max }
    }

    /// Takes over the pages of a command that was read ahead.
    pub(super) fn adopt_pages(&mut self, bytes: usize, host: &impl Host<Callers = C>) {
        self.memory.command = PageAdmission::Admitted;
        self.keep_page(bytes, host);
    }

    /// Counts a replica's page, and returns whether it may be kept.
    pub(super) fn keep_page(&mut self, bytes: usize, host: &impl Host<Callers = C>) -> bool {
        let received = self.memory.received + bytes;
        let sessions = if self.is_one_command() { WIDTH_MAX } else { 1 };
        if received * sessions >= SMALL_BYTES {
            let Some(allowance) = self.allowance(host) else { return true };
            let memory = &mut self.memory;
            let is_kept = match memory.command {
                PageAdmission::Unchecked => memory.has_room(&allowance),
                PageAdmission::Reserved | PageAdmission::Admitted => true,
                PageAdmission::Probe | PageAdmission::Refused(_) => false,
            };

            memory.command = if is_kept { PageAdmission::Admitted } else { PageAdmission::Refused(bytes) };
            if !is_kept {
                return false;
            }
            memory.charge.get_or_insert_with(|| allowance.budget.charge(0)).resize(received);
        }

        self.memory.received = received;
        true
    }
}

impl<H: Host> Reads<'_, '_, H> {
    /// Continues a read whose page was discarded. Returns the read if it has to wait for memory.
    pub(super) fn await_memory(&mut self, mut session: Session<H>) -> Option<Op<H::Callers>> {
        if let Receiver::Ahead(parent) = &session.reader {
            self.end_read_ahead(parent, session.cost, None);
            return None;
        }

        if session.round.take().is_some() {
            session.commands -= 1;
        }
        session.ahead.answers.clear();

        let host = &mut self.node.host;
        let memory = &session.memory;
        let (Some(allowance), PageAdmission::Refused(bytes)) = (session.allowance(host), memory.command) else {
            unreachable!("only a read with an allowance discards a page");
        };
        let now = host.recently();
        // The last quarter of the time is left for the read, or for the refusal to reach the client.
        let has_time = now.since_us(session.started) / 3 < session.request.deadline.since_us(now);

        if has_time && memory.has_room(&allowance) {
            let bytes = memory.received + bytes.max(host.limits().page_bytes_max as usize);
            session.memory.charge = Some(allowance.budget.charge(bytes));
            (session.memory.command, session.memory.retry_at) = (PageAdmission::Reserved, None);
            host.defer(host.lane(), Deferred(DeferredWork::Read(session)));
        } else if memory.charge.is_some() && session.commands > 0 && !matches!(session.reader, Receiver::Step(_)) {
            let next = session.pause();
            self.answer_page(session, Some(next));
        } else if has_time && allowance.held.is_none() {
            host.trace_step(|| "Waiting for memory for the page".to_owned());
            (session.memory.charge, session.memory.retry_at) = (None, Some(now.plus_us(POLL_US)));
            return Some(Op::Read(session));
        } else {
            host.on_memory_refused();
            self.fail_read(session, Failure::overloaded("bytes", RETRY_AFTER_MS));
        }
        None
    }

    /// Passes the charge of a finished read to its serial round, if it has one, which keeps the rows until it ends.
    pub(super) fn release_memory(&mut self, session: &mut ReadSession<H::Callers>) {
        if let Some(charge) = session.memory.charge.take()
            && let Receiver::Step(Caller::Op(id)) = session.reader
            && let Some(mut op) = self.ops.take(id)
        {
            if let Op::Serial(proposer) = &mut op {
                proposer.rows_charge = Some(charge);
            }
            self.ops.settle(id, Some(op));
        }
    }
}
