//! Translates between Cassandra's roles and permissions and Trefoil's roles and rights.
//!
//! ```text
//!   SELECT = read      MODIFY = write      CREATE + ALTER + DROP = schema      SUPERUSER = admin
//! ```
//!
//! **Invariant:** a statement never gives a role more than it would in Cassandra. One that could only be translated by
//! widening it is refused.

mod grants;
mod list;

pub use grants::{permits_to_grant, permits_to_revoke};
pub use list::{list_permissions, list_roles, list_users};
