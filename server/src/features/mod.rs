//! One folder for each feature of a node.
//!
//! A feature has up to three kinds of parts, and each imports only from the kinds after it:
//!
//! | part | job |
//! |---|---|
//! | `grpc` | decodes a call, calls one function, and encodes its result |
//! | `admin` | the operations that all front ends share; [`crate::admin::Admin`] holds their services |
//! | `job`, and the others | background work, which [`crate::node`] starts |

pub(crate) mod backup;
pub(crate) mod batches;
pub(crate) mod changes;
pub(crate) mod clock;
pub(crate) mod diagnosis;
pub(crate) mod drill;
pub(crate) mod events;
pub(crate) mod limits;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod ring;
pub(crate) mod routing;
pub(crate) mod schema;
pub(crate) mod security;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod storage;
pub(crate) mod upgrade;
