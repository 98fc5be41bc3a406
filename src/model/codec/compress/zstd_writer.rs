//! Writes zstd blocks, where they are worth their slower reads.

use super::transpose::transposed;
use super::zstd_frame::FrameWriter;
use super::{RATIO_MAX, TRANSPOSED, ZSTD, put_block};
use crate::codec::varint::put_varint;

/// All kinds are tried on one block out of this many. The others get the kind that won.
const BLOCKS_PER_TRIAL: u32 = 16;

/// A kind that is slower to read must save this fraction of the faster kind's bytes.
const SAVING_MIN_DIVISOR: usize = 8;

/// A block with fewer rows is not transposed.
const TRANSPOSED_ROWS_MIN: usize = 8;

/// Writes the consecutive blocks of one file or log chunk.
#[derive(Default)]
pub(super) struct ZstdWriter {
    frames: FrameWriter,
    /// The winner of the last trial; `None` if that was lz4.
    kind: Option<u8>,
    until_trial: u32,
}

impl ZstdWriter {
    /// The block of `body`, whose rows begin at `starts`. `None` leaves it to lz4.
    pub(super) fn block(&mut self, body: &[u8], starts: &[usize]) -> Option<Vec<u8>> {
        let can_transpose = starts.len() >= TRANSPOSED_ROWS_MIN;
        if self.until_trial > 0 {
            self.until_trial -= 1;
            let kind = self.kind?;
            return self.encode(if can_transpose { kind } else { ZSTD }, body, starts, body.len());
        }

        let mut best = Vec::new();
        put_block(&mut best, body);
        self.kind = None;
        self.until_trial = BLOCKS_PER_TRIAL - 1;
        for kind in [ZSTD].into_iter().chain(can_transpose.then_some(TRANSPOSED)) {
            if let Some(block) = self.encode(kind, body, starts, best.len().min(body.len())) {
                best = block;
                self.kind = Some(kind);
            }
        }
        self.kind.is_some().then_some(best)
    }

    /// Encodes a block of this kind. `None` if it saves too little over `rival_bytes`, or compresses more than readers
    /// accept.
    fn encode(&mut self, kind: u8, body: &[u8], starts: &[usize], rival_bytes: usize) -> Option<Vec<u8>> {
        let mut block = vec![kind];
        put_varint(&mut block, body.len() as u64);
        let frame = if kind == TRANSPOSED {
            let content = transposed(body, starts);
            put_varint(&mut block, (content.len() - body.len()) as u64);
            self.frames.compress(&content)?
        } else {
            self.frames.compress(body)?
        };
        block.extend_from_slice(&frame);

        let wanted = body.len().div_ceil(RATIO_MAX)..rival_bytes - rival_bytes / SAVING_MIN_DIVISOR;
        wanted.contains(&block.len()).then_some(block)
    }
}
