//! Matches the column names of a file to a table, by the same rules in every format.

use std::collections::HashSet;
use std::sync::Arc;

use trefoil_model::Table;

use crate::formats::csv::excel;
use crate::formats::write_times::{Place, TimeColumn};
use crate::terminal::fault::Fault;
use crate::values::row::place_of;
use crate::values::text;

/// The maximum number of ignored names that are reported. Each line of JSON can bring new ones.
const IGNORED_SHOWN_MAX: usize = 100;

/// The destination of the column with this name; `None` if the table has no such column. Without an exact match, a name
/// that differs only in case, spaces or hyphens matches, if it is unambiguous.
pub fn find(name: &str, table: &Table) -> Result<Option<Place>, Fault> {
    if let Some(time) = TimeColumn::named(table, name) {
        return Ok(Some(Place::Time(time)));
    }

    let exact = |name: &str| table.columns.iter().position(|column| column.name == name);
    if let Some(place) = exact(name).or_else(|| exact(excel::unguarded(name))).or_else(|| exact(name.trim())) {
        return Ok(Some(Place::Column(place)));
    }

    let mut similar = table.columns.iter().enumerate().filter(|(_, column)| loose(&column.name).eq(loose(name)));
    match (similar.next(), similar.next()) {
        (Some((_, one)), Some((_, other))) => {
            Err(Fault::of(name, format!("could be {} or {}; write the exact name", one.name, other.name)))
        }
        (only, _) => Ok(only.map(|(place, _)| Place::Column(place))),
    }
}

fn loose(name: &str) -> impl Iterator<Item = char> {
    let lower = name.trim().trim_matches('"').chars().flat_map(char::to_lowercase);
    lower.map(|character| if matches!(character, ' ' | '-') { '_' } else { character })
}

/// Like [`find`], with an error that lists the table's columns.
pub fn place_named(name: &str, table: &Table) -> Result<Place, Fault> {
    find(name, table)?.map_or_else(|| place_of(table, name).map(Place::Column), Ok)
}

/// Applies `--ignore-unknown`, and reports each ignored name once.
pub struct Names {
    table: Arc<Table>,
    ignores_unknown: bool,
    ignored: HashSet<String>,
    unreported: Vec<String>,
}

impl Names {
    /// Creates the state for one import.
    pub fn new(table: Arc<Table>, ignores_unknown: bool) -> Names {
        Names { table, ignores_unknown, ignored: HashSet::new(), unreported: Vec::new() }
    }

    /// The destination of the column with this name; `None` if it is ignored.
    pub fn place(&mut self, name: &str) -> Result<Option<Place>, Fault> {
        let place = find(name, &self.table)?;
        if place.is_none() && !self.ignores_unknown {
            let advised = |fault: Fault| Fault { reason: fault.reason + "; --ignore-unknown leaves it out", ..fault };
            return place_named(name, &self.table).map(Some).map_err(advised);
        }

        if place.is_none() && self.ignored.len() < IGNORED_SHOWN_MAX && self.ignored.insert(text::shown(name)) {
            self.unreported.push(text::shown(name));
        }
        Ok(place)
    }

    /// The notice about newly ignored names, if there are any.
    pub fn notice(&mut self) -> Option<String> {
        let names = std::mem::take(&mut self.unreported);
        (!names.is_empty()).then(|| format!("note: ignoring {}, which the table does not have", names.join(", ")))
    }
}
