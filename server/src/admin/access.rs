//! The rights that depend on the arguments of an administrative call, and the parts of an answer that a role may see.

use std::collections::BTreeSet;

use tonic::{Code, Status};
use trefoil_meta::metadata::{BucketPath, ClusterState, Object, Permission, Right};
use trefoil_model::{DdlStatement, TableId, Type};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::What;

use crate::auth::{Call, Denial};

/// When a throttled caller should try again.
const RETRY_AFTER_MS: u32 = 1_000;

impl From<Denial> for v1::Error {
    fn from(denial: Denial) -> v1::Error {
        let text = denial.to_string();
        let outcome = v1::Outcome::NotApplied;
        match denial {
            Denial::Unauthenticated(_) | Denial::WrongLogin => v1::Error::new(Code::Unauthenticated, text, outcome),
            Denial::Forbidden(_) => v1::Error::new(Code::PermissionDenied, text, outcome),
            Denial::Starting => v1::Error::new(Code::Unavailable, text, outcome),
            Denial::Throttled => {
                let detail = v1::OverloadedDetail { retry_after_ms: RETRY_AFTER_MS, stage: "logins".to_owned() };
                v1::Error::with(Code::ResourceExhausted, text, outcome, v1::error_detail::Kind::Overloaded(detail))
            }
        }
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Status {
        v1::Error::from(denial).into_status()
    }
}

/// The object that a keyspace name and a table name identify. The table name, or both, may be empty.
pub(crate) fn object<'a>(keyspace: &'a str, table: &'a str) -> Object<'a> {
    match (keyspace, table) {
        ("", "") => Object::Cluster,
        (_, "") => Object::Keyspace(keyspace),
        _ => Object::Table(keyspace, table),
    }
}

/// Denies a statement unless the caller has the right for it on its `object`.
pub(crate) fn check_ddl(call: &Call, statement: &DdlStatement, object: Object<'_>) -> Result<(), Denial> {
    let part = match statement {
        DdlStatement::CreateKeyspace(_) | DdlStatement::CreateTable(_) | DdlStatement::CreateType(_) => {
            Permission::Create
        }
        DdlStatement::AlterTable(_) | DdlStatement::AlterType(_) => Permission::Alter,
        DdlStatement::DropKeyspace(_) | DdlStatement::DropTable(_) | DdlStatement::DropType(_) => Permission::Drop,
        DdlStatement::TruncateTable(_) => return call.require_truncate(object),
    };
    call.require_part(part, object)
}

/// The object of a request that names a table, a keyspace or neither.
pub(crate) fn table_or_keyspace<'a>(table: Option<&'a v1::TableRef>, keyspace: &'a str) -> Object<'a> {
    table.map_or(object(keyspace, ""), |table| object(&table.keyspace, &table.name))
}

/// Removes the definitions that the caller may not see. A right on a table shows its keyspace and the types it uses.
pub(crate) fn hide_schema(call: &Call, state: &ClusterState, schema: &mut v1::DescribeResponse) {
    if call.is_unrestricted() {
        return;
    }
    schema.keyspaces.retain(|keyspace| call.sees(Object::Keyspace(&keyspace.name)));
    schema.tables.retain(|table| call.sees(Object::Table(&table.keyspace, &table.name)));
    schema.keyspace_options.retain(|keyspace, _| call.sees(Object::Keyspace(keyspace)));

    let mut used = BTreeSet::new();
    for table in schema.tables.iter().filter_map(|table| state.schema().table_named(&table.keyspace, &table.name)) {
        for column in &table.columns {
            add_user_types(&column.ty, &mut used);
        }
    }
    schema.types.retain(|ty| used.contains(&(ty.keyspace.clone(), ty.name.clone())) || call.sees_all_of(&ty.keyspace));
}

fn add_user_types(ty: &Type, names: &mut BTreeSet<(String, String)>) {
    if let Type::User { definition, .. } = ty
        && !names.insert((definition.keyspace.clone(), definition.name.clone()))
    {
        return;
    }

    for part in ty.parts() {
        add_user_types(part, names);
    }
}

/// Removes the keyspaces that the caller may not see.
pub(crate) fn hide_keyspaces(call: &Call, mut topology: v1::Topology) -> v1::Topology {
    if !call.may(Right::Monitor, Object::Cluster) {
        topology.keyspaces.retain(|keyspace| call.sees(Object::Keyspace(&keyspace.name)));
    }
    topology
}

/// Removes the purpose of the running plan from a refusal, unless the caller may see plans. It can name a keyspace.
pub(crate) fn hide_plan(call: &Call, state: &ClusterState, message: &mut String) {
    if let Some(plan) = state.topology().plan().filter(|_| !call.may(Right::Monitor, Object::Cluster)) {
        *message = message.replace(&plan.purpose_in_refusal(), "");
    }
}

/// Denies cancelling a restore unless the caller may drop all of its `tables`.
pub(crate) fn check_cancel(call: &Call, state: &ClusterState, tables: &BTreeSet<TableId>) -> Result<(), Denial> {
    let mut keyspaces = tables.iter().filter_map(|id| state.schema().keyspace(state.schema().table(*id)?.keyspace));
    keyspaces.try_for_each(|keyspace| call.require(Right::Schema, Object::Keyspace(&keyspace.name)))
}

/// Denies a restore, undo or rewind unless the caller may create and fill tables in `target`.
pub(crate) fn check_load(call: &Call, target: Object<'_>) -> Result<(), Denial> {
    call.require(Right::Schema, target)?;
    call.require(Right::Write, target)
}

/// Denies a restore from `source` unless the caller may read there and may create and fill the tables. `own` is the
/// node's backup location. Returns whether the caller may also learn of the rest of the source's bucket.
pub(crate) fn check_restore(
    call: &Call,
    request: &v1::RestoreRequest,
    source: &v1::BackupPlace,
    own: Option<&v1::BackupPlace>,
) -> Result<bool, Denial> {
    let path = path_of(source);
    let (restored, target) = match &request.what {
        Some(What::Keyspace(name)) => (Object::Keyspace(name), Object::Keyspace(name)),
        Some(What::Table(table)) => (Object::Table(&table.keyspace, &table.name), Object::Keyspace(&table.keyspace)),
        Some(What::All(_)) | None => (Object::Cluster, Object::Cluster),
    };

    let with = match (request.with_roles, request.with_settings) {
        (true, true) => ", with roles and settings",
        (true, false) => ", with roles",
        (false, true) => ", with settings",
        (false, false) => "",
    };
    let only = if request.what.is_none() { " only" } else { "" };
    call.about(format_args!("{restored} from {}{with}{only}", Object::Bucket(&path)));

    if request.with_roles || request.with_settings {
        call.require(Right::Admin, Object::Cluster)?;
    }
    check_load(call, target)?;
    check_source(call, source, own)?;

    let bucket = v1::BackupPlace { prefix: String::new(), ..source.clone() };
    Ok(is_within(&bucket, own) || call.may(Right::Restore, Object::Bucket(&path_of(&bucket))))
}

pub(crate) fn path_of(place: &v1::BackupPlace) -> BucketPath {
    BucketPath::new(&place.endpoint, &place.bucket, &place.prefix)
}

fn is_within(source: &v1::BackupPlace, own: Option<&v1::BackupPlace>) -> bool {
    own.is_some_and(|own| own.region == source.region && path_of(own).contains(&path_of(source)))
}

/// Denies reading backups at `source` with the node's credentials, unless it is the node's `own` location or granted.
pub(crate) fn check_source(call: &Call, source: &v1::BackupPlace, own: Option<&v1::BackupPlace>) -> Result<(), Denial> {
    if !is_within(source, own) {
        call.require(Right::Restore, Object::Bucket(&path_of(source)))?;
        // The region becomes part of the host name, where a dot could select another host.
        if source.region.contains('.') {
            call.require(Right::Admin, Object::Cluster)?;
        }
    }
    Ok(())
}
