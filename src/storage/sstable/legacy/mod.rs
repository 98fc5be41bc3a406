//! Reads SSTables of formats 1 to 3, which live on in old data directories, snapshots and backups.
//!
//! ```text
//! file   header | block ... | index | bloom filter | statistics | vnode directory | footer
//! ```
//!
//! Their blocks are those of format 4. The index and the filter are not paged: they stay in memory, as one leaf.

mod duplicates;
#[cfg(test)]
pub(super) mod fixture;

use std::path::Path;

use trefoil_model::Result;
use uuid::Uuid;

pub(super) use self::duplicates::distinct_bytes;
use super::filter::{Filter, Granularity};
use super::format::{OLDEST_VERSION, SECTIONS, Section};
use super::index::Index;
use super::leaf::Leaf;
use super::reader::section;
use crate::vfs::File;

/// Reads a file's index and filter.
pub(super) fn read_leaf(
    file: &dyn File,
    path: &Path,
    id: Uuid,
    version: u32,
    sections: [Section; SECTIONS],
) -> Result<Leaf> {
    let [index, filter, _, _] = sections;
    let blocks_end = index.offset;
    let granularity = if version > OLDEST_VERSION { Granularity::Rows } else { Granularity::Partitions };

    let index = section(file, path, id, index, |bytes| Index::open(bytes, blocks_end))?;
    let filter = section(file, path, id, filter, |bytes| Filter::open(bytes, granularity))?;
    Ok(Leaf { first: 0, index, filter })
}
