//! A set of rows of one partition, in bounded memory.

use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Bound, Result, Slice};

/// Above this size, neighbouring slices are joined. The set then includes the rows between them.
const BYTES_MAX: usize = 256 << 10;

/// The size of an encoded slice besides its start.
const SLICE_BYTES: usize = 2;

/// Ascending slices that are not empty and do not touch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Slices {
    list: Vec<Slice>,
    bytes: usize,
}

impl Slices {
    /// The slices that cover a whole partition.
    pub fn all() -> Slices {
        let mut all = Slices::default();
        all.push(Slice::all());
        all
    }

    /// The approximate size of the encoding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The parts that lie after `start`.
    pub fn after(&self, start: &Bound) -> Vec<Slice> {
        let first = self.list.partition_point(|slice| slice.end <= *start);
        let mut rest = self.list[first..].to_vec();
        if let Some(slice) = rest.first_mut().filter(|slice| slice.start < *start) {
            slice.start = start.clone();
        }
        rest
    }

    /// Whether each slice of `other` lies within one of these slices.
    pub fn covers(&self, other: &Slices) -> bool {
        other.list.iter().all(|wanted| {
            let at = self.list.partition_point(|slice| slice.end < wanted.end);
            self.list.get(at).is_some_and(|slice| slice.start <= wanted.start)
        })
    }

    /// Adds a slice that does not begin before any other.
    pub(super) fn push(&mut self, slice: Slice) {
        self.append(slice);
        self.shrink();
    }

    /// Adds another set. The cost does not depend on the slices that precede all of `other`.
    pub fn add(&mut self, other: Slices) {
        let Some(first) = other.list.first() else { return };
        let untouched = self.list.partition_point(|slice| slice.end < first.start);
        let mut tail = self.list.split_off(untouched);
        self.bytes -= tail.iter().map(size_of_slice).sum::<usize>();

        tail.extend(other.list);
        tail.cold_sort_by(|left, right| left.start.cmp(&right.start));
        for slice in tail {
            self.append(slice);
        }
        self.shrink();
    }

    fn append(&mut self, mut slice: Slice) {
        if slice.is_empty() {
            return;
        }
        if let Some(last) = self.list.pop_if(|last| last.end >= slice.start) {
            self.bytes -= size_of_slice(&last);
            slice = Slice { start: last.start, end: last.end.max(slice.end) };
        }

        self.bytes += size_of_slice(&slice);
        self.list.push(slice);
    }

    fn shrink(&mut self) {
        while self.bytes > BYTES_MAX && self.list.len() > 1 {
            let join = |pair: &[Slice]| Slice { start: pair[0].start.clone(), end: pair[pair.len() - 1].end.clone() };
            self.list = self.list.chunks(2).map(join).collect();
            self.bytes = self.list.iter().map(size_of_slice).sum();
        }
    }
}

fn size_of_slice(slice: &Slice) -> usize {
    let end_bytes = if is_one_prefix(slice) { 0 } else { slice.end.bytes().len() };
    SLICE_BYTES + slice.start.bytes().len() + end_bytes
}

fn prefix_of(bound: &Bound) -> &[u8] {
    bound.bytes().split_last().map_or(&[], |(_, prefix)| prefix)
}

/// Whether a slice that is not empty holds exactly the rows with one prefix, such as a single row.
fn is_one_prefix(slice: &Slice) -> bool {
    prefix_of(&slice.start) == prefix_of(&slice.end)
}

/// A list of slices, each its start and its end. The end is absent if it has the prefix of the start.
impl Wire for Slices {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.list.len() as u64);
        for slice in &self.list {
            slice.start.put(out);
            (!is_one_prefix(slice)).then(|| slice.end.clone()).put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Slices> {
        let mut slices = Slices::default();
        for (start, end) in Vec::<(Bound, Option<Bound>)>::read(reader)? {
            let is_abbreviated = end.is_none();
            let end = match end {
                Some(end) => end,
                None => Bound::from_bytes([prefix_of(&start), Bound::top().bytes()].concat().into())?,
            };

            let slice = Slice { start, end };
            let is_next = slices.list.last().is_none_or(|last| last.end < slice.start);
            if !is_next || slice.is_empty() || is_one_prefix(&slice) != is_abbreviated {
                return Err(reader.corrupt("the slices of a partition are empty or out of order").into());
            }
            slices.append(slice);
        }
        Ok(slices)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use trefoil_model::codec::wire::Wire;

    use super::{BYTES_MAX, Slices, size_of_slice};
    use crate::naive::rows_between;

    fn set_of(from: i32, to: i32) -> Slices {
        let mut slices = Slices::default();
        slices.push(rows_between(from, to));
        slices
    }

    proptest! {
        #[test]
        fn a_union_has_exactly_the_rows_of_its_parts(spans in vec((0..60_i32, 0..4_i32), 0..12)) {
            let mut union = Slices::default();
            for (from, length) in &spans {
                union.add(set_of(*from, from + length));
            }

            for row in 0..70 {
                let is_member = spans.iter().any(|(from, length)| (*from..=from + length).contains(&row));
                prop_assert_eq!(union.covers(&set_of(row, row)), is_member);
            }
            prop_assert_eq!(union.bytes, union.list.iter().map(size_of_slice).sum::<usize>());
            prop_assert_eq!(Slices::from_wire("slices", union.to_wire().into()).ok(), Some(union));
        }
    }

    #[test]
    fn a_large_set_is_widened_and_loses_no_row() {
        let rows = || (0..100_000).map(|row| row * 2);
        let mut slices = Slices::default();
        rows().for_each(|row| slices.add(set_of(row, row)));

        assert!(slices.bytes() <= BYTES_MAX);
        assert!(rows().all(|row| slices.covers(&set_of(row, row))));
    }
}
