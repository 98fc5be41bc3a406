//! One schema statement as the CQL port reads and answers it. The core parses and plans it, and the server commits it.

mod phrases;

use trefoil_cluster::ddl::Plan;
use trefoil_meta::cql::{Item, ProblemKind, Replication, Script, Settings, Statement};
use trefoil_meta::metadata::{ClusterState, Entry, Reason, Refusal};
use trefoil_model::{DdlStatement, Timestamps, ViewAction};

use crate::restrictions::{view_filters, view_source};
use crate::system::{self, ChangeKind, SchemaChange, SchemaObject};
use crate::{Error, ErrorKind, Result};

/// Parses one statement, with `keyspace` in use. As in Cassandra, a new table accepts any timestamp by default.
///
/// Returns `None` for a statement that never has an effect, such as DROP FUNCTION IF EXISTS.
pub fn parse(text: &str, keyspace: Option<&str>) -> Result<Option<Item>> {
    let settings = Settings {
        keyspace: keyspace.map(str::to_owned),
        default_timestamps: Timestamps::Any,
        keeps_classes: true,
        ..Settings::default()
    };
    let Script { items, problems, .. } = Script::parse(text, &settings);

    if let Some(problem) = problems.iter().min_by_key(|problem| problem.kind != ProblemKind::Syntax) {
        let kind = match problem.kind {
            ProblemKind::Syntax => ErrorKind::Syntax,
            ProblemKind::Option => ErrorKind::Config,
            ProblemKind::Invalid => ErrorKind::Invalid,
        };
        return Err(Error::new(kind, phrases::mistake(problem)));
    }

    if items.is_empty() {
        return Ok(None);
    }
    let Ok([item]) = <[Item; 1]>::try_from(items) else {
        return Err(Error::syntax("a request must contain exactly one statement"));
    };

    if let Statement::View(change) = &item.statement
        && let ViewAction::Create { view, .. } = &change.action
    {
        view_filters(view)?;
    }

    match item.statement.subject() {
        (name, _) if system::is_keyspace(name) => Err(computed(name)),
        _ => Ok(Some(item)),
    }
}

/// Refuses a statement about `system_traces` or `system_distributed` unless that keyspace is stored, which [`parse`]
/// cannot know. As in earlier releases, users can create the latter, and drop it if it exists.
pub fn check_subject(statement: &Statement, state: &ClusterState) -> Result<()> {
    let (keyspace, _) = statement.subject();
    match statement {
        Statement::CreateKeyspace { .. } if keyspace == system::DISTRIBUTED => Ok(()),
        Statement::Plain(DdlStatement::DropKeyspace(drop)) if drop.if_exists && keyspace == system::DISTRIBUTED => {
            Ok(())
        }
        _ if system::is_computed(state, keyspace) => Err(computed(keyspace)),
        _ => Ok(()),
    }
}

fn computed(keyspace: &str) -> Error {
    Error::unauthorized(format!("the keyspace {keyspace} is not user-modifiable: each node computes it"))
}

/// Checks the values in the WHERE clause of a new view, which the core cannot do. Call it before proposing an entry.
pub fn check(entry: &Entry, state: &ClusterState) -> Result<()> {
    if let Entry::View(change) = entry
        && let ViewAction::Create { table, view, .. } = &change.action
        && let Some(base) = state.schema().table_named(&change.keyspace, table)
        && state.schema().view_named(&change.keyspace, &view.name).is_none()
    {
        view_source(state, &change.keyspace, base, view)?;
    }
    Ok(())
}

