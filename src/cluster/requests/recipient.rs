//! The recipients of an operation's result: a front end, a peer, or another operation of this request thread.

use super::Context;
use super::dispatch::{Deferred, DeferredWork};
use super::failure::{Cause, Failure};
use super::host::{Callers, Host};
use super::messages::{Reply, wire};
use super::operation::{ResultPage, WriteResult};
use super::serial::SerialResult;

/// The receiver of an ordinary write.
pub(super) enum Recipient<T, C: Callers> {
    /// The front end's handle.
    Host(T),
    /// The write is a step of a conditional write or of a logged batch.
    Step(Caller<C>),
}

/// The receiver of a conditional write, a serial read, a logged batch, or one of their steps.
pub(super) enum Caller<C: Callers> {
    Host(C::Serial),
    Peer(C::Peer),
    /// The operation with this id. It waits for the step, unless that is the early read of a round.
    Op(u64),
    /// The caller of a conditional write that starts again on its table's successor. The old table may have the write.
    Restarted(Box<Caller<C>>),
    Nobody,
}

impl SerialResult {
    pub(super) fn of_write(written: WriteResult) -> SerialResult {
        let page = ResultPage::empty(written.stamp);
        SerialResult { written: Some(written), page }
    }
}

impl<H: Host> Context<'_, H> {
    /// Delivers a result. An operation gets it in a later call, so that no step ends while it is being started.
    pub(super) fn conclude(&mut self, caller: Caller<H::Callers>, result: Result<SerialResult, Failure>) {
        match (caller, result) {
            (Caller::Host(caller), result) => self.host.finish_serial(caller, result),
            (Caller::Peer(peer), Ok(result)) => self.host.reply(peer, Reply::Serial(wire::encode_result(result))),
            (Caller::Peer(peer), Err(failure)) if failure == Failure::table_dropped() => {
                self.host.reply(peer, Reply::TABLE_DROPPED);
            }
            (Caller::Peer(peer), Err(failure)) => self.host.reply(peer, Reply::Forwarded(Err(failure))),
            (Caller::Op(id), result) => {
                self.host.defer(self.host.lane(), Deferred(DeferredWork::Step(id, Box::new(result))));
            }
            (Caller::Restarted(caller), result) => {
                let message = "the table was truncated or rewound before the write was committed; its former \
                               contents may include the write";
                let applied = result.ok().filter(|result| result.written.is_some());
                self.conclude(*caller, applied.ok_or_else(|| Failure::unknown(Cause::Unavailable(message.to_owned()))));
            }
            (Caller::Nobody, _) => {}
        }
    }
}
