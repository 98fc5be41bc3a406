//! Gathers the last writes of many partitions and sends them together, so that they share one round trip between the
//! regions. A partition is reported as done only after its round.

use bytes::Bytes;
use trefoil_model::PartitionKey;
use trefoil_proto::v1;

use super::partition::{self, Compared, Reverter};

/// A round is sent once it has this many partitions, or this many bytes.
const PARTITIONS_FULL: usize = 512;
const BYTES_FULL: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Round {
    progress: v1::RevertProgress,
    writes: Vec<(PartitionKey, Bytes)>,
    partitions: usize,
    bytes: usize,
}

impl Round {
    pub(super) fn add(&mut self, compared: Compared) {
        self.partitions += 1;
        self.bytes += compared.last_write.as_ref().map_or(0, |(_, mutation)| mutation.len());
        self.bytes += prost::Message::encoded_len(&compared.progress);
        self.writes.extend(compared.last_write);
        self.progress = partition::add(std::mem::take(&mut self.progress), compared.progress);
    }

    pub(super) fn is_full(&self) -> bool {
        self.partitions >= PARTITIONS_FULL || self.bytes >= BYTES_FULL
    }

    /// Returns the progress of all its partitions. Writes that fail are retried a few at a time.
    pub(super) fn write(mut self, reverter: &Reverter<'_>) -> Result<v1::RevertProgress, v1::Error> {
        self.progress.write_rounds += u64::from(!self.writes.is_empty());
        if reverter.order.is_plan {
            return Ok(self.progress);
        }

        // Even after an error, no write may be left in flight.
        let begun: Vec<_> =
            self.writes.iter().map_while(|(key, mutation)| reverter.begin(key, mutation).ok()?).collect();
        let mut is_written = Vec::from_iter(begun.into_iter().map(|write| write.wait().is_ok())).into_iter();
        self.writes.retain(|_| is_written.next() != Some(true));

        reverter.session.side_by_side(&self.writes, |(key, mutation)| reverter.write(key, mutation))?;
        self.progress.write_rounds += self.writes.len() as u64;
        Ok(self.progress)
    }
}
