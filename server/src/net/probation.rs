//! TLS connections without a certificate, from their handshake to their first login.
//!
//! Anybody can open such a connection and leave it idle, so a full port closes one to make room for a new connection.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// The state that a connection shares with its port and with its requests.
pub(crate) struct Probation {
    pub(super) address: SocketAddr,
    /// Counts the connection against its port's limit. It is released on eviction, before the connection has closed.
    slot: Mutex<Option<Box<dyn Send>>>,
    has_passed: AtomicBool,
    is_evicted: AtomicBool,
    task: AtomicWaker,
}

impl Probation {
    pub(super) fn new(address: SocketAddr, slot: impl Send + 'static) -> Probation {
        Probation {
            address,
            slot: Mutex::new(Some(Box::new(slot))),
            has_passed: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            task: AtomicWaker::new(),
        }
    }

    /// Records that a call on the connection was authenticated. It is never evicted afterwards.
    pub(crate) fn pass(&self) {
        self.has_passed.store(true, Ordering::Relaxed);
    }

    pub(super) fn can_be_evicted(&self) -> bool {
        !self.has_passed.load(Ordering::Relaxed) && !self.is_evicted.load(Ordering::Relaxed)
    }

    /// Frees the connection's slot, and makes its next read or write fail.
    pub(super) fn evict(&self) {
        self.slot.lock().take();
        self.is_evicted.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Fails if the connection was evicted. Otherwise the task of `context` is woken when it is.
    pub(super) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        if !self.has_passed.load(Ordering::Relaxed) {
            self.task.register(context.waker());
        }
        match self.is_evicted.load(Ordering::Acquire) {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }
}
