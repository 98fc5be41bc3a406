//! Lets a command clean up after Ctrl-C or SIGTERM.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::error::{Error, Result};

/// Handlers for SIGINT and SIGTERM. Once this has been created, the two signals do not end the process.
pub struct Interrupt([Signal; 2]);

impl Interrupt {
    /// Installs the signal handlers.
    pub fn catch() -> Result<Interrupt> {
        let catch = |kind| signal(kind).map_err(|source| Error::io("install", "a signal handler", source));
        Ok(Interrupt([catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?]))
    }

    /// Awaits `work`. Returns `None` instead if a signal arrives, or has arrived since the last call.
    pub async fn unless_raised<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            done = work => Some(done),
        }
    }
}
