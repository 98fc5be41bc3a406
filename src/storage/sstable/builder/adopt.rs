//! Adopts compressed blocks of other SSTables without re-encoding them.
//!
//! A block's references to other blocks (the partition that it continues, and the block with that partition's static
//! row) must also hold in the new file. Its checksum is bound to the file and offset, so it is recomputed. The index,
//! filter, statistics and vnode directory are updated from its entries, as if each had been added.

use trefoil_model::codec::compress::Dictionary;
use trefoil_model::{Fragment, Result};

use super::Builder;
use crate::sstable::block::{Block, Continued};

/// Whether a block of another file can follow the entries that were added so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sstable) enum Fit {
    /// The block can be copied unchanged.
    AsItStands,
    /// Its entries can follow, but must be re-encoded, because the new file refers to the static row differently.
    Anew,
    /// The block continues a partition that the new file is not in, or in a different state.
    Not,
}

impl Builder {
    /// Determines whether `block` can be added next. See [`Fit`].
    pub(in crate::sstable) fn fit(&self, block: &Block) -> Fit {
        let meaning = |at: &Continued| (at.key.clone(), at.deletion, at.static_row.is_some(), at.in_force);
        match (block.continued(), &self.partition) {
            (None, _) => Fit::AsItStands,
            (Some(continued), Some(here)) if continued == here => Fit::AsItStands,
            (Some(continued), Some(here)) if meaning(continued) == meaning(here) => Fit::Anew,
            _ => Fit::Not,
        }
    }

    /// Adds a block for which the result was [`Fit::AsItStands`]. `body` is its stored form, without the checksum. It
    /// is recompressed if this file's format does not allow zstd, or if this file cannot have the block's `dictionary`.
    pub(in crate::sstable) fn adopt(
        &mut self,
        block: &Block,
        body: &[u8],
        dictionary: Option<&Dictionary>,
    ) -> Result<()> {
        if !self.compressor.accepts(body, dictionary) {
            return (0..block.len()).try_for_each(|entry| self.add(&block.fragment(entry)?));
        }

        self.take(|builder| {
            builder.cut_block()?;
            for entry in 0..block.len() {
                match &block.fragment(entry)? {
                    Fragment::Partition(header) => {
                        builder.see_partition(header)?;
                        builder.place_partition(header);
                    }
                    Fragment::Row(key, row) => {
                        builder.see_row(key.bytes(), row.bytes())?;
                        builder.place_row(key.bytes());
                    }
                    Fragment::Change(bound, deletion) => {
                        builder.see_change(bound, *deletion)?;
                        builder.place_change(bound, *deletion);
                    }
                }
                builder.size.bytes += block.entry(entry).0.len() as u64;
            }

            let Some(first) = builder.first.take() else { return Ok(()) };
            builder.stored.clear();
            builder.stored.extend_from_slice(body);
            builder.put_stored(first, block.body_len())
        })
    }
}
