//! Notices a link that loses many packets.
//!
//! Such a link stalls only when several retransmissions in a row are lost, which may take many seconds to happen.

use super::Fault;

/// A link may lose one segment in this many. Congestion control keeps the losses of a full link below that.
const SEGMENTS_PER_LOSS: i64 = 5;

/// This many losses beyond that allowance are a fault.
const EXCESS_LOSSES: i64 = 4;

/// The counts of data segments since a TCP connection was opened. They wrap around.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Segments {
    /// All that were sent, including retransmissions.
    pub sent: u32,
    /// The retransmissions.
    pub retransmitted: u32,
    /// Those that the peer received twice. A busy peer causes them by acknowledging late, so they are no losses.
    pub duplicates: u32,
}

/// Watches one connection.
#[derive(Debug, Default)]
pub struct LossWatch {
    last: Segments,
    /// The segments that must arrive to make up for the losses.
    debt: i64,
}

impl LossWatch {
    /// Takes in the present counts. Returns a fault for each further period of heavy loss.
    pub fn look(&mut self, counts: Segments) -> Option<Fault> {
        let last = std::mem::replace(&mut self.last, counts);
        let growth = |now: u32, before: u32| i64::from(now.wrapping_sub(before));
        let lost = growth(counts.retransmitted, last.retransmitted) - growth(counts.duplicates, last.duplicates);
        self.debt = (self.debt + lost * SEGMENTS_PER_LOSS - growth(counts.sent, last.sent)).max(0);

        (self.debt >= EXCESS_LOSSES * SEGMENTS_PER_LOSS).then(|| {
            self.debt = 0;
            Fault::Stalled
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults in ten looks, between which the counts grow by these numbers.
    fn faults(watch: &mut LossWatch, sent: u32, retransmitted: u32, duplicates: u32) -> usize {
        let look = |_| {
            watch.look(Segments {
                sent: watch.last.sent.wrapping_add(sent),
                retransmitted: watch.last.retransmitted.wrapping_add(retransmitted),
                duplicates: watch.last.duplicates.wrapping_add(duplicates),
            })
        };
        (0..10).filter_map(look).count()
    }

    #[test]
    fn only_heavy_loss_is_a_fault_however_well_the_link_worked_before() {
        let watch = &mut LossWatch::default();
        assert_eq!(faults(watch, 0, 0, 0), 0);
        assert_eq!(faults(watch, 3_000_000_000, 500_000_000, 0), 0, "the counts wrap around");
        assert_eq!(faults(watch, 20, 10, 10), 0, "needless retransmissions");
        assert_eq!(faults(watch, 20, 6, 0), 5);
        assert_eq!(faults(watch, 2000, 600, 0), 10);
        assert_eq!(faults(watch, 20, 2, 0), 0);
    }
}
