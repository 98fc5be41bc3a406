//! Reads the next partitions of a list side by side, so that a page does not take a round trip for each.
//!
//! The first partition is read alone. The size of the partitions read so far indicates how many more fit in the page.
//! Their first commands then run at once, each in a session of its own, and the read takes the answers in its order. It
//! repeats a command that failed, and continues one that ended early, as if nothing had been read ahead.
//!
//! **Invariant:** such a session never waits for memory, which the others may hold.

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_model::{ReadCommand, ReadCost, Target};

use super::Session;
use super::memory::Allowance;
use super::session::{ReadSession, Receiver};
use crate::coordinator::ReadAnswer;
use crate::overload::SMALL_BYTES;
use crate::requests::dispatch::{Deferred, DeferredWork};
use crate::requests::host::{Callers, Host};
use crate::requests::in_flight::Op;
use crate::requests::operation::ReadRequest;
use crate::requests::roles::Reads;

/// The maximum number of partitions of one read that are in flight.
pub(super) const WIDTH_MAX: usize = 32;

/// Commands that run ahead get the remaining time divided by this, because the page may not need them.
const TIME_PARTS: u64 = 4;

/// The commands for the current target and the following ones.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// The answer to each command. It is `None` while the command runs, if it has failed, and once the answer is taken.
    pub(super) answers: VecDeque<Option<Answered>>,
    /// The number of commands that are running. Each ends before the read's deadline.
    pub(super) pending: usize,
    /// Set once a command has failed. Nothing more is read ahead then.
    has_failed: bool,
}

/// A command with its answer.
pub(super) struct Answered {
    pub(super) command: Arc<ReadCommand>,
    pub(super) answer: ReadAnswer,
    /// The size of the pages that the command has received, in bytes.
    pub(super) bytes: usize,
}

/// The read that a session works for.
pub(super) struct Parent {
    id: u64,
    /// The session's index in the parent's `ReadAhead::answers`.
    index: usize,
    pub(super) allowance: Option<Allowance>,
}

impl<C: Callers> ReadSession<C> {
    /// The number of partitions to read side by side now.
    pub(super) fn width(&self) -> usize {
        let may_read_ahead = self.commands > 0
            && self.after.is_none()
            && self.asks_all.is_none()
            && self.ahead.answers.is_empty()
            && !self.ahead.has_failed
            && !self.memory.is_reserved()
            && matches!(self.reader, Receiver::Host(_));
        if !may_read_ahead {
            return 1;
        }

        let commands = self.commands as usize;
        let by_rows = (self.assembler.wanted() as usize).div_ceil(self.assembler.len().div_ceil(commands).max(1));
        let room = u64::from(self.request.page_bytes).saturating_sub(self.assembler.bytes()) as usize;
        let by_bytes = room / self.memory.received().div_ceil(commands).max(1);

        let targets = self.request.targets[self.target..].iter().take(by_rows.min(by_bytes).min(WIDTH_MAX));
        targets.take_while(|it| matches!(it.target, Target::Partition(_))).count()
    }
}

impl<H: Host> Reads<'_, '_, H> {
    /// Parks the session, and returns a new session for each of its next `width` partitions.
    pub(super) fn read_ahead(&mut self, mut session: Session<H>, width: usize) -> Vec<Session<H>> {
        let id = self.ops.reserve();
        let allowance = session.allowance(&self.node.host);
        let request = &session.request;
        let now = self.node.host.recently();

        let start = |index: usize| {
            let request = ReadRequest {
                table: request.table.clone(),
                targets: vec![request.targets[session.target + index].clone()],
                limit: None,
                page_rows: session.assembler.wanted(),
                // Partitions may be far larger than the earlier ones.
                page_bytes: (request.page_bytes / width as u32 * 2).max(SMALL_BYTES as u32),
                paging: None,
                deadline: now.plus_us(request.deadline.since_us(now) / TIME_PARTS),
                ..*request
            };
            let parent = Receiver::Ahead(Parent { id, index, allowance: allowance.clone() });
            ReadSession::new(request, parent, now, session.now_s * 1_000_000)
        };
        let sessions = (0..width).map(start).collect();

        session.ahead.answers.resize_with(width, || None);
        session.ahead.pending = width;
        self.ops.settle(id, Some(Op::Read(session)));
        sessions
    }

    /// Hands the result of a command to the read that waits for it.
    pub(super) fn end_read_ahead(&mut self, parent: &Parent, cost: ReadCost, answered: Option<Answered>) {
        let Some(Op::Read(mut session)) = self.ops.take(parent.id) else {
            unreachable!("a read waits for all that it reads ahead");
        };
        session.cost += cost;
        if let Some(answered) = &answered {
            session.adopt_pages(answered.bytes, &self.node.host);
        }
        session.ahead.has_failed |= answered.is_none();
        session.ahead.answers[parent.index] = answered;
        session.ahead.pending -= 1;

        if session.ahead.pending > 0 {
            return self.ops.settle(parent.id, Some(Op::Read(session)));
        }
        self.ops.settle(parent.id, None);
        let host = &mut self.node.host;
        host.defer(host.lane(), Deferred(DeferredWork::Read(session)));
    }
}
