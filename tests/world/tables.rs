//! The tables of a history. All have the key `(p, c)`, and only `p` is no integer. The seed chooses columns and
//! options.

use std::fmt;
use std::ops::Range;

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::shape::{KEYSPACES, Shape};
use crate::swarm::{Random, Swarm, Switch};

/// Writes collide here.
pub const HOT_PARTITIONS: Range<i64> = 0..4;

/// Writes are rare here, so that a lost one is not covered by the next.
pub const COLD_PARTITIONS: Range<i64> = 4..100;

/// The partitions from this one on get conditional writes, and except for those of locks no plain ones.
pub const FIRST_CONDITIONAL_PARTITION: i64 = 100;

/// The partitions of locks. All have the same serial level and region.
pub const LOCK_PARTITIONS: [i64; 3] = [104, 116, 128];

/// The largest error of a client's clock, in microseconds.
pub const SKEW_MAX_US: i64 = 50_000;

/// The clustering keys.
pub const ROWS: Range<i64> = 0..3;

/// The values of [`Column::Group`].
pub const GROUPS: Range<i64> = 0..4;

/// The columns of a view, besides the table's key.
pub const VIEW_COLUMNS: &[Column] = &[Column::A, Column::B, Column::Group];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Column {
    /// No real column: INSERT writes it, and it keeps a row without values alive.
    Marker,
    A,
    B,
    /// The key of indexes and views.
    Group,
    /// See [`Part::Column`].
    Extra,
    Static,
    Map,
    Set,
    List,
    Pair,
    /// The point `[value, 7]`.
    Vector,
    Count,
}

impl Column {
    pub fn name(self) -> &'static str {
        self.definition().split_once(' ').map_or("", |(name, _)| name)
    }

    fn definition(self) -> &'static str {
        match self {
            Column::Marker => "",
            Column::A => "a int",
            Column::B => "b int",
            Column::Group => "g int",
            Column::Extra => "extra int",
            Column::Static => "st int STATIC",
            Column::Map => "m map<int, int>",
            Column::Set => "s set<int>",
            Column::List => "l list<int>",
            Column::Pair => "u pair",
            Column::Vector => "e vector<float, 2>",
            Column::Count => "n counter",
        }
    }
}

/// What the operator can add to a table and drop again, unless it has counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// [`Column::Extra`].
    Column,
    Index,
    /// Only for a table with [`Column::Vector`].
    VectorIndex,
    View,
}

/// Where the timestamps of plain writes come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timestamps {
    Server,
    /// The client's clock.
    Driver,
    /// Weeks ago, and not in the order of the writes.
    Backdated,
    /// The client's clock in the wrong unit.
    Milliseconds,
}

impl Timestamps {
    /// Whether they are older than any lateness.
    pub fn are_old(self) -> bool {
        matches!(self, Timestamps::Backdated | Timestamps::Milliseconds)
    }
}

#[derive(Clone)]
pub struct Table {
    /// As `keyspace.name`.
    pub name: String,
    pub is_counter: bool,
    /// Without the key and [`Column::Extra`].
    pub columns: Vec<Column>,
    pub timestamps: Timestamps,
    pub accepts_any_timestamp: bool,
    pub purges_by_deletion_time: bool,
    pub lateness_s: u32,
    pub has_time_windows: bool,
    /// The class of the option `compression`.
    pub compressor: Option<&'static str>,
    pub is_descending: bool,
    /// The parts to add once it is created.
    pub parts: Vec<Part>,
}

/// Two ordinary tables, and perhaps one of counters.
pub fn draw(swarm: &Swarm) -> Vec<Table> {
    let mut tables = vec![Table::draw(swarm, "t0"), Table::draw(swarm, "t1")];
    if swarm.is_on(Switch::Counters) {
        tables.push(Table::of_counters("counts"));
    }
    tables[1].name = format!("{}.t1", Shape::keyspace_names(swarm).last().unwrap());
    tables
}

pub fn keyspace_of(table: &str) -> &'static str {
    KEYSPACES.into_iter().rfind(|keyspace| table.starts_with(keyspace)).unwrap()
}

impl Table {
    pub fn plain(name: &str) -> Table {
        Table {
            name: format!("{}.{name}", KEYSPACES[0]),
            is_counter: false,
            // DESCRIBE prints them in another order.
            columns: vec![Column::Group, Column::B, Column::A],
            timestamps: Timestamps::Server,
            accepts_any_timestamp: false,
            purges_by_deletion_time: false,
            lateness_s: 3_600,
            has_time_windows: false,
            compressor: None,
            is_descending: false,
            parts: Vec::new(),
        }
    }

    pub fn of_counters(name: &str) -> Table {
        Table { is_counter: true, columns: vec![Column::Count], ..Table::plain(name) }
    }

