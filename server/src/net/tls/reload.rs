//! Polls the TLS files, and puts them into use when they have changed and are valid together.
//!
//! Contents are compared, not modification times, so copies, renames and Kubernetes' swapped symbolic links all work.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::credentials::{Credentials, Files};
use super::{Tls, TlsError};
use crate::clock;
use crate::runtime::erased::spawn_blocking;

/// Interval between two reads of the files.
const POLL: Duration = Duration::from_millis(500);

/// The files in use, and the result of the previous read.
pub(super) struct Reloader {
    loaded: Files,
    previous: Result<Files, TlsError>,
    has_warned_of_expiry: bool,
}

/// Runs until `tls` is dropped.
pub(super) async fn run(tls: Weak<Tls>, loaded: Files) {
    let mut reloader = Reloader::new(loaded);
    loop {
        clock::sleep_about(POLL).await;
        let Some(tls) = tls.upgrade() else { return };
        let polled = spawn_blocking(move || {
            reloader.poll(&tls);
            reloader
        });
        // An error means that the runtime is shutting down.
        let Ok(returned) = polled.await else { return };
        reloader = returned;
    }
}

impl Reloader {
    pub(super) fn new(loaded: Files) -> Reloader {
        Reloader { previous: Ok(loaded.clone()), loaded, has_warned_of_expiry: false }
    }

    /// Acts only on files that are the same in two reads in a row: others are probably still being written.
    pub(super) fn poll(&mut self, tls: &Tls) {
        let read = Files::read(&tls.config);
        if read != self.previous {
            self.previous = read;
            return;
        }

        // A failure is retried on every poll, because a certificate that is not valid yet becomes valid.
        let failure = read.and_then(|files| self.load(tls, files)).err();
        let before = std::mem::replace(&mut *tls.reload_failure.lock(), failure.clone());
        if let Some(error) = failure.filter(|error| before.as_ref() != Some(error)) {
            tracing::warn!("{error}; the previous TLS files stay in use");
        }

        let expiry = tls.expiry_alarm();
        if let Some(warning) = expiry.as_ref().filter(|_| !self.has_warned_of_expiry) {
            tracing::warn!("{warning}");
        }
        self.has_warned_of_expiry = expiry.is_some();
    }

    fn load(&mut self, tls: &Tls, files: Files) -> Result<(), TlsError> {
        if files == self.loaded {
            return Ok(());
        }

        let credentials = Credentials::new(&files, &tls.config, &tls.cluster)?;
        if credentials.node != tls.node() {
            let reason =
                format!("it is the certificate of node {}, but this is node {}", credentials.node.0, tls.node().0);
            return Err(TlsError::certificate(&tls.config, reason));
        }

        credentials.log("reloaded the TLS files");
        tls.credentials.store(Arc::new(credentials));
        self.loaded = files;
        Ok(())
    }
}
