//! Values as Cassandra reads, prints and computes them. Literals, CAST, JSON and the functions share this.

mod canonical;
mod decimal;
mod duration;
mod element_keys;
mod float;
mod number;
mod series;
pub(crate) mod temporal;
pub(crate) mod text;

pub(crate) use canonical::{assemble, canonical, check_size, is_null_field};
pub(crate) use decimal::{Decimal, Rounding, too_many_digits};
pub(crate) use duration::Duration;
pub(crate) use element_keys::{needs_stored_keys, position_of_key, with_stored_keys};
pub(crate) use number::{NUMERIC_TYPES, Number, is_numeric};

/// The maximum number of digits of a varint or a decimal that is parsed, printed or computed with. The cost is
/// quadratic in the number of digits.
pub const DIGITS_MAX: usize = 10_000;
/// Largest scale, positive or negative, of a decimal that is computed with.
pub const SCALE_MAX: i64 = 10_000;

/// A result whose error gives only the reason. The caller adds the object concerned.
pub(crate) type Checked<T> = Result<T, String>;
