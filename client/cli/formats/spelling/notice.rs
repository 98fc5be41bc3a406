//! A message that is shown once per import, however many values give cause for it.

use std::cell::Cell;

/// The state of one message.
#[derive(Default)]
pub struct Notice {
    is_due: Cell<bool>,
    is_shown: Cell<bool>,
}

impl Notice {
    /// Marks the message as due.
    pub fn raise(&self) {
        self.is_due.set(true);
    }

    /// Returns `text` at the first call after the message became due, and `None` at all other calls.
    pub fn take(&self, text: &str) -> Option<String> {
        (self.is_due.get() && !self.is_shown.replace(true)).then(|| text.to_owned())
    }
}
