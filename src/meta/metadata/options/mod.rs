//! The options of a whole cluster: traffic limits (`limits.rs`), live settings (`settings.rs`), and the defaults of
//! backups (`uploads.rs`).

pub(super) mod limits;
pub(super) mod settings;
pub(super) mod uploads;
