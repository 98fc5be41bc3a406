//! The memory of one client connection. Closes a stalled connection when others need its memory.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Context;
use std::time::Duration;
use std::{fmt, io};

use futures_util::task::AtomicWaker;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;
use trefoil_cluster::overload::{Budget, Charge, SMALL_BYTES};
use trefoil_cluster::requests::Allowance;

use super::intake::BusyCalls;
use super::{Memory, POLL, pressure};
use crate::clients::Client;

/// Buffers count in multiples of this, rounded down, so that a small answer touches no shared counter.
pub(super) const UNIT_BYTES: usize = 4 << 10;

/// A connection that buffers less is never held back or closed.
const BACKLOG_BYTES: usize = 64 << 10;

/// A connection is judged after this many ticks of its own thread, so that a busy thread is not blamed on the client.
const STALL_TICKS: usize = 20;
const TICK: Duration = Duration::from_millis(100);

/// A connection is stalled if it transfers less than this fraction of its buffers during those ticks.
const PROGRESS_DIVISOR: usize = 64;

/// Stalled connections may keep this fraction of the node's budget even if others wait.
const STALLED_DIVISOR: usize = 8;

/// Under critical pressure, a connection may have this many calls open.
const CRITICAL_CALLS_MAX: usize = 4;

/// Connects a socket to its account, which the first request opens.
#[derive(Default)]
pub(crate) struct Meter {
    /// The connection as `trefoil clients` shows it.
    pub(crate) client: Arc<Client>,
    pub(super) address: Option<SocketAddr>,
    pub(super) busy: BusyCalls,
    account: OnceLock<Arc<Account>>,
    task: Arc<AtomicWaker>,
}

/// The memory of one connection.
pub(crate) struct Account {
    pub(crate) memory: Arc<Memory>,
    /// The connection's share of the memory for results.
    pub(crate) results: Arc<Budget>,
    address: Option<SocketAddr>,
    /// The sum of the connection's [`Buffered`] counts.
    buffered: AtomicUsize,
    /// Bytes read from and written to the socket.
    transferred: AtomicUsize,
    /// The number of [`OpenCall`]s.
    calls: AtomicUsize,
    is_watched: AtomicBool,
    is_closed: AtomicBool,
    /// The task that owns the socket.
    task: Arc<AtomicWaker>,
    turn: Mutex<()>,
}

/// Bytes that wait for a client: unsent answers, or a request that has not arrived in full.
pub(crate) struct Buffered {
    account: Arc<Account>,
    charge: Charge,
}

/// Counts a call of gRPC or HTTP until its response has ended.
pub(crate) struct OpenCall(pub(super) Arc<Account>);

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks the account as closed when the socket is dropped.
pub(crate) struct OpenSocket(pub(crate) Arc<Meter>);

impl Drop for OpenSocket {
    fn drop(&mut self) {
        if let Some(account) = self.0.account.get() {
            account.is_closed.store(true, Ordering::Release);
        }
    }
}

impl Meter {
    pub(crate) fn new(address: Option<SocketAddr>) -> Arc<Meter> {
        Arc::new(Meter { address, ..Meter::default() })
    }

    pub(crate) fn account(&self, memory: &Arc<Memory>) -> &Arc<Account> {
        self.account.get_or_init(|| {
            Arc::new(Account {
                memory: memory.clone(),
                results: memory.results.part(2),
                address: self.address,
                buffered: AtomicUsize::new(0),
                transferred: AtomicUsize::new(0),
                calls: AtomicUsize::new(0),
                is_watched: AtomicBool::new(false),
                is_closed: AtomicBool::new(false),
                task: self.task.clone(),
                turn: Mutex::new(()),
            })
        })
    }

