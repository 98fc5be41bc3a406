//! The row of an INSERT, from its VALUES or from a JSON document.

use std::collections::HashSet;

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::{Column, ColumnKind, PartitionKey, Table, Type};

use super::bound::Edits;
use super::operation::{self, Edit, Operation};
use crate::execution::BoundValue;
use crate::restrictions::{column_index, normalize};
use crate::syntax::Expr;
use crate::term::{Binder, Context, Receiver, Term};
use crate::{Error, Result, json};

/// A prepared INSERT.
#[derive(Debug)]
pub(super) enum Insert {
    Values {
        /// The terms of the partition key, in key order.
        partition: Vec<Term>,
        /// The terms of the clustering key, in key order; empty if only static columns are inserted.
        clustering: Vec<Term>,
        operations: Vec<Operation>,
        has_row: bool,
    },
    Json {
        document: Term,
        default_unset: bool,
    },
}

impl Insert {
    pub(super) fn values(table: &Table, names: &[String], values: &[Expr], binder: &mut Binder<'_>) -> Result<Insert> {
        if names.len() != values.len() {
            let expected = names.len();
            let got = values.len();
            return Err(Error::invalid(format!(
                "Unmatched column names/values: expected {expected} values, got {got}"
            )));
        }

        let mut named = HashSet::new();
        let mut keys = Vec::new();
        let mut operations = Vec::new();
        for (name, value) in names.iter().zip(values) {
            let column = &table.columns[column_index(table, name)?];
            if !named.insert(column.id) {
                return Err(Error::invalid(format!("the INSERT names column {name} twice")));
            }
            match is_key(column) {
                true => keys.push((column.id, binder.term(value, &Receiver::column(column))?)),
                false => operations.push(Operation::set(column, value, binder)?),
            }
        }

        let term = |column: &Column| {
            let term = keys.iter().find(|(id, _)| *id == column.id).map(|(_, term)| term.clone());
            term.ok_or_else(|| missing(column))
        };
        let partition = table.partition_key().map(term).collect::<Result<Vec<_>>>()?;
        let has_row = keys.len() > partition.len() || !operation::are_static(&operations);
        let clustering =
            table.clustering().filter(|_| has_row).map(|(column, _)| term(column)).collect::<Result<_>>()?;
        Ok(Insert::Values { partition, clustering, operations, has_row })
    }

    pub(super) fn json(table: &Table, document: &Expr, default_unset: bool, binder: &mut Binder<'_>) -> Result<Insert> {
        let document = binder.term(document, &Receiver::new("[json]", Type::Text))?;
        if let Some(BoundValue::Bytes(document)) = document.constant() {
            json::columns(document, table)?;
        }
        Ok(Insert::Json { document, default_unset })
    }

    /// The partition, and the changes of its row.
    pub(super) fn evaluate(&self, table: &Table, context: &Context<'_>) -> Result<(PartitionKey, Edits)> {
        let (partition, clustering, operations, has_row) = match self {
            Insert::Values { partition, clustering, operations, has_row } => {
                (partition, clustering, operations, has_row)
            }
            Insert::Json { document, default_unset } => {
                let document = document.value(context)?.ok_or_else(|| Error::invalid("the JSON document is null"))?;
                return from_json(table, &document, *default_unset);
            }
        };

        let value = |(term, column): (&Term, &Column)| match term.evaluate(context)? {
            BoundValue::Bytes(value) => Ok(value),
            BoundValue::Null => Err(null(column)),
            BoundValue::Unset => Err(needs_value("Invalid unset value", column)),
        };
        let key = partition.iter().zip(table.partition_key()).map(value).collect::<Result<Vec<_>>>()?;
        let mut row: Vec<Bytes> =
            clustering.iter().zip(table.clustering().map(|(column, _)| column)).map(value).collect::<Result<_>>()?;
        normalize(&table.columns[key.len()..], &mut row)?;

        let edits = Edits {
            rows: SmallVec::from([row]),
            edits: operation::evaluate(operations, context)?,
            is_insert: *has_row,
        };
        Ok((PartitionKey::encode(&key, table.partition_types())?, edits))
    }
}

fn from_json(table: &Table, document: &Bytes, default_unset: bool) -> Result<(PartitionKey, Edits)> {
    let given = json::columns(document, table)?;
    let mut key = Vec::new();
    let mut row = Vec::new();
    let mut edits = Vec::new();
    for column in &table.columns {
        let value = given.iter().find(|(id, _)| *id == column.id).map(|(_, value)| value.clone());
        match column.kind {
            ColumnKind::PartitionKey => key.push(value.flatten().ok_or_else(|| null(column))?),
            ColumnKind::Clustering(_) => row.push(value.flatten().ok_or_else(|| null(column))?),
            _ if value.is_none() && default_unset => {}
            _ => edits.push(Edit::set(column, value.flatten())?),
        }
    }

    normalize(&table.columns[key.len()..], &mut row)?;
    Ok((
        PartitionKey::encode(&key, table.partition_types())?,
        Edits { rows: SmallVec::from([row]), edits, is_insert: true },
    ))
}

pub(super) fn is_key(column: &Column) -> bool {
    matches!(column.kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_))
}

fn missing(column: &Column) -> Error {
    match column.kind {
        ColumnKind::PartitionKey => needs_value("Some partition key parts are missing", column),
        _ => needs_value("Some clustering keys are missing", column),
    }
}

fn null(column: &Column) -> Error {
    needs_value(&format!("Invalid null value in condition for column {}", column.name), column)
}

fn needs_value(mistake: &str, Column { name, .. }: &Column) -> Error {
    Error::invalid(format!("{mistake}: the INSERT needs a value for {name}, which is part of the primary key"))
}
