//! The driver, role and requests of each open connection, for `trefoil clients`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use trefoil_model::Instant;

/// Bytes kept of a driver's name and version.
const DRIVER_BYTES_MAX: usize = 128;

/// One connection.
#[derive(Default)]
pub(crate) struct Client {
    /// The driver, and the version of the protocol.
    greeting: OnceLock<(String, u32)>,
    role: Mutex<Option<Arc<str>>>,
    requests: AtomicU64,
}

/// An open connection and its fixed properties.
#[derive(Clone)]
pub(crate) struct OpenConnection {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) is_encrypted: bool,
    pub(crate) since: Instant,
    pub(crate) client: Arc<Client>,
}

/// The open connections of a port.
pub(crate) struct Registry {
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, OpenConnection>>,
}

/// Keeps a connection in its registry until it is dropped.
pub(crate) struct Registration {
    registry: &'static Registry,
    id: u64,
}

impl Client {
    /// Records the client's protocol version and driver. Only the first call has an effect.
    pub(crate) fn record_handshake(&self, protocol_version: u32, driver: impl FnOnce() -> String) {
        self.greeting.get_or_init(|| {
            let driver = driver();
            (driver[..driver.floor_char_boundary(DRIVER_BYTES_MAX)].to_owned(), protocol_version)
        });
    }

    /// Records the role of its latest login or call.
    pub(crate) fn identify(&self, role: Option<&Arc<str>>) {
        if let Some(role) = role {
            *self.role.lock() = Some(role.clone());
        }
    }

    pub(crate) fn count_requests(&self, requests: usize) {
        self.requests.fetch_add(requests as u64, Ordering::Relaxed);
    }

    /// The driver and the version of the protocol, once they are known.
    pub(crate) fn greeting(&self) -> Option<&(String, u32)> {
        self.greeting.get()
    }

    pub(crate) fn role(&self) -> Option<Arc<str>> {
        self.role.lock().clone()
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

impl Registry {
    pub(crate) const fn new() -> Registry {
        Registry { next_id: AtomicU64::new(0), open: Mutex::new(BTreeMap::new()) }
    }

    pub(crate) fn add(&'static self, connected: OpenConnection) -> Registration {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(id, connected);
        Registration { registry: self, id }
    }

    /// The open connections, oldest first.
    pub(crate) fn list(&self) -> Vec<OpenConnection> {
        self.open.lock().values().cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.open.lock().remove(&self.id);
    }
}
