//! Moves vnodes between nodes.

mod observe;
