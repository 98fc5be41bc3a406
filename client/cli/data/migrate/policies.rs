//! The options with which an operator states, table by table, how the application wrote the metadata that the source
//! hides.

use clap::{Args, ValueEnum};
use trefoil_model::{Stamp, TTL_MAX_S};

use super::assumptions::{Assumptions, Policy, RowMarkers, UnknownTtl, is_clock_time};
use super::pace::now_s;
use super::source::catalog::{Catalog, TableRow};
use crate::args::point_in_time;
use crate::terminal::error::{Error, Result};

/// The substitutes for the row markers, write times and TTLs that the source hides.
#[derive(Debug, Args)]
pub struct PolicyOptions {
    /// A time before the first write to both clusters. Data whose write time the source hides gets this one
    #[arg(long, value_parser = point_in_time::parse, value_name = "TIME")]
    dual_writes_since: Option<Stamp>,
    /// The TTL of such data: none, table (its default), row (that of the row's other cells, else table) or seconds;
    /// may be repeated [default: none, but required beside other TTLs]
    #[arg(long, value_parser = ttl_choice, value_name = "[KEYSPACE[.TABLE]=]POLICY")]
    unknown_ttl: Vec<Choice<UnknownTtl>>,
    /// How long a row that has cells lasts: keep (until it is deleted), cells (until its last cell expires, as after
    /// INSERT) or none (while it has cells, as after UPDATE); may be repeated [default: keep, but required if all cells
    /// of a row expire]
    #[arg(long, value_parser = marker_choice, value_name = "[KEYSPACE[.TABLE]=]POLICY")]
    row_markers: Vec<Choice<RowMarkers>>,
}

/// The value of an option for a table, a keyspace or, without a name, all tables.
#[derive(Debug, Clone)]
struct Choice<T> {
    name: Option<String>,
    value: T,
}

impl PolicyOptions {
    /// Refuses a time that would let copied data win over later writes.
    pub fn check_time(&self) -> Result<()> {
        match self.dual_writes_since {
            Some(since) if is_clock_time(since.0) && since.seconds() > now_s() => {
                Err(Error::Usage("--dual-writes-since is in the future; give a time before the first dual write"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a misspelt name, whose table would silently get another policy.
    pub fn check_names(&self, catalog: &Catalog) -> Result<()> {
        let of_ttls = self.unknown_ttl.iter().map(|choice| ("--unknown-ttl", &choice.name));
        let of_markers = self.row_markers.iter().map(|choice| ("--row-markers", &choice.name));
        for (option, name) in of_ttls.chain(of_markers) {
            if let Some(name) = name
                && !catalog.tables.iter().any(|table| table.keyspace_name == *name || table.name() == *name)
            {
                return Err(Error::Arguments(format!(
                    "{option} names {name}, which this command does not migrate; write KEYSPACE or KEYSPACE.TABLE"
                )));
            }
        }
        Ok(())
    }

    /// The choices for a table.
    pub fn policy(&self, table: &TableRow) -> Policy {
        Policy {
            markers: chosen(&self.row_markers, table).unwrap_or(RowMarkers::Unnamed),
            ttl: chosen(&self.unknown_ttl, table).unwrap_or(UnknownTtl::Unnamed),
            default_ttl_s: table.default_time_to_live.unwrap_or(0),
        }
    }

    /// The assumptions for a table.
    pub fn assumptions(&self, table: &TableRow) -> Assumptions {
        Assumptions::new(self.dual_writes_since.map(|since| since.0), self.policy(table))
    }
}

/// The most specific choice; among equals, the last.
fn chosen<T: Copy>(choices: &[Choice<T>], table: &TableRow) -> Option<T> {
    let names = [Some(table.name()), Some(table.keyspace_name.clone()), None];
    names.iter().find_map(|name| choices.iter().rfind(|choice| choice.name == *name)).map(|choice| choice.value)
}

fn choice<T>(text: &str, parse: fn(&str) -> Option<T>) -> Option<Choice<T>> {
    let (name, value) = text.rsplit_once('=').map_or((None, text), |(name, value)| (Some(name.to_owned()), value));
    Some(Choice { name, value: parse(value)? })
}

fn ttl_choice(text: &str) -> Result<Choice<UnknownTtl>, String> {
    let parse = |word: &str| match word {
        "none" => Some(UnknownTtl::Seconds(0)),
        "table" => Some(UnknownTtl::Table),
        "row" => Some(UnknownTtl::Row),
        _ => word.parse().ok().filter(|seconds| *seconds <= TTL_MAX_S).map(UnknownTtl::Seconds),
    };
    choice(text, parse).ok_or_else(|| format!("expected none, table, row, or at most {TTL_MAX_S} seconds"))
}

fn marker_choice(text: &str) -> Result<Choice<RowMarkers>, &'static str> {
    choice(text, |word| RowMarkers::from_str(word, false).ok()).ok_or("expected keep, cells or none")
}
