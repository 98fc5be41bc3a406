//! Gives a store thousands of small SSTables that compaction leaves alone, as it does the large ones of a full node.
//!
//! ```text
//!   t0, t1, ...   one file each
//!   series        one time window per day, each a file with the same few partitions
//!   kv            all remaining files; no two overlap
//! ```

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Direction, Mutation, NodeId, ScanRange, Slice, Stamp, Table};
use trefoil_storage::memtable::Memtable;
use trefoil_storage::store::{Content, Expected, Store, TableSpec};

use super::tables::{
    DAILY_WINDOWS, DAY_US, create_keyspace, create_table, inserted, mutation, named, noise, partition_key, spec,
};
use crate::soak;

pub const KV: &str = "kv";
pub const SERIES: &str = "series";
/// The first of the tables with one file.
pub const SMALL: &str = "t0";

pub const VALUE_BYTES: usize = 100;

/// The partitions of `series`.
pub const SENSORS: Range<i64> = 0..4;

/// The limit of a read of the newest rows; fewer than a window has.
pub const NEWEST_ROWS: u32 = 10;

const ROWS_PER_WINDOW: i64 = 16;
const PARTITIONS_PER_FILE: usize = 8;

/// Point reads go to this many files at either size, so that they miss the cache equally often.
const SAMPLED_FILES: usize = 32;

#[derive(Debug, Clone, Copy)]
pub struct Counts {
    pub files: u64,
    pub tables: u64,
    pub days: u64,
}

impl Counts {
    /// The soak's counts, or the smaller ones of the ordinary suite.
    pub fn full() -> Counts {
        Counts { files: soak::count("files", 1_000), tables: soak::count("tables", 100), days: soak::count("days", 90) }
    }

    pub fn tenth(self) -> Counts {
        Counts { files: self.files / 10, tables: self.tables / 10, days: self.days / 10 }
    }

    /// The statements that create the keyspace and the tables.
    pub fn schema(self) -> Vec<String> {
        assert!(self.tables >= 3 && self.days >= 2, "{self}: a tenth needs at least 3 tables and 2 days");
        assert!(self.files >= self.tables + self.days, "{self}: each table and each day needs a file");
        let series = create_table(SERIES, &format!("WITH CLUSTERING ORDER BY (c DESC) AND {DAILY_WINDOWS}"));
        let small = self.small_tables().map(|name| create_table(&name, ""));
        [create_keyspace(), create_table(KV, ""), series].into_iter().chain(small).collect()
    }

    /// Partitions of `kv`, each in another file. Their only row is 0.
    pub fn sampled_keys(self) -> Vec<i64> {
        let keys = self.keys_by_token();
        let stride = (keys.len() / SAMPLED_FILES).max(PARTITIONS_PER_FILE);
        keys.into_iter().step_by(stride).take(SAMPLED_FILES).collect()
    }

    /// What a read of a sensor's newest rows returns.
    pub fn newest_rows(self, sensor: i64) -> Vec<(i64, Bytes)> {
        let newest_first = (0..self.days as i64 * ROWS_PER_WINDOW).rev();
        newest_first.take(NEWEST_ROWS as usize).map(|c| (c, value_of(sensor, c))).collect()
    }

    fn small_tables(self) -> impl Iterator<Item = String> {
        (0..self.tables - 2).map(|number| format!("t{number}"))
    }

    fn keys_by_token(self) -> Vec<i64> {
        let files = self.files - self.days - (self.tables - 2);
        let mut keys: Vec<i64> = (0..files as i64 * PARTITIONS_PER_FILE as i64).collect();
        keys.sort_by_cached_key(|p| partition_key(*p).token());
        keys
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} SSTables, {} tables, {} days", self.files, self.tables, self.days)
    }
}

/// The value of a row, in any table.
pub fn value_of(p: i64, c: i64) -> Bytes {
    noise(p * 1_000_003 + c, VALUE_BYTES)
}

/// Inserts these rows of partition `p`.
pub fn insert(table: &Table, p: i64, rows: Range<i64>, at_us: i64) -> Mutation {
    mutation(table, p, rows.map(|c| (c, inserted(table, value_of(p, c), at_us))))
}

/// Fills the tables of [`Counts::schema`] with a history that ends a day before `now_us`, and closes the store.
pub fn plant(store: Store, tables: &[Table], counts: Counts, now_us: i64) {
    begin_loading(&store, tables);
    let days = counts.days as i64;
    let first_us = (now_us / DAY_US - 1 - days) * DAY_US;
    for name in counts.small_tables() {
        let table = named(tables, &name);
        load(&store, table, [(first_us, vec![insert(table, 0, 0..1, first_us)])]);
    }
    let series = named(tables, SERIES);
    let window = |day: i64| {
        let (at_us, rows) = (first_us + day * DAY_US, day * ROWS_PER_WINDOW..(day + 1) * ROWS_PER_WINDOW);
        (at_us, SENSORS.map(|sensor| insert(series, sensor, rows.clone(), at_us)).collect::<Vec<_>>())
    };
    load(&store, series, (0..days).map(window));
    let (kv, keys) = (named(tables, KV), counts.keys_by_token());
    let files = keys.chunks(PARTITIONS_PER_FILE).zip((0..days).cycle()).map(|(keys, day)| {
        let at_us = first_us + day * DAY_US;
        (at_us, keys.iter().map(|p| insert(kv, *p, 0..1, at_us)).collect::<Vec<_>>())
    });
    load(&store, kv, files);
    assert_eq!(store.status().sstables, counts.files);
    store.close().unwrap();
}

/// Lets the tables accept [`load`] until the store is opened again.
pub fn begin_loading(store: &Store, tables: &[Table]) {
    let loading: Vec<_> = tables.iter().map(|table| TableSpec { content: Content::Loading, ..spec(table) }).collect();
    store.table_lifecycle().set_tables(&loading).unwrap();
}

/// Adds one SSTable for each time and list of mutations, as a restore does: in one manifest edit, without the log.
pub fn load(store: &Store, table: &Table, files: impl IntoIterator<Item = (i64, Vec<Mutation>)>) {
    let (loader, mut written) = (store.loader(table.id).unwrap(), Vec::new());
    for (at_us, mutations) in files {
        let (memtable, stamp) = (Arc::new(Memtable::new()), Stamp(at_us));
        let kind = RecordKind::Nameless { composer: NodeId(1), known_through: stamp };
        for mutation in &mutations {
            let record = CheckedRecord::encode(kind, table.keyspace, stamp, mutation);
            memtable.insert(record.token(), &record.mutation().unwrap()).unwrap();
        }
        let expected = Expected { stamps: (stamp, stamp), density_bytes: 0.0 };
        let mut stream = memtable.scan(ScanRange::default(), &[Slice::all()], Direction::Forward);
        written.extend(loader.write(&mut stream, &expected).unwrap());
    }
    store.load(table.id, written).unwrap();
}
