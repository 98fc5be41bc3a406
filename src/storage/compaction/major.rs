//! Divides a major compaction into merges of bounded size, one token range after another.
//!
//! ```text
//! files of a range    too many bytes   split those that span its parts, then take the first part
//!                     too many files   merge the smallest into one
//!                     otherwise        merge all of them; the range is done
//! ```
//!
//! Ranges are aligned runs of vnodes, like the shards of `outputs.rs`, so the narrow files that hold most of a large
//! table are rewritten only once. A vnode is never divided.
//!
//! **Invariant:** a range's last merge has all files that overlap it, so it purges what one merge of everything would.

use std::collections::BTreeSet;

use trefoil_model::VnodeBits;
use trefoil_model::cold::ColdSort;
use uuid::Uuid;

use super::{Cut, FileFacts, INPUTS_MAX};

/// A range is divided into at most 2^this parts at a time, which bounds the number of intermediate files.
const PARTS_BITS_MAX: u8 = 4;

/// One merge of a major compaction.
#[derive(Debug)]
pub(crate) struct MajorStep {
    pub(crate) inputs: BTreeSet<Uuid>,
    /// Where to split the output if it is to be merged again. `None` for the last merge of a range.
    pub(crate) intermediate: Option<Cut>,
}

/// The next merge of the files that are `left`. It has at most [`INPUTS_MAX`] inputs, and at most `bytes_max` bytes
/// unless it reads a single file or a single vnode.
pub(crate) fn next_major_step(left: &[FileFacts], bits: VnodeBits, bytes_max: u64) -> Option<MajorStep> {
    let mut files: Vec<&FileFacts> = left.iter().collect();
    let mut range_bits = bits.bits();
    loop {
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        if bytes <= bytes_max || range_bits == 0 {
            let intermediate = (files.len() > INPUTS_MAX).then_some(Cut::aligned(bits, range_bits));
            return smallest(files, u64::MAX, intermediate);
        }

        let parts_bits = (1..PARTS_BITS_MAX).find(|parts| bytes >> parts <= bytes_max).unwrap_or(PARTS_BITS_MAX);
        range_bits = range_bits.saturating_sub(parts_bits);
        let parts = |file: &FileFacts| (file.vnodes.0.0 >> range_bits, file.vnodes.1.0 >> range_bits);
        let spanning: Vec<&FileFacts> = files.iter().copied().filter(|file| parts(file).0 != parts(file).1).collect();
        if !spanning.is_empty() {
            return smallest(spanning, bytes_max, Some(Cut::aligned(bits, range_bits)));
        }

        let first = files.iter().map(|file| parts(file)).min()?;
        files.retain(|file| parts(file) == first);
    }
}

/// A merge of as many of the smallest files as fit, and of at least one.
fn smallest(mut files: Vec<&FileFacts>, bytes_max: u64, intermediate: Option<Cut>) -> Option<MajorStep> {
    files.cold_sort_by_key(|file| (file.bytes, file.id));

    let mut inputs = BTreeSet::new();
    let mut bytes = 0;
    for file in files.into_iter().take(INPUTS_MAX) {
        bytes += file.bytes;
        if bytes > bytes_max && !inputs.is_empty() {
            break;
        }
        inputs.insert(file.id);
    }
    (!inputs.is_empty()).then_some(MajorStep { inputs, intermediate })
}
