//! Histories of concurrent clients are linearizable while nodes are killed, and contention fails no write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use trefoil_client::{Client, ConditionalWrite, SerialConsistency};

use super::linearizability::{COLUMNS, Change, Condition, Operation, Outcome, Row, Write, check};
use super::{client_with_timeout, kill_under_load, patient_client, serial_value};
use crate::cluster::Cluster;
use crate::load::Load;
use crate::wait::{PATIENCE, until};

const TABLE: &str = "CREATE TABLE app.rows (k bigint PRIMARY KEY, c0 bigint, c1 bigint, c2 bigint, l list<bigint>)";

/// Groups of clients. Each group works on one partition at a time.
const GROUPS: u64 = 3;
const CLIENTS_PER_GROUP: u64 = 3;

/// A group moves to a new partition at either limit, which keeps the checker's search short.
const OPERATIONS_MAX: usize = 80;
const UNKNOWN_WRITES_MAX: usize = 4;

/// The operations on each partition. Their order is unknown, so a ledger cannot check them.
struct Recorder {
    started: Instant,
    histories: Mutex<BTreeMap<u64, Vec<Operation>>>,
}

impl Recorder {
    fn now(&self) -> i64 {
        self.started.elapsed().as_nanos() as i64
    }

    fn is_full(&self, key: u64) -> bool {
        self.histories.lock().get(&key).is_some_and(|history| {
            let unknown = history.iter().filter(|operation| matches!(operation.outcome, Outcome::Unknown(_)));
            history.len() >= OPERATIONS_MAX || unknown.count() >= UNKNOWN_WRITES_MAX
        })
    }

    fn record(&self, key: u64, began: i64, outcome: Outcome) {
        // A request may wait in a stalled node for any time before its deadline starts to count.
        let ended = if matches!(outcome, Outcome::Unknown(_)) { i64::MAX } else { self.now() };
        self.histories.lock().entry(key).or_default().push(Operation { began, ended, outcome });
    }

    /// A write whose condition probably holds for `seen`.
    fn choose(load: &Load, seen: &Row) -> Write {
        let column = rand::random_range(0..COLUMNS);
        let condition = match rand::random_range(0..6) {
            0 => Condition::Exists,
            1 => Condition::NotExists,
            _ => Condition::Equals(column, seen.columns[column]),
        };
        if condition != Condition::NotExists && rand::random_ratio(1, 10) {
            return Write { condition, change: Change::Delete };
        }
        let (value, mut set) = (load.next_number() as u64, [None; COLUMNS]);
        set[rand::random_range(0..COLUMNS)] = Some(value);
        Write { condition, change: Change::Update { set, append: rand::random::<bool>().then_some(value) } }
    }

    async fn run(&self, load: &Load, client: &Client, mut key: u64) {
        let mut seen = Row::default();
        while load.is_running() {
            if self.is_full(key) {
                (key, seen) = (key + GROUPS, Row::default());
                continue;
            }
            let began = self.now();
            let outcome = match rand::random_ratio(1, 4) {
                true => read(client, key).await.ok().map(Outcome::Read),
                false => write(client, key, Self::choose(load, &seen)).await,
            };
            let Some(outcome) = outcome else { continue };
            match &outcome {
                Outcome::Read(row) | Outcome::Rejected(_, Some(row)) => seen = row.clone(),
                Outcome::Applied(write, _) => {
                    seen = write.apply(&seen).unwrap_or_default();
                    load.count();
                }
                _ => {}
            }
            self.record(key, began, outcome);
        }
    }
}

fn model_row(row: Option<&trefoil_client::Row>) -> Row {
    row.map_or_else(Row::default, |row| Row {
        columns: std::array::from_fn(|at| row.get::<Option<i64>>(&format!("c{at}")).unwrap().map(|value| value as u64)),
        list: row.get::<Vec<i64>>("l").unwrap().into_iter().map(|value| value as u64).collect(),
    })
}

