//! Which restrictions a declared index supports. An index only permits a query: it runs as a filtered read.

use trefoil::model::{Column, Index, IndexKind, IndexTarget, Table, Type};

use super::restriction::{Condition, Member, Restriction};
use crate::{Error, Result};

/// Whether some index supports the restriction of one of its columns.
pub(super) fn supports(table: &Table, restriction: &Restriction) -> bool {
    let mut columns = table.columns[restriction.columns.clone()].iter();
    columns.any(|column| table.options.indexes.iter().any(|index| answers(index, column, &restriction.condition)))
}

/// Whether indexes support all of `restrictions` at once. Storage-attached indexes work together; others work alone.
pub(super) fn supports_together(table: &Table, restrictions: &[&Restriction]) -> bool {
    let (attached, plain): (Vec<&Index>, Vec<&Index>) =
        table.options.indexes.iter().partition(|index| index.kind == IndexKind::StorageAttached);
    let covers = |group: &[&Index]| {
        restrictions.iter().all(|Restriction { columns, condition, .. }| {
            let mut columns = table.columns[columns.clone()].iter();
            columns.all(|column| group.iter().any(|index| answers(index, column, condition)))
        })
    };
    let has_several_members = |one: &&Restriction| matches!(&one.condition, Condition::Contains(all) if all.len() > 1);
    covers(&attached) || (!restrictions.iter().any(has_several_members) && plain.chunks(1).any(covers))
}

/// Whether the index that supports `restriction` matches text in any case. Fails if it transforms text in other ways.
pub(super) fn ignores_case(table: &Table, restriction: &Restriction) -> Result<bool> {
    let column = &table.columns[restriction.columns.start];
    let mut indexes = table.options.indexes.iter();
    let Some(index) = indexes.find(|index| answers(index, column, &restriction.condition)) else { return Ok(false) };
    let has = |option: &str, value: &str| index.options.get(option).is_some_and(|set| set.eq_ignore_ascii_case(value));
    match ["normalize", "ascii"].into_iter().find(|option| has(option, "true")) {
        Some(option) => Err(Error::invalid(format!(
            "index {} has the option {option}, which queries do not support; create the index without it",
            index.name
        ))),
        None => Ok(has("case_sensitive", "false")),
    }
}

fn answers(index: &Index, column: &Column, condition: &Condition) -> bool {
    if index.column != column.id {
        return false;
    }
    match condition {
        Condition::Equal(_) => matches!(index.target, IndexTarget::Column | IndexTarget::Full),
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
