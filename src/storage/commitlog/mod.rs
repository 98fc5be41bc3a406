//! A node's commit log (write-ahead log), which makes acknowledged writes durable.
//!
//! ```text
//! segment   header 4 KiB | group | group | ... | seal | zeros, or the old contents of a recycled file
//! group     mark | record | record | ...          one per append and segment, written by one system call
//! seal      mark | footer                         nothing after it is read
//!
//! header    magic TRFLLOG1 | version u32 | cluster 16 bytes | node u32 | vnode bits u8 | segment u64 | capacity u64
//!           | zeros | crc32 u32 of all preceding bytes, at byte 4,092
//! mark      FE | segment u64 | offset u64         the log was durable up to this position when the mark was written
//! record    01 or 02, see codec/record.rs
//! footer    FF | records varint | [lowest stamp i64 | highest stamp i64] | sets varint
//!           | (keyspace u32 | vnode varint | received set) ...     stamps only if there are records; sets ascending
//! ```
//!
//! Marks, records and footers are frames (codec/frame.rs) salted with `segment << 32 ^ offset`. Only one file is
//! appended to at a time. Files are zero-filled before use and recycled afterwards ([`Spares`]), because an fsync that
//! changes neither the length nor the block map has much lower tail latency. The salt distinguishes a recycled file's
//! stale frames from new ones.
//!
//! # Torn tail or corruption
//!
//! An unreadable frame is a torn tail if a power loss could have caused it, that is, if no sync covered it. It was then
//! never acknowledged, and is truncated. Otherwise it is corruption, and the log reports its location instead of
//! silently losing data (tests `b040_*`). The log's own contents distinguish the two:
//!
//! - A segment is synced, sealed and synced again before the next one is created. Every segment but the last was
//!   therefore durable, and damage in it is corruption.
//! - In the last segment, each group starts with a mark that records the synced position. A broken frame below the
//!   position recorded by *any* mark, including a later one, is corruption: that data was durable before the mark was
//!   written. So is a broken frame below the position at which replay starts.
//! - That leaves damage to the last groups of a log that was not closed, if nothing was written after their sync.
//!   [`CommitLog::close`] seals the segment, so a cleanly shut down log has no such group.
//! - A last file that has no mark, and has an unreadable header or is shorter than its preallocated size, counts as
//!   never used. This log does not leave such files, but other programs and file systems do.
//!
//! Marks cost 25 bytes per group. Replay scans for them only after an unreadable frame.
//!
//! # Retention
//!
//! A segment that replay no longer needs is retained, up to a size limit, while another replica may lack its mutations.
//! Replicas fetch missing mutations from it by ID ([`Reading`]); the footer lists the IDs in a segment. Within the same
//! limit, a segment is also retained until it has been archived ([`Since`]).
//!
//! # Positions
//!
//! Positions are never reused: replay seals the last segment where it truncates the torn tail, and continues in a new
//! segment.
//!
//! **Invariants:**
//!
//! - A segment exists only if the previous one is sealed and durable.
//! - Replay returns a record only if it returns all earlier records.
//! - After a failed sync of a segment, nothing more is written. After a failed write of records, nothing is appended
//!   until the segment has been sealed over it (see `writer.rs`).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Error, Identity, Result};

use crate::vfs::Vfs;

mod archive;
mod footer;
mod frames;
mod position;
mod replay;
mod retention;
mod segment;
mod spares;
#[cfg(test)]
mod tests;
mod writer;

pub use archive::{Gathering, LogRange, Logged, Since, Stretch};
pub use position::Position;
pub use retention::{Everywhere, Named, Reading};
pub use spares::Spares;
pub use writer::CommitLog;

/// The location, identity and size limits of a commit log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The directory that holds the segments.
    pub directory: PathBuf,
    /// The size of a segment in bytes, between [`SEGMENT_BYTES_MIN`] and [`SEGMENT_BYTES_MAX`]. A record may take at
    /// most half of it.
    pub segment_bytes: u64,
    /// The node that owns the log. It is written into each segment, and a segment with another owner is rejected.
    pub owner: Identity,
    /// The maximum bytes of segments that are retained although replay does not need them: for replicas that lack
    /// mutations in them ([`CommitLog::held_everywhere`]), and until they are archived ([`CommitLog::set_archived`]).
    pub kept_bytes_max: u64,
}

/// The smallest size of a segment: the header and a record of half the size must fit.
pub const SEGMENT_BYTES_MIN: u64 = 16 << 10;
/// The largest size of a segment: offsets must stay below 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// One record that replay found.
pub struct Replayed {
    /// The position just after the record.
    pub end: Position,
    /// The record. Its rows have been verified only by the log's checksum.
    pub record: CheckedRecord,
}

/// The result of [`CommitLog::examine`].
#[derive(Debug, Default)]
pub struct Examined {
    /// The number of segments.
    pub segments: u64,
    /// The total size of their files, in bytes.
    pub bytes: u64,
    /// The end of the log, or `None` if there is no log or its last segment is damaged.
    pub end: Option<Position>,
    /// The problems found, at most one per segment. A tail torn by a power loss is not a problem.
    pub faults: Vec<Error>,
}

impl CommitLog {
    /// Reads the log of `owner` in `directory` as [`CommitLog::open`] would, but changes nothing. Passes every readable
    /// record to `on_record`, including those before `from`. An error from `on_record` counts as a fault of the
    /// record's segment.
    pub fn examine(
        vfs: &dyn Vfs,
        directory: &Path,
        owner: Identity,
        from: Position,
        on_record: &mut dyn FnMut(Replayed) -> Result<()>,
    ) -> Result<Examined> {
        replay::examine(vfs, directory, owner, from, on_record)
    }

    /// Opens the log. Passes every record from position `from` on to `on_record` in order, truncates a torn tail, and
    /// continues in a new segment. The replayed records are durable when this returns.
    ///
    /// `from` is a position that was durable, or `Position::default()` to replay everything. A log that ends before it,
    /// or lacks a segment from there on, is corrupt. A segment of another node or cluster causes
    /// [`Error::WrongDirectory`].
    pub fn open(
        vfs: Arc<dyn Vfs>,
        options: LogOptions,
        from: Position,
        on_record: &mut dyn FnMut(Replayed) -> Result<()>,
    ) -> Result<CommitLog> {
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&options.segment_bytes) {
            let reason = format!(
                "{} bytes is outside the range {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}",
                options.segment_bytes
            );
            return Err(Error::invalid("commit log segment size", reason));
        }

        let past = replay::replay(&vfs, &options, from, on_record)?;
        CommitLog::start(vfs, options, past)
    }
}