async fn read(client: &Client, key: u64) -> trefoil_client::Result<Row> {
    let row = client.select("app.rows").key("k", key as i64).serial(SerialConsistency::Serial).one().await?;
    Ok(model_row(row.as_ref()))
}

/// `None` if the write failed and certainly was not applied.
async fn write(client: &Client, key: u64, write: Write) -> Option<Outcome> {
    match request(client, key, &write).send().await {
        Ok(result) if result.applied => Some(Outcome::Applied(write, result.timestamp_us)),
        Ok(result) => Some(Outcome::Rejected(write, Some(model_row(result.current.first())))),
        Err(error) if error.outcome() == trefoil_client::Outcome::NotApplied => None,
        Err(_) => Some(Outcome::Unknown(write)),
    }
}

fn request(client: &Client, key: u64, write: &Write) -> ConditionalWrite {
    let request = match &write.change {
        Change::Delete => client.delete("app.rows"),
        Change::Update { set, append } => {
            let cells = set.iter().enumerate().filter_map(|(at, value)| Some((format!("c{at}"), (*value)? as i64)));
            let update = cells.fold(client.update("app.rows"), |update, (name, value)| update.value(name, value));
            append.iter().fold(update, |update, value| update.append("l", vec![*value as i64]))
        }
    };
    let request = request.key("k", key as i64);
    match write.condition {
        Condition::Exists => request.if_exists(),
        Condition::NotExists => request.if_not_exists(),
        Condition::Equals(at, value) => request.if_equal(format!("c{at}"), value.map(|value| value as i64)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn histories_are_linearizable_under_kills() {
    let mut cluster = Cluster::start(1).await;
    cluster.door(1).apply(TABLE).await.unwrap();
    let load = Load::new(PATIENCE);
    let recorder = Arc::new(Recorder { started: Instant::now(), histories: Mutex::default() });
    for number in 0..GROUPS * CLIENTS_PER_GROUP {
        let (recorder, client) = (recorder.clone(), client_with_timeout(&cluster, Duration::from_secs(3)).await);
        load.spawn(|load| async move { recorder.run(&load, &client, number % GROUPS).await });
    }
    kill_under_load(&mut cluster, &load).await;
    load.stop().await;

    let client = patient_client(&cluster).await;
    let keys: Vec<u64> = recorder.histories.lock().keys().copied().collect();
    for key in keys {
        let began = recorder.now();
        let row = until("a last read succeeds", async || read(&client, key).await).await;
        recorder.record(key, began, Outcome::Read(row));
    }
    let histories = recorder.histories.lock();
    for (key, history) in histories.iter() {
        check(history).unwrap_or_else(|error| panic!("key {key}: {error}"));
    }
    let operations = || histories.values().flatten();
    let unknown = operations().filter(|operation| matches!(operation.outcome, Outcome::Unknown(_))).count();
    println!("{} histories, {} operations, {unknown} with an unknown outcome", histories.len(), operations().count());
}

/// Every writer adds 1 to its key by compare-and-set until it has succeeded often enough.
#[tokio::test(flavor = "multi_thread")]
async fn many_writers_on_ten_keys_all_make_progress_without_an_error() {
    const KEYS: i64 = 10;
    const WRITERS_PER_KEY: i64 = 10;
    const ADDITIONS: i64 = 2;
    let cluster = Cluster::start(1).await;
    let client = patient_client(&cluster).await;
    let add = async |key: i64| {
        let (mut seen, mut added) = (None::<i64>, 0);
        while added < ADDITIONS {
            let next = seen.unwrap_or(0) + 1;
            let result =
                client.update("app.kv").key("k", key).value("v", next).if_equal("v", seen).send().await.unwrap();
            added += i64::from(result.applied);
            seen = Some(if result.applied { next } else { result.current[0].get("v").unwrap() });
        }
    };
    join_all((0..KEYS * WRITERS_PER_KEY).map(|writer| add(writer % KEYS))).await;
    for key in 0..KEYS {
        assert_eq!(serial_value(&client, key).await, Some(WRITERS_PER_KEY * ADDITIONS), "key {key}");
    }
}
