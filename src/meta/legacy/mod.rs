//! Readers of what only releases below cluster level 6 have stored.

pub(crate) mod event_text;
