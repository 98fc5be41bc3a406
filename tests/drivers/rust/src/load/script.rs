//! Sends requests that a file lists, and compares each answer with the rows that the file expects.
//!
//! `tests/python/benchmark/script.py` writes the file. It is a list of requests, each of which is two lists of rows:
//! the bound values and the answer. A row is a list of values in CQL's encoding. Each list and each value starts with
//! its length, as a big-endian `u32`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::rc::Rc;

use scylla::client::session::Session;
use scylla::deserialize::row::ColumnIterator;
use scylla::frame::response::result::ColumnType;
use scylla::response::PagingState;
use scylla::serialize::SerializationError;
use scylla::serialize::value::SerializeValue;
use scylla::serialize::writers::{CellWriter, WrittenCellProof};
use scylla::statement::Consistency;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use serde::Deserialize;

use super::pace::Operations;
use super::workload::NEAREST_ROWS;
use crate::Result;

const TRUNCATED: &str = "the file of requests is truncated";

#[derive(Deserialize)]
pub(super) struct Source {
    statement: String,
    mode: Mode,
    file: PathBuf,
    /// The number of requests that earlier jobs have sent. A timed job continues after them, and wraps around.
    sent: i64,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    Write,
    /// A batch that has the statement once for each row of values.
    Logged,
    Unlogged,
    /// The answer must be the expected rows, in their order.
    Read,
    /// A vector search at ONE that selects a `bigint` key. The expected rows are the true neighbours.
    Nearest,
}

struct Value(Vec<u8>);

impl SerializeValue for Value {
    fn serialize<'b>(
        &self,
        _: &ColumnType,
        writer: CellWriter<'b>,
    ) -> std::result::Result<WrittenCellProof<'b>, SerializationError> {
        writer.set_value(&self.0).map_err(SerializationError::new)
    }
}

type Row = Vec<Value>;

struct Request {
    values: Vec<Row>,
    expected: Vec<Row>,
}

pub(super) struct Script {
    session: Rc<Session>,
    statement: PreparedStatement,
    mode: Mode,
    requests: Vec<Request>,
    sent: Cell<i64>,
    /// The rows that vector searches have returned, and the true neighbours among them.
    neighbours: Cell<usize>,
    true_neighbours: Cell<usize>,
}

impl Script {
    pub(super) async fn prepare(session: Rc<Session>, source: Source) -> Result<Rc<Script>> {
        let bytes = fs::read(&source.file)?;
        let requests = list(&mut &bytes[..], |input| Ok(Request { values: rows(input)?, expected: rows(input)? }))?;
        if requests.is_empty() || requests.iter().any(|request| request.values.is_empty()) {
            return Err(format!("{} needs requests, each with a row of values", source.file.display()).into());
        }

        let mut statement = session.prepare(source.statement).await?;
        if let Mode::Nearest = source.mode {
            statement.set_consistency(Consistency::One);
        }

        Ok(Rc::new(Script {
            session,
            statement,
            mode: source.mode,
            requests,
            sent: Cell::new(source.sent),
            neighbours: Cell::new(0),
            true_neighbours: Cell::new(0),
        }))
    }

    pub(super) fn recall(&self) -> Option<f64> {
        (self.neighbours.get() > 0).then(|| self.true_neighbours.get() as f64 / self.neighbours.get() as f64)
    }

    async fn batch(&self, kind: BatchType, request: &Request) -> Result<()> {
        let statements = vec![self.statement.clone().into(); request.values.len()];
        self.session.batch(&Batch::new_with_statements(kind, statements), &request.values).await?;
        Ok(())
    }

    async fn read(&self, request: &Request) -> Result<()> {
        let mut expected = request.expected.iter().enumerate();
        let mut paging = ControlFlow::Continue(PagingState::start());
        while let ControlFlow::Continue(state) = paging {
            let (page, next) = self.session.execute_single_page(&self.statement, &request.values[0], state).await?;
            for row in page.into_rows_result()?.rows::<ColumnIterator>()? {
                let (at, values) = expected.next().ok_or("an answer has too many rows")?;
                let found = row?.map(|column| Some(column.ok()?.slice?.as_slice()));
                if !found.eq(values.iter().map(|value| Some(&value.0[..]))) {
                    return Err(format!("row {at} of an answer has wrong values").into());
                }
            }
            paging = next.into_paging_control_flow();
        }

        match expected.len() {
            0 => Ok(()),
            missing => Err(format!("an answer lacks {missing} rows").into()),
        }
    }

    async fn search(&self, request: &Request) -> Result<()> {
        let answer = self.session.execute_unpaged(&self.statement, &request.values[0]).await?.into_rows_result()?;
        let keys = answer.rows::<(i64,)>()?.collect::<std::result::Result<BTreeSet<_>, _>>()?;
        if keys.len() as i64 != NEAREST_ROWS {
            return Err(format!("a vector search found {} distinct rows instead of {NEAREST_ROWS}", keys.len()).into());
        }

        let is_true = |key: i64| request.expected.iter().flatten().any(|value| value.0 == key.to_be_bytes());
        self.true_neighbours.set(self.true_neighbours.get() + keys.iter().filter(|(key,)| is_true(*key)).count());
        self.neighbours.set(self.neighbours.get() + keys.len());
        Ok(())
    }
}

impl Operations for Script {
    fn keys(&self) -> i64 {
        self.requests.len() as i64
    }

    /// Writes are sent in turn, so that their number determines the table's contents.
    fn next_key(&self) -> i64 {
        match self.mode {
            Mode::Read => rand::random_range(0..self.keys()),
            _ => self.sent.replace(self.sent.get() + 1) % self.keys(),
        }
    }

    async fn operate(&self, key: i64) -> Result<()> {
        let request = &self.requests[usize::try_from(key)?];
        match self.mode {
            Mode::Write => Ok(self.session.execute_unpaged(&self.statement, &request.values[0]).await.map(drop)?),
            Mode::Logged => self.batch(BatchType::Logged, request).await,
            Mode::Unlogged => self.batch(BatchType::Unlogged, request).await,
            Mode::Read => self.read(request).await,
            Mode::Nearest => self.search(request).await,
        }
    }
}

fn rows(input: &mut &[u8]) -> Result<Vec<Row>> {
    list(input, |input| list(input, value))
}

fn list<T>(input: &mut &[u8], item: impl Fn(&mut &[u8]) -> Result<T>) -> Result<Vec<T>> {
    (0..length(input)?).map(|_| item(input)).collect()
}

fn value(input: &mut &[u8]) -> Result<Value> {
    let length = length(input)?;
    Ok(Value(input.split_off(..length).ok_or(TRUNCATED)?.to_vec()))
}

fn length(input: &mut &[u8]) -> Result<usize> {
    let bytes = input.split_off(..size_of::<u32>()).ok_or(TRUNCATED)?;
    Ok(u32::from_be_bytes(bytes.try_into()?).try_into()?)
}
