//! Turns the edits of a list into writes of its elements.

use std::collections::HashSet;

use bytes::Bytes;
use trefoil_cluster::requests::changes::CellOp;
use trefoil_model::list::{ListEnd, compare_list_paths, removal_mark};
use trefoil_model::value::assembled;
use trefoil_model::{Complex, Invalid, Type};

use super::program::ListEdit;

/// A list with the edits so far.
pub(super) struct EditedList<'a> {
    elements: Vec<(Place<'a>, Bytes)>,
    /// The writes of stored elements.
    writes: Vec<CellOp>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place<'a> {
    /// The path of a stored element.
    Stored(&'a Bytes),
    /// A new element gets its path from the proposal's timestamp.
    New(ListEnd),
}

impl<'a> EditedList<'a> {
    pub(super) fn new(stored: Option<&'a Complex>, now_s: i64) -> EditedList<'a> {
        let mut live: Vec<_> = stored.into_iter().flat_map(|stored| stored.values_at(now_s)).collect();
        live.sort_by(|a, b| compare_list_paths(a.0, b.0));
        let elements = live.into_iter().map(|(path, value)| (Place::Stored(path), value.clone())).collect();
        EditedList { elements, writes: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.elements.len()
    }

    pub(super) fn apply(&mut self, edit: &ListEdit) -> Result<(), Invalid> {
        let EditedList { elements, writes } = self;
        let length = elements.len();
        let position = |index: i32| {
            let position = usize::try_from(index).ok().filter(|position| *position < length);
            position
                .ok_or_else(|| Invalid::new(format!("index {index} is out of bounds: the list has {length} elements")))
        };
        let mut write = |place: Place<'_>, value| {
            if let Place::Stored(path) = place {
                writes.push(CellOp::SetElement(path.clone(), value));
            }
        };
        let new = |end, values: &[Bytes]| Vec::from_iter(values.iter().map(|value| (Place::New(end), value.clone())));

        match edit {
            ListEdit::Remove(values) => {
                let values: HashSet<&Bytes> = values.iter().collect();
                for (place, _) in elements.extract_if(.., |(_, value)| values.contains(&*value)) {
                    write(place, None);
                }
                writes.extend(values.into_iter().map(|value| CellOp::SetElement(removal_mark(value), None)));
            }
            ListEdit::SetAt(index, Some(value)) => {
                let (place, present) = &mut elements[position(*index)?];
                // A new element and its replacement have one timestamp, at which the greater value wins.
                if matches!(place, Place::Stored(_)) || *value > *present {
                    *present = value.clone();
                }
                write(*place, Some(value.clone()));
            }
            ListEdit::SetAt(index, None) => write(elements.remove(position(*index)?).0, None),
            ListEdit::CheckIndex(index) => position(*index).map(drop)?,
            ListEdit::Append(values) => elements.extend(new(ListEnd::Back, values)),
            ListEdit::Prepend(values) => {
                elements.splice(..0, new(ListEnd::Front, values));
            }
        }
        Ok(())
    }

    /// The writes to a column of type `ty`.
    pub(super) fn finish(mut self, ty: &Type) -> Result<Vec<CellOp>, Invalid> {
        for end in [ListEnd::Front, ListEnd::Back] {
            let new = self.elements.iter().filter(|(place, _)| *place == Place::New(end));
            let values: Vec<_> = new.map(|(_, value)| Some(value.clone())).collect();
            if !values.is_empty() {
                let list = assembled(ty, values)?;
                self.writes.push(if end == ListEnd::Front { CellOp::Prepend(list) } else { CellOp::Append(list) });
            }
        }
        Ok(self.writes)
    }
}
