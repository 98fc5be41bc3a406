//! Resolves conditions on key columns to a partition key and a clustering range.

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::{Column, Order, PartitionKey, Value};
use trefoil_proto::convert::value;
use trefoil_proto::v1::{self, ClusteringRange, InvalidDetail};

use crate::error::{Error, Result};
use crate::schema::TableView;
use crate::value::deferred;

/// One item per column of a key. Most keys are short enough to need no allocation.
pub(crate) type OfKey<T> = SmallVec<T, 4>;

/// A key column and the value that is given for it.
pub(crate) type Equal<'a> = (&'a str, &'a Option<Value>);

/// A clustering column and a bound on its values.
pub(crate) type Limit = (String, Comparison, Option<Value>);

/// The kind of bound on the first clustering column without a fixed value. It refers to the order of the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    AtLeast,
    MoreThan,
    AtMost,
    LessThan,
}

/// The partition and the rows that conditions on key columns select.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Located {
    /// The partition, with its key as values.
    pub(crate) partition: Option<(PartitionKey, Vec<v1::Value>)>,
    /// Values of the first clustering columns.
    pub(crate) prefix: Vec<v1::Value>,
    /// The rows with this prefix that lie within the bounds, or `None` if there is neither a prefix nor a bound.
    pub(crate) range: Option<ClusteringRange>,
}

/// Resolves conditions on the key columns of a table.
pub(crate) fn locate(view: &TableView, equal: &[Equal<'_>], limits: &[Limit]) -> Result<Located> {
    Conditions { equal, limits }.locate(view)
}

struct Conditions<'a> {
    equal: &'a [Equal<'a>],
    limits: &'a [Limit],
}

impl Conditions<'_> {
    fn locate(&self, view: &TableView) -> Result<Located> {
        let table = &view.table;
        let partition_columns: OfKey<&Column> = table.partition_key().collect();
        let clustering: OfKey<(&Column, Order)> = table.clustering().collect();
        self.check_names(view, &partition_columns, &clustering)?;
        let partition = self.partition(view, &partition_columns)?;

        let mut prefix = Vec::new();
        for (column, _) in &clustering {
            match self.equal_to(&column.name) {
                Some(value) => prefix.push(value::raw(key_bytes(view, column, value)?)),
                None => break,
            }
        }

        if let Some((late, _)) =
            clustering.iter().skip(prefix.len()).find(|(column, _)| self.equal_to(&column.name).is_some())
        {
            let before = &clustering[prefix.len()].0.name;
            return Err(fault(
                view,
                &late.name,
                format!("requires a value for the preceding clustering column {before}"),
            ));
        }

        let range = self.range(view, &prefix, clustering.get(prefix.len()))?;
        Ok(Located { partition, prefix, range })
    }

    fn check_names(&self, view: &TableView, partition: &[&Column], clustering: &[(&Column, Order)]) -> Result<()> {
        let names = self.equal.iter().map(|(name, _)| *name).chain(self.limits.iter().map(|(name, ..)| name.as_str()));
        for name in names {
            let is = |column: &Column| column.name == name;
            if !partition.iter().any(|column| is(column)) && !clustering.iter().any(|(column, _)| is(column)) {
                view.column(name)?;
                return Err(fault(view, name, "is not part of the primary key".to_owned()));
            }
        }

        let twice =
            self.equal.iter().enumerate().find(|(at, (name, _))| self.equal[..*at].iter().any(|(n, _)| n == name));
        match twice {
            Some((_, (name, _))) => Err(fault(view, name, "is set more than once".to_owned())),
            None => Ok(()),
        }
    }

    fn equal_to(&self, name: &str) -> Option<&Option<Value>> {
        self.equal.iter().find(|(given, _)| *given == name).map(|(_, value)| *value)
    }

    fn partition(&self, view: &TableView, columns: &[&Column]) -> Result<Option<(PartitionKey, Vec<v1::Value>)>> {
        let mut components = OfKey::new();
        let mut missing = None;
        for column in columns {
            match self.equal_to(&column.name) {
                Some(value) => components.push(key_bytes(view, column, value)?),
                None => missing = missing.or(Some(&column.name)),
            }
        }

        match missing {
            Some(_) if components.is_empty() && self.equal.is_empty() && self.limits.is_empty() => Ok(None),
            Some(name) => Err(fault(view, name, "missing value for this partition key column".to_owned())),
            None => {
                let key = PartitionKey::encode(&components, view.table.partition_types())
                    .map_err(|error| view.place(InvalidDetail::from_core(&error)))?;
                Ok(Some((key, components.into_iter().map(value::raw).collect())))
            }
        }
    }

    fn range(
        &self,
        view: &TableView,
        prefix: &[v1::Value],
        next: Option<&(&Column, Order)>,
    ) -> Result<Option<ClusteringRange>> {
        if prefix.is_empty() && self.limits.is_empty() {
            return Ok(None);
        }

        let mut range = ClusteringRange { from: prefix.to_vec(), to: prefix.to_vec(), ..ClusteringRange::default() };
        for (name, comparison, value) in self.limits {
            let Some((column, order)) = next.filter(|(column, _)| column.name == *name) else {
                let reason = "a range bound must be on the first clustering column that has no value".to_owned();
                return Err(fault(view, name, reason));
            };

            let bound = value::raw(key_bytes(view, column, value)?);
            let is_lower = matches!(comparison, Comparison::AtLeast | Comparison::MoreThan);
            let exclusive = matches!(comparison, Comparison::MoreThan | Comparison::LessThan);
            // Large values of a descending column are stored first.
            let (side, flag) = if is_lower == (*order == Order::Ascending) {
                (&mut range.from, &mut range.from_exclusive)
            } else {
                (&mut range.to, &mut range.to_exclusive)
            };

            if side.len() > prefix.len() {
                return Err(fault(view, name, "has two lower or two upper bounds".to_owned()));
            }
            side.push(bound);
            *flag = exclusive;
        }

        Ok(Some(range))
    }
}

fn key_bytes(view: &TableView, column: &Column, value: &Option<Value>) -> Result<Bytes> {
    match value {
        Some(value) => encode(view, column, value),
        None => Err(fault(view, &column.name, "a key column cannot be null".to_owned())),
    }
}

/// The stored bytes of a value of a column.
pub(crate) fn encode(view: &TableView, column: &Column, value: &Value) -> Result<Bytes> {
    deferred::encode(value, &column.ty).map_err(|reason| fault(view, &column.name, reason))
}

fn fault(view: &TableView, column: &str, reason: String) -> Error {
    view.place(InvalidDetail::new(reason).column(column))
}
