//! WRITETIME, MAXWRITETIME and TTL of a column, or of its fields and elements.

use bytes::{BufMut, Bytes};
use trefoil_model::list::compare_list_paths;
use trefoil_model::{Cell, CellKind, ColumnKind, Complex, Table, Type, collection, value};

use super::row::RowView;
use crate::restrictions::column_index;
use crate::syntax::{Attribute, Expr};
use crate::term::{Binder, Context, Term};
use crate::values::position_of_key;
use crate::{Error, Result};

/// The serialized form of a collection without elements.
const EMPTY_COLLECTION: [u8; 4] = [0; 4];

/// An attribute of the cells that a selector addresses.
#[derive(Debug)]
pub(super) struct CellAttribute {
    attribute: Attribute,
    /// The column's index in the table.
    pub(super) column: usize,
    /// Selects a part of the column's value; `None` for all of it.
    pub(super) path: Option<Term>,
    ends_in_slice: bool,
    /// Whether several cells are addressed: a column that is not frozen, or a slice of it.
    is_plural: bool,
}

impl CellAttribute {
    pub(super) fn bind(attribute: Attribute, argument: &Expr, table: &Table, binder: &mut Binder<'_>) -> Result<Self> {
        let mut path = argument.clone();
        let mut only_slices = true;
        let mut root = &mut path;
        let name = loop {
            only_slices &= !matches!(root, Expr::Field(..) | Expr::Element(..));
            match root {
                Expr::Field(inner, _) | Expr::Element(inner, _) | Expr::Slice(inner, ..) => root = inner,
                Expr::Column(name) => break name.clone(),
                _ => return Err(Error::invalid(format!("WRITETIME and TTL take a column, not {argument}"))),
            }
        };

        let column = column_index(table, &name)?;
        let ty = &table.columns[column].ty;
        if !matches!(table.columns[column].kind, ColumnKind::Static | ColumnKind::Regular) {
            return Err(Error::invalid(format!("column {name} is in the primary key, so it has no WRITETIME or TTL")));
        }

        *root = Expr::Input { slot: 0, ty: ty.clone(), name };
        Ok(CellAttribute {
            attribute,
            column,
            path: if matches!(argument, Expr::Column(_)) { None } else { Some(binder.selector(&path)?.0) },
            ends_in_slice: matches!(argument, Expr::Slice(..)),
            is_plural: ty.is_complex() && only_slices,
        })
    }

    pub(super) fn result_type(&self) -> Type {
        let element = if self.attribute == Attribute::Ttl { Type::Int } else { Type::BigInt };
        if self.is_list() { Type::List { element: element.into(), frozen: false } } else { element }
    }

    fn is_list(&self) -> bool {
        self.is_plural && self.attribute != Attribute::MaxWriteTime
    }

    pub(super) fn read(&self, view: &RowView<'_>, context: &Context<'_>) -> Result<Option<Bytes>> {
        let column = view.column(self.column);
        let now_s = view.now_s;
        let Some(row) = view.cells(column) else { return Ok(None) };
        if let Some(cell) = row.cell(column.id) {
            return Ok(if self.selects(cell.bytes_at(now_s), context)? { self.of_cell(cell, now_s) } else { None });
        }

        let Some(complex) = row.complex(column.id) else { return Ok(None) };
        let mut cells = self.selected_cells(&column.ty, complex, now_s, context)?;
        if !self.is_plural && cells.len() > 1 {
            self.keep_named_cell(&column.ty, &mut cells, context)?;
        }

        if cells.is_empty() || !self.is_list() {
            let newest = cells.iter().map(|(_, cell)| cell).max_by_key(|cell| cell.timestamp);
            return Ok(newest.and_then(|cell| self.of_cell(cell, now_s)));
        }

        match &column.ty {
            Type::User { definition, .. } => {
                let of_field = |position| {
                    let path = collection::field_path(position);
                    cells.iter().find(|(at, _)| *at == path).and_then(|(_, cell)| self.of_cell(cell, now_s))
                };
                return Ok(Some(list((0..definition.fields.len()).map(of_field))));
            }
            Type::Set { element: key, .. } | Type::Map { key, .. } => {
                cells.sort_by(|(left, _), (right, _)| value::compare(key, left, right));
            }
            _ => cells.sort_by(|(left, _), (right, _)| compare_list_paths(left, right)),
        }
        Ok(Some(list(cells.iter().map(|(_, cell)| self.of_cell(cell, now_s)))))
    }

    /// The live cells that the path addresses: those in which it would find a value if the cell were the column's only
    /// one.
    fn selected_cells<'a>(
        &self,
        ty: &Type,
        complex: &'a Complex,
        now_s: i64,
        context: &Context<'_>,
    ) -> Result<Vec<&'a (Bytes, Cell)>> {
        let mut selected = Vec::new();
        for entry in complex.cells.iter().filter(|(_, cell)| cell.is_live_at(now_s)) {
            let alone = || collection::put_together(ty, &Complex { deletion: None, cells: vec![entry.clone()] }, now_s);
            if self.path.is_none() || self.selects(alone()?, context)? {
                selected.push(entry);
            }
        }
        Ok(selected)
    }

    /// Keeps only the element whose value the path selects, among several elements with equal keys.
    fn keep_named_cell(&self, ty: &Type, cells: &mut Vec<&(Bytes, Cell)>, context: &Context<'_>) -> Result<()> {
        let (Type::Set { element: key, .. } | Type::Map { key, .. }) = ty else { return Ok(()) };
        let Some([wanted, _]) = self.path.as_ref().and_then(|path| path.keys_of(0)) else { return Ok(()) };
        let Some(wanted) = wanted.evaluate(context)?.into_option() else { return Ok(()) };

        cells.sort_by(|(left, _), (right, _)| value::compare(key, left, right));
        if let Some(position) = position_of_key(key, cells.iter().map(|(path, _)| path), &wanted) {
            *cells = vec![cells[position]];
        }
        Ok(())
    }

    /// Whether the path finds something in this value of the column.
    fn selects(&self, value: Option<Bytes>, context: &Context<'_>) -> Result<bool> {
        let selected = match &self.path {
            Some(path) => path.select(context, &[value])?,
            None => value,
        };
        Ok(selected.is_some_and(|bytes| !self.ends_in_slice || bytes != EMPTY_COLLECTION[..]))
    }

    fn of_cell(&self, cell: &Cell, now_s: i64) -> Option<Bytes> {
        match (self.attribute, &cell.kind) {
            (Attribute::Ttl, CellKind::Expiring { expiry_s, .. }) => {
                Some(Bytes::copy_from_slice(&i32::try_from(expiry_s - now_s).unwrap_or(i32::MAX).to_be_bytes()))
            }
            (Attribute::Ttl, _) => None,
            _ => Some(Bytes::copy_from_slice(&cell.timestamp.0.to_be_bytes())),
        }
    }
}

/// Serializes a list. Unlike a stored list, it may hold nulls.
fn list(elements: impl ExactSizeIterator<Item = Option<Bytes>>) -> Bytes {
    let mut out = Vec::new();
    out.put_i32(elements.len() as i32);
    for element in elements {
        out.put_i32(element.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        out.extend_from_slice(&element.unwrap_or_default());
    }
    out.into()
}
