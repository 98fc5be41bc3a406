//! Recognises the extra columns of an imported file, and parses their values.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use trefoil_model::{ColumnKind, Stamp, Table, Type};

use crate::terminal::fault::Fault;
use crate::values::text;

/// The destination of a column of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The column of the table with this index.
    Column(usize),
    /// The row's [`Times`].
    Time(TimeColumn),
}

/// An extra column of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeColumn {
    /// The index of the column that it describes; `None` for the row marker.
    owner: Option<usize>,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    WriteTime,
    Expiry,
    Ttl,
}

/// The numbers that a row gives for a column: none for null, one for the whole column, or one per element.
pub(super) type Numbers = Vec<i64>;

/// The values of one row's extra columns, by the index of the column that they describe.
#[derive(Debug, Clone)]
pub struct Times {
    pub(super) table: Arc<Table>,
    /// The write times, in microseconds since 1970.
    pub(super) written: Vec<(Option<usize>, Numbers)>,
    /// The expiries, in seconds since 1970, or 0 for never.
    pub(super) expiring: Vec<(Option<usize>, Numbers)>,
    /// The time from which TTLs count, in seconds since 1970.
    exported_s: i64,
    has_ttl: bool,
    is_noticed: bool,
}

impl Place {
    /// The name of the column.
    pub fn name(self, table: &Table) -> String {
        match self {
            Place::Column(place) => table.columns[place].name.clone(),
            Place::Time(column) => column.name(table),
        }
    }
}

impl TimeColumn {
    /// Parses the name of an extra column; `None` if it is not one. A column of the table with that name takes
    /// precedence.
    pub fn named(table: &Table, name: &str) -> Option<TimeColumn> {
        let (function, argument) = name.trim().strip_suffix(')')?.split_once('(')?;
        let kind = match function.trim().to_ascii_lowercase().as_str() {
            _ if table.column(name).is_some() => return None,
            "writetime" => Kind::WriteTime,
            "expiry" => Kind::Expiry,
            "ttl" => Kind::Ttl,
            _ => return None,
        };

        let argument = argument.trim();
        let unquoted = argument.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let place = |name: &str| {
            let place = table.columns.iter().position(|column| column.name == name)?;
            matches!(table.columns[place].kind, ColumnKind::Static | ColumnKind::Regular).then_some(place)
        };
        let owner = match argument {
            "*" => None,
            _ => Some(place(unquoted.unwrap_or(argument)).or_else(|| place(&argument.to_lowercase()))?),
        };
        Some(TimeColumn { owner, kind })
    }

    /// Whether its values count from the time of the export.
    pub fn is_ttl(self) -> bool {
        self.kind == Kind::Ttl
    }

    fn name(self, table: &Table) -> String {
        let function = match self.kind {
            Kind::WriteTime => "writetime",
            Kind::Expiry => "expiry",
            Kind::Ttl => "ttl",
        };
        format!("{function}({})", self.owner.map_or("*", |place| &table.columns[place].name))
    }

    /// Parses one number of the column. A TTL is converted to an expiry.
    fn number(self, text: &str, exported_s: i64) -> Result<i64, String> {
        let instant = || text.parse::<jiff::Timestamp>().ok();
        let seconds =
            || if text == "null" { Some(0) } else { text.parse::<i64>().ok().filter(|seconds| *seconds >= 0) };

        let (number, expected) = match self.kind {
            Kind::WriteTime => {
                let us =
                    || instant().filter(|time| time.subsec_nanosecond() % 1_000 == 0).map(|time| time.as_microsecond());
                (text.parse().ok().or_else(us), "microseconds since 1970, or a time like 2026-01-31T12:30:00.000250Z")
            }
            Kind::Expiry => (
                seconds().or_else(|| instant().map(|time| time.as_second().max(1))),
                "seconds since 1970, or a time like 2026-01-31T12:30:00Z",
            ),
            Kind::Ttl => {
                let expiry = |ttl: i64| if ttl == 0 { 0 } else { exported_s.saturating_add(ttl).max(1) };
                (seconds().map(expiry), "a number of seconds")
            }
        };
        number.ok_or_else(|| format!("{} is not valid; expected {expected}", text::shown(text)))
    }
}

impl Times {
    /// Creates empty values for the rows of a file. Without `exported_at`, TTLs count from the file's last change,
    /// which is never before the export. The cluster's clock is `clock_offset_s` ahead of this machine's.
    pub fn new(table: Arc<Table>, path: &Path, exported_at: Option<Stamp>, clock_offset_s: i64) -> Times {
        let now = SystemTime::now();
        let file = std::fs::metadata(path).ok().filter(|file| file.is_file() && path != "-");
        let modified = file.and_then(|file| file.modified().ok()).map_or(now, |modified| modified.min(now));
        let modified_s = jiff::Timestamp::try_from(modified).map_or(0, |time| time.as_second());
        let exported_s = exported_at.map_or(modified_s + clock_offset_s, Stamp::seconds);
        Times { table, written: Vec::new(), expiring: Vec::new(), exported_s, has_ttl: false, is_noticed: false }
    }

    /// Whether the table has counters, which have neither write times nor TTLs.
    pub fn is_of_counters(&self) -> bool {
        self.table.columns.iter().any(|column| column.ty == Type::Counter)
    }

    /// Forgets the values of the previous row.
    pub fn clear(&mut self) {
        self.written.clear();
        self.expiring.clear();
    }

    /// The notice that says from when TTLs count. It is returned once, after the first row that has a TTL.
    pub fn take_notice(&mut self) -> Option<String> {
        (self.has_ttl && !std::mem::replace(&mut self.is_noticed, true)).then(|| {
            let time = Stamp(self.exported_s.saturating_mul(1_000_000));
            format!(
                "note: the TTLs in the file count from {time}; if it was exported at another time, pass --exported-at. \
                 After editing the file, or for its rejected lines, pass --exported-at {time}"
            )
        })
    }

    /// Records the value of an extra column: `None` for null, a number or time, or a list of them in brackets.
    pub fn set(&mut self, column: TimeColumn, text: Option<&str>) -> Result<(), Fault> {
        let exported_s = self.exported_s;
        let text = text.unwrap_or_default().trim();
        let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let numbers = match items.map(str::trim) {
            _ if text.is_empty() => Ok(Vec::new()),
            Some("") => Ok(Vec::new()),
            Some(items) => {
                items.split(',').map(|item| column.number(item.trim().trim_matches('"'), exported_s)).collect()
            }
            None => column.number(text, exported_s).map(|number| vec![number]),
        };

        self.has_ttl |= column.kind == Kind::Ttl && !text.is_empty();
        let fault = |reason: &str| Fault::of(&column.name(&self.table), reason);
        let all = if column.kind == Kind::WriteTime { &mut self.written } else { &mut self.expiring };
        if all.iter().any(|(owner, _)| *owner == column.owner) {
            return Err(fault("another column of the file already gives this time"));
        }
        all.push((column.owner, numbers.map_err(|reason| fault(&reason))?));
        Ok(())
    }

    /// What the file has no column for, if its table has such times.
    pub fn lacking(&self) -> Option<&'static str> {
        match (self.written.is_empty(), self.expiring.is_empty()) {
            _ if self.is_of_counters() => None,
            (true, true) => Some("write times and no TTLs"),
            (true, false) => Some("write times"),
            (false, true) => Some("TTLs"),
            (false, false) => None,
        }
    }

    /// Whether the row has no extra column.
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.expiring.is_empty()
    }
}
