//! Has no code. Cargo unifies features across the packages of one command, and this package's manifest names those
//! that only the tests need. Without it, `cargo test` would compile nearly everything again after `cargo build`.
//!
//! Nothing depends on it, so packages and installed programs do not get these features.
