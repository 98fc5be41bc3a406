//! Makes files of format 3 with any contents, for the tests of their readers.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Fragment, Result};

use crate::sstable::bloom::BloomBuilder;
use crate::sstable::builder::Output;
use crate::sstable::format::HEADER_BYTES;
use crate::sstable::index::IndexBuilder;
use crate::sstable::reader::FileIndex;
use crate::sstable::{Access, BlockCache, Builder, BuilderOptions, Paging, Sstable, SstableMeta, file_name};
use crate::vfs::Vfs;
use crate::vfs::memory::MemoryVfs;

/// Builds a paged file with a single leaf in memory, and writes its parts to `vfs` in the layout of format 3.
pub(crate) fn write_format_3(
    vfs: &dyn Vfs,
    options: &BuilderOptions,
    fragments: &[Fragment<EncodedRow>],
) -> Result<SstableMeta> {
    let scratch = MemoryVfs::new();
    scratch.create_dir(&options.directory)?;
    let single_leaf = Paging { leaf_bytes: usize::MAX, ..Paging::DEFAULT };
    let mut builder = Builder::create(&scratch, options.clone(), single_leaf)?;
    fragments.iter().try_for_each(|fragment| builder.add(fragment))?;
    builder.finish()?;

    let path = options.directory.join(file_name(options.id));
    let file = Sstable::open(&scratch, &path, Arc::new(BlockCache::new(1 << 20)))?;
    let [index, filter] = match &file.index {
        FileIndex::Paged(paged) if file.blocks() > 0 => {
            let leaf = file.read_leaf(&file.read_root(paged, Access::Disk)?, 0, Access::Disk)?;
            [leaf.index.bytes().to_vec(), leaf.filter.bytes().to_vec()]
        }
        _ => [IndexBuilder::default().finish(), BloomBuilder::new(0).finish()],
    };

    let mut output = Output::create(vfs, options, 3)?;
    output.put(&file.file.map(HEADER_BYTES as u64, file.block_bytes() as usize)?)?;
    let stats = file.stats.encode();
    let vnodes = file.read_vnodes()?.encode();
    output.finish(options, [&index[..], &filter[..], &stats[..], &vnodes[..]])
}
