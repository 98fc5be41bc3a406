//! Writes small zstd blocks that share a dictionary, where they take about as little space as large ones.
//!
//! A read decompresses a whole block, so its cost follows the block's size. Small blocks compress badly on their own,
//! and the dictionary makes up for that.
//!
//! ```text
//! large ... large │ large │ small small ... small │ large │ large ... large │ large │ small ...
//!     sample        trial: won                      trial: lost               trial: won
//! ```
//!
//! Some early blocks of a file are the sample from which the dictionary is trained. A trial compresses the rows of
//! a large block once more, as small blocks, and compares the sizes. A run of small blocks ends early if the data
//! changes so that they no longer compress as the trial has promised.

use bytes::Bytes;

use super::zstd_frame::FrameWriter;
use super::{RATIO_MAX, WITH_DICTIONARY, dictionary};
use crate::codec::varint::put_varint;

/// The small blocks after a trial that they have won, and the large blocks after one that they have lost.
const SMALL_BLOCKS_PER_TRIAL: u32 = 256;
const LARGE_BLOCKS_PER_TRIAL: u32 = 16;

/// When a file gets small blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SmallBlocks {
    /// The size at which a small block is full, in bytes before compression.
    pub(crate) block_bytes: usize,
    /// The large blocks before the sample. Training takes some 30 ms, which a small file would not repay.
    pub(crate) unsampled_blocks: u32,
    /// The size of the sample, in bytes.
    pub(crate) sample_bytes: usize,
    /// The space that small blocks may take, as a percentage of that of large ones.
    pub(crate) space_percent_max: usize,
}

impl SmallBlocks {
    /// The rules of a node.
    pub const DEFAULT: SmallBlocks =
        SmallBlocks { block_bytes: 4 << 10, unsampled_blocks: 48, sample_bytes: 256 << 10, space_percent_max: 104 };

    /// For tests: a file of a few rows has small blocks, whatever they cost.
    pub const TINY: SmallBlocks =
        SmallBlocks { block_bytes: 80, unsampled_blocks: 0, sample_bytes: 1, space_percent_max: 10_000 };
}

/// A large block that was just compressed.
pub(super) struct LargeBlock<'a> {
    pub(super) body: &'a [u8],
    /// Where its rows begin.
    pub(super) starts: &'a [usize],
    pub(super) stored_bytes: usize,
    /// The bytes that each further block would add to the file, apart from its rows.
    pub(super) overhead_bytes: usize,
}

/// Writes the small blocks of one file.
pub(super) struct SmallBlockWriter {
    rules: SmallBlocks,
    stage: Stage,
    /// Set while blocks are small.
    run: Option<Run>,
    /// The large blocks that are left before the next trial.
    large_left: u32,
}

/// The small blocks that follow a trial.
struct Run {
    blocks_left: u32,
    /// The space that the trial has allowed for each byte of a body.
    allowed_ratio: f64,
    overhead_bytes: usize,
    /// The allowed space that the blocks so far have not used, in bytes. It starts above zero, since blocks vary.
    spare_bytes: f64,
}

impl Run {
    fn after(large: &LargeBlock<'_>, allowed_bytes: usize) -> Run {
        Run {
            blocks_left: SMALL_BLOCKS_PER_TRIAL,
            allowed_ratio: allowed_bytes as f64 / large.body.len() as f64,
            overhead_bytes: large.overhead_bytes,
            spare_bytes: allowed_bytes as f64 / 4.0,
        }
    }

    /// Counts a block. Returns `None` if that ends the run.
    fn count(mut self, body: &[u8], block: &[u8]) -> Option<Run> {
        self.blocks_left -= 1;
        self.spare_bytes += body.len() as f64 * self.allowed_ratio - (block.len() + self.overhead_bytes) as f64;
        (self.blocks_left > 0 && self.spare_bytes >= 0.0).then_some(self)
    }
}

enum Stage {
    Sampling { sample: Vec<u8>, lengths: Vec<usize> },
    Ready(Encoder),
    Failed,
}

struct Encoder {
    dictionary: Bytes,
    frames: FrameWriter,
    /// Whether a block of the file needs the dictionary.
    is_used: bool,
}

