//! The commit of this program. `main` sets it, so that a new commit does not recompile the library.

use std::sync::OnceLock;

/// Unset in other programs that use the library.
pub static COMMIT: OnceLock<&str> = OnceLock::new();
