//! Changes old data while it is loaded: renumbers its columns, and leaves out what would harm live rows.
//!
//! The changes are fixed in the plan of the load, so all replicas, and every later restore that follows the load as an
//! origin, get the same rows.
//!
//! **Invariant:** adapting SSTables, logs and origins one by one and merging the results equals adapting their merge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::wire::Wire;
use trefoil_model::column_match::ColumnMatch;
use trefoil_model::{
    Bound, ClusteringKey, ColumnId, Corrupt, Deletion, Direction, Fragment, Merge, PartitionHeader, PartitionKey,
    Reconcile, Result, Row, Stream, TableId, wire_struct,
};
use trefoil_storage::sstable::FragmentStream;

const VERSION: u8 = 1;
const WHAT: &str = "adaptations of a load";

/// The changes that one load makes to the old data of one table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Adaptation {
    /// The new ID of each column, unless all keep theirs. Cells of other columns are dropped.
    columns: Option<BTreeMap<ColumnId, ColumnId>>,
    pub(super) withheld: BTreeMap<PartitionKey, Withheld>,
}

/// The data that is left out of one old partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Withheld {
    /// `None` is the static row.
    pub(super) rows: BTreeSet<Option<ClusteringKey>>,
    /// If set, all of its partition and range deletions. They still apply to the old rows, in whichever file.
    pub(super) deletions: Option<Deletions>,
    /// The list elements whose values were removed since, by row.
    pub(super) elements: BTreeMap<Option<ClusteringKey>, Elements>,
}

/// Elements of one row, by their later column ID and their path.
pub(super) type Elements = BTreeSet<(ColumnId, Bytes)>;

/// Removes `elements` from a row, and the columns of which nothing is left.
pub(super) fn remove_elements(row: &mut Row, elements: &Elements) {
    row.complex.retain_mut(|(id, column)| {
        column.cells.retain(|(path, _)| !elements.contains(&(*id, path.clone())));
        !column.is_empty()
    });
}

/// The partition and range deletions of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Deletions {
    pub(super) partition: Option<Deletion>,
    /// The range deletion from each bound on.
    pub(super) changes: BTreeMap<Bound, Option<Deletion>>,
}

wire_struct!(Adaptation { columns, withheld });
wire_struct!(Withheld { rows, deletions, elements });
wire_struct!(Deletions { partition, changes });

impl Deletions {
    fn covering(&self, row: Option<&ClusteringKey>) -> Option<Deletion> {
        let range = row.and_then(|row| *self.changes.range(..=row.before()).next_back()?.1);
        self.partition.max(range)
    }
}

impl Adaptation {
    /// Gives the matched columns their later IDs.
    pub fn renumbering(matched: &ColumnMatch) -> Adaptation {
        Adaptation { columns: Some(matched.ids.clone()), withheld: BTreeMap::new() }
    }

    /// Encodes the adaptations, keyed by each table's ID in the backup, as the field of a plan. It is empty if nothing
    /// is changed.
    pub fn encode_all(mut all: BTreeMap<TableId, Adaptation>) -> Bytes {
        all.retain(|_, adaptation| *adaptation != Adaptation::default());
        if all.is_empty() { Bytes::new() } else { (VERSION, all).to_wire().into() }
    }

    /// Decodes the result of `encode_all`.
    pub fn decode_all(bytes: &Bytes) -> Result<BTreeMap<TableId, Adaptation>> {
        match bytes.first() {
            None => return Ok(BTreeMap::new()),
            Some(&VERSION) => {}
            Some(other) => return Err(Corrupt::new(WHAT, format!("format version {other} is not supported")).into()),
        }

        let all = BTreeMap::<TableId, Adaptation>::from_wire(WHAT, bytes.slice(1..))?;
        for columns in all.values().filter_map(|adaptation| adaptation.columns.as_ref()) {
            let mut seen = BTreeSet::new();
            if !columns.values().all(|id| id.0 > 0 && seen.insert(*id)) {
                return Err(Corrupt::new(WHAT, "a column ID is zero or used twice").into());
            }
        }
        Ok(all)
    }

