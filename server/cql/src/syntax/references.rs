//! The keyspaces and types that a statement names apart from its tables, for checks of rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_model::UserType;

use super::parser::Parser;
use super::{Statement, TEXT_MAX_BYTES, statement};
use crate::{Result, lookup};

/// A user-defined type in a hint, with the index of its statement within the batch.
pub(super) type Hinted = (usize, Arc<UserType>);

/// Calls `check` with the keyspace of a USE, or with the keyspace and name of each type in a hint, whether or not they
/// exist. A text with a syntax error passes.
pub fn check_references(
    in_use: Option<&str>,
    text: &str,
    check: impl Fn(&str, Option<&str>) -> Result<()>,
) -> Result<()> {
    let mut parser = Parser::new(text);
    if text.len() > TEXT_MAX_BYTES || !(parser.token.is("USE") || text.contains('(')) {
        return Ok(());
    }

    let tables = match statement(&mut parser) {
        Ok(Statement::Use(keyspace)) => return check(&keyspace, None),
        Ok(Statement::Select(tree)) => vec![tree.table],
        Ok(Statement::Modify(tree)) => vec![tree.table],
        Ok(Statement::Batch(tree)) => tree.statements.into_iter().map(|tree| tree.table).collect(),
        Ok(Statement::Schema | Statement::Describe(_) | Statement::Role(_)) | Err(_) => return Ok(()),
    };

    let mut checked = BTreeSet::new();
    for (index, ty) in &parser.hinted {
        let keyspace = match tables.get(*index) {
            Some(table) if ty.keyspace.is_empty() => lookup::keyspace_of(table, in_use)?,
            _ => ty.keyspace.as_str(),
        };
        if checked.insert((keyspace, ty.name.as_str())) {
            check(keyspace, Some(ty.name.as_str()))?;
        }
    }
    Ok(())
}
