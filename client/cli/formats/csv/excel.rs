//! Values for spreadsheets. A cell that would run as a formula gets a leading apostrophe, which an import removes.

use trefoil_model::{Type, Value};

use crate::values::json;

/// The characters that start a formula, with their full-width forms.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Whether a cell needs the apostrophe. Existing leading apostrophes are skipped for the test, so that removing one
/// always restores the original.
pub fn needs_guard(cell: &str) -> bool {
    let cell = cell.trim_start_matches('\'');
    let visible = cell.trim_start_matches(|first: char| first.is_whitespace() || first.is_control());
    cell.starts_with(['\t', '\r', '\n']) || visible.starts_with(FORMULA_STARTS)
}

/// A cell without the apostrophe that [`print`] added.
pub fn unguarded(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|rest| needs_guard(rest)).unwrap_or(cell)
}

/// Whether a cell has the form in which a spreadsheet rounds a number of twelve or more digits, like `4.91711E+11`.
pub fn is_rounded_number(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    let (whole, fraction) = mantissa.split_once(['.', ',']).unwrap_or((mantissa, ""));
    let are_digits = [whole, fraction, exponent].iter().all(|part| part.bytes().all(|byte| byte.is_ascii_digit()));
    are_digits && whole.len() == 1 && exponent.len() == 2 && exponent >= "11"
}

/// Writes a value into an empty buffer.
pub fn print(value: &Value, ty: &Type, cell: &mut String) {
    if let Value::Boolean(value) = value {
        return cell.push_str(if *value { "TRUE" } else { "FALSE" });
    }

    json::print_text(value, ty, cell);
    let is_number = match value {
        Value::Integer(_) => json::is_number(ty),
        Value::VarInt(_) | Value::Decimal { .. } => true,
        Value::Float(value) => value.is_finite(),
        Value::Double(value) => value.is_finite(),
        _ => false,
    };
    if !is_number && needs_guard(cell) {
        cell.insert(0, '\'');
    }
}
