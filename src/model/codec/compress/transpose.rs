//! Reorders a block's bytes so that the same fields of its rows are adjacent, without knowing the fields.
//!
//! ```text
//! transposed   length u8 of each slice ... | group ...      a group per length, ascending
//! group        the first byte of each slice of that length | the second byte of each | ...
//! ```
//!
//! The body is cut into slices where its rows begin. Rows of one length mostly have one layout, so their flags, column
//! IDs and the high bytes of numbers become long runs. Text suffers, so the writer tries both orders.

const SLICE_BYTES_MAX: usize = u8::MAX as usize;

/// The transposed form of `body`, whose rows begin at the ascending offsets `starts`. It is one byte per slice longer.
pub(super) fn transposed(body: &[u8], starts: &[usize]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + body.len() / SLICE_BYTES_MAX + starts.len() + 1);
    let mut from = 0;
    for to in starts.iter().copied().chain([body.len()]) {
        out.extend(body[from..to].chunks(SLICE_BYTES_MAX).map(|slice| slice.len() as u8));
        from = to;
    }

    let slices = out.len();
    out.resize(slices + body.len(), 0);
    let (lengths, groups) = out.split_at_mut(slices);
    each_byte(lengths, |in_body, in_groups| groups[in_groups] = body[in_body]);
    out
}

/// Fills `body` from its transposed form. False if the slices do not add up to it.
pub(super) fn restore(transposed: &[u8], body: &mut [u8]) -> bool {
    let Some(slices) = transposed.len().checked_sub(body.len()) else { return false };
    let (lengths, groups) = transposed.split_at(slices);
    if lengths.iter().map(|length| u64::from(*length)).sum::<u64>() != body.len() as u64 {
        return false;
    }

    each_byte(lengths, |in_body, in_groups| body[in_body] = groups[in_groups]);
    true
}

/// Calls `visit` with each byte's offset in the body and in the groups.
#[inline]
fn each_byte(lengths: &[u8], mut visit: impl FnMut(usize, usize)) {
    let mut counts = [0_usize; SLICE_BYTES_MAX + 1];
    for length in lengths {
        counts[usize::from(*length)] += 1;
    }

    // Where the next slice of each length has its first byte.
    let mut next = [0_usize; SLICE_BYTES_MAX + 1];
    let mut end = 0;
    for (length, count) in counts.iter().enumerate() {
        next[length] = end;
        end += length * count;
    }

    let mut start = 0;
    for length in lengths.iter().copied().map(usize::from) {
        let first = next[length];
        let stride = counts[length];
        for byte in 0..length {
            visit(start + byte, first + byte * stride);
        }
        next[length] += 1;
        start += length;
    }
}
