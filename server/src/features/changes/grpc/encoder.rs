//! Converts rows, cells and deletions into the events of one page.

use std::fmt::Display;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use trefoil_model::codec::EncodedRow;
use trefoil_model::collection::{field_path, put_together};
use trefoil_model::list::compare_list_paths;
use trefoil_model::value::{compare, validate};
use trefoil_model::{
    Bound, Cell, CellKind, ClusteringKey, Column, ColumnId, ColumnKind, Complex, Deletion, LivenessKind, Order,
    PartitionKey, Row, Table, Type, Vnode,
};
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::types::result_column;
use trefoil_proto::convert::value::{Converter, TYPED_PARTS_MAX, null};
use trefoil_proto::v1::change_event::Kind;
use trefoil_proto::v1::{self, ChangeEvent, ChangedCell, Value, ValueForm};

use crate::coordinate::show_partition;

/// The largest event. The rest of a message is for the schema, the cursor and other events.
const EVENT_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (3 << 20);

/// The cells of a row are divided into events of this size, unless a single one is larger.
const CELLS_BYTES_MAX: usize = 512 << 10;

/// The expiry of a value without a TTL. Events have 0 instead.
const NEVER: i64 = i64::MAX;

/// Collects the events of one vnode.
pub(super) struct Encoder<'a> {
    table: &'a Table,
    /// In the order of the [`schema`].
    columns: Vec<&'a Column>,
    clustering: Vec<(Type, Order)>,
    converter: Converter,
    /// The first column ID that this node does not know yet; `None` if unknown columns and fields are omitted.
    next_column: Option<ColumnId>,
    vnode: Vnode,
    pub(super) has_ordered_keys: bool,
    pub(super) omits_large_values: bool,
    pub(super) events: Vec<ChangeEvent>,
    /// The encoded size of the events.
    pub(super) bytes: usize,
}

/// The columns to which events refer.
pub(super) fn schema(table: &Table) -> v1::ChangeSchema {
    v1::ChangeSchema {
        columns: ordered_columns(table).iter().map(|column| result_column(&column.name, &column.ty)).collect(),
        partition_columns: table.partition_key().count() as u32,
        clustering_columns: table.clustering().count() as u32,
        static_columns: table.columns.iter().filter(|column| column.kind == ColumnKind::Static).count() as u32,
        descending: table.clustering().map(|(_, order)| order == Order::Descending).collect(),
    }
}

fn ordered_columns(table: &Table) -> Vec<&Column> {
    let regular = table.columns.iter().filter(|column| column.kind == ColumnKind::Regular);
    table.columns.iter().filter(|column| column.kind != ColumnKind::Regular).chain(regular).collect()
}

/// The error for stored bytes that cannot be decoded. Another replica may have intact ones.
pub(super) fn undecodable(error: impl Display) -> Status {
    Status::data_loss(format!("cannot decode the data that a replica returned: {error}"))
}

/// The error for data that does not fit this node's schema. The page is retried with a newer one.
pub(super) fn schema_behind() -> Status {
    Status::unavailable("the table has changed, and this node is fetching its schema")
}

