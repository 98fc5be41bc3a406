//! `--part I/N`: one of N disjoint token ranges that together cover the ring.

use std::str::FromStr;

use trefoil_driver::{Rows, Select};
use trefoil_model::{TokenRange, Vnode, VnodeBits};

/// Part `number` of `of`, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartOf {
    /// The number of this part, from 1.
    pub number: u32,
    /// The number of parts.
    pub of: u32,
}

impl FromStr for PartOf {
    type Err = String;

    fn from_str(text: &str) -> Result<PartOf, String> {
        let parts = text.split_once('/').and_then(|(number, of)| Some((number.parse().ok()?, of.parse().ok()?)));
        match parts {
            Some((number, of)) if (1..=of).contains(&number) => Ok(PartOf { number, of }),
            _ => Err("expected I/N with I from 1 to N, like 2/8".to_owned()),
        }
    }
}

impl PartOf {
    /// The part's tokens: as many vnodes as the other parts have, give or take one. `None` if it has no vnode.
    pub fn tokens(self, bits: VnodeBits) -> Option<TokenRange> {
        let bound = |number: u32| (u64::from(bits.count()) * u64::from(number) / u64::from(self.of)) as u32;
        let first = bound(self.number - 1);
        let end = bound(self.number);
        let last = end.checked_sub(1).filter(|last| *last >= first)?;
        Some(TokenRange { after: bits.range(Vnode(first)).after, up_to: bits.range(Vnode(last)).up_to })
    }

    /// The part's rows of a scan. The ring is divided as finely as any cluster's, so no topology is needed.
    pub fn rows(self, scan: Select) -> Rows {
        match VnodeBits::new(VnodeBits::MAX).and_then(|bits| self.tokens(bits)) {
            Some(tokens) => scan.tokens(tokens).stream(),
            None => Box::pin(futures_util::stream::empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parts_are_the_whole_ring_and_do_not_overlap() {
        for (bits, of) in [(3, 1), (3, 3), (3, 8), (3, 11), (10, 7), (0, 2), (16, 1_000)] {
            let bits = VnodeBits::new(bits).unwrap();
            let ranges: Vec<TokenRange> = (1..=of).filter_map(|number| PartOf { number, of }.tokens(bits)).collect();
            assert_eq!((ranges[0].after, ranges[ranges.len() - 1].up_to), (None, None));
            for pair in ranges.windows(2) {
                assert!(pair[0].up_to.is_some() && pair[0].up_to == pair[1].after && pair[0].after < pair[1].after);
            }
        }
        for wrong in ["0/2", "3/2", "1", "a/b", "1/0"] {
            assert!(wrong.parse::<PartOf>().is_err(), "{wrong}");
        }
    }
}
