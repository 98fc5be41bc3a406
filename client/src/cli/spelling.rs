//! Values as other tools and people write them, for imports.
//!
//! The form of `text` is tried first, so it always keeps its meaning and costs no more. Another spelling is accepted
//! only if it has one reading; otherwise the error names the option that decides.

mod calendar;
mod number;

use clap::Args;
use trefoil::model::{Type, Value};

use super::csv::{Dialect, cqlsh, dsbulk, literal};
use super::{json, text};
use calendar::{Calendar, DateOrder};
use number::{DecimalMark, Numbers};

/// Words that often mean null, for advice.
const NULL_WORDS: [&str; 7] = ["null", "NA", "N/A", "#N/A", "None", "\\N", "-"];

/// The options that decide between readings of a value.
#[derive(Debug, Clone, Default, Args)]
pub struct Conventions {
    /// The time zone of timestamps that name none: Europe/Berlin, or +02:00 [default: UTC]
    #[arg(long, value_name = "ZONE", value_parser = calendar::time_zone, allow_hyphen_values = true)]
    pub time_zone: Option<jiff::tz::TimeZone>,
    /// How to read a date like 01/02/2024
    #[arg(long, value_name = "ORDER")]
    pub date_order: Option<DateOrder>,
    /// How to read a number like 1,234
    #[arg(long, value_name = "MARK")]
    pub decimal_mark: Option<DecimalMark>,
}

/// Reads the values of one file.
pub struct Spelling {
    dialect: Dialect,
    null: String,
    calendar: Calendar,
    numbers: Numbers,
}

impl Spelling {
    /// For a file whose fields are separated by `delimiter`.
    pub fn new(conventions: &Conventions, dialect: Dialect, null: &str, delimiter: u8) -> Spelling {
        Spelling {
            dialect,
            null: null.to_owned(),
            calendar: Calendar::new(conventions.time_zone.clone(), conventions.date_order),
            numbers: Numbers::new(conventions.decimal_mark, delimiter != b','),
        }
    }

    /// A notice about an assumption, once.
    pub fn notice(&self) -> Option<String> {
        self.calendar.notice()
    }

    /// The value of a CSV field. A type that has no value for a blank field, or for the quoted null text, reads it as
    /// null: some writers quote every field.
    pub fn field(&self, text: &str, ty: &Type) -> Result<Option<Value>, String> {
        if *ty == Type::Date {
            self.calendar.check_day_count(text);
        }
        let reason = match self.numbers.parse(text, ty).unwrap_or_else(|| self.value(text, ty)) {
            Ok(value) => return Ok(Some(value)),
            Err(reason) => reason,
        };
        match text.trim() {
            word if word.is_empty() || word == self.null => Ok(None),
            // DSBulk writes this for a null vector.
            "NULL" if self.dialect == Dialect::Dsbulk => Ok(None),
            word if NULL_WORDS.iter().any(|null| null.eq_ignore_ascii_case(word)) => {
                Err(format!("{reason}; if it means null, pass --null '{word}'"))
            }
            _ => Err(reason),
        }
    }

    /// A value, or a part of one. Numbers in parts and in JSON have only their standard form.
    pub fn value(&self, text: &str, ty: &Type) -> Result<Value, String> {
        match (ty, self.dialect) {
            (Type::Blob, Dialect::Dsbulk) => dsbulk::blob(text),
            _ if ty.is_scalar() => text::parse(text, ty).or_else(|reason| self.other_form(text.trim(), ty, reason)),
            _ => self.composite(text, ty),
        }
    }

    /// A scalar that is not in its standard form, for which it was refused with `reason`.
    fn other_form(&self, text: &str, ty: &Type, reason: String) -> Result<Value, String> {
        let is_cassandra = matches!(self.dialect, Dialect::Cqlsh | Dialect::Dsbulk);
        let count = text.parse().ok().filter(|_| is_cassandra).map(Value::Integer);
        let value = match ty {
            Type::Boolean => boolean(text).map(Value::Boolean),
            Type::Timestamp if count.is_some() => count,
            Type::Timestamp if is_cassandra => self.calendar.timestamp(&cqlsh::with_full_year(text))?,
            Type::Timestamp => self.calendar.timestamp(text)?,
            Type::Date if count.is_some() && self.dialect == Dialect::Cqlsh => count,
            Type::Date => self.calendar.date(text)?,
            Type::Time => calendar::time_of_day(text),
            // cqlsh writes no unit of a zero duration.
            Type::Duration if text.is_empty() && self.dialect == Dialect::Cqlsh => text::parse("0s", ty).ok(),
            _ => None,
        };
        value.or_else(|| text::parse(text, ty).ok()).ok_or_else(|| match ty {
            Type::Blob if dsbulk::blob(text).is_ok() => format!("{reason}; for Base64, pass --dialect dsbulk"),
            _ => reason,
        })
    }

    /// JSON or a CQL literal. A text that is both has the same value either way.
    fn composite(&self, text: &str, ty: &Type) -> Result<Value, String> {
        json::check_size(text)?;
        let scalars = |text: &str, ty: &Type| self.value(text, ty);
        let as_literal = || {
            literal::parse(text, ty, &self.null, &scalars)
                .map_err(|reason| format!("{} is not a valid {ty}: {reason}", text::shown(text)))
        };
        if self.dialect == Dialect::Cqlsh {
            return as_literal();
        }
        text::composite(text, ty, &scalars).or_else(|json_reason| {
            as_literal().map_err(|reason| if text.contains('\'') && !text.contains('"') { reason } else { json_reason })
        })
    }
}

fn boolean(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 6]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_true = is_one_of(["true", "t", "yes", "y", "on", "1"]);
    (is_true || is_one_of(["false", "f", "no", "n", "off", "0"])).then_some(is_true)
}

#[cfg(test)]
mod tests;
