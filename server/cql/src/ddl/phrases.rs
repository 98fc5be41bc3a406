//! Formats refusals of DDL with Cassandra's phrases, which migration tools match, for example to skip a repeated
//! statement.

use trefoil_meta::cql::{Problem, Statement};
use trefoil_meta::metadata::{Reason, Refusal};
use trefoil_model::DdlStatement;

use crate::lookup;

/// The kinds of objects, as the subject of a refusal starts and as Cassandra writes them.
const KINDS: [(&str, &str); 5] = [
    ("keyspace ", "Keyspace"),
    ("table ", "Table"),
    ("materialized view ", "Materialized view"),
    ("type ", "Type"),
    ("index ", "Index"),
];

/// The message about a refused statement.
pub(super) fn message(statement: &Statement, refusal: &Refusal) -> String {
    let (keyspace, name) = statement.subject();
    let Refusal { reason, subject, explanation } = refusal;
    match (*reason, statement, missing_object(refusal)) {
        (Reason::UnknownKeyspace, Statement::Plain(DdlStatement::TruncateTable(_)), Some(_)) => {
            lookup::no_keyspace(keyspace).message
        }
        (Reason::UnknownTable, Statement::Plain(DdlStatement::TruncateTable(_)), Some(_)) => {
            lookup::no_table(keyspace, name).message
        }
        (_, _, Some((kind, name))) => format!("{kind} '{name}' doesn't exist"),
        (Reason::Exists, Statement::CreateKeyspace { .. }, _) => {
            format!("Cannot add existing keyspace \"{keyspace}\": it already exists; use IF NOT EXISTS to skip it")
        }
        (Reason::Exists, Statement::Plain(DdlStatement::CreateTable(_)) | Statement::View(_), _) => {
            format!("Cannot add already existing table \"{name}\" ({refusal}); use IF NOT EXISTS to skip it")
        }
        (Reason::Exists, Statement::CreateIndex { .. }, _) => match subject.strip_prefix("the equal index ") {
            Some(equal) => format!("the index already exists: it is a duplicate of existing index {equal}"),
            None => refusal.to_string(),
        },
        (Reason::DuplicateColumn, Statement::AlterTable { alter, .. }, _) if !alter.add.is_empty() => {
            format!("{refusal}; the new one conflicts with an existing column, so rename it or use ADD IF NOT EXISTS")
        }
        (Reason::DuplicateColumn, Statement::AlterTable { alter, .. }, _) if alter.rename.len() == 1 => {
            format!("{subject}: column {} already exists; choose another name", alter.rename[0].1)
        }
        (Reason::DuplicateColumn, Statement::AlterType { alter, .. }, _) if alter.add.len() == 1 => {
            format!(
                "{subject}: field {} already exists; rename the new one or use ADD IF NOT EXISTS",
                alter.add[0].name
            )
        }
        (Reason::UnknownColumn, Statement::AlterTable { alter, .. }, _) if !alter.drop.is_empty() => {
            format!("{explanation} in {subject}")
        }
        (Reason::UnknownColumn, Statement::AlterTable { .. } | Statement::CreateIndex { .. }, _) => {
            format!("Undefined column name: {explanation} in {subject}")
        }
        (Reason::UnknownType, Statement::Plain(DdlStatement::CreateTable(_)) | Statement::AlterTable { .. }, _) => {
            format!("Unknown type in {refusal}")
        }
        _ => refusal.to_string(),
    }
}

/// The message about a mistake in the text of a statement.
pub(super) fn mistake(problem: &Problem) -> String {
    match problem.message.strip_prefix("found the unknown option ").and_then(|rest| rest.split_once(", expected ")) {
        Some((name, _)) => format!("Unknown property '{name}' at {problem}"),
        None => problem.to_string(),
    }
}

/// The kind and the name of the subject, if the refusal only says that it does not exist.
fn missing_object(refusal: &Refusal) -> Option<(&'static str, &str)> {
    let found = KINDS.into_iter().find_map(|(start, kind)| Some((kind, refusal.subject.strip_prefix(start)?)));
    found.filter(|_| refusal.explanation.starts_with("no such "))
}
