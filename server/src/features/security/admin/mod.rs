//! Access to the cluster: `roles` and their rights, `certificates`, and the tokens with which nodes `join`.

pub(crate) mod certificates;
pub(crate) mod join;
pub(crate) mod roles;
pub(crate) mod standing_token;
