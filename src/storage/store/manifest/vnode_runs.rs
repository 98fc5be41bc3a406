//! A set of vnodes as ascending runs, which is how the manifest stores one.

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Result, Vnode};

/// The smallest encoding of a run.
const RUN_BYTES_MIN: usize = 2;

/// The first and last vnode of each run.
pub(in crate::store) type Runs = [(Vnode, Vnode)];

/// The runs of vnodes that are given in ascending order.
pub(in crate::store) fn collect(vnodes: impl IntoIterator<Item = Vnode>) -> Vec<(Vnode, Vnode)> {
    let mut runs: Vec<(Vnode, Vnode)> = Vec::new();
    for vnode in vnodes {
        match runs.last_mut() {
            Some((_, last)) if last.0 + 1 == vnode.0 => *last = vnode,
            _ => runs.push((vnode, vnode)),
        }
    }
    runs
}

/// The lowest vnode of the runs within `first..=last`.
pub(in crate::store) fn first_within(runs: &Runs, first: Vnode, last: Vnode) -> Option<Vnode> {
    let (start, _) = runs.get(runs.partition_point(|(_, end)| *end < first))?;
    (*start <= last).then_some(first.max(*start))
}

/// Whether one run contains all of `first..=last`.
pub(in crate::store) fn covers(runs: &Runs, first: Vnode, last: Vnode) -> bool {
    runs.get(runs.partition_point(|(_, end)| *end < first)).is_some_and(|(start, end)| *start <= first && last <= *end)
}

pub(in crate::store) fn put(runs: &Runs, out: &mut Vec<u8>) {
    put_varint(out, runs.len() as u64);
    for (first, last) in runs {
        put_varint(out, u64::from(first.0));
        put_varint(out, u64::from(last.0));
    }
}

pub(in crate::store) fn read(reader: &mut Reader) -> Result<Vec<(Vnode, Vnode)>> {
    let mut runs: Vec<(Vnode, Vnode)> = Vec::new();
    for _ in 0..reader.count(RUN_BYTES_MIN)? {
        let first = Vnode(reader.varint_u32()?);
        let last = Vnode(reader.varint_u32()?);
        if first > last || runs.last().is_some_and(|(_, before)| *before >= first) {
            return Err(reader.corrupt("vnode ranges are not in ascending order").into());
        }
        runs.push((first, last));
    }
    Ok(runs)
}
