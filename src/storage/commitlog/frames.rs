//! Iterates over a segment's frames through a sliding window, so that reading a log needs memory only for its largest
//! record, not for a whole segment.

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_model::codec::frame::{Framed, claimed_bytes, read_frame};

use super::position::Position;
use super::replay::SegmentFile;
use super::segment::{MARK_BYTES, finds_mark_beyond};

/// The size of one read; a longer frame is read in full. It is small in this crate's tests, so that their small
/// segments also span many windows.
pub(super) const WINDOW_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// A cursor over the frames of one segment.
pub(super) struct Frames<'a> {
    file: &'a SegmentFile,
    at: u64,
    end: u64,
    /// The bytes already read from offset `at` on.
    window: Bytes,
}

impl<'a> Frames<'a> {
    /// Iterates over the frames between offsets `from` and `end`.
    pub(super) fn new(file: &'a SegmentFile, from: u64, end: u64) -> Frames<'a> {
        Frames { file, at: from, end, window: Bytes::new() }
    }

    /// The position of the next frame.
    pub(super) fn position(&self) -> Position {
        self.file.at(self.at)
    }

    /// Whether the end offset has been reached.
    pub(super) fn is_at_end(&self) -> bool {
        self.at >= self.end
    }

    /// Reads the frame at the current position, and advances past it if it is intact.
    pub(super) fn next(&mut self) -> Result<Framed> {
        let left = self.end.saturating_sub(self.at);
        loop {
            let claimed = claimed_bytes(&self.window);
            // A frame that claims to extend past the end cannot be intact, so do not read more for it.
            if claimed > left || self.window.len() as u64 >= claimed {
                break;
            }
            self.window = self.file.read_range(self.at, WINDOW_BYTES.max(claimed).min(left))?;
        }

        let framed = read_frame(&self.window, self.position().salt());
        if let Framed::Whole(_, length) = &framed {
            self.at += *length as u64;
            self.window = self.window.slice(*length..);
        }
        Ok(framed)
    }
}

impl SegmentFile {
    /// Whether a mark after offset `start` shows that the log was synced past `beyond`.
    pub(super) fn has_mark_beyond(&self, start: u64, beyond: Position) -> Result<bool> {
        let mut at = start;
        while at < self.len {
            // The reads overlap by one mark, so a mark on a boundary is complete in one of them.
            let piece = self.read_range(at, (WINDOW_BYTES + MARK_BYTES).min(self.len - at))?;
            if finds_mark_beyond(&piece, self.at(at), beyond) {
                return Ok(true);
            }
            at += WINDOW_BYTES;
        }
        Ok(false)
    }
}
