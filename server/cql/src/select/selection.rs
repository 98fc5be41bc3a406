//! The selectors of a SELECT: which values they take from a row, and how they compute the result's columns from them.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Column, ColumnKind, Table, Type};

use super::attribute::CellAttribute;
use super::row::RowView;
use crate::execution::ColumnSpec;
use crate::functions::{Accumulator, Aggregate};
use crate::restrictions::column_index;
use crate::syntax::{self, Expr, Name, Selector};
use crate::term::{Binder, Context, Term, preferred_type};
use crate::{Error, Result, json};

/// The limit on the size of one row of a result, and of a result that is not paged.
pub const RESULT_BYTES_MAX: usize = 64 << 20;

/// The maximum number of selectors of a statement, and of columns and aggregates within them.
const SELECTORS_MAX: usize = 4_096;

/// The inputs of one row.
type Values = SmallVec<Option<Bytes>, 4>;

/// A value that selectors take from a row or a group.
#[derive(Debug)]
enum Input {
    /// The column at this index of the table.
    Column(usize),
    Attribute(CellAttribute),
    /// `COUNT(*)`
    RowCount,
    Aggregate(Aggregate, RowExpression),
}

/// An expression over the columns of one row.
#[derive(Debug)]
pub(super) struct RowExpression {
    inputs: Vec<Input>,
    term: Term,
}

/// All selectors of a statement.
#[derive(Debug)]
pub(super) struct Selection {
    inputs: Vec<Input>,
    /// One for each selector, over `inputs`.
    outputs: Vec<(Term, ColumnSpec)>,
    is_json: bool,
    /// Whether the inputs are the result, as for a list of columns.
    is_plain: bool,
    /// The number of trailing inputs that are sort keys. They follow each row of the result until it is sorted.
    sort_keys: usize,
    pub(super) columns: Arc<[ColumnSpec]>,
}

/// The inputs of a group so far: the columns of its first row, and the aggregates of all.
pub(super) struct Totals {
    inputs: Values,
    accumulators: Vec<Accumulator>,
    rows: i64,
}

impl Selection {
    pub(super) fn bind(tree: &syntax::Select, keyspace: &str, table: &Table, binder: &mut Binder<'_>) -> Result<Self> {
        if tree.selectors.len() > SELECTORS_MAX {
            return Err(too_many_selectors());
        }

        let keyspace = Arc::<str>::from(keyspace);
        let table_name = Arc::<str>::from(table.name.as_str());
        let spec = |name, ty| ColumnSpec { keyspace: keyspace.clone(), table: table_name.clone(), name, ty };
        let mut inputs = Vec::new();
        let mut outputs = Vec::new();
        let selectors = if tree.selectors.is_empty() { wildcard(table) } else { tree.selectors.clone() };
        for Selector { mut expr, alias } in selectors {
            extract(&mut expr, &mut inputs, table, binder)?;
            let (term, ty) = binder.selector(&expr)?;
            outputs.push((term, spec(alias.unwrap_or_else(|| expr.to_string()), ty)));
        }

        let references: usize = inputs.iter().map(|input| input.table_columns().len().max(1)).sum();
        if references > SELECTORS_MAX.max(table.columns.len()) {
            return Err(too_many_selectors());
        }

        let columns = match tree.json {
            true => [spec("[json]".to_owned(), Type::Text)].into(),
            false => outputs.iter().map(|(_, spec)| spec.clone()).collect(),
        };
        let is_plain = !tree.json && outputs.iter().map(|(term, _)| term.input()).eq((0..inputs.len()).map(Some));
        Ok(Selection { inputs, outputs, is_json: tree.json, is_plain, sort_keys: 0, columns })
    }

    /// Appends these columns of the table to every row.
    pub(super) fn add_sort_keys(&mut self, columns: &[usize]) {
        self.inputs.extend(columns.iter().copied().map(Input::Column));
        self.sort_keys += columns.len();
    }

    /// Values per row, with the sort keys.
    pub(super) fn width(&self) -> usize {
        self.columns.len() + self.sort_keys
    }

    pub(super) fn has_aggregates(&self) -> bool {
        self.inputs.iter().any(Input::is_aggregate)
    }

    /// The indexes of the table's columns that it reads.
    pub(super) fn table_columns(&self) -> Vec<usize> {
        self.inputs.iter().flat_map(Input::table_columns).collect()
    }

    /// As `table_columns`, each with its first and last key if only those elements are read.
    pub(super) fn column_uses(&self) -> Vec<(usize, Option<[Term; 2]>)> {
        let keys_of = |slot| self.outputs.iter().find_map(|(term, _)| term.keys_of(slot));
        self.inputs.iter().enumerate().flat_map(|(slot, input)| input.column_uses(keys_of(slot))).collect()
    }

