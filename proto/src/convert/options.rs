//! Inert options, declared indexes and views.

use std::collections::BTreeMap;

use trefoil_model::cold::CollectMap;
use trefoil_model::{ColumnId, Index, IndexKind, IndexTarget, InertOptions, InertValue, Order, View, ViewCondition};

use super::Result;
use crate::v1::{self, InvalidDetail};

/// The wire form of inert options.
pub fn inert(options: &InertOptions) -> BTreeMap<String, v1::InertValue> {
    let value = |value: &InertValue| match value.clone() {
        InertValue::Scalar(text) => v1::InertValue { scalar: Some(text), entries: BTreeMap::new() },
        InertValue::Map(entries) => v1::InertValue { scalar: None, entries },
    };
    options.iter().map(|(name, option)| (name.clone(), value(option))).collect_map()
}

/// Inert options from their wire form. Their names are not checked: a newer server may know more.
pub fn inert_to_model(options: BTreeMap<String, v1::InertValue>) -> InertOptions {
    let value = |value: v1::InertValue| value.scalar.map_or(InertValue::Map(value.entries), InertValue::Scalar);
    options.into_iter().map(|(name, option)| (name, value(option))).collect_map()
}

pub(super) fn index(index: &Index) -> v1::Index {
    let target = match index.target {
        IndexTarget::Column => v1::IndexTarget::Column,
        IndexTarget::Keys => v1::IndexTarget::Keys,
        IndexTarget::Values => v1::IndexTarget::Values,
        IndexTarget::Entries => v1::IndexTarget::Entries,
        IndexTarget::Full => v1::IndexTarget::Full,
    };
    let kind = match index.kind {
        IndexKind::Plain => v1::IndexKind::Plain,
        IndexKind::Local => v1::IndexKind::Local,
        IndexKind::StorageAttached => v1::IndexKind::StorageAttached,
    };

    let name = index.name.clone();
    let mut options = index.options.clone();
    options.remove(Index::SPELLING);
    v1::Index { name, column_id: index.column.0, target: target.into(), kind: kind.into(), options }
}

pub(super) fn index_to_model(index: v1::Index) -> Result<Index> {
    let unknown = |_| InvalidDetail::new(format!("index {} has an unknown target or kind", index.name));
    let target = match v1::IndexTarget::try_from(index.target).map_err(unknown)? {
        v1::IndexTarget::Column => IndexTarget::Column,
        v1::IndexTarget::Keys => IndexTarget::Keys,
        v1::IndexTarget::Values => IndexTarget::Values,
        v1::IndexTarget::Entries => IndexTarget::Entries,
        v1::IndexTarget::Full => IndexTarget::Full,
    };
    let kind = match v1::IndexKind::try_from(index.kind).map_err(unknown)? {
        v1::IndexKind::Plain => IndexKind::Plain,
        v1::IndexKind::Local => IndexKind::Local,
        v1::IndexKind::StorageAttached => IndexKind::StorageAttached,
    };

    Ok(Index { name: index.name, column: ColumnId(index.column_id), target, kind, options: index.options })
}

pub(super) fn view(view: &View) -> v1::View {
    let condition = |ViewCondition { columns, is_tuple, test }| v1::ViewCondition { columns, is_tuple, test };
    let descending = view.clustering.iter().filter(|(_, order)| *order == Order::Descending);
    v1::View {
        name: view.name.clone(),
        columns: view.columns.clone(),
        conditions: view.conditions.iter().cloned().map(condition).collect(),
        partition_key: view.partition_key.clone(),
        clustering: view.clustering.iter().map(|(name, _)| name.clone()).collect(),
        descending: descending.map(|(name, _)| name.clone()).collect(),
        comment: view.comment.clone(),
        inert: inert(&view.inert),
    }
}

pub(super) fn view_to_model(view: v1::View) -> View {
    let v1::View { name, columns, conditions, partition_key, clustering, descending, comment, inert } = view;
    let condition = |v1::ViewCondition { columns, is_tuple, test }| ViewCondition { columns, is_tuple, test };
    let with_order = |column: String| {
        let order = if descending.contains(&column) { Order::Descending } else { Order::Ascending };
        (column, order)
    };

    View {
        name,
        columns,
        conditions: conditions.into_iter().map(condition).collect(),
        partition_key,
        clustering: clustering.into_iter().map(with_order).collect(),
        comment,
        inert: inert_to_model(inert),
    }
}
