//! Writes and reads of a cluster in one state, to be compared with another state of the same cluster.

use super::grpc::USUAL_IN_FLIGHT;
use super::subject::{Subject, WRITTEN};
use crate::Result;
use crate::cluster::load::Load;
use crate::report::{Goal, Report, Table};

/// The node to which something happens. Not the one that the client asks: that one's callers would be measured while
/// they turn to others.
pub const LOST: usize = 2;

/// Of the operations a second that there were before, so much must be left: in the first release, and in 1.0.
const LEFT: [f64; 2] = [0.6, 0.8];

/// See the module.
pub struct Seen {
    writes: Load,
    reads: Load,
}

impl Seen {
    /// Nothing yet.
    pub fn nothing() -> Result<Seen> {
        Ok(Seen { writes: Load::new()?, reads: Load::new()? })
    }

    /// A round of both.
    pub fn round(&mut self, subject: &mut Subject<'_>) -> Result<()> {
        self.write(subject)?;
        self.read(subject)
    }

    /// A round of writes alone.
    pub fn write(&mut self, subject: &mut Subject<'_>) -> Result<()> {
        subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut self.writes)
    }

    /// A round of reads alone.
    pub fn read(&mut self, subject: &mut Subject<'_>) -> Result<()> {
        subject.read(USUAL_IN_FLIGHT, &mut self.reads)
    }

    /// Takes in rounds that were measured apart, as it was not known yet whether they count.
    pub fn join(&mut self, later: &Seen) -> Result<()> {
        self.writes.join(&later.writes)?;
        self.reads.join(&later.reads)
    }

    /// How much is left of the operations a second of `before`, round by round; `what` says which state this is.
    pub fn compare(&self, what: &str, before: &Seen, report: &mut Report) {
        for (kind, now, before) in [("writes", &self.writes, &before.writes), ("reads", &self.reads, &before.reads)] {
            let rate = now.series.rate_over(&before.series);
            report.goals(format!("{kind}/s, {what} ÷ before"), rate, LEFT.map(Goal::AtLeast));
        }
    }

    /// Adds a row for writes and one for reads.
    pub fn list(&self, what: &str, table: &mut Table) {
        for (kind, load) in [("writes", &self.writes), ("reads", &self.reads)] {
            table.row_with_latency(format!("{kind}, {what}"), &load.series, load.percentiles());
        }
    }
}
