//! The schema and rows of the fake cluster, in memory. It applies just enough of the data model for the command line.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use tonic::Code;
use trefoil_proto::convert::value;
use trefoil_proto::v1::change::Op as ChangeOp;
use trefoil_proto::v1::ddl::Op as DdlOp;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{self, ColumnKind, InvalidDetail, Outcome};

/// Rows in a page.
const PAGE_ROWS: usize = 50;

/// Values by column, with their timestamps; `None` is null.
type Cells = BTreeMap<String, (i64, Option<v1::Value>)>;
type Key = (Vec<Bytes>, Vec<Bytes>);

#[derive(Default)]
pub struct Store {
    pub keyspaces: Vec<v1::Keyspace>,
    pub tables: Vec<v1::Table>,
    pub types: Vec<v1::UserType>,
    pub snapshots: Vec<v1::NodeSnapshots>,
    /// Writes to single elements of collections. They are recorded, not applied.
    pub elements: Vec<v1::CellWrite>,
    /// By table. Static columns are stored under an empty clustering key.
    rows: BTreeMap<String, BTreeMap<Key, Cells>>,
}

fn raw(values: &[v1::Value]) -> Vec<Bytes> {
    let bytes = |value: &v1::Value| match &value.kind {
        Some(Kind::Raw(bytes)) => bytes.clone(),
        other => panic!("the client sends raw values, not {other:?}"),
    };
    values.iter().map(bytes).collect()
}

fn values(bytes: &[Bytes]) -> Vec<v1::Value> {
    bytes.iter().cloned().map(value::raw).collect()
}

impl Store {
    pub fn operate(&mut self, op: Op) -> Answer {
        match op {
            Op::Mutate(request) => {
                let options = request.options.unwrap_or_default();
                match self.mutate(request.mutation.unwrap(), options.default_timestamp_us.unwrap_or(0)) {
                    Ok(result) => Answer::Write(result),
                    Err(error) => Answer::Error(Box::new(error)),
                }
            }
            Op::Increment(_) => {
                let error = v1::Error::new(Code::Unimplemented, "there are no counters here", Outcome::NotApplied);
                Answer::Error(Box::new(error))
            }
            Op::ConditionalWrite(_) | Op::SerialRead(_) | Op::LoggedBatch(_) => {
                let error = v1::Error::new(Code::Unimplemented, "there is no consensus here", Outcome::NotApplied);
                Answer::Error(Box::new(error))
            }
            Op::Execute(_) | Op::Prepare(_) => Answer::Error(Box::new(v1::Error::new(
                Code::Unimplemented,
                "there is no CQL here",
                Outcome::NotApplied,
            ))),
            Op::Batch(request) => {
                let timestamp = request.options.unwrap_or_default().default_timestamp_us.unwrap_or(0);
                let item = |mutation| match self.mutate(mutation, timestamp) {
                    Ok(result) => v1::BatchItem { result: Some(v1::batch_item::Result::Write(result)) },
                    Err(error) => v1::BatchItem { result: Some(v1::batch_item::Result::Error(error)) },
                };
                Answer::Batch(v1::BatchResult {
                    items: request.mutations.into_iter().map(item).collect(),
                    warnings: Vec::new(),
                })
            }
            Op::Read(request) => Answer::Page(Box::new(self.read(*request))),
        }
    }

    fn table(&self, reference: &v1::TableRef) -> v1::Table {
        self.tables.iter().find(|table| table.id == reference.id).cloned().expect("the client asks for known tables")
    }

    fn mutate(&mut self, mutation: v1::Mutation, default_us: i64) -> Result<v1::WriteResult, v1::Error> {
        let table = self.table(&mutation.table.unwrap());
        let partition = raw(&mutation.partition);
        let rows = self.rows.entry(format!("{}.{}", table.keyspace, table.name)).or_default();
        for change in mutation.changes {
            let timestamp = change.timestamp_us.unwrap_or(default_us);
            match change.op.unwrap() {
                ChangeOp::Insert(mut write) | ChangeOp::Update(mut write) => {
                    self.elements.extend(write.cells.extract_if(.., |cell| cell.value().is_none()));
                    write_row(rows, &table, &partition, write, timestamp)?;
                }
                ChangeOp::DeleteRow(row) => drop(rows.remove(&(partition.clone(), raw(&row.clustering)))),
                ChangeOp::DeleteRange(range) => {
                    let prefix = raw(&range.from);
                    rows.retain(|(of, clustering), _| *of != partition || !clustering.starts_with(&prefix));
                }
                ChangeOp::DeletePartition(_) => rows.retain(|(of, _), _| *of != partition),
            }
        }
        Ok(v1::WriteResult { stamp: default_us, timestamp_us: default_us, warnings: Vec::new() })
    }