    fn renumber(&self, row: EncodedRow) -> Result<Option<EncodedRow>> {
        let Some(columns) = &self.columns else { return Ok(Some(row)) };
        let mut row = row.decode()?;
        renumber(&mut row.cells, columns);
        renumber(&mut row.complex, columns);
        Ok((!row.is_empty()).then(|| EncodedRow::encode(&row)))
    }
}

fn renumber<T>(cells: &mut Vec<(ColumnId, T)>, columns: &BTreeMap<ColumnId, ColumnId>) {
    cells.retain_mut(|(id, _)| columns.get(id).inspect(|new| *id = **new).is_some());
    cells.sort_unstable_by_key(|(id, _)| *id);
}

/// The adaptations that data passes through, oldest load first. The default changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Adapter(Vec<Arc<Adaptation>>);

impl From<Adaptation> for Adapter {
    fn from(adaptation: Adaptation) -> Adapter {
        Adapter(vec![Arc::new(adaptation)])
    }
}

impl Adapter {
    /// The adapter of each table in the field of a plan.
    pub fn all_in(field: &Bytes) -> Result<BTreeMap<TableId, Adapter>> {
        let mut all = BTreeMap::new();
        all.extend(Adaptation::decode_all(field)?.into_iter().map(|(table, it)| (table, Adapter::from(it))));
        Ok(all)
    }

    /// Whether it changes nothing, so that blocks can be copied.
    pub fn is_identity(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns this adapter followed by that of a later load.
    #[must_use]
    pub fn then(&self, later: &Adapter) -> Adapter {
        Adapter([&self.0[..], &later.0[..]].concat())
    }

    /// Adapts a forward stream.
    pub fn apply(&self, rows: FragmentStream) -> FragmentStream {
        self.0.iter().fold(rows, |rows, adaptation| {
            let adapted: FragmentStream =
                Box::new(Adapted { rows, adaptation: adaptation.clone(), withheld: Withheld::default() });
            // The merge drops the partitions of which nothing is left.
            Box::new(Merge::new(vec![adapted], Direction::Forward))
        })
    }
}

struct Adapted {
    rows: FragmentStream,
    adaptation: Arc<Adaptation>,
    /// The data to leave out of the current partition.
    withheld: Withheld,
}

impl Adapted {
    fn row(&self, key: Option<&ClusteringKey>, row: EncodedRow) -> Result<Option<EncodedRow>> {
        if self.withheld.rows.contains(&key.cloned()) {
            return Ok(None);
        }

        let left = match self.withheld.deletions.as_ref().and_then(|deletions| deletions.covering(key)) {
            Some(deletion) => Reconcile::under(row, deletion)?,
            None => Some(row),
        };
        let left = left.map_or(Ok(None), |row| self.adaptation.renumber(row))?;

        let (Some(row), Some(elements)) = (&left, self.withheld.elements.get(&key.cloned())) else { return Ok(left) };
        let mut row = row.decode()?;
        remove_elements(&mut row, elements);
        Ok((!row.is_empty()).then(|| EncodedRow::encode(&row)))
    }
}

impl Stream<EncodedRow> for Adapted {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        while let Some(fragment) = self.rows.next()? {
            let adapted = match fragment {
                Fragment::Partition(PartitionHeader { key, deletion, static_row }) => {
                    self.withheld = self.adaptation.withheld.get(&key).cloned().unwrap_or_default();
                    let deletion = deletion.filter(|_| self.withheld.deletions.is_none());
                    let static_row = static_row.map_or(Ok(None), |row| self.row(None, row))?;
                    Some(Fragment::Partition(PartitionHeader { key, deletion, static_row }))
                }
                Fragment::Row(key, row) => self.row(Some(&key), row)?.map(|row| Fragment::Row(key, row)),
                change @ Fragment::Change(..) => self.withheld.deletions.is_none().then_some(change),
            };
            if adapted.is_some() {
                return Ok(adapted);
            }
        }
        Ok(None)
    }
}