    /// The indexes of the selected columns, if a row of the result consists of just their values.
    pub(super) fn plain_columns(&self) -> Option<Vec<usize>> {
        let column = |input: &Input| if let Input::Column(column) = input { Some(*column) } else { None };
        if self.is_plain && self.sort_keys == 0 { self.inputs.iter().map(column).collect() } else { None }
    }

    /// Appends the result of one row to `out`.
    pub(super) fn project(
        &self,
        view: &mut RowView<'_>,
        context: &Context<'_>,
        out: &mut Vec<Option<Bytes>>,
    ) -> Result<()> {
        if !self.is_plain {
            return self.compute(&read_all(&self.inputs, view, context)?, context, out);
        }
        append(out, self.inputs.iter().map(|input| input.read(view, context)))
    }

    /// The totals of a group without rows.
    pub(super) fn start(&self) -> Totals {
        let accumulators = self.aggregates().map(|(aggregate, _)| aggregate.start()).collect();
        Totals { inputs: SmallVec::from_elem(None, self.inputs.len()), accumulators, rows: 0 }
    }

    /// Adds a row to a group.
    pub(super) fn add(&self, totals: &mut Totals, view: &mut RowView<'_>, context: &Context<'_>) -> Result<()> {
        if totals.rows == 0 {
            totals.inputs = read_all(&self.inputs, view, context)?;
        }
        totals.rows += 1;
        for ((_, argument), accumulator) in self.aggregates().zip(&mut totals.accumulators) {
            accumulator.add(argument.evaluate(view, context)?.as_ref())?;
        }
        Ok(())
    }

    /// Appends the result of a group to `out`.
    pub(super) fn finish(&self, totals: Totals, context: &Context<'_>, out: &mut Vec<Option<Bytes>>) -> Result<()> {
        let Totals { mut inputs, accumulators, rows } = totals;
        let mut results = accumulators.into_iter().map(|accumulator| accumulator.finish());
        for (input, value) in self.inputs.iter().zip(&mut inputs) {
            match input {
                Input::RowCount => *value = Some(Bytes::copy_from_slice(&rows.to_be_bytes())),
                Input::Aggregate(..) => *value = results.next().transpose()?.flatten(),
                Input::Column(_) | Input::Attribute(_) => {}
            }
        }
        self.compute(&inputs, context, out)
    }

    fn aggregates(&self) -> impl Iterator<Item = (&Aggregate, &RowExpression)> {
        self.inputs.iter().filter_map(|input| match input {
            Input::Aggregate(aggregate, argument) => Some((aggregate, argument)),
            _ => None,
        })
    }

    fn compute(&self, inputs: &[Option<Bytes>], context: &Context<'_>, out: &mut Vec<Option<Bytes>>) -> Result<()> {
        let start = out.len();
        append(out, self.outputs.iter().map(|(term, _)| term.select(context, inputs)))?;
        if self.is_json {
            let columns = self.outputs.iter().zip(&out[start..]);
            let document = json::row(columns.map(|((_, spec), value)| (spec.name.as_str(), &spec.ty, value.as_ref())))?;
            out.truncate(start);
            out.push(Some(document));
        }
        out.extend_from_slice(&inputs[inputs.len() - self.sort_keys..]);
        Ok(())
    }
}

impl RowExpression {
    /// Binds `expr`, which must have no aggregate, and returns its type too.
    pub(super) fn bind(expr: &mut Expr, table: &Table, binder: &mut Binder<'_>) -> Result<(RowExpression, Type)> {
        let mut inputs = Vec::new();
        extract(expr, &mut inputs, table, binder)?;
        if inputs.iter().any(Input::is_aggregate) {
            return Err(Error::invalid(format!("{expr}: an aggregate cannot be used in an aggregate or in GROUP BY")));
        }
        let (term, ty) = binder.selector(expr)?;
        Ok((RowExpression { inputs, term }, ty))
    }

    pub(super) fn evaluate(&self, view: &mut RowView<'_>, context: &Context<'_>) -> Result<Option<Bytes>> {
        match &self.inputs[..] {
            [input] if self.term.input().is_some() => input.read(view, context),
            [input] => self.term.select(context, &[input.read(view, context)?]),
            inputs => self.term.select(context, &read_all(inputs, view, context)?),
        }
    }
}

impl Input {
    fn is_aggregate(&self) -> bool {
        matches!(self, Input::RowCount | Input::Aggregate(..))
    }

    fn table_columns(&self) -> Vec<usize> {
        match self {
            Input::Column(column) | Input::Attribute(CellAttribute { column, .. }) => vec![*column],
            Input::RowCount => Vec::new(),
            Input::Aggregate(_, argument) => argument.inputs.iter().flat_map(Input::table_columns).collect(),
        }
    }

