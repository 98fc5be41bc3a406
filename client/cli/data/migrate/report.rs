//! The output of the commands: findings, results, and the progress of a scan.

use std::cell::Cell;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use super::scan::{Page, Unreadable};
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::progress::{Progress, Summary};

/// How often a scan reports its progress where no bar can be shown.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);
/// The progress bar counts tokens shifted right by this many bits.
const BAR_SHIFT: u32 = 16;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// The copy does not start, or a statement of the application fails.
    Problem,
    /// Something does not carry over, but the rows can be copied.
    Omitted,
    /// Writes to a table must pause from its last copy or correction to the switch.
    Pause,
    /// Something needs a decision.
    Warning,
    /// Something differs harmlessly.
    Note,
}

/// Something that the user should know before migrating.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity.
    pub level: Level,
    /// The keyspace, table or other object.
    pub subject: String,
    /// The description, with advice.
    pub text: String,
}

impl Finding {
    /// A finding.
    pub fn new(level: Level, subject: impl Into<String>, text: impl Into<String>) -> Finding {
        Finding { level, subject: subject.into(), text: text.into() }
    }

    /// Prints it as a result.
    pub fn print(&self, is_json: bool) -> Result<()> {
        let level = match self.level {
            Level::Problem => "problem",
            Level::Omitted => "omitted",
            Level::Pause => "pause",
            Level::Warning => "warning",
            Level::Note => "note",
        };
        let json = json!({ "finding": level, "subject": self.subject, "text": self.text });
        print(is_json, &json, &format!("{level}: {}: {}", self.subject, self.text))
    }
}

/// Prints one result, as JSON or as text.
pub fn print(is_json: bool, json: &Json, text: &str) -> Result<()> {
    if is_json { output::line(&json.to_string()) } else { output::line(&output::escaped(text)) }
}

/// The progress of the scan of one table.
pub struct Meter {
    table: String,
    is_json: bool,
    progress: Progress,
    tokens: u64,
    tokens_passed: Cell<u64>,
    rows: Cell<u64>,
    bytes: Cell<u64>,
    started: Instant,
    noted: Cell<Instant>,
}

impl Meter {
    /// Starts the meter for a scan of `tokens` tokens.
    pub fn start(table: String, tokens: u64, is_json: bool) -> Meter {
        let progress = Progress::tokens(&table, tokens >> BAR_SHIFT);
        let started = Instant::now();
        let [tokens_passed, rows, bytes] = [0; 3].map(Cell::new);
        Meter { table, is_json, progress, tokens, tokens_passed, rows, bytes, started, noted: Cell::new(started) }
    }

    /// Counts a page of the source, and the tokens that it has passed.
    pub fn count(&self, page: &Page, tokens: u64) {
        self.tokens_passed.set(self.tokens_passed.get() + tokens);
        self.rows.set(self.rows.get() + page.rows as u64);
        self.bytes.set(self.bytes.get() + page.bytes as u64);
        self.progress.at(self.tokens_passed.get() >> BAR_SHIFT, self.rows.get());

        // With --json, scripts parse stderr.
        if self.noted.get().elapsed() >= NOTE_INTERVAL && !self.is_json && !std::io::stderr().is_terminal() {
            self.noted.set(Instant::now());
            let percent = 100.0 * self.tokens_passed.get() as f64 / self.tokens as f64;
            output::note(&format!("{}: {percent:.1}%, {}", self.table, self.summary().text()));
        }
    }

    /// Prints a result about one row. `key` is a JSON object; it and the table's name are added to `json`.
    pub fn print_row(&self, key: &str, mut json: Json, text: &str) -> Result<()> {
        json["table"] = json!(self.table);
        json["key"] = serde_json::from_str(key).unwrap_or_default();
        self.progress.suspend(|| print(self.is_json, &json, &format!("{} {key}: {text}", self.table)))
    }

    /// Prints the tokens that a scan has skipped, and why.
    pub fn print_unreadable(&self, Unreadable { span, reason }: &Unreadable) -> Result<()> {
        let table = &self.table;
        let after = span.after;
        let up_to = span.up_to;
        let tokens = match span.width() {
            1 => format!("the rest of the partition with token {up_to}"),
            _ => format!("the tokens above {after} and up to {up_to}"),
        };

        let json = json!({ "table": table, "unreadable": { "after": after, "up_to": up_to }, "error": reason });
        self.progress.suspend(|| print(self.is_json, &json, &format!("{table}: skipped {tokens}: {reason}")))
    }

    /// Prints the table's summary. `fields` are added to its JSON form, and `ending` to its text form.
    pub fn finish(&self, fields: &[(&str, Json)], ending: &str) -> Result<()> {
        self.progress.clear();

        let summary = self.summary();
        let mut json = summary.json();
        json["table"] = json!(self.table);
        for (name, value) in fields {
            json[*name] = value.clone();
        }

        print(self.is_json, &json, &format!("{}: {}{ending}", self.table, summary.text()))
    }

    fn summary(&self) -> Summary {
        Summary { rows: self.rows.get(), bytes: self.bytes.get(), elapsed: self.started.elapsed() }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.progress.clear();
    }
}
