//! Secondary indexes and filters: the tests that a query applies, and the commands that carry them to replicas.
//!
//! Replicas nominate keys, and the ordinary read decides. Merging selects a cell and never invents one, so the replica
//! that holds the winning cell of a matching row nominates that row. A stale nomination only costs a read.

mod addresses;
mod analyzer;
mod codes;
mod column;
mod command;
mod definition;
mod key;
mod predicate;
mod ranking;
mod shortlist;
mod similarity;
mod terms;
mod view_keys;
mod view_range;
mod wire;

pub use analyzer::Analyzer;
pub use command::{Candidate, NominateCommand, Nominations};
pub use predicate::{Like, Limit, Near, Predicate, Test};
pub use ranking::Ranking;
pub use similarity::Similarity;

// Stored indexes.
pub use addresses::{put_addresses, read_addresses};
pub use column::ColumnReader;
pub(crate) use definition::{Definition, Lookup, TermSpan};
pub use key::{HEADER, Key, KeyRef, WHOLE};
pub(crate) use terms::put_escaped;

// Vector search over codes.
pub(crate) use codes::CodeScorer;
pub use shortlist::{Rank, Ranked, Shortlist, ShortlistBuilder};

// Materialized views.
pub use view_keys::{RowKey, TOKEN_BYTES, ViewKeys, base_token};
pub use view_range::{ViewRange, ViewTerms};
