//! Formats the rows of a result: as a table, one column per line, JSON or the text of DESCRIBE.

use trefoil_driver::{Heading, Row};
use trefoil_model::{Type, Value};

use crate::formats::csv::literal;
use crate::formats::rows::Stored;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align};
use crate::values::json;

/// The widest cell of a table, in bytes. Rows with a wider one are expanded, because every row is padded to it.
const CELL_BYTES_MAX: usize = 1_000;

/// One page of a result.
pub struct Page<'a> {
    /// Names, which may repeat, and types.
    pub columns: Vec<(&'a str, &'a Type)>,
    /// A value for each column.
    pub rows: Vec<Vec<Stored>>,
}

impl<'a> Page<'a> {
    /// Decodes the rows.
    pub fn new(heading: &'a Heading, rows: &[Row]) -> Result<Page<'a>> {
        let decoded = |row: &Row| -> Result<Vec<Stored>> {
            let stored = |(value, (name, _)): (Option<Value>, (&str, &Type))| match value {
                Some(value) => Stored::Value(value),
                None if row.bytes(name).is_ok_and(|bytes| bytes.is_some_and(|it| it.is_empty())) => Stored::Empty,
                None => Stored::Null,
            };
            Ok(row.values()?.into_iter().zip(heading.columns()).map(stored).collect())
        };
        Ok(Page { columns: heading.columns().collect(), rows: rows.iter().map(decoded).collect::<Result<_>>()? })
    }

    /// One object per line, as `trefoil get` prints rows.
    pub fn json(&self) -> String {
        let mut lines = Vec::new();
        for row in &self.rows {
            let mut line = String::from('{');
            for (at, ((name, ty), value)) in self.columns.iter().zip(row).enumerate() {
                line.push_str(if at > 0 { "," } else { "" });
                json::print_string(name, &mut line);
                line.push(':');
                value.print_json(ty, &mut line);
            }
            lines.push(line + "}");
        }
        lines.join("\n")
    }

    /// The statements in the result of a DESCRIBE, unless it is a listing.
    pub fn statements(&self) -> Option<String> {
        let at = self.columns.iter().position(|(name, _)| *name == "create_statement")?;
        let texts = self.rows.iter().filter_map(|row| match row.get(at) {
            Some(Stored::Value(Value::Text(text))) => Some(text.as_str()),
            _ => None,
        });
        Some(texts.collect::<Vec<_>>().join("\n\n"))
    }

    /// A table, or each column on a line of its own. `rows_before` were on earlier pages.
    pub fn text(&self, is_expanded: bool, rows_before: u64) -> String {
        let names: Vec<_> = self.columns.iter().map(|(name, _)| output::escaped(name)).collect();
        let cells = |row: &Vec<Stored>| self.columns.iter().zip(row).map(|((_, ty), value)| cell(value, ty)).collect();
        let rows: Vec<Vec<String>> = self.rows.iter().map(cells).collect();
        let is_wide = rows.iter().flatten().any(|cell| cell.len() > CELL_BYTES_MAX);

        if rows.is_empty() || !(is_expanded || is_wide) {
            let header = names.iter().zip(&self.columns).map(|(name, (_, ty))| (name.as_ref(), alignment(ty)));
            return output::table(&header.collect::<Vec<_>>(), rows);
        }

        let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0).min(CELL_BYTES_MAX);
        let mut lines = Vec::new();
        for (number, row) in (rows_before + 1..).zip(&rows) {
            lines.push(format!("@ row {number}"));
            lines.extend(names.iter().zip(row).map(|(name, cell)| format!("{name:width$}  {cell}")));
        }
        lines.join("\n")
    }
}

/// Formats a value. It is escaped even in a pipe, where a line break in a value would look like another row.
fn cell(value: &Stored, ty: &Type) -> String {
    let mut out = String::new();
    match value {
        Stored::Null => out.push_str("null"),
        Stored::Empty => {}
        Stored::Value(value) if ty.is_scalar() => json::print_text(value, ty, &mut out),
        Stored::Value(value) => literal::print(value, ty, json::print_text, &mut out),
    }
    output::escaped(&out).into_owned()
}

fn alignment(ty: &Type) -> Align {
    if json::is_number(ty) || matches!(ty, Type::VarInt | Type::Decimal) { Align::Right } else { Align::Left }
}
