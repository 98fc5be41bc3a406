//! Parses values as other tools and people write them, for imports.
//!
//! The standard form of the `text` module is tried first, so it always keeps its meaning and costs nothing extra.
//! Another spelling is accepted only if it is unambiguous; otherwise the error names the option that decides.

mod calendar;
mod epoch;
mod notice;
mod number;

use clap::Args;
use serde_json::Value as Json;
use trefoil_model::{Type, Value};

use super::csv::{Dialect, cqlsh, dsbulk, literal};
use crate::terminal::fault::Fault;
use crate::values::{json, text};
use calendar::{Calendar, DateOrder};
use epoch::{EPOCH_ADVICE, EpochUnit};
pub use number::DecimalMark;
use number::Numbers;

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
    /// Read a number in a timestamp or date column as a time since 1970, in this unit
    #[arg(long, value_name = "UNIT")]
    pub epoch_unit: Option<EpochUnit>,
    /// Round timestamps down to milliseconds, and numbers to the nearest float or double, instead of refusing them
    #[arg(long)]
    pub round: bool,
}

/// Reads the values of one file.
pub struct Spelling {
    dialect: Dialect,
    null: String,
    calendar: Calendar,
    numbers: Numbers,
    epoch_unit: Option<EpochUnit>,
    round: bool,
}

impl Spelling {
    /// Creates a reader. `may_be_local` says that the file may come from a locale with decimal commas.
    pub fn new(conventions: &Conventions, dialect: Dialect, null: &str, may_be_local: bool) -> Spelling {
        Spelling {
            dialect,
            null: null.to_owned(),
            calendar: Calendar::new(conventions.time_zone.clone(), conventions.date_order, conventions.round),
            numbers: Numbers::new(conventions.decimal_mark, may_be_local),
            epoch_unit: conventions.epoch_unit,
            round: conventions.round,
        }
    }

    /// Creates a reader for a format that has no dialects and no separator.
    pub fn standard(conventions: &Conventions) -> Spelling {
        Spelling::new(conventions, Dialect::Standard, "", false)
    }

    /// The next notice about an assumption that was made. Each is returned only once.
    pub fn notice(&self) -> Option<String> {
        self.calendar.notice()
    }