    /// The columns that this input reads. `keys` are the first and last key by which its term selects from it.
    fn column_uses(&self, keys: Option<[Term; 2]>) -> Vec<(usize, Option<[Term; 2]>)> {
        match self {
            Input::Column(column) => vec![(*column, keys)],
            Input::Attribute(it) => vec![(it.column, it.path.as_ref().and_then(|path| path.keys_of(0)))],
            Input::RowCount => Vec::new(),
            Input::Aggregate(_, RowExpression { inputs, term }) => {
                inputs.iter().enumerate().flat_map(|(slot, input)| input.column_uses(term.keys_of(slot))).collect()
            }
        }
    }

    /// The input's value in one row. The value of an aggregate is filled in when its group ends.
    fn read(&self, view: &mut RowView<'_>, context: &Context<'_>) -> Result<Option<Bytes>> {
        let value = match self {
            Input::Column(column) => view.value(*column)?,
            Input::Attribute(attribute) => attribute.read(view, context)?,
            Input::RowCount | Input::Aggregate(..) => None,
        };
        context.meter.count(value.as_ref())?;
        Ok(value)
    }
}

fn read_all(inputs: &[Input], view: &mut RowView<'_>, context: &Context<'_>) -> Result<Values> {
    let mut values = Values::with_capacity(inputs.len());
    append(&mut values, inputs.iter().map(|input| input.read(view, context)))?;
    Ok(values)
}

/// Appends the values of one row. Selectors can repeat a large column, so the size is checked as they are computed.
fn append(out: &mut impl Extend<Option<Bytes>>, values: impl Iterator<Item = Result<Option<Bytes>>>) -> Result<()> {
    let mut bytes = 0;
    for value in values {
        let value = value?;
        bytes += value.as_ref().map_or(0, Bytes::len);
        if bytes > RESULT_BYTES_MAX {
            let limit = RESULT_BYTES_MAX >> 20;
            return Err(Error::invalid(format!("a row of the result exceeds {limit} MiB; select fewer columns")));
        }
        out.extend([value]);
    }
    Ok(())
}

fn too_many_selectors() -> Error {
    Error::invalid(format!("a SELECT can have {SELECTORS_MAX} selectors, which name as many columns at most"))
}

/// The columns of `*`: the primary key, then the static columns by name, then the others by name.
pub(crate) fn wildcard_columns(table: &Table) -> Vec<&Column> {
    let mut columns: Vec<_> = table.columns.iter().collect();
    columns.cold_sort_by_key(|column| match column.kind {
        ColumnKind::PartitionKey | ColumnKind::Clustering(_) => (0, ""),
        ColumnKind::Static => (1, column.name.as_str()),
        ColumnKind::Regular => (2, column.name.as_str()),
    });
    columns
}

fn wildcard(table: &Table) -> Vec<Selector> {
    wildcard_columns(table)
        .into_iter()
        .map(|column| Selector { expr: Expr::Column(column.name.clone()), alias: None })
        .collect()
}

/// Moves the columns, attributes and aggregates of `expr` to `inputs`, and leaves references to them.
fn extract(expr: &mut Expr, inputs: &mut Vec<Input>, table: &Table, binder: &mut Binder<'_>) -> Result<()> {
    if counts_rows(expr) {
        *expr = Expr::CountRows;
    }

    let (input, ty) = match expr {
        Expr::Column(name) => {
            let column = column_index(table, name)?;
            (Input::Column(column), table.columns[column].ty.clone())
        }
        Expr::Attribute(attribute, argument) => {
            let attribute = CellAttribute::bind(*attribute, argument, table, binder)?;
            let ty = attribute.result_type();
            (Input::Attribute(attribute), ty)
        }
        Expr::CountRows => (Input::RowCount, Type::BigInt),
        Expr::Call(name, arguments) if Aggregate::is_named(name) => {
            let [argument] = &mut arguments[..] else {
                return Err(Error::invalid(format!("{name} takes one argument, not {}", arguments.len())));
            };
            let (argument, ty) = match &*argument {
                Expr::Literal(literal) => RowExpression::bind(
                    &mut Expr::Hint(preferred_type(literal), argument.clone().into()),
                    table,
                    binder,
                )?,
                _ => RowExpression::bind(argument, table, binder)?,
            };

            let unknown = || Error::invalid(format!("{name} is not an aggregate"));
            let aggregate = Aggregate::find(name, &ty).ok_or_else(unknown)??;
            let ty = aggregate.result_type();
            (Input::Aggregate(aggregate, argument), ty)
        }
        _ => return expr.children_mut().into_iter().try_for_each(|child| extract(child, inputs, table, binder)),
    };

    *expr = Expr::Input { slot: inputs.len(), ty, name: expr.to_string() };
    inputs.push(input);
    Ok(())
}

/// Whether `expr` is another spelling of `COUNT(*)`.
fn counts_rows(expr: &Expr) -> bool {
    let Expr::Call(Name { keyspace, name }, arguments) = expr else { return false };
    keyspace.as_deref().is_none_or(|keyspace| keyspace == "system")
        && matches!((name.as_str(), &arguments[..]), ("count", [Expr::Literal(_)]) | ("count_rows" | "countrows", []))
}
