//! The layers that every call passes, in this order: `cluster_check`, `guard` with its `rules`, and `buffers`.
//! The last receives requests through `messages`, which measures them with `methods`.

pub(super) mod buffers;
pub(super) mod cluster_check;
pub(crate) mod guard;
pub(super) mod messages;
pub(super) mod methods;
mod rules;
pub(super) mod stock_retries;
