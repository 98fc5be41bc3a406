//! The rights that statements need. They are those of the service `Data`.

use trefoil_cql::statement::{self, Plan, Statement};
use trefoil_cql::{Error, ErrorKind, syntax, system};
use trefoil_meta::metadata::{ClusterState, Object, Right};

use crate::auth::{Call, Denial};

/// The purpose for which the caller resolves a statement.
#[derive(Debug, Clone, Copy)]
pub(super) enum Intent {
    Run,
    /// Preparing shows the definitions of its tables, so the caller must be allowed to see them.
    Prepare,
}

impl Intent {
    /// Checks the caller's rights on a statement. Statements about the schema and roles are checked later, by the
    /// services in `admin` that run them.
    pub(super) fn authorize(self, call: &Call, statement: &Statement) -> Result<(), Error> {
        let modifications = match &statement.plan {
            _ if call.is_unrestricted() => return Ok(()),
            Plan::Select(select) if select.system_table().is_none() => {
                let name =
                    self.name_to_check(call, select.keyspace(), &select.table().name, &select.stored_table().name);
                return self.require(call, Right::Read, select.keyspace(), name);
            }
            Plan::Use(keyspace) => return require_keyspace(call, keyspace),
            Plan::Select(_) | Plan::Admin(_) => return call.require_identity().map_err(refused),
            Plan::Modify(_) | Plan::Batch(_) => statement.plan.modifications(),
        };

        // Writes are checked first, so that the denial is the same as that of `conceal`.
        let writes = modifications.iter().map(|modification| (Right::Write, modification));
        let reads = modifications.iter().filter(|it| it.reads_first()).map(|modification| (Right::Read, modification));
        writes.chain(reads).try_for_each(|(right, it)| self.require(call, right, it.keyspace(), &it.table().name))
    }

    /// The error for a text that could not be prepared. A caller that lacks a right on one of its tables gets the same
    /// denial as for a valid statement, because `error` would reveal which tables and columns exist.
    pub(super) fn conceal(
        self,
        error: Error,
        call: &Call,
        state: &ClusterState,
        keyspace: Option<&str>,
        text: &str,
    ) -> Error {
        if call.is_unrestricted() {
            return error;
        }

        let tables = statement::named_tables(state, keyspace, text);
        let denial = tables.iter().find_map(|(right, keyspace, name)| {
            let base = state.schema().view_named(keyspace, name).map_or(name, |(table, _)| &table.name);
            self.require(call, *right, keyspace, self.name_to_check(call, keyspace, name, base)).err()
        });
        denial.unwrap_or(error)
    }

    /// The name on which to check a right. A view has the rights of its `base` table, but a denial must neither name
    /// that table nor reveal that the view exists. No grant names a view.
    fn name_to_check<'a>(self, call: &Call, keyspace: &str, name: &'a str, base: &'a str) -> &'a str {
        let table = Object::Table(keyspace, base);
        let is_allowed = name == base
            || match self {
                Intent::Run => call.may(Right::Read, table),
                Intent::Prepare => call.sees(table),
            };
        if is_allowed { base } else { name }
    }

    fn require(self, call: &Call, right: Right, keyspace: &str, table: &str) -> Result<(), Error> {
        let table = Object::Table(keyspace, table);
        let with_phrase = |denial: Denial| match denial {
            Denial::Forbidden(reason) => {
                let role = call.role().map_or("", |role| role);
                let permission = permission_name(right);
                Error::unauthorized(format!("User {role} has no {permission} permission on <{table}>: {reason}"))
            }
            denial => refused(denial),
        };

        match self {
            Intent::Run => call.require(right, table).map_err(with_phrase),
            Intent::Prepare => call.require_sight(table).map_err(refused),
        }
    }
}

/// Cassandra's name for the right that a statement about rows needs.
fn permission_name(right: Right) -> &'static str {
    if right == Right::Read { "SELECT" } else { "MODIFY" }
}

/// Denies a USE or a type hint that names something that the caller may not see, before it is looked up.
pub(super) fn check_references(call: &Call, in_use: Option<&str>, text: &str) -> Result<(), Error> {
    if call.sees(Object::Cluster) {
        return Ok(());
    }
    syntax::check_references(in_use, text, |keyspace, name| match name {
        Some(name) => call.require_sight_of_type(keyspace, name).map_err(refused),
        None => require_keyspace(call, keyspace),
    })
}

fn require_keyspace(call: &Call, keyspace: &str) -> Result<(), Error> {
    // The keyspaces `TRACES` and `DISTRIBUTED` always exist, computed or stored, so their names reveal nothing.
    match system::is_keyspace(keyspace) || keyspace == system::TRACES || keyspace == system::DISTRIBUTED {
        true => call.require_identity().map_err(refused),
        false => call.require_sight(Object::Keyspace(keyspace)).map_err(refused),
    }
}

/// The warning for a read of a system keyspace that Cassandra would deny, and of which the caller sees only a part.
pub(super) fn omission(call: &Call, keyspace: &str) -> Option<String> {
    (keyspace == "system_auth" && !call.may(Right::Admin, Object::Cluster)).then(|| {
        "system_auth shows a role only itself and the roles that are granted to it, and no password hashes".to_owned()
    })
}

/// The error of a refused statement.
fn refused(denial: Denial) -> Error {
    let kind = match denial {
        Denial::Unauthenticated(_) | Denial::WrongLogin | Denial::Forbidden(_) => ErrorKind::Unauthorized,
        Denial::Throttled => ErrorKind::Overloaded,
        Denial::Starting => ErrorKind::Bootstrapping,
    };
    Error::new(kind, denial.to_string())
}

/// The error of a refused login.
pub(crate) fn refused_login(denial: Denial) -> Error {
    match denial {
        // Unlike Cassandra's message, it does not repeat the name, which may be a password in the wrong field.
        Denial::WrongLogin => Error::new(ErrorKind::BadCredentials, "Username and/or password are incorrect"),
        Denial::Unauthenticated(message) => Error::new(ErrorKind::BadCredentials, message),
        denial => refused(denial),
    }
}
