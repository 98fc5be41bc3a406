//! Decimal numbers, with the scales and the rounding of Java's `BigDecimal` as Cassandra uses it.

use std::fmt;

use num_bigint::{BigInt, Sign};

use super::{Checked, DIGITS_MAX, SCALE_MAX};

/// A quotient has at least this scale and this many significant digits.
const QUOTIENT_DIGITS_MIN: i64 = 32;

/// `unscaled * 10^-scale`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Decimal {
    pub(crate) unscaled: BigInt,
    pub(crate) scale: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounding {
    /// Toward zero.
    Down,
    HalfUp,
    HalfEven,
}

impl Decimal {
    pub(crate) fn integer(value: impl Into<BigInt>) -> Decimal {
        Decimal { unscaled: value.into(), scale: 0 }
    }

    /// Reads `-1.50e3` and the like.
    pub(crate) fn parse(text: &str) -> Checked<Decimal> {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if fraction.starts_with(['+', '-']) {
            return Err("expected a number".to_owned());
        }

        let scale = exponent.parse::<i32>().ok().map(|exponent| fraction.len() as i64 - i64::from(exponent));
        let scale =
            scale.filter(|scale| i32::try_from(*scale).is_ok()).ok_or("the exponent is not a 32-bit integer")?;
        Ok(Decimal { unscaled: parse_integer(&format!("{whole}{fraction}"))?, scale })
    }

    /// Refuses a scale with which arithmetic would need huge powers of ten. The methods below assume this check.
    pub(crate) fn bounded(self) -> Checked<Decimal> {
        if self.scale.abs() > SCALE_MAX {
            return Err(format!(
                "the scale of a decimal in a computation must lie within -{SCALE_MAX} and {SCALE_MAX}"
            ));
        }
        Ok(self)
    }

    /// The number of significant digits.
    pub(crate) fn precision(&self) -> i64 {
        self.unscaled.magnitude().to_string().len() as i64
    }

    pub(crate) fn negate(&self) -> Decimal {
        Decimal { unscaled: -&self.unscaled, scale: self.scale }
    }

    pub(crate) fn add(&self, other: &Decimal) -> Decimal {
        let (left, right, scale) = self.aligned(other);
        Decimal { unscaled: left + right, scale }
    }

    pub(crate) fn multiply(&self, other: &Decimal) -> Decimal {
        Decimal { unscaled: &self.unscaled * &other.unscaled, scale: self.scale + other.scale }
    }

    /// The operator `/`. The divisor is not zero.
    pub(crate) fn divide(&self, divisor: &Decimal) -> Decimal {
        let first_digit = (self.precision() - self.scale) - (divisor.precision() - divisor.scale);
        let scale = (QUOTIENT_DIGITS_MIN - first_digit).max(self.scale).max(divisor.scale);
        let quotient = self.quotient(divisor, scale.max(QUOTIENT_DIGITS_MIN), Rounding::HalfUp);
        if quotient.unscaled.sign() == Sign::NoSign { Decimal::default() } else { quotient.trimmed(i64::MIN) }
    }

    /// The operator `%`. The divisor is not zero.
    pub(crate) fn remainder(&self, divisor: &Decimal) -> Decimal {
        let preferred_scale = self.scale - divisor.scale;
        let whole = self.quotient(divisor, 0, Rounding::Down).trimmed(preferred_scale);
        self.add(&whole.multiply(divisor).negate())
    }

    /// The quotient with this scale. The divisor is not zero.
    pub(crate) fn quotient(&self, divisor: &Decimal, scale: i64, rounding: Rounding) -> Decimal {
        let shift = scale - self.scale + divisor.scale;
        let dividend = &self.unscaled * power_of_ten(shift);
        let divisor = &divisor.unscaled * power_of_ten(-shift);
        let mut unscaled = &dividend / &divisor;
        let remainder = &dividend % &divisor;

        let half = (remainder.magnitude() * 2u8).cmp(divisor.magnitude());
        let rounds_up = match rounding {
            Rounding::Down => false,
            Rounding::HalfUp => half.is_ge(),
            Rounding::HalfEven => half.is_gt() || (half.is_eq() && unscaled.magnitude().bit(0)),
        };
        if rounds_up {
            unscaled += if dividend.sign() == divisor.sign() { 1 } else { -1 };
        }

        Decimal { unscaled, scale }
    }

    pub(crate) fn with_scale(&self, scale: i64, rounding: Rounding) -> Decimal {
        self.quotient(&Decimal::integer(1), scale, rounding)
    }

    /// Rounds to at most this many significant digits.
    pub(crate) fn rounded(self, digits: i64, rounding: Rounding) -> Decimal {
        match self.precision() - digits {
            // Rounding 999 up adds a digit.
            excess if excess > 0 => self.with_scale(self.scale - excess, rounding).rounded(digits, rounding),
            _ => self,
        }
    }

    /// Removes trailing zeros for as long as the scale is above `scale_min`.
    pub(crate) fn trimmed(self, scale_min: i64) -> Decimal {
        let zeros = match self.unscaled.sign() {
            Sign::NoSign => i64::MAX,
            _ => self.unscaled.to_string().bytes().rev().take_while(|digit| *digit == b'0').count() as i64,
        };
        let removed = zeros.min(self.scale.saturating_sub(scale_min)).max(0);
        Decimal { unscaled: self.unscaled / power_of_ten(removed), scale: self.scale - removed }
    }

    fn aligned(&self, other: &Decimal) -> (BigInt, BigInt, i64) {
        let scale = self.scale.max(other.scale);
        (&self.unscaled * power_of_ten(scale - self.scale), &other.unscaled * power_of_ten(scale - other.scale), scale)
    }
}

/// Uses scientific notation if the scale is negative or the number is below 10^-6.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.unscaled.magnitude().to_string();
        let sign = if self.unscaled.sign() == Sign::Minus { "-" } else { "" };
        let exponent = digits.len() as i64 - 1 - self.scale;
        if self.scale == 0 {
            write!(f, "{sign}{digits}")
        } else if self.scale > 0 && exponent >= -6 {
            let padded = "0".repeat((-exponent).max(0) as usize) + &digits;
            let (whole, fraction) = padded.split_at(padded.len() - self.scale as usize);
            write!(f, "{sign}{whole}.{fraction}")
        } else {
            let (first, rest) = digits.split_at(1);
            write!(f, "{sign}{first}{}{rest}E{exponent:+}", if rest.is_empty() { "" } else { "." })
        }
    }
}

/// Reads an integer of any size up to the limit.
pub(super) fn parse_integer(text: &str) -> Checked<BigInt> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.len() > DIGITS_MAX {
        return Err(too_many_digits());
    }
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok()).flatten().ok_or_else(|| "expected a number".to_owned())
}

pub(crate) fn too_many_digits() -> String {
    format!("a number can have at most {DIGITS_MAX} digits")
}

/// Ten to the power of `exponent`, or 1 if the exponent is negative.
pub(super) fn power_of_ten(exponent: i64) -> BigInt {
    BigInt::from(10).pow(u32::try_from(exponent).unwrap_or(0))
}
