//! Reads from the kernel how many segments a TCP connection has sent and retransmitted.

use std::os::fd::{AsRawFd, RawFd};

use tokio::net::TcpStream;
use trefoil_cluster::liveness::probation::Segments;

/// Refers to a socket without keeping it open, so its counts mean nothing once that is closed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentCounter(RawFd);

impl SegmentCounter {
    pub(super) fn of(socket: &TcpStream) -> SegmentCounter {
        SegmentCounter(socket.as_raw_fd())
    }

    /// Reads the counts. Returns `None` unless the kernel is Linux 4.19 or later.
    pub(crate) fn read(self) -> Option<Segments> {
        read_tcp_info(self.0)
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix does not offer TCP_INFO")]
fn read_tcp_info(socket: RawFd) -> Option<Segments> {
    // SAFETY: the struct consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;

    // SAFETY: the kernel writes at most `length` bytes, and checks the descriptor.
    let status =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length) };

    let is_complete = status == 0 && length as usize > std::mem::offset_of!(libc::tcp_info, tcpi_dsack_dups);
    is_complete.then_some(Segments {
        sent: info.tcpi_data_segs_out,
        retransmitted: info.tcpi_total_retrans,
        duplicates: info.tcpi_dsack_dups,
    })
}

#[cfg(not(target_os = "linux"))]
fn read_tcp_info(_socket: RawFd) -> Option<Segments> {
    None
}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_message_counts_as_a_segment() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut receiver, _) = listener.accept().await.unwrap();
        for byte in 0..3 {
            sender.write_u8(byte).await.unwrap();
            receiver.read_u8().await.unwrap();
        }

        let counts = SegmentCounter::of(&sender).read().unwrap();
        assert_eq!(counts.sent - counts.retransmitted, 3);
    }
}