impl<'a> Encoder<'a> {
    pub(super) fn new(table: &'a Table, next_column: Option<ColumnId>, form: ValueForm, vnode: Vnode) -> Encoder<'a> {
        let columns = ordered_columns(table);
        let clustering = table.clustering_types();
        Encoder {
            table,
            columns,
            clustering,
            converter: Converter::new(form),
            next_column,
            vnode,
            has_ordered_keys: false,
            omits_large_values: false,
            events: Vec::new(),
            bytes: 0,
        }
    }

    /// About how many bytes an event takes besides its keys and values.
    pub(super) fn overhead_bytes(&self) -> usize {
        32 + 4 * self.columns.len()
    }

    /// Decodes a row, without its dropped columns.
    pub(super) fn decode(&self, row: &EncodedRow) -> Result<Row, Status> {
        let mut row = row.decode().map_err(undecodable)?;
        let newest = row.cells.last().map(|(id, _)| *id).max(row.complex.last().map(|(id, _)| *id));
        if self.next_column.is_some() && newest >= self.next_column {
            return Err(schema_behind());
        }

        row.cells.retain(|(id, _)| self.table.column_by_id(*id).is_some());
        row.complex.retain(|(id, _)| self.table.column_by_id(*id).is_some());
        Ok(row)
    }

    /// Adds a row as of `now_s`, or without `key` the static row.
    pub(super) fn current_row(
        &mut self,
        partition: &PartitionKey,
        key: Option<&ClusteringKey>,
        row: &Row,
        now_s: i64,
    ) -> Result<(), Status> {
        let mut event = self.event(if key.is_some() { Kind::Row } else { Kind::StaticRow }, partition, key)?;

        let marker = row.marker.filter(|marker| marker.is_live_at(now_s)).map(|marker| marker_expiry(marker.kind));
        let cells = row.all_cells().filter_map(|(_, cell)| live_until(cell, now_s));
        let mut expiries = vec![cells.chain(marker).max().map_or(0, expiry_to_wire); event.values.len()];

        for column in &self.columns[expiries.len()..] {
            let (bytes, expiry) = if let Some(cell) = row.cell(column.id) {
                (cell.bytes_at(now_s), live_until(cell, now_s))
            } else if let Some(complex) = row.complex(column.id) {
                if let Some((last, _)) = complex.cells.last() {
                    self.path(last, &column.ty)?;
                }
                if let Some(expires_at_s) = element_expiries(&column.ty, complex, now_s) {
                    event
                        .element_expiries
                        .push(v1::ElementExpiries { column: event.values.len() as u32, expires_at_s });
                }
                let expiry = complex.cells.iter().filter_map(|(_, cell)| live_until(cell, now_s)).max();
                (put_together(&column.ty, complex, now_s).map_err(undecodable)?, expiry)
            } else {
                (None, None)
            };
            event.values.push(bytes.map(|bytes| self.value(bytes, &column.ty)).transpose()?.unwrap_or_else(null));
            expiries.push(expiry.map_or(0, expiry_to_wire));
        }

        if expiries.iter().any(|expiry| *expiry != 0) {
            event.expires_at_s = expiries;
        }
        self.push(partition, event)
    }

    /// Adds the deletion and the cells of a row, or without `key` those of the static row.
    pub(super) fn written_row(
        &mut self,
        partition: &PartitionKey,
        key: Option<&ClusteringKey>,
        row: &EncodedRow,
    ) -> Result<(), Status> {
        let row = self.decode(row)?;
        if key.is_some() && row.deletion.is_some() {
            self.delete(partition, key, row.deletion)?;
        }

        let mut cells = self.changed_cells(&row)?.into_iter().peekable();
        while let Some(first) = cells.next() {
            let mut event = self.event(Kind::Write, partition, key)?;
            let mut bytes = first.encoded_len();
            event.cells.push(first);
            while let Some(cell) = cells.next_if(|cell| bytes + cell.encoded_len() <= CELLS_BYTES_MAX) {
                bytes += cell.encoded_len();
                event.cells.push(cell);
            }
            self.push(partition, event)?;
        }
        Ok(())
    }

    /// Adds the deletion of a row, or without `key` of the partition. Only the view of mutations passes `deletion`.
    pub(super) fn delete(
        &mut self,
        partition: &PartitionKey,
        key: Option<&ClusteringKey>,
        deletion: Option<Deletion>,
    ) -> Result<(), Status> {
        let kind = if key.is_some() { Kind::DeleteRow } else { Kind::DeletePartition };
        let mut event = self.event(kind, partition, key)?;
        event.timestamp_us = deletion.map_or(0, |deletion| deletion.timestamp.0);
        self.push(partition, event)
    }

    /// Adds the deletion of a range, unless the range is empty. Only the view of mutations passes `deletion`.
    pub(super) fn delete_range(
        &mut self,
        partition: &PartitionKey,
        start: &Bound,
        end: &Bound,
        deletion: Option<Deletion>,
    ) -> Result<(), Status> {
        if start >= end {
            return Ok(());
        }
        let (from, starts_after) = start.decode(&self.clustering).map_err(undecodable)?;
        let (to, ends_after) = end.decode(&self.clustering).map_err(undecodable)?;

        let mut event = self.event(Kind::DeleteRange, partition, None)?;
        event.timestamp_us = deletion.map_or(0, |deletion| deletion.timestamp.0);
        event.range = Some(v1::ClusteringRange {
            from: self.key_values(from, event.values.len())?,
            from_exclusive: starts_after,
            to: self.key_values(to, event.values.len())?,
            to_exclusive: !ends_after,
        });
        if let Some(ordered) = &mut event.ordered {
            ordered.after = Bytes::copy_from_slice(start.bytes());
            ordered.before = Bytes::copy_from_slice(end.bytes());
        }
        self.push(partition, event)
    }

    fn changed_cells(&self, row: &Row) -> Result<Vec<ChangedCell>, Status> {
        let mut cells = Vec::with_capacity(row.cells.len() + 1);
        cells.extend(row.marker.map(|marker| ChangedCell {
            timestamp_us: marker.timestamp.0,
            expires_at_s: expiry_to_wire(marker_expiry(marker.kind)),
            ..ChangedCell::default()
        }));

        for (index, column) in (0_u32..).zip(&self.columns) {
            if let Some(cell) = row.cell(column.id) {
                cells.push(self.changed_cell(index, cell, Some(&column.ty))?);
            }

            let Some(complex) = row.complex(column.id) else { continue };
            cells.extend(complex.deletion.map(|deletion| ChangedCell {
                column: Some(index),
                deleted: true,
                timestamp_us: deletion.timestamp.0,
                ..ChangedCell::default()
            }));
            for (path, cell) in &complex.cells {
                let Some(name) = self.path(path, &column.ty)? else { continue };
                let element = self.changed_cell(index, cell, element_type(&column.ty, path))?;
                cells.push(ChangedCell { path: Some(name), ..element });
            }
        }
        Ok(cells)
    }

    /// Converts a cell. `ty` is the type of the value, if the cell can have one. An expired cell that has lost its
    /// value is a deletion.
    fn changed_cell(&self, column: u32, cell: &Cell, ty: Option<&Type>) -> Result<ChangedCell, Status> {
        let (value, expires_at_s) = match &cell.kind {
            CellKind::Live(value) => (Some(value), 0),
            CellKind::Expiring { value, expiry_s, .. } => (Some(value), *expiry_s),
            CellKind::Expired { expiry_s, .. } => (None, *expiry_s),
            CellKind::Tombstone { .. } => (None, 0),
            CellKind::Counter(_) => return Err(undecodable("a counter in a table without counters")),
        };
        Ok(ChangedCell {
            column: Some(column),
            path: None,
            value: value.zip(ty).map(|(value, ty)| self.value(value.clone(), ty)).transpose()?,
            deleted: value.is_none(),
            timestamp_us: cell.timestamp.0,
            expires_at_s,
        })
    }

    /// Converts the path that identifies an element. It may name a field that this node does not know.
    fn path(&self, path: &Bytes, ty: &Type) -> Result<Option<Value>, Status> {
        match self.converter.path(path, ty) {
            None if self.next_column.is_some() => Err(schema_behind()),
            name => Ok(name),
        }
    }

    /// Converts a value. A frozen one may hold a field that this node does not know.
    fn value(&self, bytes: Bytes, ty: &Type) -> Result<Value, Status> {
        let has_fields = !ty.is_scalar() && ty.any(&mut |part: &Type| matches!(part, Type::User { .. }));
        if has_fields && self.next_column.is_some() && validate(ty, &bytes).is_err() {
            return Err(schema_behind());
        }
        Ok(self.converter.value(bytes, ty))
    }

    /// The values of the key columns from the index `first` on.
    fn key_values(&self, components: Vec<Bytes>, first: usize) -> Result<Vec<Value>, Status> {
        components
            .into_iter()
            .zip(&self.columns[first..])
            .map(|(bytes, column)| self.value(bytes, &column.ty))
            .collect()
    }

    fn event(&self, kind: Kind, partition: &PartitionKey, key: Option<&ClusteringKey>) -> Result<ChangeEvent, Status> {
        let mut components = partition.decode(self.table.partition_types()).map_err(undecodable)?;
        if let Some(key) = key {
            components.extend(key.decode(&self.clustering).map_err(undecodable)?);
        }

        let values = self.key_values(components, 0)?;
        let ordered = self.has_ordered_keys.then(|| v1::OrderedKeys {
            partition: Bytes::copy_from_slice(partition.bytes()),
            row: key.map_or_else(Bytes::new, |key| Bytes::copy_from_slice(key.bytes())),
            ..v1::OrderedKeys::default()
        });
        Ok(ChangeEvent { kind: kind.into(), vnode: self.vnode.0, values, ordered, ..ChangeEvent::default() })
    }

    /// Replaces the largest values outside the primary key with null, until the event fits.
    fn omit_large_values(&self, event: &mut ChangeEvent) {
        let key_columns = self.table.partition_key().count() + self.clustering.len();
        let mut by_size: Vec<usize> = (key_columns..event.values.len()).collect();
        by_size.sort_by_cached_key(|index| event.values[*index].encoded_len());

        while event.encoded_len() > EVENT_BYTES_MAX
            && let Some(index) = by_size.pop()
        {
            event.values[index] = null();
            event.element_expiries.retain(|expiries| expiries.column as usize != index);
            event.omitted_columns.push(index as u32);
        }
    }

    fn push(&mut self, partition: &PartitionKey, mut event: ChangeEvent) -> Result<(), Status> {
        if self.converter.is_exceeded() {
            return Err(Status::failed_precondition(format!(
                "the changes in {} of table {} have more than {TYPED_PARTS_MAX} typed elements and fields; \
                 continue from the last cursor with VALUE_FORM_RAW",
                show_partition(partition, self.table),
                self.table.name
            )));
        }

        let mut bytes = event.encoded_len();
        if bytes > EVENT_BYTES_MAX && self.omits_large_values {
            self.omit_large_values(&mut event);
            bytes = event.encoded_len();
        }
        if bytes > EVENT_BYTES_MAX {
            return Err(Status::failed_precondition(format!(
                "a row of {bytes} bytes in {} of table {} exceeds the {EVENT_BYTES_MAX} bytes of an event; \
                 delete or overwrite its large values, and continue from the last cursor",
                show_partition(partition, self.table),
                self.table.name
            )));
        }

        self.bytes += bytes;
        self.events.push(event);
        Ok(())
    }
}

/// The type of the value at a path; `None` in a set.
fn element_type<'t>(ty: &'t Type, path: &[u8]) -> Option<&'t Type> {
    match ty {
        Type::List { .. } => ty.part(0),
        Type::Map { .. } => ty.part(1),
        Type::User { .. } => ty.part(usize::from(u16::from_be_bytes(path.try_into().ok()?))),
        _ => None,
    }
}

