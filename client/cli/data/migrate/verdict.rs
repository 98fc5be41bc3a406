//! Sums up a comparison: whether the clusters are equal, what may differ later, and what to do next.

use serde_json::json;

use super::difference::{Difference, Kind};
use super::guesses::{GuessReport, Guesses};
use super::report::print;
use crate::terminal::error::Result;
use crate::terminal::output::count;

/// The counts from the comparison of one table.
#[derive(Debug, Default)]
pub struct Tally {
    /// The rows that differ.
    pub differing: u64,
    /// The differing rows that were corrected.
    pub corrected: u64,
    /// The rows that differ only in write times.
    write_times: u64,
    /// The rows that only the target has, and that have only a key.
    bare_keys: u64,
    /// The token ranges that were skipped.
    pub unreadable: u64,
    /// The guesses, which could not be compared, in the rows that both clusters have.
    pub guesses: Guesses,
}

impl Tally {
    /// Counts a confirmed difference.
    pub fn count(&mut self, difference: &Difference<'_>, is_corrected: bool) {
        self.differing += 1;
        self.corrected += u64::from(is_corrected);
        self.write_times += u64::from(difference.kind == Kind::WriteTime);
        self.bare_keys += u64::from(difference.kind == Kind::Surplus && difference.mismatches.is_empty());
    }
}

/// The totals from the comparison of all tables.
#[derive(Debug, Default)]
pub struct Verdict {
    total: Tally,
    guesses: GuessReport,
    /// The tables whose default TTLs differ.
    pub other_default_ttls: u64,
}

impl Verdict {
    /// Adds a table.
    pub fn add(&mut self, table: String, tally: Tally) {
        self.total.differing += tally.differing;
        self.total.corrected += tally.corrected;
        self.total.write_times += tally.write_times;
        self.total.bare_keys += tally.bare_keys;
        self.total.unreadable += tally.unreadable;
        self.guesses.add(table, tally.guesses);
    }

    /// Prints the guesses and the last line.
    pub fn print(&self, is_json: bool, is_part: bool) -> Result<()> {
        let Tally { differing, corrected, unreadable, .. } = self.total;
        let differs = differing + self.other_default_ttls > 0;
        let guessed = self.guesses.rows();
        let json = json!({
            "equal": !differs && unreadable == 0,
            "differing": differing,
            "corrected": corrected,
            "unreadable": unreadable,
            "guessed": guessed,
            "guesses": self.guesses.json(),
        });

        let part = if is_part { " in this part" } else { "" };
        let text = match (differs, unreadable, guessed) {
            (true, ..) => format!("the clusters differ{part}"),
            (false, 1.., _) => format!("the comparison is incomplete{part}"),
            (false, 0, 0) => format!("the clusters are equal{part}"),
            _ => format!("the clusters are equal{part} now; {} may differ later", count(guessed, "guessed row")),
        };

        self.guesses.print(is_json, "the rows that both clusters have")?;
        print(is_json, &json, &text)
    }

    /// Why the command fails, and what to do.
    pub fn failure(&self, has_corrected: bool) -> Option<String> {
        let Tally { differing, corrected, write_times, bare_keys, unreadable, .. } = self.total;
        let mut reasons = Vec::new();
        if differing > 0 {
            reasons.push(format!("found differences in {}", count(differing, "row")));
            reasons.push(match corrected {
                1.. => format!("corrected {corrected}, so compare again"),
                0 if write_times == differing => {
                    "only write times differ, which --ignore-write-times accepts".to_owned()
                }
                0 if has_corrected => "none could be corrected".to_owned(),
                0 => "--correct makes this cluster equal to the source".to_owned(),
            });
        }

        if bare_keys > 0 {
            let rows = count(bare_keys, "surplus row");
            reasons.push(format!("{rows} had only a key, as rows do that the copy has kept; see --row-markers"));
        }
        if self.other_default_ttls > 0 {
            reasons.push(format!("the default TTL differs in {}", count(self.other_default_ttls, "table")));
        }
        if unreadable > 0 {
            reasons.push(format!("skipped {}, named above", count(unreadable, "unreadable token range")));
        }

        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}
