//! One statement and its answer, in the same form for both protocols.

use std::fmt;
use std::time::Duration;

use tonic::Code;
use uuid::Uuid;

use super::route::Route;

/// The nodes' default timeout.
pub const DEADLINE: Duration = Duration::from_secs(5);

/// After this long a client stops waiting for a page, or for the node's own timeout.
pub const PATIENCE: Duration = Duration::from_secs(7);

pub const PAGE_ROWS: u32 = 1_000;

/// A row, as `SELECT JSON` prints it.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// It is sent once. A retry is another call.
pub struct Call {
    pub route: Route,
    pub text: String,
    pub default_timestamp: Option<i64>,
    pub changes_counters: bool,
    pub page_rows: u32,
}

impl Call {
    pub fn new(route: Route, text: String) -> Call {
        Call { route, text, default_timestamp: None, changes_counters: false, page_rows: PAGE_ROWS }
    }

    pub fn is_read(&self) -> bool {
        self.text.starts_with("SELECT")
    }

    pub fn is_increment(&self) -> bool {
        self.text.contains("SET n = n + ")
    }

    pub fn is_logged_batch(&self) -> bool {
        self.text.starts_with("BEGIN BATCH")
    }

    pub fn has_own_timestamp(&self) -> bool {
        self.default_timestamp.is_some() || self.text.contains("USING TIMESTAMP")
    }

    /// The text with markers in place of its `int` and `uuid` values, and those values, if it is to be prepared.
    pub fn as_prepared(&self) -> Option<(String, Vec<BoundValue>)> {
        let mut text = String::new();
        let mut values = Vec::new();
        let mut depth = 0;

        for word in self.text.split_inclusive([' ', ',', '(', ')', ';']) {
            let literal = word.trim_end_matches([' ', ',', ')', ';']);
            let is_value = depth == 0 && ["= ", "(", ", "].iter().any(|before| text.ends_with(before));
            match BoundValue::parse(literal) {
                Some(value) if is_value => {
                    text += &word.replacen(literal, "?", 1);
                    values.push(value);
                }
                _ => text += word,
            }
            depth = depth + word.matches(['[', '{']).count() - word.matches([']', '}']).count();
        }
        self.route.is_prepared.then_some((text, values))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.route, self.text)?;
        if self.page_rows != PAGE_ROWS {
            write!(f, " (pages of {})", self.page_rows)?;
        }
        self.default_timestamp.map_or(Ok(()), |timestamp| write!(f, " (timestamp {timestamp})"))
    }
}

pub enum BoundValue {
    Int(i32),
    Uuid(Uuid),
}

impl BoundValue {
    fn parse(literal: &str) -> Option<BoundValue> {
        literal.parse().map(BoundValue::Int).or_else(|_| literal.parse().map(BoundValue::Uuid)).ok()
    }
}

#[derive(Default)]
pub struct Answer {
    /// Of all pages.
    pub rows: Vec<Object>,
    /// That of a write, if the protocol reports it.
    pub timestamp: Option<i64>,
}

pub struct Failure {
    /// The errors of the CQL port have the code that gRPC would give them.
    pub code: Code,
    /// The CQL driver has no connection to the node.
    pub is_from_driver: bool,
    pub may_be_applied: bool,
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.code, self.message)
    }
}
