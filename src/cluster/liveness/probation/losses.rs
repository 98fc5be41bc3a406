//! Notices a link that loses many packets.
//!
//! Such a link stalls only when several retransmissions in a row are lost, which may take many seconds to happen.

use super::Fault;

/// A link may lose one segment in this many. A link that is merely full usually loses far fewer.
const SEGMENTS_PER_LOSS: i64 = 5;

/// The debt at which a fault is reported: four losses beyond the allowance.
const DEBT_MAX: i64 = 4 * SEGMENTS_PER_LOSS;

/// A fault also needs this many checks with losses. One burst can span two checks, and duplicates are reported one
/// check later.
const LOSSY_LOOKS: u32 = 3;

/// The counts of data segments since a TCP connection was opened. They wrap around.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Segments {
    /// The segments sent, including retransmissions.
    pub sent: u32,
    /// The retransmissions.
    pub retransmitted: u32,
    /// The segments that the peer received twice. A busy peer causes them by acknowledging late, so they are not
    /// losses.
    pub duplicates: u32,
}

/// Tracks the packet loss of one connection.
#[derive(Debug, Default)]
pub struct LossWatch {
    last: Segments,
    /// The segments that must arrive to make up for the losses.
    debt: i64,
    /// The number of checks with losses beyond the allowance since the debt was last zero.
    lossy_looks: u32,
}

impl LossWatch {
    /// Records the current counts, and returns a fault for each further period of heavy loss. Call it twice a second.
    pub fn look(&mut self, counts: Segments) -> Option<Fault> {
        let last = std::mem::replace(&mut self.last, counts);
        let growth = |now: u32, before: u32| i64::from(now.wrapping_sub(before));
        let lost = growth(counts.retransmitted, last.retransmitted) - growth(counts.duplicates, last.duplicates);
        let excess = lost * SEGMENTS_PER_LOSS - growth(counts.sent, last.sent);

        self.debt = (self.debt + excess).clamp(0, DEBT_MAX);
        self.lossy_looks = if self.debt == 0 { 0 } else { self.lossy_looks + u32::from(excess > 0) };

        (self.debt == DEBT_MAX && self.lossy_looks >= LOSSY_LOOKS).then(|| {
            (self.debt, self.lossy_looks) = (0, 0);
            Fault::Stalled
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults in twelve rounds of `looks`, each with the segments sent, retransmitted and duplicated since the last.
    fn faults(watch: &mut LossWatch, looks: &[[u32; 3]]) -> usize {
        let look = |[sent, retransmitted, duplicates]: [u32; 3]| {
            watch.look(Segments {
                sent: watch.last.sent.wrapping_add(sent),
                retransmitted: watch.last.retransmitted.wrapping_add(retransmitted),
                duplicates: watch.last.duplicates.wrapping_add(duplicates),
            })
        };
        looks.repeat(12).into_iter().filter_map(look).count()
    }

    #[test]
    fn heavy_loss_is_a_fault_however_well_the_link_worked_before() {
        let watch = &mut LossWatch::default();
        assert_eq!(faults(watch, &[[3_000_000_000, 500_000_000, 0]]), 0, "the counts wrap around");
        assert_eq!(faults(watch, &[[10, 3, 0]]), 3);
        assert_eq!(faults(watch, &[[2000, 600, 0]]), 4);
        assert_eq!(faults(watch, &[[20, 2, 0]]), 0);
    }

    #[test]
    fn bursts_and_needless_retransmissions_are_no_faults() {
        let watch = &mut LossWatch::default();
        assert_eq!(faults(watch, &[[200, 100, 0], [200, 100, 0], [0, 0, 0], [20, 0, 0]]), 0);
        assert_eq!(faults(watch, &[[20, 10, 10]]), 0);
        assert_eq!(faults(watch, &[[20, 10, 0], [1, 0, 10]]), 0);
    }
}
