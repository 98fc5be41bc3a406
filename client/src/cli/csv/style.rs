//! The options that all commands share for CSV, and how fields are written under them.

use clap::Args;
use trefoil::model::{Type, Value};

use super::print;
use crate::cli::error::{Error, Result};
use crate::cli::text;

/// How a CSV file is written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Style {
    /// The text that represents null in CSV [default: an empty field]
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub null: String,
}

impl Style {
    /// Refuses options that contradict each other.
    pub fn check(&self, _is_csv: bool) -> Result<()> {
        if self.null.contains(['"', ',', '\n', '\r']) {
            return Err(Error::Usage("--null must not contain quotes, commas or line breaks"));
        }
        Ok(())
    }

    /// Writes the separator that precedes field `at` of a record.
    pub fn separate(&self, at: usize, line: &mut String) {
        if at > 0 {
            line.push(',');
        }
    }

    /// Writes a field of the header.
    pub fn print_name(&self, name: &str, line: &mut String) {
        print(name, &self.null, line);
    }

    /// Writes a null.
    pub fn print_null(&self, line: &mut String) {
        line.push_str(&self.null);
    }

    /// Writes a value of zero bytes.
    pub fn print_empty(&self, line: &mut String) {
        print("", &self.null, line);
    }

    /// Writes a value; `scratch` is a buffer to reuse.
    pub fn print_value(&self, value: &Value, ty: &Type, scratch: &mut String, line: &mut String) {
        scratch.clear();
        text::print(value, ty, scratch);
        print(scratch, &self.null, line);
    }
}