/// Cassandra's error for a statement that the metadata refuses.
pub fn error(statement: &Statement, refusal: &Refusal) -> Error {
    let (keyspace, table) = statement.subject();
    let kind = match (refusal.reason, statement) {
        (
            Reason::Exists,
            Statement::CreateKeyspace { .. } | Statement::Plain(DdlStatement::CreateTable(_)) | Statement::View(_),
        ) => ErrorKind::AlreadyExists { keyspace: keyspace.to_owned(), table: table.to_owned() },
        (Reason::BadOption, Statement::CreateIndex { index, .. }) if index.is_sasi() => ErrorKind::Config,
        (_, Statement::CreateIndex { .. }) => ErrorKind::Invalid,
        (Reason::BadCopies | Reason::UnknownRegion | Reason::BadOption, _) => ErrorKind::Config,
        _ => ErrorKind::Invalid,
    };
    Error::new(kind, phrases::message(statement, refusal))
}

/// The result of a statement that has changed the state `before`; `None` for TRUNCATE.
pub fn change(statement: &Statement, before: &ClusterState) -> Option<SchemaChange> {
    use ChangeKind::{Created, Dropped, Updated};
    let (keyspace, name) = statement.subject();
    let table = || SchemaObject::Table(name.to_owned());
    let ty = || SchemaObject::Type(name.to_owned());
    let (kind, object) = match statement {
        Statement::CreateKeyspace { .. } => (Created, SchemaObject::Keyspace),
        Statement::AlterKeyspace { .. } => (Updated, SchemaObject::Keyspace),
        Statement::Plain(DdlStatement::DropKeyspace(_)) => (Dropped, SchemaObject::Keyspace),
        Statement::Plain(DdlStatement::CreateTable(_)) => (Created, table()),
        Statement::AlterTable { .. } | Statement::CreateIndex { .. } => (Updated, table()),
        Statement::Plain(DdlStatement::DropTable(_)) => (Dropped, table()),
        Statement::Plain(DdlStatement::CreateType(_)) => (Created, ty()),
        Statement::AlterType { .. } => (Updated, ty()),
        Statement::Plain(DdlStatement::DropType(_)) => (Dropped, ty()),
        Statement::DropIndex(_) => {
            let mut tables =
                before.schema().keyspace_named(keyspace).into_iter().flat_map(|found| before.schema().tables_in(found));
            let indexed = tables.find(|table| table.options.indexes.iter().any(|index| index.name == name));
            (Updated, indexed.map_or(SchemaObject::Keyspace, |table| SchemaObject::Table(table.name.clone())))
        }
        Statement::View(change) => match change.action {
            ViewAction::Create { .. } => (Created, table()),
            ViewAction::Alter { .. } => (Updated, table()),
            ViewAction::Drop { .. } => (Dropped, table()),
        },
        _ => return None,
    };

    Some(SchemaChange { kind, keyspace: keyspace.to_owned(), object })
}

/// The warnings about a statement that was carried out by `plan`, and left the state `after`.
pub fn warnings(item: &Item, plan: &Plan, after: &ClusterState) -> Vec<String> {
    let is_expected = match &item.statement {
        Statement::CreateKeyspace { name, replication, .. }
        | Statement::AlterKeyspace { name, replication: Some(replication), .. } => {
            is_as_asked(after, name, replication)
        }
        _ => false,
    };

    let mut warnings: Vec<String> = plan.notice.iter().filter(|_| !is_expected).chain(&item.notices).cloned().collect();
    let inert = plan.inert_options(item);
    if !inert.is_empty() {
        warnings.push(format!("these options are stored but have no effect: {}", inert.join(", ")));
    }
    warnings
}

/// Whether the keyspace has more than one replica, and no factor was lowered.
fn is_as_asked(state: &ClusterState, name: &str, asked: &Replication) -> bool {
    let keyspace = state.schema().keyspace_named(name).map(|keyspace| &**keyspace);
    let factors = system::options::factors(state.ring(), keyspace);
    let asked_in = |region: &String| match asked {
        Replication::Exact(_) => None,
        Replication::Simple(factor) => *factor,
        Replication::Topology { default, datacenters } => datacenters.get(region).copied().or(*default),
    };
    factors.values().sum::<u32>() > 1 && factors.iter().all(|(region, factor)| asked_in(region) <= Some(*factor))
}
