//! Commands of a read that fail or are late. They are repeated, or the read fails.

use super::round::{Event, Round, Step};
use super::session::StaleRetry;
use super::{STALE_RETRY_US, Session, catching_up};
use crate::coordinator::{FailureReason, ReadError};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::in_flight::Op;
use crate::requests::operation::ReadRequest;
use crate::requests::roles::Reads;

impl<H: Host> Reads<'_, '_, H> {
    /// Handles a command that has failed. `earlier_failure` is set if the command asked all replicas because some are
    /// catching up. Returns the session if it needs another command at once.
    pub(super) fn on_command_failed(
        &mut self,
        mut session: Session<H>,
        round: &Round,
        error: ReadError,
        earlier_failure: Option<Failure>,
    ) -> Option<Session<H>> {
        if session.is_early {
            let failure = failure_of(&session.request, error, round);
            self.fail_read(session, failure);
            return None;
        }
        if let Some(failure) = earlier_failure {
            self.retry_or_fail(session, failure, catching_up::RETRY_US);
            return None;
        }
        if matches!(error, ReadError::Failed { .. }) && round.catching_up != 0 {
            return self.on_catching_up(session, round);
        }

        // Pages carry the lowest watermark of their vnodes. That may be too low for the repair of another vnode, for
        // example if one is held back by a move.
        let splits = has_reason(&error, FailureReason::TooLate) && session.request.is_scan() && !session.is_split;
        session.is_split |= splits;
        let is_stale = splits || is_stale(&error, round);
        let failure = failure_of(&session.request, error, round);

        match is_stale {
            // The node that lags is already fetching the metadata.
            true => self.retry_or_fail(session, failure, STALE_RETRY_US),
            false => self.fail_read(session, failure),
        }
        None
    }

    /// Repeats the command after a pause, or answers with `failure` if no time is left.
    pub(super) fn retry_or_fail(&mut self, mut session: Session<H>, failure: Failure, pause_us: u64) {
        let at = self.node.host.now().plus_us(pause_us);
        if at < session.request.deadline {
            session.stale = Some(StaleRetry { at, failure });
            self.ops.insert(Op::Read(session));
        } else {
            self.fail_read(session, failure);
        }
    }

    /// Handles a read whose speculation, retry or deadline is due.
    pub(in crate::requests) fn on_read_due(
        &mut self,
        id: u64,
        mut session: Session<H>,
        steps: &mut Vec<Step<H::Callers>>,
    ) -> Option<Op<H::Callers>> {
        if session.memory.is_refused() {
            return self.await_memory(session);
        }

        let has_time = self.node.host.now() < session.request.deadline;
        let Some(StaleRetry { failure, .. }) = session.stale.take() else {
            return self.on_read_event(id, session, if has_time { Event::Late } else { Event::Expired }, steps);
        };

        session.refresh(self.node.state);
        if has_time && self.node.state.schema().table(session.request.table.table.id).is_some() {
            session.commands -= 1;
            self.run_reads(vec![session]);
        } else {
            self.fail_read(session, failure);
        }
        None
    }
}

/// The failure of a command. During an instant restore it quotes a replica's error, which names the object that the
/// replica cannot read.
fn failure_of(ReadRequest { level, table, .. }: &ReadRequest, error: ReadError, round: &Round) -> Failure {
    match &round.unreadable {
        Some((node, text)) if table.state.loads().is_hydrating(table.table.id) => {
            Failure::not_applied(Cause::Unavailable(format!(
                "{level} cannot be met while the table is being restored from its bucket; {node}: {text}"
            )))
        }
        _ if round.has_conflict() => Failure::not_applied(Cause::Unavailable(format!(
            "{level} cannot be met, because replicas of {} hold different values under one timestamp; retry, and if \
             this persists, run `trefoil repair start --wait` to list them",
            table.name()
        ))),
        _ => Failure::of_read(*level, error, &round.route.replicas.nodes),
    }
}

/// Whether a replica failed because its metadata differs from this node's. A read that was admitted in
/// Joint may also find that the store has given up the vnode since.
fn is_stale(error: &ReadError, round: &Round) -> bool {
    has_reason(error, FailureReason::Stale) || (round.route.is_joint() && has_reason(error, FailureReason::Storage))
}

fn has_reason(error: &ReadError, wanted: FailureReason) -> bool {
    matches!(error, ReadError::Failed { reasons, .. } if reasons.iter().any(|(_, reason)| *reason == wanted))
}
