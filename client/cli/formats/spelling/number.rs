//! Numbers with a plus sign, a decimal comma, or separators between thousands.

use std::cell::Cell;

use clap::ValueEnum;
use trefoil_model::{Type, Value};

use crate::terminal::fault::START_AGAIN;
use crate::values::{json, text};

/// Characters that only ever separate thousands.
const GROUP_SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The character before a number's fraction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DecimalMark {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

/// Reads the numbers of one file.
#[derive(Default)]
pub struct Numbers {
    mark: Option<DecimalMark>,
    /// Whether the file may come from a locale with decimal commas, which never separates fields with commas.
    may_be_local: bool,
    has_decimal_comma: Cell<bool>,
    /// Whether a number like 1.234 was read as a fraction.
    has_doubtful_point: Cell<bool>,
    /// Whether a number like 1.5 has shown that the point is the decimal mark.
    has_decimal_point: Cell<bool>,
    /// Set when a number is refused because it contradicts the decimal mark of the earlier ones.
    pub(super) is_contradicted: Cell<bool>,
}

impl Numbers {
    /// Creates a reader. Without a `mark`, the decimal mark is inferred from the numbers themselves.
    pub fn new(mark: Option<DecimalMark>, may_be_local: bool) -> Numbers {
        Numbers { mark, may_be_local, ..Numbers::default() }
    }

    /// The number in `text`; `None` if `ty` is not numeric. `read` parses it once it is rewritten in the standard form.
    pub fn parse(
        &self,
        text: &str,
        ty: &Type,
        read: impl FnOnce(&str) -> Result<Value, String>,
    ) -> Option<Result<Value, String>> {
        let is_integer = match ty {
            Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt | Type::Counter | Type::VarInt => true,
            Type::Float | Type::Double | Type::Decimal => false,
            _ => return None,
        };

        let needs_care = !is_integer
            && match self.mark {
                None => (self.may_be_local || self.has_decimal_comma.get()) && is_doubtful(text, '.'),
                Some(mark) => mark == DecimalMark::Comma,
            };
        if !needs_care && let Ok(value) = json::parse_text(text, ty) {
            if !is_integer && text.contains('.') {
                let finding = if is_doubtful(text, '.') { &self.has_doubtful_point } else { &self.has_decimal_point };
                finding.set(true);
            }
            return Some(Ok(value));
        }

        Some(self.standard_form(text.trim(), is_integer).and_then(|standard| match standard {
            Some(standard) => read(&standard),
            None if self.mark.is_some() && text.contains([',', '.']) => {
                let reason = format!("{} is not a valid {ty} with this --decimal-mark", text::shown(text));
                if !self.fits_other_mark(text.trim(), is_integer) {
                    return Err(reason);
                }
                self.is_contradicted.set(true);
                Err(format!("{reason}; pass the other, {START_AGAIN}"))
            }
            None => json::parse_text(text, ty),
        }))
    }

    /// Whether a number is valid with the decimal mark that was not given.
    fn fits_other_mark(&self, text: &str, is_integer: bool) -> bool {
        let other = if self.mark == Some(DecimalMark::Comma) { DecimalMark::Point } else { DecimalMark::Comma };
        matches!(Numbers::new(Some(other), false).standard_form(text, is_integer), Ok(Some(_)))
    }

    /// Rewrites a number in the standard form that the `text` module reads; `None` if it is not a number.
    fn standard_form(&self, text: &str, is_integer: bool) -> Result<Option<String>, String> {
        let (sign, unsigned) = match text.strip_prefix(['-', '−']) {
            Some(unsigned) => ("-", unsigned),
            None => ("", text.strip_prefix('+').unwrap_or(text)),
        };

        if ["inf", "infinity"].iter().any(|word| word.eq_ignore_ascii_case(unsigned)) && !is_integer {
            return Ok(Some(format!("{sign}Infinity")));
        }
        if unsigned.eq_ignore_ascii_case("nan") && !is_integer {
            return Ok(Some("NaN".to_owned()));
        }

        let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
        let ambiguous = |why: &str| {
            format!("{} is ambiguous{why}; pass --decimal-mark point or --decimal-mark comma", text::shown(text))
        };

        let Some(mark) = self.mark.or_else(|| self.mark_of(digits, is_integer)) else { return Err(ambiguous("")) };
        let (decimal, group) = if mark == DecimalMark::Comma { (',', '.') } else { ('.', ',') };
        let (whole, fraction) = digits.split_once(decimal).unwrap_or((digits, ""));
        let Some(whole) = ungrouped(whole, group).filter(|whole| whole.len() + fraction.len() > 0) else {
            return Ok(None);
        };

        if !is_digits(fraction) || (is_integer && (fraction.contains(|digit| digit != '0') || !exponent.is_empty())) {
            return Ok(None);
        }

        if self.mark.is_none() {
            self.has_decimal_comma.set(self.has_decimal_comma.get() || mark == DecimalMark::Comma);
            self.has_doubtful_point.set(self.has_doubtful_point.get() || is_doubtful(digits, '.'));
            if self.has_decimal_comma.get() && self.has_doubtful_point.get() {
                self.is_contradicted.set(true);
                let reason = ambiguous(": the file has both decimal commas and numbers like 1.234");
                return Err(format!("{reason}, {START_AGAIN}"));
            }
        }

        let whole = if whole.is_empty() { "0" } else { &whole };
        Ok(Some(match is_integer || fraction.is_empty() {
            true => format!("{sign}{whole}{exponent}"),
            false => format!("{sign}{whole}.{fraction}{exponent}"),
        }))
    }

    /// Infers the decimal mark from a number and from the numbers before it; `None` if both marks fit.
    fn mark_of(&self, digits: &str, is_integer: bool) -> Option<DecimalMark> {
        let may_have_groups = is_integer || (self.may_be_local && !self.has_decimal_point.get());
        let is_comma = match (digits.matches(',').count(), digits.matches('.').count()) {
            (0, 1) if may_have_groups && is_doubtful(digits, '.') => return None,
            (0, points) => points > 1,
            (1, 0) if is_doubtful(digits, ',') && !self.has_decimal_comma.get() => return None,
            (commas, 0) => commas == 1,
            _ => digits.rfind(',') > digits.rfind('.'),
        };
        Some(if is_comma { DecimalMark::Comma } else { DecimalMark::Point })
    }
}

/// Whether `separator` could either start a fraction or separate thousands, as in 1,234.
fn is_doubtful(number: &str, separator: char) -> bool {
    number.trim_start_matches('-').split_once(separator).is_some_and(|(whole, rest)| {
        rest.len() == 3 && (1..=3).contains(&whole.len()) && !whole.starts_with('0') && is_digits(rest)
    })
}

/// The digits of an integer whose thousands may be separated.
fn ungrouped(whole: &str, separator: char) -> Option<String> {
    if is_digits(whole) {
        return Some(whole.to_owned());
    }

    let groups = || whole.split(|found| found == separator || GROUP_SEPARATORS.contains(&found));
    let fits = |(at, group): (usize, &str)| match at {
        0 => (1..=3).contains(&group.len()) && !group.starts_with('0'),
        _ => group.len() == 3,
    };
    (groups().all(is_digits) && groups().enumerate().all(fits)).then(|| groups().collect())
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}
