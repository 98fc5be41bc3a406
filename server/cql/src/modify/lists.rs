//! Changes of lists that are not frozen, as writes of single elements by their paths.
//!
//! New elements get their paths from the node's clock, not from the write's timestamp: as in Cassandra, appended
//! elements are in the order of arrival, whatever USING TIMESTAMP says. The exception is a request with an ID and a
//! default timestamp. Its paths follow from these two, so that a retry writes the same elements again.

use std::collections::HashSet;

use bytes::Bytes;
use trefoil_model::list::{ListEnd, ListPaths, compare_list_paths, removal_mark};
use trefoil_model::value::parts;
use trefoil_model::{Complex, Timestamp, Type};

use crate::execution::{BoundValue, Options};
use crate::{Error, Result};

/// A change of a list.
#[derive(Debug)]
pub(super) enum ListEdit {
    Replace(Vec<Bytes>),
    Delete,
    Append(Vec<Bytes>),
    Prepend(Vec<Bytes>),
    /// Removes every element that has one of these values.
    Remove(HashSet<Bytes>),
    /// Sets the element at an index. Null deletes it; an unset value only checks the index.
    SetAt(i32, BoundValue),
}

/// An element to write: its path, and its value or `None` to delete it.
pub(super) type ElementWrite = (Bytes, Option<Bytes>);

impl ListEdit {
    pub(super) fn elements(ty: &Type, list: &Bytes) -> Result<Vec<Bytes>> {
        Ok(parts(ty, list)?.into_iter().flatten().collect())
    }

    pub(super) fn remove(ty: &Type, list: &Bytes) -> Result<ListEdit> {
        Ok(ListEdit::Remove(ListEdit::elements(ty, list)?.into_iter().collect()))
    }

    pub(super) fn reads_first(&self) -> bool {
        matches!(self, ListEdit::Remove(_) | ListEdit::SetAt(..))
    }

    /// The elements to write to `list`, the column `name`.
    pub(super) fn writes(&self, name: &str, list: &List, positions: &mut Positions) -> Result<Vec<ElementWrite>> {
        match self {
            ListEdit::Delete => Ok(Vec::new()),
            ListEdit::Replace(values) | ListEdit::Append(values) => positions.place(ListEnd::Back, values),
            ListEdit::Prepend(values) => positions.place(ListEnd::Front, values),
            ListEdit::Remove(values) => {
                let removed = list.0.iter().filter(|element| values.contains(&element.value));
                let marks = values.iter().map(|value| removal_mark(value));
                Ok(removed.map(|element| element.path.clone()).chain(marks).map(|path| (path, None)).collect())
            }
            ListEdit::SetAt(index, value) => {
                let element = usize::try_from(*index).ok().and_then(|index| list.0.get(index)).ok_or_else(|| {
                    Error::invalid(format!("index {index} is out of bounds: list {name} has {} elements", list.0.len()))
                })?;
                let write = (*value != BoundValue::Unset).then(|| (element.path.clone(), value.clone().into_option()));
                Ok(Vec::from_iter(write))
            }
        }
    }
}

/// The live elements of a list, in order.
#[derive(Debug, Clone, Default)]
pub(super) struct List(Vec<Element>);

#[derive(Debug, Clone)]
struct Element {
    path: Bytes,
    value: Bytes,
    timestamp: Timestamp,
}

impl List {
    /// The elements of a column that was read at `now_s`.
    pub(super) fn of(column: &Complex, now_s: i64) -> List {
        let live = column.cells.iter().filter_map(|(path, cell)| {
            Some(Element { path: path.clone(), value: cell.value_at(now_s)?.clone(), timestamp: cell.timestamp })
        });
        let mut elements: Vec<Element> = live.collect();
        elements.sort_by(|a, b| compare_list_paths(&a.path, &b.path));
        List(elements)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Applies an edit and its writes, so that the later operations of the same statement see them.
    pub(super) fn apply(&mut self, edit: &ListEdit, writes: &[ElementWrite], timestamp: Timestamp) {
        match edit {
            ListEdit::Replace(_) => self.0.retain(|element| element.timestamp >= timestamp),
            ListEdit::Delete => self.0.retain(|element| element.timestamp > timestamp),
            _ => {}
        }

        let deleted: HashSet<&Bytes> =
            writes.iter().filter(|(_, value)| value.is_none()).map(|(path, _)| path).collect();
        self.0.retain(|element| element.timestamp > timestamp || !deleted.contains(&element.path));
        for (path, value) in writes {
            self.0.extend(value.clone().map(|value| Element { path: path.clone(), value, timestamp }));
        }

        // Of two versions of an element, the one that wins comes first and is kept.
        self.0.sort_by(|a, b| {
            compare_list_paths(&a.path, &b.path).then_with(|| (b.timestamp, &b.value).cmp(&(a.timestamp, &a.value)))
        });
        self.0.dedup_by(|later, earlier| later.path == earlier.path);
    }
}

/// The source of paths for the elements that one request adds.
#[derive(Debug)]
pub(super) struct Positions {
    now_us: i64,
    /// Created on first use: most writes change no list.
    paths: Option<ListPaths>,
    /// Whether `now_us` is the client's.
    is_repeatable: bool,
}

impl Positions {
    pub(super) fn new(options: &Options, request_id: &[u8]) -> Positions {
        match options.default_timestamp.filter(|_| !request_id.is_empty()) {
            Some(Timestamp(now_us)) => {
                Positions { now_us, paths: Some(ListPaths::new(request_id)), is_repeatable: true }
            }
            None => Positions { now_us: options.now_us, paths: None, is_repeatable: false },
        }
    }

    fn place(&mut self, end: ListEnd, values: &[Bytes]) -> Result<Vec<ElementWrite>> {
        let paths = self.paths.get_or_insert_with(|| ListPaths::new(&rand::random::<u64>().to_be_bytes()));
        // Paths of one time ascend, but a later prepend of the same request must come first.
        self.now_us = self.now_us.saturating_add(i64::from(end == ListEnd::Front));

        let now = Timestamp(self.now_us);
        let clock = || match self.is_repeatable {
            true => Error::invalid(
                "with a request_id, default_timestamp_us orders list elements and must lie between 1970 and 2358; \
                 give any other timestamp by USING TIMESTAMP",
            ),
            false => Error::server("this node's clock cannot order list elements"),
        };
        values.iter().map(|value| Ok((paths.next(end, now).ok_or_else(clock)?, Some(value.clone())))).collect()
    }
}