/// When each live element of a non-frozen column expires, in the order of its value. `None` if all expire at the same
/// time.
fn element_expiries(ty: &Type, complex: &Complex, now_s: i64) -> Option<Vec<i64>> {
    let live = complex.cells.iter().filter_map(|(path, cell)| Some((path, expiry_to_wire(live_until(cell, now_s)?))));
    let (_, first) = live.clone().next()?;
    if live.clone().all(|(_, expiry)| expiry == first) {
        return None;
    }

    let mut elements: Vec<(&Bytes, i64)> = live.collect();
    match ty {
        Type::User { definition, .. } => {
            let of_field = |index: usize| elements.iter().find(|(path, _)| **path == field_path(index));
            return Some((0..definition.fields.len()).map(|index| of_field(index).map_or(0, |it| it.1)).collect());
        }
        Type::Set { element: key, .. } | Type::Map { key, .. } => elements.sort_by(|a, b| compare(key, a.0, b.0)),
        _ => elements.sort_by(|a, b| compare_list_paths(a.0, b.0)),
    }
    Some(elements.into_iter().map(|(_, expiry)| expiry).collect())
}

/// When a cell expires; `None` if it is not live at `now_s`.
fn live_until(cell: &Cell, now_s: i64) -> Option<i64> {
    let expiry = if let CellKind::Expiring { expiry_s, .. } = cell.kind { expiry_s } else { NEVER };
    cell.is_live_at(now_s).then_some(expiry)
}

fn marker_expiry(kind: LivenessKind) -> i64 {
    match kind {
        LivenessKind::Live => NEVER,
        LivenessKind::Expiring { expiry_s, .. } | LivenessKind::Expired { expiry_s, .. } => expiry_s,
    }
}

fn expiry_to_wire(expiry: i64) -> i64 {
    if expiry == NEVER { 0 } else { expiry }
}
