//! Chooses and runs one random request.

mod counter_resets;
mod locks;

use std::collections::BTreeSet;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::application::{Application, Query};
use super::call::{Call, PAGE_ROWS};
use super::route::Route;
use super::statements::Composer;
use crate::ledger::{Action, Cell, Condition, Key, Outcome, Presence, SECOND_US, Selection, Write, now_us};
use crate::swarm::{Random, Swarm, Switch};
use crate::tables::{
    COLD_PARTITIONS, Column, FIRST_CONDITIONAL_PARTITION, GROUPS, HOT_PARTITIONS, Part, ROWS, SKEW_MAX_US, Table,
    Timestamps,
};

/// More than any lateness.
const BACKDATING_US: i64 = 20 * 86_400 * SECOND_US;

/// Backdated writes that are less than this apart can have their timestamps in either order.
const DISORDER_US: i64 = 60 * SECOND_US;

/// A table with less refuses logged batches.
const BATCH_LATENESS_MIN_S: u32 = 50;

const TTLS_S: [i64; 4] = [2, 10, 40, 86_400];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    /// A `Write` to a counter table that deletes nothing.
    Increment,
    RowDeletion,
    Batch,
    ConditionalWrite,
    Read,
    SerialRead,
    Lookup,
    Nearest,
    Scan,
}

pub struct Request<'a> {
    application: &'a Application,
    table: &'a Table,
    /// Unique within a history.
    number: i64,
    random: Random,
}

