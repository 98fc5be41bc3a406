//! The commands for roles, join tokens and certificates.

pub(crate) mod certs;
pub(crate) mod revoke;
pub(crate) mod role;
pub(crate) mod token;
