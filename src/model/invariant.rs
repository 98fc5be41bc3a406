//! Assertions that guard a commit. Only a bug in Trefoil may break one: never bytes from a disk, a peer or a user, and
//! never the arguments of a public function.

/// The prefix of the panic message of a broken invariant. `trefoild` exits on such a panic, whichever thread it is on.
pub const BROKEN_INVARIANT: &str = "broken invariant: ";

/// Like `assert!`, but stops the whole node. The message names the object, and has no keys or values of rows.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        assert!($holds, "{}{}", $crate::invariant::BROKEN_INVARIANT, format_args!($($message)+))
    };
}