/// Each way to send it returns `None` unless it has succeeded.
impl<'a> Request<'a> {
    pub fn new(application: &'a Application, table: &'a Table) -> Request<'a> {
        let number = application.ledger.unique_value();
        Request {
            application,
            table,
            number,
            random: application.cluster.setup.swarm.random(&format!("request {number}")),
        }
    }

    pub async fn scan(mut self) -> Option<()> {
        let route = self.route(None)?;
        self.read(Selection::Table, route).await
    }

    /// Writes a row that is rarely written, with a condition if possible.
    pub async fn write_cold_row(mut self) -> Option<()> {
        let cluster = &self.application.cluster;
        let is_serial = cluster.setup.swarm.is_on(Switch::ConditionalWrites) && !self.table.is_counter;
        let (kind, offset) =
            if is_serial { (Kind::ConditionalWrite, FIRST_CONDITIONAL_PARTITION) } else { (Kind::Write, 0) };

        let key =
            Key { partition: self.random.random_range(COLD_PARTITIONS) + offset, row: self.random.random_range(ROWS) };
        let route = self.route(is_serial.then_some(key.partition))?;
        self.write(kind, key, route).await
    }

    /// Sends a write that a fault can leave half done: a batch, a conditional change of a row, or a counter's reset.
    pub async fn write_in_steps(mut self) -> Option<()> {
        if self.may_reset_counters() {
            return self.reset_counter().await;
        }

        let cluster = &self.application.cluster;
        let has_batches = cluster.setup.swarm.is_on(Switch::Batches);
        let claimed = self.application.claimed_rows(self.table).choose(&mut self.random).copied();
        let claimed = claimed.filter(|_| !has_batches || self.random.random());
        let (kind, key) = match claimed {
            Some(key) => (Kind::ConditionalWrite, key),
            None => (if has_batches { Kind::Batch } else { Kind::Write }, draw_key(&mut self.random)),
        };

        let route = self.route(claimed.map(|key| key.partition))?;
        self.write(kind, key, route).await
    }

    /// Sends any kind of request.
    pub async fn run(mut self) -> Option<()> {
        let is_on = |switch| self.application.cluster.setup.swarm.is_on(switch);
        let has_conditions = is_on(Switch::ConditionalWrites) && !self.table.is_counter;
        if has_conditions && self.may_use_locks() && self.random.random_ratio(1, 8) {
            return self.use_lock().await;
        }

        let is_on = |switch| self.application.cluster.setup.swarm.is_on(switch);
        let has_vectors = self.application.ledger.has(&self.table.name, Part::VectorIndex) == Presence::Must;
        let weights = [
            (Kind::Write, 40),
            (Kind::Batch, if is_on(Switch::Batches) { 10 } else { 0 }),
            (Kind::ConditionalWrite, if has_conditions { 35 } else { 0 }),
            (Kind::Read, 20),
            (Kind::SerialRead, if has_conditions { 5 } else { 0 }),
            (Kind::Lookup, if self.table.is_counter { 0 } else { 3 }),
            (Kind::Nearest, if has_vectors { 4 } else { 0 }),
            (Kind::Scan, 1),
        ];
        let kind = weights.choose_weighted(&mut self.random, |(_, weight)| *weight).unwrap().0;

        let is_serial = matches!(kind, Kind::ConditionalWrite | Kind::SerialRead);
        let mut key = draw_key(&mut self.random);
        if is_serial || has_conditions && kind == Kind::Read && self.random.random_ratio(1, 4) {
            // Rounds contend only if few rows share the load.
            if self.random.random_ratio(1, 3) {
                key = Key { partition: key.partition % 2 + 1, row: ROWS.start };
            }
            key.partition += FIRST_CONDITIONAL_PARTITION;
        }
        if kind == Kind::SerialRead {
            // It completes the write that was interrupted there.
            key = *self.application.ledger.undecided_rows(&self.table.name).choose(&mut self.random).unwrap_or(&key);
        }
        let route = self.route(is_serial.then_some(key.partition))?;

        let selection = match kind {
            Kind::Write | Kind::Increment | Kind::RowDeletion | Kind::Batch | Kind::ConditionalWrite => {
                return self.write(kind, key, route).await;
            }
            Kind::Read if self.random.random() => Selection::Row(key),
            Kind::Read if self.number % 4 == 0 => Selection::UpTo(key.partition % 8 + 2),
            Kind::Read => Selection::Partition(key.partition),
            Kind::SerialRead => Selection::SerialRow(key),
            Kind::Lookup => Selection::Group(self.random.random_range(GROUPS)),
            Kind::Nearest => Selection::Nearest {
                to: self.random.random_range(0..=self.number),
                count: self.random.random_range(1..6),
            },
            Kind::Scan => Selection::Table,
        };
        self.read(selection, route).await
    }

    /// Sends a plain write to a random row.
    pub async fn write_once(mut self, route: Route) -> Option<()> {
        let key = draw_key(&mut self.random);
        self.write(Kind::Write, key, route).await
    }

    /// Sends a plain write to this row, or an increment of its counter.
    pub async fn write_row(mut self, key: Key, route: Route) -> Option<()> {
        self.write(if self.table.is_counter { Kind::Increment } else { Kind::Write }, key, route).await
    }

    fn route(&mut self, serial_partition: Option<i64>) -> Option<Route> {
        Route::draw(&self.application.cluster, self.table.keyspace(), &mut self.random, serial_partition)
    }

    async fn read(&mut self, selection: Selection, route: Route) -> Option<()> {
        let Request { application, table, .. } = *self;
        let has_view = application.ledger.has(&table.name, Part::View) == Presence::Must;
        let view = match selection {
            Selection::Group(_) if has_view && self.random.random() => {
                application.view_of(route.clone(), table).await.ok()?
            }
            _ => None,
        };
        let page_rows = match selection {
            Selection::Partition(_) if self.random.random() => self.random.random_range(1..3),
            Selection::UpTo(_) if self.random.random() => self.random.random_range(3..20),
            Selection::Table | Selection::Group(_) if self.random.random() => self.random.random_range(10..50),
            _ => PAGE_ROWS,
        };

        application.read(route, &Query { table, view: view.as_deref(), selection, page_rows }).await.ok().map(drop)
    }

    async fn write(&mut self, kind: Kind, key: Key, route: Route) -> Option<()> {
        let Request { application, table, .. } = *self;
        let swarm = &application.cluster.setup.swarm;
        if kind == Kind::Batch && self.random.random() {
            let mut tables = application.ledger.tables();
            tables.retain(|table| !table.is_counter && table.lateness_s >= BATCH_LATENESS_MIN_S);
            if tables.len() > 1 {
                return self.write_tables(&tables, route).await;
            }
        }

        let condition = (kind == Kind::ConditionalWrite)
            .then(|| application.claim(table, key).map_or(Condition::NotExists, Condition::Equals));

        let is_plain = condition.is_none() && !table.is_counter;
        let timestamp = self.timestamp().filter(|_| is_plain);
        let expires = is_plain && swarm.is_on(Switch::Ttls) && self.random.random_ratio(1, 4);
        let ttl_s = TTLS_S.choose(&mut self.random).copied().filter(|_| expires);

        let mut composer = self.composer(timestamp.filter(|_| table.timestamps.are_old()), ttl_s);
        let (text, is_atomic) = match condition {
            Some(condition) => {
                let deletes = swarm.is_on(Switch::Deletes) && composer.random.random_ratio(2, 5);
                (composer.conditional(key, condition, deletes), true)
            }
            None if kind == Kind::Batch => batch(&mut composer, swarm, key),
            None if kind == Kind::Increment => (composer.increment(key), true),
            None if kind == Kind::RowDeletion => (composer.delete_row(key), true),
            None => (statement(&mut composer, swarm, key), true),
        };

        let changes = composer.changes;
        // Nodes must ignore a driver's timestamp in a table of counters.
        let ignored = (table.is_counter && swarm.is_on(Switch::SkewedClients)).then(|| self.clock_us());
        let default_timestamp = timestamp.filter(|_| table.timestamps == Timestamps::Driver).or(ignored);
        let mut call = Call { default_timestamp, changes_counters: table.is_counter, ..Call::new(route, text) };
        let mut write = Write {
            table: table.name.clone(),
            description: call.to_string(),
            changes,
            condition,
            atomic_unit: is_atomic.then_some(self.number),
            replicas: call.route.replicas(&application.cluster, table.keyspace()),
            timestamp,
            ttl_s,
        };

        let mut outcome = application.write(&call, std::slice::from_ref(&write)).await;
        if call.route.is_prepared && may_retry(&write, outcome) {
            call.route = self.route(condition.map(|_| key.partition))?;
            write.description = call.to_string();
            write.replicas = call.route.replicas(&application.cluster, table.keyspace());
            outcome = application.write(&call, std::slice::from_ref(&write)).await;
        }

        matches!(outcome, Outcome::Acknowledged(_))
            .then(|| application.exercised(self.switches(kind, &write).into_iter().chain(call.route.switches())))
    }

    /// Sends a logged batch with one statement for each table.
    async fn write_tables(&self, tables: &[Table], route: Route) -> Option<()> {
        let application = self.application;
        let compose = |table| Request::new(application, table).part_of_batch(self.number, &route);
        let parts: Vec<Write> = tables.iter().map(compose).collect();
        let statements: Vec<&str> = parts.iter().map(|part| part.description.as_str()).collect();
        let call = Call::new(route, format!("BEGIN BATCH {}; APPLY BATCH", statements.join("; ")));

        let outcome = application.write(&call, &parts).await;
        matches!(outcome, Outcome::Acknowledged(_)).then(|| application.exercised([Switch::Batches]))
    }

    /// Its description is its statement.
    fn part_of_batch(mut self, batch: i64, route: &Route) -> Write {
        let cluster = &self.application.cluster;
        let key = draw_key(&mut self.random);
        let timestamp = self.timestamp();
        let mut composer = self.composer(timestamp, None);

        Write {
            table: composer.table.name.clone(),
            description: row_statement(&mut composer, &cluster.setup.swarm, key),
            changes: composer.changes,
            condition: None,
            atomic_unit: Some(batch),
            replicas: route.replicas(cluster, composer.table.keyspace()),
            timestamp,
            ttl_s: None,
        }
    }

    fn composer(&mut self, timestamp: Option<i64>, ttl_s: Option<i64>) -> Composer<'_> {
        Composer {
            columns: self.columns(),
            random: &mut self.random,
            table: self.table,
            value: self.number,
            timestamp,
            ttl_s,
            changes: Vec::new(),
        }
    }

    fn columns(&self) -> Vec<Column> {
        let has_extra = self.application.ledger.has(&self.table.name, Part::Column) != Presence::Never;
        let columns = self.table.columns.iter().copied().filter(|column| *column != Column::Static);
        columns.chain(has_extra.then_some(Column::Extra)).collect()
    }

    fn timestamp(&mut self) -> Option<i64> {
        match self.table.timestamps {
            Timestamps::Server => None,
            Timestamps::Driver => Some(self.clock_us()),
            Timestamps::Backdated => Some(now_us() - BACKDATING_US - self.random.random_range(0..DISORDER_US)),
            Timestamps::Milliseconds => Some(now_us() / 1_000),
        }
    }

    /// The time by the clock of some client.
    fn clock_us(&mut self) -> i64 {
        if !self.application.cluster.setup.swarm.is_on(Switch::SkewedClients) {
            return now_us();
        }
        self.application.exercised([Switch::SkewedClients]);
        now_us() + [-SKEW_MAX_US, -SKEW_MAX_US / 10, 0, SKEW_MAX_US / 10, SKEW_MAX_US].choose(&mut self.random).unwrap()
    }

    /// The features that a write exercises.
    fn switches(&self, kind: Kind, write: &Write) -> BTreeSet<Switch> {
        let has = |part| self.application.ledger.has(&write.table, part) == Presence::Must;
        let features = [
            (Switch::Batches, kind == Kind::Batch),
            (Switch::ConditionalWrites, write.condition.is_some()),
            (Switch::ClientTimestamps, write.timestamp.is_some()),
            (Switch::Ttls, write.ttl_s.is_some()),
            (Switch::Indexes, has(Part::Index)),
            (Switch::Views, has(Part::View)),
        ];
        let mut switches: BTreeSet<Switch> = self.table.switches().collect();
        switches.extend(features.into_iter().filter_map(|(switch, is_used)| is_used.then_some(switch)));

        for change in &write.changes {
            switches.extend(match change.action {
                Action::Put(Cell(Column::Map | Column::Set | Column::List, _), _) => &[Switch::Collections][..],
                Action::Put(Cell(Column::Pair, _), _) => &[Switch::UserTypes],
                Action::Put(Cell(Column::Static, _), _) => &[Switch::Statics],
                Action::DeleteRow if self.table.switches().any(|it| it == Switch::ShortLateness) => {
                    &[Switch::Deletes, Switch::Purging]
                }
                Action::DeleteRow => &[Switch::Deletes],
                _ => &[],
            });
        }
        switches
    }
}