    /// Calls `read`, which uses this reader. Its fault needs a restart if a value has contradicted the decimal mark or
    /// the date order with which the earlier values were read.
    pub fn watching<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        self.numbers.is_contradicted.set(false);
        self.calendar.is_contradicted.set(false);
        read().map_err(|fault| {
            let needs_restart = self.numbers.is_contradicted.get() || self.calendar.is_contradicted.get();
            Fault { needs_restart, ..fault }
        })
    }

    /// The zone of a timestamp that names none.
    #[cfg(feature = "parquet")]
    pub fn zone(&self) -> jiff::tz::TimeZone {
        self.calendar.zone()
    }

    /// Converts a time from nanoseconds to milliseconds. `name` describes the time in an error.
    #[cfg(feature = "parquet")]
    pub fn milliseconds(&self, ns: i128, name: impl FnOnce() -> String) -> Result<i64, String> {
        epoch::milliseconds(ns, self.round, name)
    }

    /// Reads a number in a timestamp or date column as a time since 1970, in the unit of `--epoch-unit`.
    pub fn since_1970(&self, text: &str, ty: &Type) -> Result<Value, String> {
        match self.epoch_unit {
            _ if !epoch::is_number(text) => Err(format!("{} is not a valid {ty}", text::shown(text))),
            Some(unit) => unit.read(text, ty, self.round),
            None => Err(format!("the number {text:.40} is ambiguous as a {ty}; {EPOCH_ADVICE}")),
        }
    }

    /// With `--round`, the nearest float or double to a number that was refused with `reason`; never infinity.
    pub fn rounded(&self, text: &str, ty: &Type, reason: String) -> Result<Value, String> {
        let nearest = match ty {
            Type::Float => text.parse::<f32>().ok().filter(|near| near.is_finite()).map(Value::Float),
            Type::Double => text.parse::<f64>().ok().filter(|near| near.is_finite()).map(Value::Double),
            _ => None,
        };
        match nearest {
            Some(value) if self.round => Ok(value),
            Some(_) => Err(format!("{reason}; pass --round to allow that")),
            None => Err(reason),
        }
    }

    /// Parses a number in the standard form, and applies `--round` if it would become zero. Text formats refuse to
    /// round no other numbers.
    fn standard_number(&self, text: &str, ty: &Type) -> Result<Value, String> {
        json::parse_text(text, ty)
            .or_else(|reason| if text::rounds_to_zero(text, ty) { self.rounded(text, ty, reason) } else { Err(reason) })
    }

    /// The value of a CSV field. A type that has no value for a blank field, or for the quoted null text, reads it as
    /// null: some writers quote every field.
    pub fn field(&self, text: &str, ty: &Type) -> Result<Option<Value>, String> {
        let reason = match self.whole_value(text, ty) {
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

    /// Parses a whole field or JSON string, in which a number may have the file's decimal mark.
    fn whole_value(&self, text: &str, ty: &Type) -> Result<Value, String> {
        let number = self.numbers.parse(text, ty, |standard| self.standard_number(standard, ty));
        number.unwrap_or_else(|| self.value(text, ty))
    }

    /// Parses a value, or a part of one. Numbers are accepted only in their standard form.
    pub fn value(&self, text: &str, ty: &Type) -> Result<Value, String> {
        match (ty, self.dialect) {
            (Type::Blob, Dialect::Dsbulk) => dsbulk::blob(text),
            (Type::Timestamp | Type::Date, _) if self.epoch_unit.is_some() && epoch::is_number(text.trim()) => {
                self.since_1970(text.trim(), ty)
            }
            (Type::Timestamp | Type::Date, Dialect::Standard | Dialect::Excel) if epoch::is_number(text.trim()) => self
                .since_1970(text.trim(), ty)
                .map_err(|reason| reason + "; in a spreadsheet, format the cell as a date"),
            (Type::Float | Type::Double, _) => self.standard_number(text.trim(), ty),
            _ if ty.is_scalar() => {
                json::parse_text(text, ty).or_else(|reason| self.other_form(text.trim(), ty, reason))
            }
            _ => self.composite(text, ty),
        }
    }

    /// Tries the other spellings of a scalar whose standard form was refused with `reason`.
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
            Type::Duration if text.is_empty() && self.dialect == Dialect::Cqlsh => json::parse_text("0s", ty).ok(),
            _ => None,
        };

        value.or_else(|| json::parse_text(text, ty).ok()).ok_or_else(|| match ty {
            Type::Blob if dsbulk::blob(text).is_ok() => format!("{reason}; for Base64, pass --dialect dsbulk"),
            _ => reason,
        })
    }

    /// Parses a composite value from JSON or a CQL literal. A text that is both has the same value either way.
    fn composite(&self, text: &str, ty: &Type) -> Result<Value, String> {
        json::check_size(text)?;
        let as_literal = || {
            literal::parse(text, ty, &self.null, self)
                .map_err(|reason| format!("{} is not a valid {ty}: {reason}", text::shown(text)))
        };

        if self.dialect == Dialect::Cqlsh {
            return as_literal();
        }
        json::composite(text, ty, self).or_else(|json_reason| {
            as_literal().map_err(|reason| if text.contains('\'') && !text.contains('"') { reason } else { json_reason })
        })
    }
}

impl json::ReadScalar for Spelling {
    fn text(&self, text: &str, ty: &Type) -> Result<Value, String> {
        self.value(text, ty)
    }

    fn json(&self, json: &Json, ty: &Type) -> Option<Result<Value, String>> {
        Some(match (json, ty) {
            (Json::Number(number), Type::Timestamp | Type::Date) => self.since_1970(number.as_str(), ty),
            (Json::Number(number), Type::Float | Type::Double | Type::Boolean) => self.value(number.as_str(), ty),
            // pandas writes 1.0 in a column of integers that has nulls.
            (Json::Number(number), _) if json::is_number(ty) || *ty == Type::VarInt => {
                let (whole, fraction) = number.as_str().split_once('.')?;
                fraction.bytes().all(|digit| digit == b'0').then(|| json::parse_text(whole, ty))?
            }
            (Json::String(text), _) if json::is_number(ty) || *ty == Type::Boolean => self.whole_value(text, ty),
            _ => return None,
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
