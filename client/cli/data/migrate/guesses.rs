//! Counts the rows that depend on a guess, and explains how each kind may come to differ from the source.
//!
//! CQL never shows a row marker, so every row is of exactly one of the first four kinds. Static columns and counters
//! have no marker.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::assumptions::{Assumed, RowMarkers};
use super::record::{Layout, Record, Validity};
use crate::terminal::error::Result;
use crate::terminal::output;

/// A kind of guess: the state that the target has where the source hides the true one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guess {
    /// A permanent marker, although no cell is known to be permanent.
    Kept,
    /// A marker with a TTL.
    Expiring,
    /// A permanent marker beside a permanent cell.
    Inserted,
    /// No marker.
    Updated,
    /// Permanent elements whose TTL is hidden.
    KeptElements,
    /// Expiring elements whose TTL is hidden.
    ExpiringElements,
    /// A list, whose element IDs and last overwrite are hidden.
    List,
}

impl Guess {
    /// The name of the guess in the output.
    pub fn word(self) -> &'static str {
        match self {
            Guess::Kept => "kept",
            Guess::Expiring => "expiring",
            Guess::Inserted => "inserted",
            Guess::Updated => "updated",
            Guess::KeptElements => "kept_elements",
            Guess::ExpiringElements => "expiring_elements",
            Guess::List => "list",
        }
    }

    fn consequence(self) -> &'static str {
        match self {
            Guess::Kept => {
                "the row stays here with only its key, even if it expires in the source. If the table's rows are \
                 inserted with a TTL, copy it with --row-markers TABLE=cells, or, if they have only a key, with \
                 --unknown-ttl TABLE=SECONDS. The write time of those is guessed too"
            }
            Guess::Expiring => {
                "the row expires here, but the source may keep it, unless the application wrote that TTL to both"
            }
            Guess::Inserted => {
                "once its cells are removed, the row stays here with only its key, but may vanish in the source. If \
                 only UPDATE writes the table, copy it with --row-markers TABLE=none"
            }
            Guess::Updated => "the row vanishes here with its last cell, but stays in the source if it was inserted",
            Guess::KeptElements => "a collection stays here, even if it expires in the source; see --unknown-ttl",
            Guess::ExpiringElements => "a collection expires here, but the source may keep it",
            Guess::List => {
                "a write may act differently if its timestamp is not above the list's, or is a clock time only one \
                 microsecond newer"
            }
        }
    }
}

/// The properties of a source record that determine the guesses about it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Shape {
    /// Whether the record can have a marker.
    pub is_row: bool,
    /// The widest of the validities that the source reveals.
    pub known: Option<Validity>,
    /// Whether the source hides the validity of a cell.
    pub has_hidden_cells: bool,
    /// Whether it has a list that is not frozen.
    pub has_list: bool,
}

impl Shape {
    /// The shape of a record.
    pub fn of(layout: &Layout, record: &Record) -> Shape {
        if layout.has_counters() {
            return Shape::default();
        }
        Shape {
            is_row: record.key.clustering.is_some(),
            known: record.widest(),
            has_hidden_cells: record.cells.iter().any(|cell| cell.validity.is_none()),
            has_list: record.cells.iter().any(|cell| layout.is_list(cell.column)),
        }
    }

    /// The guesses that a copy makes.
    pub fn guesses_of_copy(self, assumed: Assumed) -> Vec<Guess> {
        let hidden = assumed.hidden.ok().filter(|_| self.has_hidden_cells);
        let of_cells = self.known.into_iter().chain(hidden).reduce(Validity::widest);
        // A survey also counts the rows at which a copy would stop.
        let markers = if assumed.markers.keeps_rows() { RowMarkers::Keep } else { assumed.markers };
        self.guesses(Assumed { markers, ..assumed }.marker(of_cells).ok().flatten(), hidden.into_iter())
    }

    fn guesses(self, marker: Option<Validity>, hidden: impl Iterator<Item = Validity>) -> Vec<Guess> {
        let of_marker = match marker {
            None => Guess::Updated,
            Some(marker) if marker.expiry_s.is_some() => Guess::Expiring,
            Some(_) if self.known.is_some_and(|known| known.expiry_s.is_none()) => Guess::Inserted,
            Some(_) => Guess::Kept,
        };
        let mut guesses = Vec::from_iter(self.is_row.then_some(of_marker));

        for validity in hidden {
            let guess = if validity.expiry_s.is_some() { Guess::ExpiringElements } else { Guess::KeptElements };
            if !guesses.contains(&guess) {
                guesses.push(guess);
            }
        }
        guesses.extend(self.has_list.then_some(Guess::List));
        guesses
    }
}

/// The guesses in the target's record that a comparison cannot confirm, whether a copy or the application wrote it.
pub fn unconfirmed(layout: &Layout, source: &Record, target: &Record) -> Vec<Guess> {
    let is_hidden = |column: usize| source.column(column).first().is_some_and(|cell| cell.validity.is_none());
    let hidden = target.cells.iter().filter(|cell| is_hidden(cell.column)).filter_map(|cell| cell.validity);
    Shape::of(layout, source).guesses(target.marker, hidden)
}

/// The guesses about one table.
#[derive(Debug, Clone, Default)]
pub struct Guesses {
    rows: u64,
    by_kind: BTreeMap<Guess, u64>,
}

impl Guesses {
    /// Counts the guesses about one row.
    pub fn add(&mut self, guesses: &[Guess]) {
        self.rows += u64::from(!guesses.is_empty());
        for guess in guesses {
            *self.by_kind.entry(*guess).or_default() += 1;
        }
    }

    /// The number of rows for each kind of guess.
    pub fn json(&self) -> Json {
        self.by_kind.iter().map(|(guess, rows)| (guess.word(), json!(rows))).collect()
    }
}

/// The guesses of a command, by table.
#[derive(Debug, Default)]
pub struct GuessReport(Vec<(String, Guesses)>);

impl GuessReport {
    /// Adds a table, if it has guesses.
    pub fn add(&mut self, table: String, guesses: Guesses) {
        if guesses.rows > 0 {
            self.0.push((table, guesses));
        }
    }

    /// The number of rows with at least one guess.
    pub fn rows(&self) -> u64 {
        self.0.iter().map(|(_, guesses)| guesses.rows).sum()
    }

    /// The number of rows for each table and kind of guess.
    pub fn json(&self) -> Json {
        self.0.iter().map(|(table, guesses)| (table, guesses.json())).collect()
    }

    /// Prints the counts, and explains each kind once. `rows` describes the rows that were examined. With JSON it
    /// prints nothing, because the tables' summaries have the counts.
    pub fn print(&self, is_json: bool, rows: &str) -> Result<()> {
        if is_json || self.0.is_empty() {
            return Ok(());
        }

        output::line(&format!("the source hides how long rows last; guesses among {rows}:"))?;
        let mut consequences = BTreeMap::new();
        for (table, Guesses { by_kind, .. }) in &self.0 {
            let counts: Vec<String> = by_kind.iter().map(|(guess, rows)| format!("{rows} {}", guess.word())).collect();
            output::line(&output::escaped(&format!("  {table}: {}", counts.join(", "))))?;
            consequences.extend(by_kind.keys().map(|guess| (*guess, guess.consequence())));
        }

        output::line("what may differ later:")?;
        consequences.iter().try_for_each(|(guess, text)| output::line(&format!("  {}: {text}", guess.word())))
    }
}
