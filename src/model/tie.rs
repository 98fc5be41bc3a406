//! Ties: replicas that hold different values of one cell under the same timestamp.
//!
//! A tie is *real* if two writes share a timestamp and some replica has not received both yet; the greater value then
//! wins. Between replicas that have received the same writes it is a *conflict*: one copy is damaged, and merging them
//! could destroy the right value. The callers decide which it is.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::reconcile::merge_rows;
use super::row::Place;
use super::{
    Cell, CellKind, ClusteringKey, ColumnId, Counter, Mutation, PartitionKey, Row, Shard, Timestamp, fingerprint,
};

/// A hash of a cell's row, place and timestamp. That of a counter omits the timestamp, which each increment changes.
pub type CellId = u64;

/// The key of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowKey<'a> {
    /// The key of the row's partition.
    pub partition: &'a PartitionKey,
    /// `None` for the static row.
    pub clustering: Option<&'a ClusteringKey>,
}

/// A tie between replicas of type `R`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tie<R> {
    /// The cell on which the replicas disagree.
    pub cell: CellId,
    /// The cell's column.
    pub column: ColumnId,
    /// The cell's write timestamp.
    pub timestamp: Timestamp,
    /// The replicas whose value is not that of a majority of the cell's holders; all holders if there is none.
    pub odd: Vec<R>,
    /// The other holders.
    pub majority: Vec<R>,
    /// A hash of the greatest value; 0 for a counter.
    pub winner: u64,
    path: Option<Bytes>,
    /// The cell of one of the majority.
    agreed: Option<Cell>,
}

impl<R> Tie<R> {
    /// Puts the majority's value into the row of an odd replica.
    pub fn correct(&self, row: &mut Row) {
        let place = Place { column: self.column, path: self.path.as_ref() };
        let at = row.all_cells().position(|(other, _)| other == place);
        let (Some(at), Some(agreed)) = (at, &self.agreed) else { return };
        let Some(cell) = row.all_cells_mut().nth(at) else { return };

        if let (CellKind::Counter(own), CellKind::Counter(agreed)) = (&cell.kind, &agreed.kind) {
            // Its other shards may be newer than the majority's.
            let corrected = own.clone().filter_map(|shard| twin(agreed, &shard).or(Some(shard)));
            cell.kind = CellKind::Counter(corrected.unwrap_or_else(|| agreed.clone()));
        } else {
            *cell = agreed.clone();
        }
    }
}

impl RowKey<'_> {
    /// The ties between versions of this row, except in cells that some version overwrites or deletes.
    pub fn ties<R: Copy>(self, versions: &[(R, Row)]) -> Vec<Tie<R>> {
        let merged = versions.iter().map(|(_, row)| row.clone()).fold(Row::default(), merge_rows);

        let mut ties = Vec::new();
        for (place, winner) in merged.all_cells() {
            let cells = versions.iter().filter_map(|(replica, row)| Some((*replica, cell_at(row, place)?)));
            let holders = cells.filter(|(_, cell)| is_counter(cell) || cell.timestamp == winner.timestamp);
            let opponents = |cell: &Cell| holders.clone().filter(|(_, other)| contradict(cell, other)).count();
            if opponents(winner) == 0 {
                continue;
            }

            let contested: Vec<(R, &Cell)> = holders.clone().filter(|(_, cell)| opponents(cell) > 0).collect();
            let (odd, majority): (Vec<_>, Vec<_>) =
                contested.iter().copied().partition(|(_, cell)| 2 * opponents(cell) >= contested.len());
            ties.push(Tie {
                cell: self.cell_id(place, winner),
                column: place.column,
                timestamp: winner.timestamp,
                odd: odd.iter().map(|(replica, _)| *replica).collect(),
                majority: majority.iter().map(|(replica, _)| *replica).collect(),
                winner: value(winner).map_or(0, |bytes| fingerprint(bytes) as u64),
                path: place.path.cloned(),
                agreed: majority.first().map(|(_, cell)| Cell::clone(cell)),
            });
        }
        ties
    }

    fn cell_id(self, place: Place<'_>, cell: &Cell) -> CellId {
        let mut input = Vec::new();
        for part in [Some(self.partition.bytes()), self.clustering.map(ClusteringKey::bytes), place.path] {
            input.extend(part.map_or(0, |bytes| fingerprint(bytes)).to_le_bytes());
        }
        input.extend(place.column.0.to_le_bytes());
        if !is_counter(cell) {
            input.extend(cell.timestamp.0.to_le_bytes());
        }
        fingerprint(&input) as u64
    }

    fn retain_cells(self, row: &mut Row, stays: &mut dyn FnMut(CellId, &mut Cell) -> bool) {
        let mut stays = |place: Place<'_>, cell: &mut Cell| stays(self.cell_id(place, cell), cell);
        row.cells.retain_mut(|(column, cell)| stays(Place { column: *column, path: None }, cell));
        row.complex.retain_mut(|(column, complex)| {
            complex.cells.retain_mut(|(path, cell)| stays(Place { column: *column, path: Some(&*path) }, cell));
            !complex.is_empty()
        });
    }
}

