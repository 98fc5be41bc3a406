//! Iterates over a segment's frames through a sliding window, so that reading a log needs memory only for its largest
//! record, not for a whole segment.

use bytes::Bytes;

use super::position::Position;
use super::replay::SegmentFile;
use super::segment::{MARK_BYTES, finds_mark_beyond};
use crate::Result;
use crate::codec::frame::{Framed, claimed_bytes, read_frame};

/// Bytes that are read at a time; a frame that is longer is read whole. So few in this crate's tests that their small segments have many
/// windows too.
pub(super) const WINDOW_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// See the module.
pub(super) struct Frames<'a> {
    file: &'a SegmentFile,
    at: u64,
    end: u64,
    /// What has been read of the file from `at` on.
    window: Bytes,
}

impl<'a> Frames<'a> {
    /// Those between two offsets.
    pub(super) fn new(file: &'a SegmentFile, from: u64, end: u64) -> Frames<'a> {
        Frames { file, at: from, end, window: Bytes::new() }
    }

    /// Where the next one begins.
    pub(super) fn position(&self) -> Position {
        self.file.at(self.at)
    }

    /// Whether there is nothing more to be read.
    pub(super) fn is_at_end(&self) -> bool {
        self.at >= self.end
    }

    /// What stands at the present position, which moves on if it is a whole frame.
    pub(super) fn next(&mut self) -> Result<Framed> {
        let left = self.end.saturating_sub(self.at);
        loop {
            let claimed = claimed_bytes(&self.window);
            // One that claims more than there is cannot be whole.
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
    /// Whether any mark behind offset `start` says that something beyond `beyond` was durable.
    pub(super) fn has_mark_beyond(&self, start: u64, beyond: Position) -> Result<bool> {
        let mut at = start;
        while at < self.len {
            // A mark that the end of a piece would cut is whole in one of two.
            let piece = self.read_range(at, (WINDOW_BYTES + MARK_BYTES).min(self.len - at))?;
            if finds_mark_beyond(&piece, self.at(at), beyond) {
                return Ok(true);
            }
            at += WINDOW_BYTES;
        }
        Ok(false)
    }
}
