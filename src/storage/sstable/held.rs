//! The vnodes that an open SSTable holds: the part of its vnode directory that stays in memory.
//!
//! A directory takes 40 bytes per vnode, and a file can span the whole ring. This form has the exact set of vnodes as a
//! bitmap, and the counts of partitions and rows summed over groups of consecutive ones. The counts serve only as
//! estimates of sizes.

use std::iter::successors;
use std::ops::Range;

use trefoil_model::{Vnode, VnodeBits};

use super::vnodes::{VnodeDirectory, VnodeSpan};

const WORD_BITS: usize = 64;

/// The set of vnodes that a file holds, with their approximate numbers of partitions and rows.
pub(crate) struct HeldVnodes {
    pub(super) bits: VnodeBits,
    bounds: Option<(Vnode, Vnode)>,
    /// One bit per vnode, from the first held one on.
    bitmap: Box<[u64]>,
    count: usize,
    /// Held vnodes per group; the last group may have fewer.
    group: usize,
    /// The partitions and rows of each group.
    totals: Box<[(u64, u64)]>,
}

/// An estimate of a file's contents in one vnode. The sums over all its vnodes are exact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VnodeContents {
    pub(crate) vnode: Vnode,
    pub(crate) partitions: u64,
    pub(crate) rows: u64,
}

impl HeldVnodes {
    /// The counts are exact if the directory has at most `groups_max` vnodes.
    pub(super) fn of(directory: &VnodeDirectory, groups_max: usize) -> HeldVnodes {
        let spans = &directory.spans;
        let bit = |span: &VnodeSpan| (span.vnode.0 - spans[0].vnode.0) as usize;
        let mut bitmap = vec![0_u64; spans.last().map_or(0, |last| bit(last) / WORD_BITS + 1)];
        for span in spans {
            bitmap[bit(span) / WORD_BITS] |= 1 << (bit(span) % WORD_BITS);
        }

        let add = |(partitions, rows): (u64, u64), span: &VnodeSpan| {
            (partitions.saturating_add(span.partitions), rows.saturating_add(span.rows))
        };
        let group = spans.len().div_ceil(groups_max).max(1);
        HeldVnodes {
            bits: directory.bits,
            bounds: spans.first().zip(spans.last()).map(|(first, last)| (first.vnode, last.vnode)),
            bitmap: bitmap.into(),
            count: spans.len(),
            group,
            totals: spans.chunks(group).map(|spans| spans.iter().fold((0, 0), add)).collect(),
        }
    }

    /// The first and the last vnode.
    pub(crate) fn bounds(&self) -> Option<(Vnode, Vnode)> {
        self.bounds
    }

    /// The number of vnodes.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The vnodes, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Vnode> {
        let first = self.bounds.map_or(0, |(first, _)| first.0);
        self.bitmap.iter().zip((first..).step_by(WORD_BITS)).flat_map(|(word, base)| {
            let rests = successors(Some(*word), |rest: &u64| Some(*rest & rest.wrapping_sub(1)));
            rests.take_while(|rest| *rest != 0).map(move |rest| Vnode(base + rest.trailing_zeros()))
        })
    }

    /// The vnodes in ascending order, each with an even share of its group's partitions and rows.
    pub(crate) fn contents(&self) -> impl Iterator<Item = VnodeContents> {
        self.iter().enumerate().map(move |(at, vnode)| {
            let number = at / self.group;
            let nth = (at % self.group) as u64;
            let members = self.group.min(self.count - number * self.group) as u64;
            let share = |total: u64| total / members + u64::from(nth < total % members);
            let (partitions, rows) = self.totals[number];
            VnodeContents { vnode, partitions: share(partitions), rows: share(rows) }
        })
    }

    /// A directory with these estimates, in which every vnode has all of `blocks`.
    pub(super) fn estimated_directory(&self, blocks: Range<u64>) -> VnodeDirectory {
        let spans = self.contents().map(|VnodeContents { vnode, partitions, rows }| VnodeSpan {
            vnode,
            blocks: blocks.clone(),
            partitions,
            rows,
        });
        VnodeDirectory { bits: self.bits, spans: spans.collect() }
    }

    /// The memory that it takes, in bytes.
    pub(super) fn weight_bytes(&self) -> u64 {
        (size_of_val(&*self.bitmap) + size_of_val(&*self.totals)) as u64
    }
}