    /// Counts bytes that the socket has read or written.
    pub(crate) fn count(&self, bytes: usize) {
        if let Some(account) = self.account.get() {
            account.transferred.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Fails if the connection is marked for closing. Otherwise the task of `context` is woken when that happens.
    pub(crate) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.task.register(context.waker());
        match self.account.get().is_some_and(|account| account.is_closed.load(Ordering::Acquire)) {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Meter").finish_non_exhaustive()
    }
}

impl Account {
    /// The address of the client.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Counts a call, unless there is no memory for its buffers.
    pub(crate) fn open_call(self: &Arc<Self>) -> Option<OpenCall> {
        let others = self.calls.fetch_add(1, Ordering::Relaxed);
        // Dropping a refused call takes it out of the count again.
        let call = OpenCall(self.clone());
        (others < CRITICAL_CALLS_MAX || !pressure::is_critical()).then_some(call)
    }

    /// An empty count of unsent answers.
    pub(crate) fn output(self: &Arc<Self>) -> Buffered {
        Buffered { account: self.clone(), charge: self.results.charge(0) }
    }

    /// An empty count of requests that have not reached admission.
    pub(crate) fn input(self: &Arc<Self>) -> Buffered {
        Buffered { account: self.clone(), charge: self.memory.total.charge(0) }
    }

    /// The memory for a read. There is none once the client is gone, which ends the reads that wait.
    pub(crate) fn allowance(&self, held: Option<usize>) -> Allowance {
        match self.is_closed.load(Ordering::Relaxed) {
            true => Allowance { budget: Budget::new(0), held: Some(0) },
            false => Allowance { budget: self.results.clone(), held },
        }
    }

    /// Whether the client has so many unread answers that not even small ones may be added.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.buffered() >= BACKLOG_BYTES && !self.results.has_reserve(0)
    }

    /// For requests that admission does not count: waits for the previous one, and until an answer has room.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        while self.buffered() >= BACKLOG_BYTES && !self.results.has_room(0) {
            sleep(POLL).await;
        }
        turn
    }

    fn buffered(&self) -> usize {
        self.buffered.load(Ordering::Relaxed)
    }

    /// Watches for a stall, for as long as the connection has a backlog.
    async fn watch(self: Arc<Self>) {
        let memory = &self.memory;
        let mut counted = 0;
        while counted > 0 || self.buffered() >= BACKLOG_BYTES {
            self.transferred.store(0, Ordering::Relaxed);
            let mut least = usize::MAX;
            let mut is_needed = false;
            for _ in 0..STALL_TICKS {
                sleep(TICK).await;
                least = least.min(self.buffered());
                is_needed |= memory.total.used() >= memory.results.max();
            }

            let has_stalled =
                least >= BACKLOG_BYTES && self.transferred.load(Ordering::Relaxed) < least / PROGRESS_DIVISOR;
            let before = std::mem::replace(&mut counted, if has_stalled { least } else { 0 });
            let mut stalled = memory.stalled.lock();
            stalled.bytes = stalled.bytes + counted - before;
            stalled.connections = stalled.connections + usize::from(has_stalled) - usize::from(before > 0);

            // A connection that holds less than half of the stalled connections' average is spared.
            let is_large = has_stalled && 2 * counted >= stalled.bytes / stalled.connections;
            if is_large && is_needed && stalled.bytes > memory.total.max() / STALLED_DIVISOR {
                self.close(counted);
            }
        }

        self.is_watched.store(false, Ordering::Relaxed);
    }

    fn close(&self, bytes: usize) {
        if !self.is_closed.swap(true, Ordering::Release) {
            tracing::warn!(
                client = self.address.map(tracing::field::display),
                bytes,
                "closing a connection whose client has stopped reading or sending, because requests need its memory"
            );
            self.task.wake();
        }
    }
}

impl Buffered {
    /// Counts `bytes` from now on, with or without room.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let account = &self.account;
        let bytes = bytes - bytes % UNIT_BYTES;
        if bytes == self.charge.bytes() {
            return;
        }

        account.buffered.fetch_add(bytes.wrapping_sub(self.charge.bytes()), Ordering::Relaxed);
        self.charge.resize(bytes);
        if account.buffered() >= BACKLOG_BYTES
            && let Ok(runtime) = Handle::try_current()
            && !account.is_watched.swap(true, Ordering::Relaxed)
        {
            runtime.spawn(account.clone().watch());
        }
    }

    /// Whether the other requests of the node exceed their budget.
    pub(crate) fn is_overdrawn(&self) -> bool {
        !self.account.memory.total.has_room(self.charge.bytes())
    }

    /// Counts a request of `bytes` if it is small or fits. Otherwise counts nothing and returns false.
    pub(crate) fn admit(&mut self, bytes: usize) -> bool {
        let added = (bytes - bytes % UNIT_BYTES).saturating_sub(self.charge.bytes());
        let fits = bytes < SMALL_BYTES || added == 0 || self.account.memory.fits(added);
        self.resize(if fits { bytes } else { 0 });
        fits
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        self.account.buffered.fetch_sub(self.charge.bytes(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_connection_whose_memory_is_needed_is_closed() {
        let (memory, meters) = (Memory::new(256 << 20), [(); 3].map(|()| Meter::default()));
        let mut unsent = meters.each_ref().map(|meter| meter.account(&memory).output());
        // The first client reads slowly, and the others not at all.
        let mut open_with = async |mib: [usize; 3]| {
            unsent.iter_mut().zip(mib).for_each(|(buffered, mib)| buffered.resize(mib << 20));
            for _ in 0..10 {
                meters[0].count(2 << 20);
                sleep(Duration::from_secs(1)).await;
            }
            meters.each_ref().map(|meter| meter.check(&Context::from_waker(Waker::noop())).is_ok())
        };
        assert_eq!(open_with([1, 2, 64]).await, [true, true, true]);
        assert_eq!(open_with([64, 2, 64]).await, [true, true, false]);
        open_with([0, 0, 0]).await;
        assert_eq!((memory.total.used(), memory.stalled.lock().connections), (0, 0));
    }
}
