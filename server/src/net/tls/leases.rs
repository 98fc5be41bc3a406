//! The certificates that other sides have presented to this node, and the closing of connections when one is revoked.
//!
//! **Invariant:** a connection with a certificate holds a [`Lease`]. Leases are issued and the revocations are replaced
//! under one lock, so a connection is either refused or found by the next [`Leases::revoked`].

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use trefoil_certs::{Description, Holder, now_s};
use trefoil_meta::metadata::{CertificateFacts, Revocations};
use trefoil_proto::v1::SeenCertificate;

/// The maximum number of certificates that a node remembers. Beyond that it forgets the one that has not connected for
/// the longest time.
const SEEN_MAX: usize = 1_024;

/// The maximum number of characters that are kept of a serial number or a name. It is more than X.509 allows.
const TEXT_CHARS_MAX: usize = 100;

/// The certificates and connections of one node.
#[derive(Default)]
pub(crate) struct Leases(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    revocations: Arc<Revocations>,
    /// The remembered certificates, by fingerprint.
    seen: BTreeMap<String, SeenCertificate>,
    /// The leases of connections. Those of closed connections are removed when the vector is full.
    leases: Vec<Weak<Lease>>,
}

/// The permission of one connection to stay open.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The certificate of the other side.
    pub(crate) certificate: SeenCertificate,
    has_ended: AtomicBool,
    task: AtomicWaker,
}

/// An outgoing connection that fails once its lease has ended.
pub(crate) struct Leased<S> {
    pub(super) stream: S,
    pub(super) lease: Arc<Lease>,
}

/// A certificate, as lists show it and revocations name it.
pub(crate) fn summary(description: &Description) -> SeenCertificate {
    let bounded = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>();
    let (role, node) = match &description.holder {
        Holder::Client(name) => (bounded(name), 0),
        Holder::Node { id, .. } => (String::new(), *id),
        Holder::Authority | Holder::Nobody => (String::new(), 0),
    };
    SeenCertificate {
        serial: bounded(serial_number(&description.serial)),
        fingerprint: description.fingerprint.clone(),
        key: description.key_fingerprint.clone(),
        role,
        node,
        issued_s: description.issued_s,
        expires_s: description.validity.until_s,
        ..SeenCertificate::default()
    }
}

/// Hexadecimal digits without leading zeros.
pub(crate) fn serial_number(digits: &str) -> &str {
    Some(digits.trim_start_matches('0')).filter(|rest| !rest.is_empty()).unwrap_or("0")
}

pub(crate) fn facts(certificate: &SeenCertificate) -> CertificateFacts<'_> {
    let SeenCertificate { key, serial, role, issued_s, .. } = certificate;
    CertificateFacts { key, serial, client: role, issued_s: *issued_s }
}

impl Leases {
    /// Remembers a verified certificate. Returns a lease for its connection, unless it is revoked.
    pub(super) fn issue(&self, description: &Description, address: IpAddr) -> Option<Arc<Lease>> {
        let last_seen_s = now_s();
        let last_address = address.to_canonical().to_string();
        let certificate = SeenCertificate { last_seen_s, last_address, ..summary(description) };
        let lease = Arc::new(Lease { certificate, has_ended: AtomicBool::new(false), task: AtomicWaker::new() });

        let (is_new, is_admitted) = {
            let mut inner = self.0.lock();
            (inner.remember(&lease.certificate), inner.admit(&lease))
        };

        if is_new {
            // The log outlasts a restart, so an operator can still name the certificate then.
            let SeenCertificate { serial, role, node, .. } = &lease.certificate;
            tracing::info!(%serial, ?role, peer = *node, %address, "first connection with this certificate");
        }
        is_admitted.then_some(lease)
    }

    /// Refuses new connections by `revocations` from now on, and returns the open ones that they cover.
    pub(crate) fn revoked(&self, revocations: &Arc<Revocations>) -> Vec<Arc<Lease>> {
        let open: Vec<Arc<Lease>> = {
            let mut inner = self.0.lock();
            if Arc::ptr_eq(&inner.revocations, revocations) {
                return Vec::new();
            }
            inner.revocations = revocations.clone();
            inner.leases.iter().filter_map(Weak::upgrade).collect()
        };
        open.into_iter().filter(|lease| revocations.covers(facts(&lease.certificate))).collect()
    }

    pub(super) fn is_revoked(&self, certificate: &SeenCertificate) -> bool {
        self.0.lock().revocations.covers(facts(certificate))
    }

    /// The certificates that are remembered or have open connections.
    pub(super) fn seen(&self) -> Vec<SeenCertificate> {
        let inner = self.0.lock();
        let mut seen = inner.seen.clone();
        for lease in inner.leases.iter().filter_map(Weak::upgrade) {
            let certificate = &lease.certificate;
            if seen.len() < 2 * SEEN_MAX || seen.contains_key(&certificate.fingerprint) {
                seen.entry(certificate.fingerprint.clone()).or_insert_with(|| certificate.clone()).connections += 1;
            }
        }
        seen.into_values().collect()
    }
}

impl Inner {
    /// Returns whether the certificate is new.
    fn remember(&mut self, certificate: &SeenCertificate) -> bool {
        let is_new = !self.seen.contains_key(&certificate.fingerprint);
        if is_new
            && self.seen.len() >= SEEN_MAX
            && let Some(oldest) = self.seen.values().min_by_key(|it| it.last_seen_s).map(|it| it.fingerprint.clone())
        {
            self.seen.remove(&oldest);
        }
        self.seen.insert(certificate.fingerprint.clone(), certificate.clone());
        is_new
    }

    fn admit(&mut self, lease: &Arc<Lease>) -> bool {
        if self.revocations.covers(facts(&lease.certificate)) {
            return false;
        }
        if self.leases.len() == self.leases.capacity() {
            self.leases.retain(|lease| lease.strong_count() > 0);
            self.leases.reserve(self.leases.len());
        }
        self.leases.push(Arc::downgrade(lease));
        true
    }
}

impl Lease {
    /// Makes the next read or write of the connection fail.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Fails if the lease has ended. Otherwise the task of `context` is woken when it does.
    pub(in crate::net) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.task.register(context.waker());
        match self.has_ended.load(Ordering::Acquire) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the other side's certificate is revoked")),
            false => Ok(()),
        }
    }
}

impl<S: Unpin> Leased<S> {
    fn io(&mut self, context: &Context<'_>) -> io::Result<Pin<&mut S>> {
        self.lease.check(context)?;
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Leased<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Leased<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_certs::{Authority, Validity, read_certificates};

    use super::*;

    #[test]
    fn closed_connections_and_old_certificates_do_not_pile_up() {
        let issued = Authority::generate("prod", Validity::days(1)).unwrap().client("app", Validity::days(1)).unwrap();
        let mut description = read_certificates(issued.certificate.as_bytes()).unwrap().remove(0).1;
        let (leases, address, first) = (Leases::default(), IpAddr::from([127, 0, 0, 1]), summary(&description));
        let _open = leases.issue(&description, address).unwrap();
        for number in 0..SEEN_MAX + 100 {
            description.fingerprint = format!("other {number}");
            leases.issue(&description, address).unwrap();
        }
        assert!(leases.0.lock().leases.len() < 10);
        let seen = leases.seen();
        assert!(seen.len() <= SEEN_MAX + 1);
        let open: Vec<_> = seen.iter().filter(|it| it.connections > 0).map(|it| &it.fingerprint).collect();
        assert_eq!(open, [&first.fingerprint]);
    }
}
