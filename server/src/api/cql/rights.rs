//! The rights that statements need. They are the same as for the gRPC port.

use trefoil::metadata::{Object, Right};
use trefoil_cql::statement::{Plan, Statement};
use trefoil_cql::{Error, ErrorKind};

use crate::auth::{Call, Denial};

/// Checks that the caller may run a statement. `Admin` checks those about the schema and roles when it runs them.
pub(super) fn authorize(call: &Call, statement: &Statement) -> Result<(), Error> {
    check(call, statement, |right, table| call.require(right, table))
}

/// Checks that the caller may see the definitions of a statement's tables, which PREPARE shows.
pub(super) fn authorize_prepare(call: &Call, statement: &Statement) -> Result<(), Error> {
    check(call, statement, |_, table| call.require_sight(table))
}

fn check(
    call: &Call,
    statement: &Statement,
    require: impl Fn(Right, Object<'_>) -> Result<(), Denial>,
) -> Result<(), Error> {
    let modifications = match &statement.plan {
        _ if call.is_unrestricted() => return Ok(()),
        Plan::Select(select) if select.system_table().is_none() => {
            return require(Right::Read, Object::Table(select.keyspace(), &select.table().name)).map_err(refused);
        }
        Plan::Modify(modification) => std::slice::from_ref(&**modification),
        Plan::Batch(batch) => batch.statements(),
        Plan::Select(_) | Plan::Use(_) | Plan::Admin(_) => return call.require_identity().map_err(refused),
    };
    for modification in modifications {
        let table = Object::Table(modification.keyspace(), &modification.table().name);
        require(Right::Write, table).map_err(refused)?;
        if modification.reads_first() {
            require(Right::Read, table).map_err(refused)?;
        }
    }
    Ok(())
}

/// The error of a refused statement.
fn refused(denial: Denial) -> Error {
    let kind = match denial {
        Denial::Unauthenticated(_) | Denial::Forbidden(_) => ErrorKind::Unauthorized,
        Denial::Throttled => ErrorKind::Overloaded,
        Denial::Starting => ErrorKind::Bootstrapping,
    };
    Error::new(kind, denial.to_string())
}

/// The error of a refused login.
pub(super) fn refused_login(denial: Denial) -> Error {
    match denial {
        Denial::Unauthenticated(message) => Error::new(ErrorKind::BadCredentials, message),
        denial => refused(denial),
    }
}