/// Hashes of one replica's values and counter shards, to find the repair data that ties with them.
#[derive(Debug, Default)]
pub struct HeldValues(BTreeMap<CellId, u64>);

impl HeldValues {
    /// Records the values and counter shards of a row.
    pub fn add(&mut self, key: RowKey<'_>, row: &Row) {
        for (place, cell) in row.all_cells() {
            let id = key.cell_id(place, cell);
            if let CellKind::Counter(counter) = &cell.kind {
                self.0.extend(counter.shards().iter().map(|shard| (shard_id(id, shard), shard.value as u64)));
            } else if let Some(value) = value(cell) {
                self.0.insert(id, fingerprint(value) as u64);
            }
        }
    }

    /// Removes the values and shards that tie with held ones. Returns whether there were any.
    pub fn withhold_ties(&self, mutation: &mut Mutation) -> bool {
        let mut has_ties = false;
        let mut agrees = |id: CellId, hash: u64| {
            let agrees = self.0.get(&id).is_none_or(|held| *held == hash);
            has_ties |= !agrees;
            agrees
        };

        retain_cells(mutation, &mut |id, cell| {
            let CellKind::Counter(counter) = &cell.kind else {
                return value(cell).is_none_or(|value| agrees(id, fingerprint(value) as u64));
            };
            let keep = |shard: Shard| agrees(shard_id(id, &shard), shard.value as u64).then_some(shard);
            let Some(rest) = counter.clone().filter_map(keep) else { return false };
            *cell = rest.into_cell(cell.timestamp);
            true
        });
        has_ties
    }
}

/// Identifies one version of a shard of a counter.
fn shard_id(counter: CellId, shard: &Shard) -> CellId {
    let born = shard.born.map_or(i64::MIN, |born| born.0) as u64;
    let parts = [counter, u64::from(shard.node.0), shard.incarnation, born, shard.clock];
    fingerprint(parts.map(u64::to_le_bytes).as_flattened()) as u64
}

/// Removes the values of these cells. Counters stay, because their other shards may be new.
pub fn remove_values(mutation: &mut Mutation, cells: &[CellId]) {
    retain_cells(mutation, &mut |id, cell| value(cell).is_none() || !cells.contains(&id));
}

fn retain_cells(mutation: &mut Mutation, stays: &mut dyn FnMut(CellId, &mut Cell) -> bool) {
    let partition = &mutation.key;
    mutation.static_row.take_if(|row| {
        RowKey { partition, clustering: None }.retain_cells(row, stays);
        row.is_empty()
    });
    mutation.rows.retain_mut(|(key, row)| {
        RowKey { partition, clustering: Some(key) }.retain_cells(row, stays);
        !row.is_empty()
    });
}

/// The row with a hash in place of each value. Such rows have the same ties.
pub fn with_hashed_values(mut row: Row) -> Row {
    for cell in row.all_cells_mut() {
        if let CellKind::Live(value) | CellKind::Expiring { value, .. } = &mut cell.kind {
            *value = Bytes::copy_from_slice(&(fingerprint(value) as u64).to_le_bytes());
        }
    }
    row
}

fn cell_at<'a>(row: &'a Row, place: Place<'_>) -> Option<&'a Cell> {
    let Some(path) = place.path else { return row.cell(place.column) };
    let elements = &row.complex(place.column)?.cells;
    elements.binary_search_by(|(other, _)| other.cmp(path)).ok().map(|at| &elements[at].1)
}

fn is_counter(cell: &Cell) -> bool {
    matches!(cell.kind, CellKind::Counter(_))
}

fn value(cell: &Cell) -> Option<&Bytes> {
    cell.value_at(i64::MIN)
}

/// Whether two cells of one timestamp have different values, or two counters have them in one version of a shard.
fn contradict(one: &Cell, other: &Cell) -> bool {
    if let (CellKind::Counter(one), CellKind::Counter(other)) = (&one.kind, &other.kind) {
        return one.shards().iter().any(|shard| twin(other, shard).is_some_and(|twin| twin.value != shard.value));
    }
    value(one).zip(value(other)).is_some_and(|(one, other)| one != other)
}

/// The counter's shard with the same owner, birth and clock.
fn twin(counter: &Counter, shard: &Shard) -> Option<Shard> {
    let at = counter.shards().binary_search_by_key(&shard.identity(), Shard::identity).ok()?;
    Some(counter.shards()[at]).filter(|twin| twin.clock == shard.clock)
}
