//! Which tables exist, and with which optional parts.

use super::book::Book;
use super::command::{Effect, Point};
use super::viewpoint::{Presence, Viewpoint};
use crate::tables::Part;

/// Whether the table has `part`, or exists at all if that is `None`.
pub(super) fn presence(book: &Book, viewpoint: Viewpoint<'_>, part: Option<Part>) -> Presence {
    replay(book, viewpoint, part)[1]
}

/// The presence of the table and that of the part.
fn replay(book: &Book, viewpoint: Viewpoint<'_>, wanted: Option<Part>) -> [Presence; 2] {
    let mut state = [Presence::Never; 2];
    for step in viewpoint.steps {
        let restored = |table, point| presence(book, Viewpoint::of_restore(book, table, point, step.command), wanted);
        let [table_before, part_before] = state;
        let part_after = match &step.effect {
            Effect::Drop { .. } => {
                viewpoint.advance(step, &mut state, &[Presence::Never; 2]);
                continue;
            }
            Effect::Restore { source, to, .. } => {
                let source = Viewpoint::of_restore(book, source, *to, step.command);
                viewpoint.advance(step, &mut state, &replay(book, source, wanted));
                continue;
            }
            Effect::Create(_) | Effect::Undo { .. } if wanted.is_none() => Presence::Must,
            Effect::Create(_) => Presence::Never,
            Effect::AddPart { part, .. } if wanted == Some(*part) => Presence::Must,
            Effect::DropPart { part, .. } if wanted == Some(*part) => Presence::Never,
            Effect::Undo { table, removal, .. } => match table_before {
                Presence::Must => part_before,
                Presence::May => part_before.or(restored(table, Point::Before(*removal))),
                Presence::Never => restored(table, Point::Before(*removal)),
            },
            _ => continue,
        };
        viewpoint.advance(step, &mut state, &[Presence::Must, part_after]);
    }
    state
}