impl SmallBlockWriter {
    pub(super) fn new(rules: SmallBlocks) -> SmallBlockWriter {
        let stage = Stage::Sampling { sample: Vec::new(), lengths: Vec::new() };
        SmallBlockWriter { rules, stage, run: None, large_left: rules.unsampled_blocks }
    }

    /// The size at which the next block is full, if it is to be small.
    #[inline]
    pub(super) fn block_bytes(&self) -> Option<usize> {
        self.run.is_some().then_some(self.rules.block_bytes)
    }

    /// The dictionary that the file must store.
    pub(super) fn dictionary(&self) -> Option<&Bytes> {
        match &self.stage {
            Stage::Ready(encoder) if encoder.is_used => Some(&encoder.dictionary),
            _ => None,
        }
    }

    /// Makes `dictionary` that of the file, unless it has another one. Returns whether the file now has it.
    pub(super) fn adopt(&mut self, dictionary: &Bytes) -> bool {
        if self.dictionary().is_none() {
            self.stage = Stage::of(dictionary.clone());
        }

        let Stage::Ready(encoder) = &mut self.stage else { return false };
        encoder.is_used = true;
        encoder.dictionary == *dictionary
    }

    /// The small block of `body`. `None` if it is to be large, or does not compress.
    pub(super) fn block(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        let Stage::Ready(encoder) = &mut self.stage else { return None };
        let run = self.run.take()?;
        let block = encoder.encode(body)?;
        self.run = run.count(body, &block);

        let is_readable = (body.len().div_ceil(RATIO_MAX)..body.len()).contains(&block.len());
        encoder.is_used |= is_readable;
        is_readable.then_some(block)
    }

    /// Adds a large block to the sample, or holds a trial on it if one is due.
    pub(super) fn observe(&mut self, large: &LargeBlock<'_>) {
        if self.large_left > 0 {
            self.large_left -= 1;
            return;
        }
        let parts = split(large, self.rules.block_bytes);
        if parts.len() < 2 {
            return;
        }

        match &mut self.stage {
            Stage::Sampling { sample, lengths } => {
                sample.extend_from_slice(large.body);
                lengths.extend(parts.iter().map(|part| part.len()));
                if sample.len() >= self.rules.sample_bytes {
                    self.stage = dictionary::train(sample, lengths).map_or(Stage::Failed, Stage::of);
                }
            }
            Stage::Ready(encoder) => {
                let stored: Option<usize> = parts.iter().map(|part| Some(encoder.encode(part)?.len())).sum();
                let overhead = (parts.len() - 1) * large.overhead_bytes;
                let allowed = large.stored_bytes * self.rules.space_percent_max / 100;
                if stored.is_some_and(|stored| stored + overhead <= allowed) {
                    self.run = Some(Run::after(large, allowed));
                } else {
                    self.large_left = LARGE_BLOCKS_PER_TRIAL - 1;
                }
            }
            Stage::Failed => {}
        }
    }
}

impl Stage {
    fn of(dictionary: Bytes) -> Stage {
        match FrameWriter::with_dictionary(&dictionary) {
            Some(frames) => Stage::Ready(Encoder { dictionary, frames, is_used: false }),
            None => Stage::Failed,
        }
    }
}

impl Encoder {
    fn encode(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        let mut block = vec![WITH_DICTIONARY];
        put_varint(&mut block, body.len() as u64);
        block.extend_from_slice(&self.frames.compress(body)?);
        Some(block)
    }
}

/// Divides a block between its rows, as if blocks were full at `block_bytes`.
fn split<'a>(large: &LargeBlock<'a>, block_bytes: usize) -> Vec<&'a [u8]> {
    let ends = large.starts.iter().copied().skip(1).chain([large.body.len()]);
    let mut parts = Vec::new();
    let mut from = 0;
    for (start, end) in large.starts.iter().copied().zip(ends).skip(1) {
        if end - from > block_bytes {
            parts.push(&large.body[from..start]);
            from = start;
        }
    }

    parts.push(&large.body[from..]);
    parts
}