    fn read(&self, request: v1::ReadRequest) -> v1::ReadPage {
        let table = self.table(&request.table.unwrap());
        let empty = BTreeMap::new();
        let rows = self.rows.get(&format!("{}.{}", table.keyspace, table.name)).unwrap_or(&empty);
        let has_clustering = table.columns.iter().any(|column| column.kind() == ColumnKind::Clustering);
        let v1::Projection { columns: named, with_elements, .. } = request.projection.unwrap_or_default();
        let is_cell = |column: &&v1::Column| matches!(column.kind(), ColumnKind::Static | ColumnKind::Regular);
        let all = table.columns.iter().filter(is_cell).map(|column| column.name.clone());
        let columns: Vec<String> = if named.is_empty() {
            all.collect()
        } else {
            let all: Vec<String> = all.collect();
            named.into_iter().filter(|name| all.contains(name)).collect()
        };
        let skip = request.paging_state.as_ref().try_into().map_or(0, usize::from_be_bytes);
        let wanted = |(partition, clustering): &Key| match request.target.as_ref().unwrap() {
            Target::Slice(slice) => {
                let prefix = slice.ranges.first().map(|range| raw(&range.from)).unwrap_or_default();
                *partition == raw(&slice.partition) && clustering.starts_with(&prefix)
            }
            _ => true,
        };
        let has_rows = |partition: &Vec<Bytes>| {
            let after = Bound::Excluded((partition.clone(), Vec::new()));
            rows.range((after, Bound::Unbounded)).next().is_some_and(|((next, _), _)| next == partition)
        };
        let visible = rows.iter().filter(|(key, _)| wanted(key)).filter_map(|(key, cells)| {
            let static_only = has_clustering && key.1.is_empty();
            if static_only && has_rows(&key.0) {
                return None;
            }
            let statics = rows.get(&(key.0.clone(), Vec::new()));
            let value = |name: &String| {
                let stored = cells.get(name).or_else(|| statics.and_then(|cells| cells.get(name)));
                v1::Cell { value: stored.and_then(|(_, value)| value.clone()), ..Default::default() }
            };
            let cells = columns.iter().map(value).collect();
            Some(v1::Row { partition: values(&key.0), clustering: values(&key.1), cells, static_only })
        });
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let mut rest = visible.take(limit).skip(skip);
        let rows: Vec<v1::Row> = rest.by_ref().take(PAGE_ROWS).collect();
        let more = rest.next().is_some();
        let paging_state = if more { Bytes::copy_from_slice(&(skip + rows.len()).to_be_bytes()) } else { Bytes::new() };
        let row_markers = vec![v1::Cell::default(); if with_elements { rows.len() } else { 0 }];
        v1::ReadPage { rows, row_markers, paging_state, ..Default::default() }
    }

    /// Applies a schema change; `false` if it had no effect.
    pub fn apply(&mut self, ddl: DdlOp) -> Result<bool, v1::Error> {
        let exists =
            |name: &str| v1::Error::new(Code::AlreadyExists, format!("{name} exists already"), Outcome::NotApplied);
        match ddl {
            DdlOp::CreateKeyspace(create) => {
                let keyspace = create.keyspace.unwrap();
                if self.keyspaces.iter().any(|other| other.name == keyspace.name) {
                    return if create.if_not_exists { Ok(false) } else { Err(exists(&keyspace.name)) };
                }
                self.keyspaces.push(keyspace);
            }
            DdlOp::CreateTable(create) => {
                let mut table = create.table.unwrap();
                let same = |other: &v1::Table| other.keyspace == table.keyspace && other.name == table.name;
                if self.tables.iter().any(same) {
                    return if create.if_not_exists { Ok(false) } else { Err(exists(&table.name)) };
                }
                table.id = vec![self.tables.last().map_or(1, |last| last.id[0] + 1); 16].into();
                table.version = 1;
                for (at, column) in table.columns.iter_mut().enumerate() {
                    column.id = at as u32;
                }
                self.tables.push(table);
            }
            DdlOp::DropTable(drop) => self.tables.retain(|table| table.name != drop.name),
            DdlOp::DropKeyspace(drop) => self.keyspaces.retain(|keyspace| keyspace.name != drop.name),
            DdlOp::AlterTable(alter) => {
                for table in self.tables.iter_mut().filter(|table| table.name == alter.name) {
                    table.version += 1;
                }
            }
            DdlOp::TruncateTable(_) => self.rows.clear(),
            DdlOp::CreateType(create) => self.types.push(create.r#type.unwrap()),
            DdlOp::AlterType(_) => {}
            DdlOp::DropType(drop) => self.types.retain(|definition| definition.name != drop.name),
        }
        Ok(true)
    }
}

/// Writes the cells of a row; a value that holds "refuse me" is refused.
fn write_row(
    rows: &mut BTreeMap<Key, Cells>,
    table: &v1::Table,
    partition: &[Bytes],
    write: v1::RowWrite,
    timestamp: i64,
) -> Result<(), v1::Error> {
    let clustering = raw(&write.clustering);
    let refused = value::raw("refuse me".into());
    if let Some(cell) = write.cells.iter().find(|cell| cell.value() == Some(&refused)) {
        return Err(v1::Error::invalid(InvalidDetail::new("is refused").column(&cell.column)));
    }
    rows.entry((partition.to_vec(), clustering.clone())).or_default();
    for cell in write.cells {
        let value = cell.value().cloned().filter(|value| !matches!(value.kind, Some(Kind::Null(_))));
        let column = table.columns.iter().find(|column| column.name == cell.column).unwrap();
        let key = if column.kind() == ColumnKind::Static { Vec::new() } else { clustering.clone() };
        let cells = rows.entry((partition.to_vec(), key)).or_default();
        let newest = cells.get(&cell.column).map_or(i64::MIN, |(timestamp, _)| *timestamp);
        if timestamp >= newest {
            cells.insert(cell.column, (timestamp, value));
        }
    }
    Ok(())
}
