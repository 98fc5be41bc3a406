//! Reports the node's state to systemd, by the protocol of sd_notify(3). Does nothing unless `NOTIFY_SOCKET` is set.
//!
//! `systemctl start` returns once the node has checked everything that it can check alone. It does not wait until the
//! node serves: that may need peers that the operator starts next, and the replay of a long commit log.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How long a message may wait for room in systemd's queue.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets `systemctl start` succeed. Further calls have no effect.
pub(crate) fn report_started() {
    notify("READY=1");
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn report_status(status: &str) {
    notify(&format!("STATUS={status}"));
}

fn notify(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!(%error, ?socket, "cannot report the node's state to systemd; check NOTIFY_SOCKET");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(state.as_bytes(), &address(socket)?).map(drop)
}

/// A path, or `@` and a name in Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }

    SocketAddr::from_pathname(socket)
}
