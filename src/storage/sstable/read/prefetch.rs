//! Prefetches memory for a batch of point lookups, so that their cache misses overlap.
//!
//! ```text
//!   filter ─► index ─► cache ─► the block's tokens ─► its table of entries ─► the row
//! ```
//!
//! With a large block cache, each of these steps misses the CPU caches and depends on the previous one. Here each step
//! is taken for all lookups before the next, as in [`crate::memtable::Memtable::prefetch`].
//!
//! **Invariant:** prefetching has no side effects. It reads no block or leaf, marks none as used, and leaves damage
//! for the lookup to report.

use std::sync::Arc;

use smallvec::SmallVec;
use trefoil_model::{Direction, Token};

use super::cursor::{Fetch, IndexCursor};
use super::point::Point;
use super::rows::begins_before;
use crate::sstable::block::Block;
use crate::sstable::reader::Sstable;

/// One value for each lookup of a batch. Up to 16 need no allocation.
type OfEach<T> = SmallVec<T, 16>;

impl Sstable {
    /// Prefetches into the CPU caches the memory that [`Sstable::point_lookup`] will touch for these points, as far as their
    /// blocks are cached.
    pub fn prefetch(&self, points: &[Point<'_>]) {
        let blocks = self.cached_blocks(points);
        for (block, token) in &blocks {
            block.prefetch_token(*token);
        }

        let headers = blocks.iter().filter_map(|(block, token)| Some((block, block.header_of(*token)?)));
        let headers: OfEach<_> = headers.inspect(|(block, header)| block.prefetch_place(*header)).collect();
        for (block, header) in &headers {
            block.prefetch_bytes(*header);
        }
    }

    /// The cached blocks in which these points will be looked up, each with the point's token.
    pub(in crate::sstable) fn cached_blocks(&self, points: &[Point<'_>]) -> OfEach<(Arc<Block>, Token)> {
        let within = points.iter().filter(|point| self.spans(point.key));
        let mut within: OfEach<_> = within.map(|point| (point, IndexCursor::new(Fetch::Peek))).collect();
        for (point, index) in &mut within {
            let is_before = begins_before(point.key, Some(&point.slice), Direction::Forward);
            if let Ok(Some(leaf)) = index.leaf_at(self, point.key.token(), is_before) {
                leaf.filter.prefetch(point.key.token(), point.row);
            }
        }

        let numbers = within.into_iter().filter_map(|(point, mut index)| {
            if !self.may_matter_to(&mut index, point).ok()? {
                return None;
            }
            Some((self.block_of(&mut index, point).ok()??, point.key.token()))
        });
        // Collect all block numbers first, because taking the cache's lock waits for all earlier memory loads.
        let numbers: OfEach<_> = numbers.collect();
        numbers.into_iter().filter_map(|(number, token)| Some((self.cache.peek(&(self.id, number))?, token))).collect()
    }
}
