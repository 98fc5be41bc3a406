//! Gives expressions their types, and evaluates them.
//!
//! ```text
//! Expr + Receiver ──Binder──► Term          once, when a statement is prepared
//! Term + Context ──evaluate──► value        at each execution
//! ```
//!
//! A constant or a bind marker has no type of its own: it takes that of its receiver, which is a column, a parameter of
//! a function, or the like. Every value that a term yields is valid for its receiver and in canonical form.

mod binder;
mod evaluate;
mod fit;
mod inference;
mod literal;
mod receiver;

pub use binder::Binder;
pub use evaluate::{Context, OPERANDS_MAX_BYTES, Term};
pub use inference::OVERLOADS_TRIED_MAX;
pub(crate) use literal::preferred_type;
pub use receiver::{Receiver, Variable};

pub use crate::execution::BoundValue;
pub use crate::values::{DIGITS_MAX, SCALE_MAX};