/// Whether a second attempt can have no other effect than the first.
fn may_retry(write: &Write, outcome: Outcome) -> bool {
    let changes_list = write.changes.iter().any(|it| matches!(it.action, Action::Put(Cell(Column::List, _), _)));
    outcome == Outcome::NotApplied || (outcome == Outcome::Unknown && write.timestamp.is_some() && !changes_list)
}

fn draw_key(random: &mut Random) -> Key {
    let partitions = if random.random() { HOT_PARTITIONS } else { COLD_PARTITIONS };
    Key { partition: random.random_range(partitions), row: random.random_range(ROWS) }
}

/// Any plain statement.
fn statement(composer: &mut Composer<'_>, swarm: &Swarm, key: Key) -> String {
    let deletes = swarm.is_on(Switch::Deletes);
    match composer.random.random_range(0..100) {
        0..3 if deletes => composer.delete_partition(key.partition),
        3..8 if deletes => composer.delete_range(key),
        8..18 if composer.table.columns.contains(&Column::Static) => composer.update_static(key.partition),
        _ => row_statement(composer, swarm, key),
    }
}

/// A plain statement that changes only one row.
fn row_statement(composer: &mut Composer<'_>, swarm: &Swarm, key: Key) -> String {
    match composer.random.random_range(0..10) {
        0 if swarm.is_on(Switch::Deletes) => composer.delete_row(key),
        1 if swarm.is_on(Switch::Deletes) => composer.delete_cells(key),
        _ if composer.table.is_counter => composer.increment(key),
        0..6 => composer.insert(key),
        _ => composer.update(key),
    }
}

/// A batch, and whether it is atomic.
fn batch(composer: &mut Composer<'_>, swarm: &Swarm, first: Key) -> (String, bool) {
    let has_one_partition = composer.random.random_ratio(1, 3);
    let keys: BTreeSet<Key> = if has_one_partition {
        ROWS.map(|row| Key { row, ..first }).collect()
    } else {
        [first, draw_key(composer.random), draw_key(composer.random)].into()
    };
    let statements: Vec<String> = keys.into_iter().map(|key| row_statement(composer, swarm, key)).collect();

    let (kind, is_atomic) = match composer.table.is_counter {
        true => ("COUNTER BATCH", false),
        false if composer.table.lateness_s < BATCH_LATENESS_MIN_S || composer.random.random_ratio(1, 4) => {
            ("UNLOGGED BATCH", has_one_partition)
        }
        false => ("BATCH", true),
    };
    (format!("BEGIN {kind} {}; APPLY BATCH", statements.join("; ")), is_atomic)
}
