//! Which restrictions a declared index supports.

use trefoil_model::{Column, Index, IndexKind, IndexTarget, Table, Type};
use trefoil_storage::index::{Analyzer, Like, Test};

use super::restriction::{Condition, Member, Restriction};

/// Whether some index supports the restriction of one of its columns.
pub(super) fn supports(table: &Table, restriction: &Restriction) -> bool {
    let mut columns = table.columns[restriction.columns.clone()].iter();
    columns.any(|column| {
        table.options.indexes.iter().any(|index| supports_condition(index, column, &restriction.condition))
    })
}

/// Whether indexes support all of `restrictions` at once. SAI indexes work together; others work alone.
pub(super) fn supports_together(table: &Table, restrictions: &[&Restriction]) -> bool {
    let (attached, plain): (Vec<&Index>, Vec<&Index>) =
        table.options.indexes.iter().partition(|index| index.kind == IndexKind::StorageAttached && !index.is_sasi());
    let covers = |group: &[&Index]| {
        restrictions.iter().all(|Restriction { columns, condition, .. }| {
            let mut columns = table.columns[columns.clone()].iter();
            columns.all(|column| group.iter().any(|index| supports_condition(index, column, condition)))
        })
    };

    let has_several_members = |one: &&Restriction| matches!(&one.condition, Condition::Contains(all) if all.len() > 1);
    covers(&attached) || (!restrictions.iter().any(has_several_members) && plain.chunks(1).any(covers))
}

/// The index that supports one test of a condition on the column at this index of the table.
pub(super) fn of<'t>(table: &'t Table, column: usize, condition: &Condition, test: &Test) -> Option<&'t Index> {
    let fits = |index: &Index| match test {
        Test::Contains(_) => index.target == IndexTarget::Values,
        Test::ContainsKey(_) => index.target == IndexTarget::Keys,
        Test::Entry(..) => index.target == IndexTarget::Entries,
        Test::Like(Like::Prefix, _) => !(splits(index) && index.has_option("mode", "contains")),
        Test::Like(Like::Suffix | Like::Substring, _) => index.has_option("mode", "contains"),
        Test::OneOf(_) | Test::Range { .. } | Test::Like(Like::Whole, _) | Test::Near(_) => true,
    };
    table
        .options
        .indexes
        .iter()
        .find(|index| supports_condition(index, &table.columns[column], condition) && fits(index))
}

fn supports_condition(index: &Index, column: &Column, condition: &Condition) -> bool {
    if index.column != column.id {
        return false;
    }

    let is_literal = || matches!(column.ty, Type::Text | Type::Ascii) && !index.has_option("is_literal", "false");
    match condition {
        Condition::Equal(_) => matches!(index.target, IndexTarget::Column | IndexTarget::Full) && !splits(index),
        Condition::Like(_) => index.is_sasi() && is_literal(),
        Condition::Range { .. } if index.is_sasi() => index.target == IndexTarget::Column && !is_literal(),
        Condition::Range { .. } => {
            let has_ranges = !matches!(column.ty, Type::Text | Type::Ascii | Type::Boolean | Type::Uuid);
            index.kind == IndexKind::StorageAttached && index.target == IndexTarget::Column && has_ranges
        }
        Condition::Contains(members) => members.iter().any(|member| match member {
            Member::Value(_) => index.target == IndexTarget::Values,
            Member::Key(_) => index.target == IndexTarget::Keys,
            Member::Entry(..) => index.target == IndexTarget::Entries,
        }),
        Condition::In(_) | Condition::InList(..) => false,
    }
}

/// Whether the index holds the tokens of a text, split at a delimiter, instead of the whole text.
fn splits(index: &Index) -> bool {
    index.is_sasi() && Analyzer::of(index).delimiter.is_some()
}
