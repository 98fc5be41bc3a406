//! `ORDER BY ... ANN OF`: an exact vector search, as a scan that keeps only the nearest rows.
//!
//! Each read carries the score of the worst row that is kept, so replicas return fewer rows as the scan goes on.
//! If the index has codes, the first read usually returns just the nearest rows, and ends the scan.

use bytes::Bytes;
use trefoil_model::{Column, IndexKind, Table};
use trefoil_storage::index::{Predicate, Ranking, Similarity};

use super::row::{RowView, memory};
use super::selection::{RESULT_BYTES_MAX, Selection};
use crate::execution::BoundValue;
use crate::restrictions::column_index;
use crate::syntax::{self, Expr, Ordering};
use crate::term::{Binder, Context, Receiver, Term};
use crate::{Error, Result};

/// The largest LIMIT of a vector search, in rows.
const LIMIT_MAX: u32 = 1_000;

/// The ordering of a prepared vector search.
#[derive(Debug)]
pub(super) struct Nearest {
    /// The column's index in the table.
    pub(super) column: usize,
    similarity: Similarity,
    vector: Term,
}

/// The nearest rows of one execution so far.
pub(super) struct NearestRows {
    column: usize,
    ranking: Ranking<Vec<Option<Bytes>>>,
    /// The memory of the rows.
    pub(super) bytes: usize,
}

impl Nearest {
    /// `vector` is what follows ANN OF in `tree`.
    pub(super) fn bind(
        tree: &syntax::Select,
        vector: &Expr,
        table: &Table,
        selection: &Selection,
        binder: &mut Binder<'_>,
    ) -> Result<Nearest> {
        let [Ordering { column: name, descending: false }] = &tree.order_by[..] else {
            return Err(Error::invalid("ANN OF cannot be combined with DESC, or with another ordering"));
        };
        let is_grouped = tree.distinct || !tree.group_by.is_empty() || selection.has_aggregates();
        if is_grouped || tree.per_partition_limit.is_some() {
            return Err(Error::invalid(
                "ANN OF cannot be combined with DISTINCT, GROUP BY, aggregates or PER PARTITION LIMIT",
            ));
        }

        let column = column_index(table, name)?;
        let Column { id, ty, .. } = &table.columns[column];
        if !Similarity::applies_to(ty) {
            return Err(Error::invalid(format!("ANN OF needs a vector of floats, but column {name} has type {ty}")));
        }

        let mut indexes = table.options.indexes.iter();
        let Some(index) = indexes.find(|index| index.column == *id && index.kind == IndexKind::StorageAttached) else {
            return Err(Error::invalid(format!("ANN OF needs an index on column {name}; create one USING 'sai'")));
        };
        let function = index.options.get("similarity_function").map_or("cosine", String::as_str);
        let similarity = Similarity::named(function).ok_or_else(|| {
            Error::invalid(format!("index {} has the unknown similarity function {function}; recreate it", index.name))
        })?;

        Ok(Nearest { column, similarity, vector: binder.term(vector, &Receiver::new(name.clone(), ty.clone()))? })
    }

    /// Starts an execution with this LIMIT.
    pub(super) fn start(&self, table: &Table, limit: Option<u32>, context: &Context<'_>) -> Result<NearestRows> {
        let Some(limit) = limit.filter(|limit| *limit <= LIMIT_MAX) else {
            return Err(Error::invalid(format!("ANN OF needs a LIMIT of at most {LIMIT_MAX}")));
        };
        let vector = match self.vector.evaluate(context)? {
            BoundValue::Bytes(vector) if self.similarity.score(&vector, &vector).is_some() => vector,
            _ => return Err(Error::invalid("ANN OF needs a vector of finite numbers, not all zero for the cosine")),
        };
        let ranking = Ranking::new(table.columns[self.column].id, self.similarity, vector, limit as usize);
        Ok(NearestRows { column: self.column, ranking, bytes: 0 })
    }
}

impl NearestRows {
    /// The predicate that a further row must satisfy to be kept. `is_final` says that the search applies all other
    /// conditions.
    pub(super) fn predicate(&self, is_final: bool) -> Predicate {
        if is_final { self.ranking.final_predicate() } else { self.ranking.predicate() }
    }

    /// Keeps a row that has passed the filters, if it is near enough.
    pub(super) fn offer(&mut self, selection: &Selection, context: &Context<'_>, view: &mut RowView<'_>) -> Result<()> {
        let vector = view.value(self.column)?;
        context.meter.count(vector.as_ref())?;
        let Some(score) = vector.and_then(|vector| self.ranking.admit(&vector)) else { return Ok(()) };

        let mut row = Vec::new();
        selection.project(view, context, &mut row)?;
        // Copy the values: a slice would keep its replica's whole response in memory.
        for value in row.iter_mut().flatten() {
            *value = Bytes::copy_from_slice(value);
        }

        self.bytes += memory(&row);
        self.bytes -= self.ranking.insert(score, row).map_or(0, |displaced| memory(&displaced));
        if self.bytes > RESULT_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the result exceeds {} MiB; lower the LIMIT, or select fewer columns",
                RESULT_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    /// The values of the rows, nearest first.
    pub(super) fn into_values(self) -> Vec<Option<Bytes>> {
        self.ranking.into_rows().flatten().collect()
    }
}
