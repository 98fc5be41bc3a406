//! Internals that other crates of the workspace need. They may change in any release.

/// The CQL lexer.
pub mod lexer {
    pub use crate::cql::constants::Constant;
    pub use crate::cql::lexer::{Dialect, Kind, Token, tokens, words};
}
