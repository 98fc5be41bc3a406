//! Finds the SSTables that need no merging. If one node's copy of a vnode is sufficient, its files can be copied block
//! by block, and the other replicas' files are not read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use trefoil::Result;
use trefoil::backup::StoredFile;
use trefoil::codec::sha256::Sha256;
use trefoil::model::{NodeId, TokenRange};
use trefoil::sstable::Sstable;
use uuid::Uuid;

use super::read::{TableAt, both, files_of, vnodes_in};
use crate::Ahead;

/// A file, and what of it is taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extract {
    /// The file.
    pub file: StoredFile,
    /// Ascending, none touching another.
    pub tokens: Vec<TokenRange>,
}

impl Extract {
    /// Tells it from every other extract of any file.
    pub fn id(&self) -> Uuid {
        let mut digest = Sha256::new();
        digest.update(self.file.meta.id.as_bytes());
        for TokenRange { after, up_to } in &self.tokens {
            digest.update(after.map_or(i64::MIN, |after| after.0).to_le_bytes());
            digest.update(up_to.map_or(i64::MAX, |up_to| up_to.0).to_le_bytes());
        }
        let mut id = [0; 16];
        id.copy_from_slice(&digest.finish()[..16]);
        Uuid::from_bytes(id)
    }
}

impl TableAt {
    /// Whether for all of these tokens one copy suffices: not the same one for all, perhaps.
    pub fn needs_no_merge(&self, tokens: TokenRange) -> bool {
        vnodes_in(self.bits(), tokens)
            .all(|vnode| self.copies.get(vnode.0 as usize).is_some_and(|nodes| nodes.len() == 1))
    }

    /// The nodes whose copies of these tokens are read.
    pub fn nodes(&self, tokens: &[TokenRange]) -> BTreeSet<NodeId> {
        let vnodes = tokens.iter().flat_map(|range| vnodes_in(self.bits(), *range));
        vnodes.filter_map(|vnode| self.copies.get(vnode.0 as usize)).flatten().copied().collect()
    }

    /// What is to be taken of which files, so that it amounts to all copies of these tokens, which [need no
    /// merge](TableAt::needs_no_merge), ascend and do not overlap. Some files may hold nothing of theirs.
    pub fn extracts(&self, tokens: &[TokenRange]) -> Vec<Extract> {
        let mut of_node: BTreeMap<NodeId, Vec<TokenRange>> = BTreeMap::new();
        for range in tokens {
            for vnode in vnodes_in(self.bits(), *range) {
                let next = both(self.bits().range(vnode), *range);
                for node in self.copies.get(vnode.0 as usize).into_iter().flatten() {
                    let tokens = of_node.entry(*node).or_default();
                    match tokens.last_mut() {
                        Some(last) if last.up_to == next.after => last.up_to = next.up_to,
                        _ => tokens.push(next),
                    }
                }
            }
        }
        let files = files_of(&self.moment, self.table);
        let extract = |(node, file): (&NodeId, &StoredFile)| {
            Some(Extract { file: file.clone(), tokens: of_node.get(node)?.clone() })
        };
        files.filter_map(extract).collect()
    }

    /// Opens the file of an extract, for as long as it is held.
    pub fn open(&self, extract: &Extract) -> Result<Arc<Sstable>> {
        self.open_in(&self.copied, &extract.file).map(Arc::new)
    }

    /// Parts of its bytes, some of them fetched ahead.
    pub fn fetch(&self, extract: &Extract, parts: Vec<Range<u64>>) -> Result<Ahead> {
        self.copied.ahead(&PathBuf::from(extract.file.key()), parts)
    }
}
