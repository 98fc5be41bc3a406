//! The rows of a damaged table, and the writes that one replica lacks or has in another form.

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, Complex, Deletion, Liveness, LivenessKind, Mutation, MutationBuilder,
    PartitionKey, Row, Table, Timestamp,
};

use crate::ledger::{SECOND_US, now_us};
use crate::swarm::Random;

pub const COLUMNS: &str = "p bigint, c bigint, s bigint STATIC, v bigint, m map<bigint, bigint>, PRIMARY KEY (p, c)";

/// The clustering keys of a partition's first rows.
const ROWS: [i64; 4] = [0, 1, 2, 3];

/// The row that a write is meant for, and the one that a misplaced write hits.
const RIGHT_ROW: i64 = 1;
const WRONG_ROW: i64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Write {
    DeletePartition,
    DeleteRange,
    DeleteRow,
    DeleteCell,
    DeleteCollection,
    UpdateRow,
    InsertRow,
}

/// What has become of a write on the odd replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    Lost,
    /// Its timestamp is below that of the first rows.
    TooOld,
    /// It has another clustering key.
    Misplaced,
}

#[derive(Debug, Clone, Copy)]
pub struct Damage {
    write: Write,
    flaw: Flaw,
}

/// Composes the mutations of one partition.
pub struct Partition<'a> {
    pub table: &'a Table,
    pub key: i64,
    /// The timestamp of its first rows.
    pub first_us: i64,
}

impl Damage {
    pub fn draw(random: &mut Random) -> Damage {
        use Write::{DeleteCell, DeleteCollection, DeletePartition, DeleteRange, DeleteRow, InsertRow, UpdateRow};

        let writes = [DeletePartition, DeleteRange, DeleteRow, DeleteCell, DeleteCollection, UpdateRow, InsertRow];
        let write = *writes.choose(random).unwrap();
        let flaw = match random.random_range(0..4) {
            0 => Flaw::TooOld,
            1 if write != DeletePartition => Flaw::Misplaced,
            _ => Flaw::Lost,
        };
        Damage { write, flaw }
    }
}

pub fn partition_key(key: i64) -> PartitionKey {
    PartitionKey::from_bytes(bigint(key))
}

impl Partition<'_> {
    pub fn first_rows(&self) -> Mutation {
        let mut mutation = self.builder();
        let static_cell = (self.column("s"), live(0, self.first_us));
        mutation.add_static(Row { cells: vec![static_cell], ..Row::default() });
        for row in ROWS {
            mutation.add_row(self.clustering(row), self.row(0, self.first_us));
        }
        mutation.finish()
    }

    /// The write as the healthy replicas have it.
    pub fn intact(&self, damage: Damage, timestamp_us: i64) -> Mutation {
        self.write(damage.write, RIGHT_ROW, timestamp_us)
    }

    /// The write as the odd replica has it.
    pub fn damaged(&self, damage: Damage, timestamp_us: i64) -> Option<Mutation> {
        match damage.flaw {
            Flaw::Lost => None,
            Flaw::TooOld => Some(self.write(damage.write, RIGHT_ROW, self.first_us - 1)),
            Flaw::Misplaced => Some(self.write(damage.write, WRONG_ROW, timestamp_us)),
        }
    }

    fn write(&self, write: Write, row: i64, timestamp_us: i64) -> Mutation {
        let timestamp = Timestamp(timestamp_us);
        let deletion = Deletion { timestamp, ldt_s: now_us() / SECOND_US };
        let key = self.clustering(row);

        let mut mutation = self.builder();
        match write {
            Write::DeletePartition => mutation.delete_partition(deletion),
            Write::DeleteRange => mutation.delete_range(key.before(), self.clustering(row + 1).after(), deletion),
            Write::DeleteRow => mutation.add_row(key, Row { deletion: Some(deletion), ..Row::default() }),
            Write::DeleteCell => {
                let tombstone = Cell { timestamp, kind: CellKind::Tombstone { ldt_s: deletion.ldt_s } };
                mutation.add_row(key, Row { cells: vec![(self.column("v"), tombstone)], ..Row::default() });
            }
            Write::DeleteCollection => {
                let emptied = Complex::of(Some(deletion), []).unwrap();
                mutation.add_row(key, Row { complex: vec![(self.column("m"), emptied)], ..Row::default() });
            }
            Write::UpdateRow => mutation.add_row(key, self.row(1, timestamp_us)),
            Write::InsertRow => mutation.add_row(self.clustering(ROWS.len() as i64 + row), self.row(1, timestamp_us)),
        }
        mutation.finish()
    }

    fn row(&self, value: i64, timestamp_us: i64) -> Row {
        let map = Complex::of(None, [(bigint(0), live(value, timestamp_us))]).unwrap();
        Row {
            marker: Some(Liveness { timestamp: Timestamp(timestamp_us), kind: LivenessKind::Live }),
            deletion: None,
            cells: vec![(self.column("v"), live(value, timestamp_us))],
            complex: vec![(self.column("m"), map)],
        }
    }

    fn builder(&self) -> MutationBuilder {
        MutationBuilder::new(self.table.id, partition_key(self.key))
    }

    fn clustering(&self, row: i64) -> ClusteringKey {
        ClusteringKey::encode(&[bigint(row)], &self.table.clustering_types()).unwrap()
    }

    fn column(&self, name: &str) -> ColumnId {
        self.table.column(name).unwrap().id
    }
}

fn live(value: i64, timestamp_us: i64) -> Cell {
    Cell { timestamp: Timestamp(timestamp_us), kind: CellKind::Live(bigint(value)) }
}

fn bigint(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}
