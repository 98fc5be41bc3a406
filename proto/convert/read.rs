//! Reads: a client's request becomes a list of targets for the core, in the order of the answer.

use trefoil_model::{ColumnKind, Direction, Slice, Table, Target, Token, TokenRange};
use trefoil_proto::MULTI_GET_KEYS_MAX;
use trefoil_proto::convert::Result;
use trefoil_proto::v1::read_request::Target as WireTarget;
use trefoil_proto::v1::{ClusteringRange, InvalidDetail, Key, Projection, ReadRequest, ValueForm};

use super::key::{Clustering, disjoint, partition_key};

pub use trefoil_cluster::requests::ReadTarget;

const INVERTED_TOKENS: &str = "the token range ends before it begins; it does not wrap around, so scan its two halves";

/// A client's read request, checked against the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadParts {
    /// The targets, which are read and returned in this order. If there are none, the answer is empty.
    pub targets: Vec<ReadTarget>,
    /// The order of rows within each partition.
    pub direction: Direction,
    /// The maximum number of rows in all pages together.
    pub limit: Option<u64>,
    /// The maximum number of rows of one partition.
    pub per_partition_limit: Option<u32>,
    /// The parts of each row that are returned.
    pub projection: ProjectionParts,
}

/// The parts of each row that are returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectionParts {
    /// Indexes into [`Table::columns`] of static and regular columns, in the order of the answer.
    pub columns: Vec<usize>,
    /// Whether the timestamp, time to live and expiry of cells are returned.
    pub metadata: Metadata,
    /// The form of values.
    pub form: ValueForm,
    /// Whether pages include column headings.
    pub headings: Headings,
}

/// Whether the timestamp, time to live and expiry of cells are returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metadata {
    /// Values only.
    Without,
    /// Values with their timestamp, time to live and expiry.
    With,
    /// As `With`, and also for each element of a multi-cell column.
    WithElements,
}

/// Whether pages include column headings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Headings {
    /// No headings, because the caller already knows the columns.
    Omitted,
    /// Every page has headings.
    Included,
}

/// Checks a request against its table. Errors name ranges and keys by their index.
///
/// Also returns a warning for ranges that can select nothing because they end before they begin.
pub fn read(request: ReadRequest, table: &Table) -> Result<(ReadParts, Vec<String>)> {
    let clustering = Clustering::new(table);
    let mut warnings = Vec::new();
    let targets = match request.target {
        Some(WireTarget::Slice(slice)) => {
            let key = partition_key(slice.partition, table)?;
            with_slices(Target::Partition(key), slices(slice.ranges, &clustering, &mut warnings)?)
        }
        Some(WireTarget::MultiGet(get)) => multi_get(get.keys, table, &clustering)?,
        Some(WireTarget::Scan(scan)) => {
            let tokens = TokenRange { after: scan.after_token.map(Token), up_to: scan.up_to_token.map(Token) };
            let possible = tokens.after.zip(tokens.up_to).is_none_or(|(after, up_to)| after < up_to);
            let slices = slices(scan.ranges, &clustering, &mut warnings)?;
            if tokens.after.zip(tokens.up_to).is_some_and(|(after, up_to)| after > up_to) {
                return Err(InvalidDetail::new(INVERTED_TOKENS));
            }
            if possible { with_slices(Target::Scan(tokens), slices) } else { Vec::new() }
        }
        None => return Err(InvalidDetail::new("the read has no target")),
    };

    let parts = ReadParts {
        targets,
        direction: if request.reversed { Direction::Reverse } else { Direction::Forward },
        limit: (request.limit > 0).then_some(request.limit),
        per_partition_limit: (request.per_partition_limit > 0).then_some(request.per_partition_limit),
        projection: projection(request.projection.unwrap_or_default(), table)?,
    };
    Ok((parts, warnings))
}

fn with_slices(target: Target, slices: Vec<Slice>) -> Vec<ReadTarget> {
    if slices.is_empty() { Vec::new() } else { vec![ReadTarget { target, slices }] }
}

fn slices(ranges: Vec<ClusteringRange>, clustering: &Clustering<'_>, warnings: &mut Vec<String>) -> Result<Vec<Slice>> {
    if ranges.is_empty() {
        return Ok(vec![Slice::all()]);
    }

    let convert = |(index, range)| clustering.range(range).map_err(|invalid| invalid.op(index));
    let slices: Vec<Slice> = ranges.into_iter().enumerate().map(convert).collect::<Result<_>>()?;
    if let Some(first) = slices.iter().position(Slice::is_empty) {
        let others = match slices.iter().filter(|slice| slice.is_empty()).count() - 1 {
            0 => String::new(),
            others => format!(", as do {others} more"),
        };
        warnings.push(format!(
            "clustering range {first} ends before it begins and selects no rows{others}; give its bounds in clustering \
             order (the larger value first for a DESC column), also in a reversed read"
        ));
    }

    Ok(disjoint(slices))
}

fn multi_get(keys: Vec<Key>, table: &Table, clustering: &Clustering<'_>) -> Result<Vec<ReadTarget>> {
    if keys.is_empty() || keys.len() > MULTI_GET_KEYS_MAX {
        return Err(InvalidDetail::new(format!("{} keys; a read takes 1 to {MULTI_GET_KEYS_MAX}", keys.len())));
    }

    let one = |key: Key| {
        let target = Target::Partition(partition_key(key.partition, table)?);
        Ok(ReadTarget { target, slices: vec![clustering.prefix(key.clustering)?] })
    };
    keys.into_iter()
        .enumerate()
        .map(|(index, key)| one(key).map_err(|invalid: InvalidDetail| invalid.op(index)))
        .collect()
}

/// Checks a projection against its table.
pub fn projection(projection: Projection, table: &Table) -> Result<ProjectionParts> {
    let is_cell = |at: &usize| matches!(table.columns[*at].kind, ColumnKind::Static | ColumnKind::Regular);
    let columns = if projection.columns.is_empty() {
        (0..table.columns.len()).filter(is_cell).collect()
    } else {
        let mut columns = Vec::with_capacity(projection.columns.len());
        for name in &projection.columns {
            let Some(at) = table.columns.iter().position(|column| column.name == *name) else {
                return Err(InvalidDetail::new("there is no such column").column(name));
            };
            if columns.contains(&at) {
                return Err(InvalidDetail::new("is named twice").column(name));
            }
            columns.push(at);
        }
        columns.retain(is_cell);
        columns
    };

    Ok(ProjectionParts {
        columns,
        metadata: match (projection.with_elements, projection.with_metadata) {
            (true, _) => Metadata::WithElements,
            (false, true) => Metadata::With,
            (false, false) => Metadata::Without,
        },
        form: projection.value_form(),
        headings: if projection.omit_columns { Headings::Omitted } else { Headings::Included },
    })
}
