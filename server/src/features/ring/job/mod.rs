//! Moves vnodes between nodes.

mod driver;
mod observe;

pub(crate) use driver::Driver;
