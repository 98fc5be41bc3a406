//! One statement and its answer, in the same form for both protocols.

use std::fmt;
use std::time::Duration;

use super::route::Route;

/// The nodes' default timeout.
pub const DEADLINE: Duration = Duration::from_secs(5);

/// After this long a client stops waiting for a page, or for the node's own timeout.
pub const PATIENCE: Duration = Duration::from_secs(7);

pub const PAGE_ROWS: u32 = 1_000;

/// A row, as `SELECT JSON` prints it.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// It is sent once, and never retried.
pub struct Call {
    pub route: Route,
    pub text: String,
    pub default_timestamp: Option<i64>,
    pub page_rows: u32,
}

impl Call {
    pub fn new(route: Route, text: String) -> Call {
        Call { route, text, default_timestamp: None, page_rows: PAGE_ROWS }
    }

    pub fn is_read(&self) -> bool {
        self.text.starts_with("SELECT")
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

#[derive(Default)]
pub struct Answer {
    /// Of all pages.
    pub rows: Vec<Object>,
    /// That of a write, if the protocol reports it.
    pub timestamp: Option<i64>,
}

pub struct Failure {
    pub may_be_applied: bool,
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
