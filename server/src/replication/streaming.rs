//! The state of this node's part in streaming: pinned files, throughput limits and byte counts.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_cluster::repair::stream::Sessions;
use trefoil_s3::ByteRate;

use super::Replication;

pub(crate) struct Streaming {
    pub(crate) sessions: Sessions,
    /// Limits the data that this node reads for others.
    pub(crate) reading: ByteRate,
    /// Limits the data that it receives for its own vnodes.
    pub(crate) receiving: ByteRate,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Replication {
    /// Sets the throughput limit of streaming.
    pub(crate) fn limit_streaming(&self, bytes_per_s: u64) {
        let streaming = self.streaming.get_or_init(|| Streaming::new(bytes_per_s));
        streaming.reading.set(bytes_per_s);
        streaming.receiving.set(bytes_per_s);
    }

    /// The streaming state. Until streaming is given a limit of its own, it uses that of fetches.
    pub(crate) fn streaming(&self) -> &Streaming {
        self.streaming.get_or_init(|| Streaming::new(self.settings.fetch_bytes_per_s))
    }
}

impl Streaming {
    fn new(bytes_per_s: u64) -> Streaming {
        Streaming {
            sessions: Sessions::default(),
            reading: ByteRate::new(bytes_per_s),
            receiving: ByteRate::new(bytes_per_s),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }
    }

    /// Counts the messages of one call, at either end.
    pub(crate) fn count(&self, received_bytes: usize, sent_bytes: usize) {
        self.received_bytes.fetch_add(received_bytes as u64, Ordering::Relaxed);
        self.sent_bytes.fetch_add(sent_bytes as u64, Ordering::Relaxed);
    }

    /// The size of all streaming messages that this node has received since its start.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// The size of all streaming messages that this node has sent since its start.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }
}
