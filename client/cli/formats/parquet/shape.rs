//! The nesting of a file's columns, with the older spellings of lists and maps resolved.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parquet::basic::{ConvertedType, Repetition};
use parquet::schema::types::{Type as Field, TypePtr};

use super::file::{damaged, invalid};

/// The deepest nesting of lists, maps and structs. A map counts twice; no column type comes near this.
pub const DEPTH_MAX: usize = 32;

/// A field of the file.
pub struct Shape {
    /// The definition level from which the field is not null.
    pub definition: i16,
    /// The number of lists and maps around the field.
    pub repetition: i16,
    /// The primitive columns that store it; at least one.
    pub leaves: Range<usize>,
    /// The content of the field.
    pub kind: Kind,
}

/// The content of a field.
pub enum Kind {
    /// One primitive value.
    Primitive,
    /// Named fields.
    Struct(Vec<(Arc<str>, Shape)>),
    /// Any number of elements.
    Repeated {
        /// For a map, a struct of key and value.
        element: Box<Shape>,
        /// Whether the field is a map.
        is_map: bool,
    },
}

/// The levels of the enclosing field, and the index of the next primitive column.
#[derive(Clone, Copy, Default)]
struct Position {
    definition: i16,
    repetition: i16,
    depth: usize,
    leaf: usize,
}

/// The error for a schema that exceeds [`DEPTH_MAX`].
pub fn too_deep() -> io::Error {
    invalid(format!("the Parquet schema is nested more than {DEPTH_MAX} levels deep"))
}

/// The top-level fields of a schema.
pub fn columns(root: &Field) -> io::Result<Vec<(Arc<str>, Shape)>> {
    fields(root.get_fields(), Position::default())
}

fn fields(fields: &[TypePtr], mut at: Position) -> io::Result<Vec<(Arc<str>, Shape)>> {
    let mut shapes = Vec::with_capacity(fields.len());
    for field in fields {
        let shape = with_repetition(field, at)?;
        at.leaf = shape.leaves.end;
        shapes.push((field.name().into(), shape));
    }
    if shapes.is_empty() { Err(damaged("a group has no fields")) } else { Ok(shapes) }
}

fn with_repetition(field: &Field, at: Position) -> io::Result<Shape> {
    match repetition(field) {
        Repetition::REQUIRED => content(field, at),
        Repetition::OPTIONAL => content(field, Position { definition: at.definition + 1, ..at }),
        Repetition::REPEATED => repeated(at, false, |at| content(field, at)),
    }
}

fn repetition(field: &Field) -> Repetition {
    let info = field.get_basic_info();
    if info.has_repetition() { info.repetition() } else { Repetition::REQUIRED }
}

/// The shape of a field whose own repetition is already counted in `at`.
fn content(field: &Field, at: Position) -> io::Result<Shape> {
    if field.is_primitive() {
        return Ok(Shape {
            definition: at.definition,
            repetition: at.repetition,
            leaves: at.leaf..at.leaf + 1,
            kind: Kind::Primitive,
        });
    }
    if at.depth == DEPTH_MAX {
        return Err(too_deep());
    }

    let at = Position { depth: at.depth + 1, ..at };
    match (field.get_basic_info().converted_type(), field.get_fields()) {
        (ConvertedType::LIST, [entry]) if repetition(entry) == Repetition::REPEATED => {
            // In the two-level lists of older writers, the repeated field is itself the element.
            let is_element = entry.name() == "array" || entry.name().ends_with("_tuple");
            match children(entry) {
                [element] if !is_element => repeated(at, false, |at| with_repetition(element, at)),
                _ => repeated(at, false, |at| content(entry, at)),
            }
        }
        (ConvertedType::MAP | ConvertedType::MAP_KEY_VALUE, [entry])
            if repetition(entry) == Repetition::REPEATED && children(entry).len() == 2 =>
        {
            repeated(at, true, |at| content(entry, at))
        }
        (_, members) => {
            let members = fields(members, at)?;
            let end = members.last().map_or(at.leaf, |(_, shape)| shape.leaves.end);
            Ok(Shape {
                definition: at.definition,
                repetition: at.repetition,
                leaves: at.leaf..end,
                kind: Kind::Struct(members),
            })
        }
    }
}

fn children(field: &Field) -> &[TypePtr] {
    if field.is_group() { field.get_fields() } else { &[] }
}

fn repeated(at: Position, is_map: bool, element: impl FnOnce(Position) -> io::Result<Shape>) -> io::Result<Shape> {
    let element = Box::new(element(Position { definition: at.definition + 1, repetition: at.repetition + 1, ..at })?);
    let leaves = element.leaves.clone();
    Ok(Shape { definition: at.definition, repetition: at.repetition, leaves, kind: Kind::Repeated { element, is_map } })
}