    fn draw(swarm: &Swarm, name: &str) -> Table {
        let random = |choice: &str| -> Random { swarm.random(&format!("table {name} {choice}")) };
        let has = |switch: Switch| swarm.is_on(switch) && random(&switch.to_string()).random_ratio(3, 4);
        let mut table = Table::plain(name);

        table.columns.extend(has(Switch::Statics).then_some(Column::Static));
        table.columns.extend(has(Switch::UserTypes).then_some(Column::Pair));
        if has(Switch::Collections) {
            table.columns.extend([Column::Map, Column::Set, Column::List]);
        }
        table.parts.extend(has(Switch::Indexes).then_some(Part::Index));
        if has(Switch::Indexes) && random("vectors").random_ratio(1, 2) {
            table.columns.push(Column::Vector);
            table.parts.push(Part::VectorIndex);
        }
        table.parts.extend(has(Switch::Views).then_some(Part::View));

        table.purges_by_deletion_time = has(Switch::PurgeByDeletionTime);
        table.accepts_any_timestamp = has(Switch::AnyTimestamps) || table.purges_by_deletion_time;
        if has(Switch::ClientTimestamps) {
            let kinds = [Timestamps::Driver, Timestamps::Backdated, Timestamps::Milliseconds, Timestamps::Milliseconds];
            let kinds = if table.accepts_any_timestamp { &kinds[..] } else { &kinds[..1] };
            table.timestamps = *kinds.choose(&mut random("timestamps")).unwrap();
        }
        table.timestamps = match table.timestamps {
            Timestamps::Milliseconds if !table.purges_by_deletion_time => Timestamps::Backdated,
            Timestamps::Server if swarm.is_on(Switch::SkewedClients) => Timestamps::Driver,
            timestamps => timestamps,
        };
        // The tables often differ, so that a batch can be too late for only one of them.
        if swarm.is_on(Switch::ShortLateness) && (name == "t0" || random("is short").random_ratio(1, 3)) {
            table.lateness_s = *[1, 1, 10, 60, 60, 60].choose(&mut random("lateness")).unwrap();
        }

        table.has_time_windows = has(Switch::TimeWindows);
        table.compressor = *[None, None, Some("Zstd"), Some("LZ4"), Some("Noop")].choose(&mut random("codec")).unwrap();
        table.is_descending = random("order").random_ratio(1, 3);
        table
    }

    /// The name without the keyspace.
    pub fn short_name(&self) -> &str {
        self.name.split_once('.').map_or(&self.name, |(_, name)| name)
    }

    pub fn keyspace(&self) -> &'static str {
        keyspace_of(&self.name)
    }

    /// It must precede the table.
    pub fn create_type(&self) -> String {
        format!("CREATE TYPE IF NOT EXISTS {}.pair (f0 int, f1 int)", self.keyspace())
    }

    pub fn create(&self) -> String {
        let columns: Vec<_> = self.columns.iter().map(|column| column.definition()).collect();
        let mut options = vec![
            format!("CLUSTERING ORDER BY (c {})", if self.is_descending { "DESC" } else { "ASC" }),
            format!("lateness = {}", self.lateness_s),
            format!("timestamps = '{}'", if self.accepts_any_timestamp { "any" } else { "bounded" }),
        ];
        if self.purges_by_deletion_time {
            options.push("purge_by = 'deletion_time'".to_owned());
        }
        if self.has_time_windows {
            options.push("compaction = {'window_s': 60}".to_owned());
        } else {
            // With the smallest target, a kilobyte of overwritten rows is merged for space.
            options.push("compaction = {'target_size_mib': 1}".to_owned());
        }
        options.extend(self.compressor.map(|name| format!("compression = {{'class': '{name}Compressor'}}")));

        let columns = columns.join(", ");
        format!(
            "CREATE TABLE {} (p uuid, c int, {columns}, PRIMARY KEY (p, c)) WITH {}",
            self.name,
            options.join(" AND ")
        )
    }

    pub fn add(&self, part: Part) -> String {
        let name = &self.name;
        match part {
            Part::Column => format!("ALTER TABLE {name} ADD IF NOT EXISTS {}", Column::Extra.definition()),
            Part::Index => format!("CREATE INDEX IF NOT EXISTS {}_index ON {name} (g)", self.short_name()),
            Part::VectorIndex => format!(
                "CREATE INDEX IF NOT EXISTS {}_nearest ON {name} (e) USING 'sai' \
                 WITH OPTIONS = {{'similarity_function': 'euclidean'}}",
                self.short_name()
            ),
            Part::View => format!(
                "CREATE MATERIALIZED VIEW IF NOT EXISTS {name}_view AS SELECT g, p, c, a, b FROM {name} \
                 WHERE g IS NOT NULL AND p IS NOT NULL AND c IS NOT NULL PRIMARY KEY (g, p, c)"
            ),
        }
    }

    /// The index and the view of a restored copy have other names, so this does not drop them.
    pub fn drop(&self, part: Part) -> String {
        let name = &self.name;
        match part {
            Part::Column => format!("ALTER TABLE {name} DROP IF EXISTS {}", Column::Extra.name()),
            Part::Index => format!("DROP INDEX IF EXISTS {name}_index"),
            Part::VectorIndex => format!("DROP INDEX IF EXISTS {name}_nearest"),
            Part::View => format!("DROP MATERIALIZED VIEW IF EXISTS {name}_view"),
        }
    }

    /// The features that every write to it exercises.
    pub fn switches(&self) -> impl Iterator<Item = Switch> + use<> {
        let features = [
            (Switch::Counters, self.is_counter),
            (Switch::AnyTimestamps, self.accepts_any_timestamp),
            (Switch::PurgeByDeletionTime, self.purges_by_deletion_time),
            (Switch::ShortLateness, self.lateness_s <= 60),
            (Switch::TimeWindows, self.has_time_windows),
        ];
        features.into_iter().filter_map(|(switch, is_used)| is_used.then_some(switch))
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} /* {:?} timestamps */", self.create(), self.timestamps)
    }
}
