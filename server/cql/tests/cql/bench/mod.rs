//! Runs statements as the server does, on a single node in the test's thread.

mod host;
mod node;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use trefoil_cluster::requests::{SerialLevel, SerialRequest};
use trefoil_cql::execution::{BoundValue, EncodedRows, Options, Rows};
use trefoil_cql::meter::CpuClock;
use trefoil_cql::native::{Metadata, ProtocolVersion, Response};
use trefoil_cql::statement::{self, Admin, Plan, Statement};
use trefoil_cql::{Error, Result, json, modify, select};
use trefoil_model::Type;

pub use node::{KEYSPACE, Node};

pub struct Bench {
    pub node: Node,
    /// How often a SELECT has waited for reads.
    pub waits: usize,
    /// Whether SELECT lets the replica filter, as the server does.
    pub searches: bool,
    /// The clock of all executions.
    pub cpu_clock: Option<CpuClock>,
}

impl Bench {
    /// A node with the schema of `ddl`. The keyspace `ks` exists and is in use.
    pub fn new(ddl: &str) -> Bench {
        Bench { node: Node::new(ddl), waits: 0, searches: false, cpu_clock: None }
    }

    pub fn prepare(&self, text: &str) -> Result<Statement> {
        statement::prepare(&self.node.state, Some(KEYSPACE), text)
    }

    /// The options of an execution with these values, at the node's time and without paging.
    pub fn options(&self, values: Vec<BoundValue>) -> Options {
        Options { cpu_clock: self.cpu_clock, ..Options::new(values, self.node.now_us) }
    }

    /// Executes a statement. A SELECT returns one page.
    pub fn execute(&mut self, text: &str, options: Options) -> Result<Option<Rows>> {
        let (statement, state) = (self.prepare(text)?, self.node.state.clone());
        statement.check_value_count(options.values.len())?;
        match statement.plan {
            Plan::Select(select) => self.select(select, options, false).map(Some),
            Plan::Modify(modification) => self.write(modification.start(&state, &options, &[])?),
            Plan::Batch(batch) => self.write(batch.start(&state, &options, &[])?),
            Plan::Admin(Admin::Schema(text)) => self.node.change_schema(&text).map(|()| None),
            plan => panic!("the bench cannot run {plan:?}"),
        }
    }

    /// Executes a statement that must succeed.
    #[track_caller]
    pub fn run(&mut self, text: &str) {
        if let Err(error) = self.execute(text, self.options(Vec::new())) {
            panic!("{text}: {error}");
        }
    }

    /// The result of a SELECT or a conditional write, as by [`lines`].
    #[track_caller]
    pub fn rows(&mut self, text: &str) -> Vec<String> {
        match self.execute(text, self.options(Vec::new())) {
            Ok(Some(rows)) => lines(&rows),
            other => panic!("{text}: {other:?}"),
        }
    }

    /// All pages of a SELECT, as by [`lines`].
    #[track_caller]
    pub fn pages(&mut self, text: &str, page_size: u32, serial_read: Option<SerialLevel>) -> Vec<Vec<String>> {
        let (mut pages, mut paging_state) = (Vec::new(), None);
        while pages.is_empty() || paging_state.is_some() {
            assert!(pages.len() < 1_000, "{text} does not end");
            let options = Options { page_size: Some(page_size), paging_state, serial_read, ..self.options(Vec::new()) };
            let rows = self.execute(text, options).unwrap().unwrap();
            pages.push(lines(&rows));
            paging_state = rows.paging_state;
        }
        pages
    }

    /// The error of a statement that must fail.
    #[track_caller]
    pub fn error(&mut self, text: &str) -> Error {
        self.execute(text, self.options(Vec::new())).expect_err(text)
    }

    /// Carries out the steps of a write. A conditional one has a result.
    pub fn write(&mut self, mut step: modify::Step) -> Result<Option<Rows>> {
        loop {
            step = match step {
                modify::Step::Read(request, execution) => execution.resume(self.node.read(request)?)?,
                modify::Step::Write(writes) => {
                    return writes.requests.into_iter().try_for_each(|request| self.node.write(request)).map(|()| None);
                }
                modify::Step::Conditional(request, result) => {
                    return result.rows(&self.node.serial(request)?).map(Some);
                }
            }
        }
    }

    /// One page. A late one is told to hurry after every read.
    pub fn select(&mut self, select: Arc<select::Select>, options: Options, is_late: bool) -> Result<Rows> {
        let state = self.node.pretended.as_ref().unwrap_or(&self.node.state);
        let start = if self.searches { select::Execution::start_searching } else { select::Execution::start };
        // Plain rows are not metered.
        let offers_plain_rows = self.node.offers_plain_rows && options.cpu_clock.is_none();
        let mut step = start(select, state, options)?;
        loop {
            let (mut reads, mut execution) = match step {
                select::Step::Read(read, execution) => (vec![read], execution),
                select::Step::Scan(reads, execution) => (reads, execution),
                select::Step::Done(rows) => return Ok(rows),
            };
            self.waits += 1;
            if is_late {
                execution.hurry();
            }
            if offers_plain_rows && reads.len() == 1 && execution.takes_plain_rows() {
                let (page, rows) = self.node.read_plain(reads.remove(0))?;
                if let Some(rows) = &rows
                    && let Some(encoded) = execution.finish_with(&page, rows)?
                {
                    self.node.encoded_pages += 1;
                    return Ok(decoded(encoded));
                }
                step = execution.resume(page, rows.as_ref(), Vec::new())?;
                continue;
            }
            let pages = reads.into_iter().map(|read| match (execution.serial_level(), execution.source()) {
                (Some(serial), _) => self.node.serial(SerialRequest { read, serial, program: None }).map(|it| it.page),
                (None, Some(source)) => self.node.read_view(read, source),
                (None, None) => self.node.search(read, execution.filter()),
            });
            let mut pages = pages.collect::<Result<Vec<_>>>()?;
            step = execution.resume(pages.remove(0), None, pages)?;
        }
    }
}

/// The same page with separate values. Both must give the same message.
fn decoded(encoded: EncodedRows) -> Rows {
    let (mut message, mut expected) = (BytesMut::new(), BytesMut::new());
    encoded.encode(Metadata::Full, ProtocolVersion::V5, 7, &encoded.head.warnings, &mut message);
    let rows = encoded.into_rows();
    Response::Rows(&rows, Metadata::Full).encode(ProtocolVersion::V5, 7, &rows.warnings, &mut expected);
    assert_eq!(message, expected);
    rows
}

/// Each row as its values in JSON, separated by commas.
pub fn lines(rows: &Rows) -> Vec<String> {
    let line = |row: &[Option<Bytes>]| {
        let values = row.iter().zip(rows.columns.iter()).map(|(value, column)| text(&column.ty, value.as_ref()));
        values.collect::<Vec<_>>().join(", ")
    };
    rows.iter().map(line).collect()
}

fn text(ty: &Type, value: Option<&Bytes>) -> String {
    let object = json::row([("v", ty, value)].into_iter()).unwrap();
    String::from_utf8(object[r#"{"v": "#.len()..object.len() - 1].to_vec()).unwrap()
}
