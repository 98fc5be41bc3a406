//! Prepared statements: text in, a plan with its bind variables out. Every statement is prepared before it runs.

use std::sync::Arc;

use trefoil::metadata::ClusterState;
use trefoil::model::Table;

use crate::execution::ColumnSpec;
use crate::modify::{Batch, Modification};
use crate::select::Select;
use crate::syntax::{self, Describe, Parsed, RoleStatement};
use crate::term::{Binder, Variable};
use crate::{Error, Result, lookup};

/// A statement that can run many times, with different values.
#[derive(Debug)]
pub struct Statement {
    /// Its bind variables, in the order of their markers.
    pub variables: Vec<ColumnSpec>,
    /// For each partition key column, the variable that gives its value; drivers route by them. Empty unless every
    /// column has one.
    pub partition_key_indexes: Vec<u16>,
    /// What it does.
    pub plan: Plan,
}

/// What a statement does.
#[derive(Debug)]
pub enum Plan {
    /// SELECT
    Select(Arc<Select>),
    /// INSERT, UPDATE or DELETE
    Modify(Box<Modification>),
    /// BEGIN BATCH
    Batch(Box<Batch>),
    /// USE, with a keyspace that existed when the statement was prepared.
    Use(String),
    /// A statement that the server's administration runs.
    Admin(Admin),
}

/// A statement about the schema or about roles. It is checked against the cluster when it runs.
#[derive(Debug, Clone)]
pub enum Admin {
    /// CREATE, ALTER, DROP or TRUNCATE, as text for [`trefoil::cql`].
    Schema(String),
    /// DESCRIBE
    Describe(Describe),
    /// A statement about roles or permissions.
    Role(RoleStatement),
}

/// Parses `text` and resolves it against `state`. Tables without a keyspace are looked up in `keyspace`.
pub fn prepare(state: &ClusterState, keyspace: Option<&str>, text: &str) -> Result<Statement> {
    let Parsed { statement, markers } = syntax::parse(text)?;
    let types = state.types().map(|ty| ((ty.keyspace.clone(), ty.name.clone()), ty.clone())).collect();
    let mut binder = Binder::new(&types, &markers);
    let plan = match statement {
        syntax::Statement::Select(tree) => Plan::Select(Select::prepare(state, keyspace, &tree, &mut binder)?.into()),
        syntax::Statement::Modify(tree) => {
            Plan::Modify(Modification::prepare(state, keyspace, &tree, &mut binder)?.into())
        }
        syntax::Statement::Batch(tree) => Plan::Batch(Batch::prepare(state, keyspace, &tree, &mut binder)?.into()),
        syntax::Statement::Use(keyspace) => {
            lookup::check_keyspace(state, &keyspace)?;
            Plan::Use(keyspace)
        }
        syntax::Statement::Schema => Plan::Admin(Admin::Schema(text.to_owned())),
        syntax::Statement::Describe(describe) => Plan::Admin(Admin::Describe(describe)),
        syntax::Statement::Role(role) => Plan::Admin(Admin::Role(role)),
    };
    let variables = binder.finish()?;
    let partition_key_indexes = partition_key_indexes(&plan, &variables).unwrap_or_default();
    let spec = |Variable { keyspace, table, name, ty, .. }| ColumnSpec {
        keyspace: keyspace.into(),
        table: table.into(),
        name,
        ty,
    };
    Ok(Statement { variables: variables.into_iter().map(spec).collect(), partition_key_indexes, plan })
}

impl Statement {
    /// The columns of the result, if the statement is a SELECT.
    pub fn columns(&self) -> Option<&Arc<[ColumnSpec]>> {
        match &self.plan {
            Plan::Select(select) => Some(select.columns()),
            _ => None,
        }
    }

    /// Whether its tables are unchanged in `state`. If not, the text must be prepared again.
    pub fn is_current(&self, state: &ClusterState) -> bool {
        let is_same =
            |table: &Arc<Table>| state.table(table.id).is_some_and(|now| Arc::ptr_eq(now, table) || now == table);
        match &self.plan {
            Plan::Select(select) if select.system_table().is_some() => true,
            Plan::Use(keyspace) => lookup::check_keyspace(state, keyspace).is_ok(),
            plan => plan.tables().all(is_same),
        }
    }

    /// Fails unless there is one value for each variable.
    pub fn check_value_count(&self, values: usize) -> Result<()> {
        match self.variables.len() {
            variables if variables == values => Ok(()),
            variables => {
                Err(Error::invalid(format!("the statement has {variables} bind markers, but {values} values")))
            }
        }
    }
}

impl Plan {
    /// The table of each statement that reads or writes data.
    fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        let (selected, modifications) = match self {
            Plan::Select(select) => (Some(select.table()), &[][..]),
            Plan::Modify(modification) => (None, std::slice::from_ref(&**modification)),
            Plan::Batch(batch) => (None, batch.statements()),
            Plan::Use(_) | Plan::Admin(_) => (None, &[][..]),
        };
        selected.into_iter().chain(modifications.iter().map(Modification::table))
    }
}

/// As in Cassandra, the last variable of a column counts, and a batch of several tables has none.
fn partition_key_indexes(plan: &Plan, variables: &[Variable]) -> Option<Vec<u16>> {
    let mut tables = plan.tables();
    let table = tables.next().filter(|first| tables.all(|other| other.id == first.id))?;
    let index = |id| u16::try_from(variables.iter().rposition(|variable| variable.column == Some(id))?).ok();
    table.partition_key().map(|column| index(column.id)).collect()
}
