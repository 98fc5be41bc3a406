//! Guardrails: limits that keep one table, row or request from hurting the rest of the cluster. Exceeding a `max` fails
//! the request. Exceeding a `warn` adds a warning to the answer, the metrics and the slow-operation log.
//!
//! | of | limits | checked |
//! |---|---|---|
//! | write | value, row, keys | when the mutation is built, before it is sent |
//! | batch | mutations, bytes | before its parts start |
//! | read | ranges | before it starts |
//! | page | tombstones, rows | while it is assembled; too many tombstones end a scan's page and fail other reads |
//! | flush | partitions | by the store, since only a whole SSTable shows their size |
//! | schema | keyspaces, tables, columns, lateness | before the change is proposed |

use bytes::Bytes;
use trefoil_cluster::coordinator::ReadGuards;
use trefoil_cluster::requests::{ReadRequest, ResultPage, TableView};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{
    AlterTable, Cell, CellKind, Column, DdlStatement, Invalid, Mutation, PartitionKey, Row, Table, Type, Value,
};
use trefoil_proto::v1;

use crate::metrics;
use crate::metrics::labels::Guardrail;

/// Most bytes of a partition key in an error. A gRPC status travels in HTTP headers, which clients limit to 8 KiB.
pub(super) const KEY_SHOWN_BYTES_MAX: usize = 256;

const NO_LATENESS: &str = "lateness = 0 would refuse every write that carries a client's timestamp. Choose at least 1, \
                           and more than the seconds for which clients retry writes; 3600 is usual";

/// The limits, in bytes and counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guardrails {
    /// A larger value causes a warning.
    pub value_bytes_warn: u64,
    /// A larger value is refused.
    pub value_bytes_max: u64,
    /// A larger row in a mutation or a page causes a warning.
    pub row_bytes_warn: u64,
    /// A larger row in a mutation is refused.
    pub row_bytes_max: u64,
    /// A larger partition key or clustering key causes a warning.
    pub key_bytes_warn: u64,
    /// A larger partition in one SSTable causes a warning.
    pub partition_bytes_warn: u64,
    /// A partition with more rows in one SSTable causes a warning.
    pub partition_rows_warn: u64,
    /// A page that scans more tombstones causes a warning.
    pub tombstones_warn: u64,
    /// More tombstones end the page of a scan, and fail any other read.
    pub tombstones_max: u64,
    /// A read of more clustering ranges is refused.
    pub ranges_max: u64,
    /// A batch of more mutations causes a warning.
    pub batch_mutations_warn: u64,
    /// A batch of more mutations is refused.
    pub batch_mutations_max: u64,
    /// A larger batch causes a warning.
    pub batch_bytes_warn: u64,
    /// The most keyspaces in the cluster.
    pub keyspaces_max: u64,
    /// The most tables in the cluster.
    pub tables_max: u64,
    /// The most tables in one keyspace.
    pub tables_per_keyspace_max: u64,
    /// The most columns in one table.
    pub columns_max: u64,
}

/// Adds a warning that `subject` exceeds the threshold of a setting.
fn warn(warnings: &mut Vec<String>, guardrail: Guardrail, subject: &str, threshold: u64, setting: &str) {
    metrics::guardrail_warning(guardrail);
    warnings.push(format!("{subject} exceeds the warning threshold of {threshold} (guardrails.{setting})"));
}

/// The error for a `subject` that exceeds the limit of a setting.
fn refuse(guardrail: Guardrail, subject: &str, limit: u64, setting: &str) -> Invalid {
    metrics::guardrail_refusal(guardrail);
    Invalid::new(format!("{subject} exceeds the limit of {limit} (guardrails.{setting})"))
}

impl Guardrails {
    /// The limits that apply while a page is assembled.
    pub fn of_reads(&self) -> ReadGuards {
        ReadGuards { tombstones_max: self.tombstones_max, row_bytes_warn: self.row_bytes_warn }
    }

    /// Checks a mutation and returns its warnings.
    pub(super) fn check_write(&self, mutation: &Mutation, table: &Table) -> Result<Vec<String>, Invalid> {
        let mut warnings = Vec::new();
        self.check_key("partition key", mutation.key.bytes().len(), &mut warnings);
        for (key, row) in &mutation.rows {
            self.check_key("clustering key", key.bytes().len(), &mut warnings);
            self.check_row(row, table, &mut warnings)?;
        }
        if let Some(row) = &mutation.static_row {
            self.check_row(row, table, &mut warnings)?;
        }
        Ok(warnings)
    }

    fn check_key(&self, key: &str, bytes: usize, warnings: &mut Vec<String>) {
        if bytes as u64 > self.key_bytes_warn {
            warn(warnings, Guardrail::Key, &format!("a {key} of {bytes} bytes"), self.key_bytes_warn, "key_bytes_warn");
        }
    }

    fn check_row(&self, row: &Row, table: &Table, warnings: &mut Vec<String>) -> Result<(), Invalid> {
        let mut row_bytes = 0;
        for (place, cell) in row.all_cells() {
            let bytes = value_bytes(cell);
            row_bytes += bytes + place.path.map_or(0, |path| path.len() as u64);
            let name = || table.column_by_id(place.column).map_or("", |column| &column.name);

            if bytes > self.value_bytes_max {
                let subject = format!("a value of {bytes} bytes");
                return Err(refuse(Guardrail::Value, &subject, self.value_bytes_max, "value_kib_max").column(name()));
            }
            if bytes > self.value_bytes_warn {
                let subject = format!("{}: a value of {bytes} bytes", name());
                warn(warnings, Guardrail::Value, &subject, self.value_bytes_warn, "value_kib_warn");
            }
        }

        let subject = || format!("a row of {row_bytes} bytes");
        if row_bytes > self.row_bytes_max {
            return Err(refuse(Guardrail::Row, &subject(), self.row_bytes_max, "row_kib_max"));
        }
        if row_bytes > self.row_bytes_warn {
            warn(warnings, Guardrail::Row, &subject(), self.row_bytes_warn, "row_kib_warn");
        }
        Ok(())
    }

    /// Checks a batch and returns its warnings.
    pub(super) fn check_batch(&self, mutations: usize, bytes: usize) -> Result<Vec<String>, Invalid> {
        let mut warnings = Vec::new();
        let subject = || format!("a batch of {mutations} mutations");
        if mutations as u64 > self.batch_mutations_max {
            return Err(refuse(Guardrail::Batch, &subject(), self.batch_mutations_max, "batch_mutations_max"));
        }
        if mutations as u64 > self.batch_mutations_warn {
            warn(&mut warnings, Guardrail::Batch, &subject(), self.batch_mutations_warn, "batch_mutations_warn");
        }
        if bytes as u64 > self.batch_bytes_warn {
            let subject = format!("a batch of {bytes} bytes");
            warn(&mut warnings, Guardrail::Batch, &subject, self.batch_bytes_warn, "batch_kib_warn");
        }
        Ok(warnings)
    }

    /// Checks the number of clustering ranges of a read.
    pub(super) fn check_ranges(&self, ranges: usize) -> Result<(), Invalid> {
        if ranges as u64 > self.ranges_max {
            return Err(refuse(
                Guardrail::Ranges,
                &format!("a read of {ranges} ranges"),
                self.ranges_max,
                "ranges_max",
            ));
        }
        Ok(())
    }

    /// Adds the warnings of a page.
    pub(super) fn check_page(&self, read: &ReadRequest, page: &ResultPage, warnings: &mut Vec<String>) {
        if page.skipped_tombstones > self.tombstones_warn {
            let subject = match read.is_scan() {
                // The same text for every page, so that a client can show it once.
                true => format!("{}: the number of tombstones in a page of the scan", read.table.name()),
                false => format!("{}: a page with {} tombstones", read.table.name(), page.skipped_tombstones),
            };
            warn(warnings, Guardrail::Tombstones, &subject, self.tombstones_warn, "tombstones_warn");
        }
        if let Some(large) = &page.large_row {
            let table = read.table.name();
            let partition = show_partition(&large.partition, &read.table.table);
            let subject = format!("{table}: a row of {} bytes in {partition}", large.bytes);
            warn(warnings, Guardrail::Row, &subject, self.row_bytes_warn, "row_kib_warn");
        }
    }

    /// Counts a read that scanned too many tombstones and returns its error message.
    pub(super) fn refuse_tombstones(&self, view: &TableView, partition: &PartitionKey, found: u64) -> String {
        let partition = show_partition(partition, &view.table);
        let subject = format!("{}: a page with {found} tombstones, the last in {partition},", view.name());
        let refused = refuse(Guardrail::Tombstones, &subject, self.tombstones_max, "tombstones_max");
        format!("{}; read fewer rows at a time, or a narrower slice", refused.reason)
    }

    /// Checks a schema change.
    pub fn check_schema(&self, statement: &DdlStatement, state: &ClusterState) -> Result<(), v1::InvalidDetail> {
        let create = match statement {
            DdlStatement::CreateKeyspace(create) => return self.check_keyspace(&create.name, state),
            DdlStatement::CreateTable(create) => create,
            DdlStatement::AlterTable(AlterTable { keyspace, name, set, .. }) if set.lateness_s == Some(0) => {
                return Err(v1::InvalidDetail::new(NO_LATENESS).table(keyspace, name));
            }
            DdlStatement::AlterTable(AlterTable { keyspace, name, add, drop, .. }) if !add.is_empty() => {
                let present = state.schema().table_named(keyspace, name).map_or(0, |table| table.columns.len());
                let checked = self.check_columns((present + add.len()).saturating_sub(drop.len()));
                return checked.map_err(|invalid| v1::InvalidDetail::from(invalid).table(keyspace, name));
            }
            _ => return Ok(()),
        };

        let of_table = |invalid: Invalid| v1::InvalidDetail::from(invalid).table(&create.keyspace, &create.name);
        self.check_columns(create.columns.len()).map_err(of_table)?;
        if state.schema().table_named(&create.keyspace, &create.name).is_some() {
            return Ok(());
        }

        if create.options.lateness_s == 0 {
            return Err(of_table(Invalid::new(NO_LATENESS)));
        }

        let keyspace = state.schema().keyspace_named(&create.keyspace);
        let in_keyspace = keyspace.map_or(0, |keyspace| state.schema().tables_in(keyspace).count() as u64);
        for (count, limit, setting) in [
            (state.schema().tables().count() as u64, self.tables_max, "tables_max"),
            (in_keyspace, self.tables_per_keyspace_max, "tables_per_keyspace_max"),
        ] {
            if count >= limit {
                return Err(of_table(refuse(Guardrail::Tables, "another table", limit, setting)));
            }
        }
        Ok(())
    }

    fn check_keyspace(&self, name: &str, state: &ClusterState) -> Result<(), v1::InvalidDetail> {
        let limit = self.keyspaces_max;
        if (state.schema().keyspaces().count() as u64) < limit || state.schema().keyspace_named(name).is_some() {
            return Ok(());
        }
        metrics::keyspace_refusal();
        let reason = format!(
            "another keyspace exceeds the limit of {limit} (guardrails.keyspaces_max). Each takes memory on every \
             node: drop one, or raise the setting"
        );
        Err(v1::InvalidDetail::new(reason).table(name, ""))
    }

    fn check_columns(&self, columns: usize) -> Result<(), Invalid> {
        if columns as u64 > self.columns_max {
            let subject = format!("a table of {columns} columns");
            return Err(refuse(Guardrail::Columns, &subject, self.columns_max, "columns_max"));
        }
        Ok(())
    }
}

fn value_bytes(cell: &Cell) -> u64 {
    match &cell.kind {
        CellKind::Live(value) | CellKind::Expiring { value, .. } => value.len() as u64,
        CellKind::Expired { .. } | CellKind::Tombstone { .. } | CellKind::Counter(_) => 0,
    }
}

/// Names a partition for a message, in the form that the slow log and support bundles redact.
pub(crate) fn show_partition(partition: &PartitionKey, table: &Table) -> String {
    format!("{}{})", PartitionKey::MESSAGE_PREFIX, show_components(partition, table))
}

/// A partition key for a message that is not logged. Redaction does not recognize it; see [`show_partition`].
pub(crate) fn show_key(partition: &PartitionKey, table: &Table) -> String {
    format!("({})", show_components(partition, table))
}

fn show_components(partition: &PartitionKey, table: &Table) -> String {
    let components = partition.decode(table.partition_types()).unwrap_or_default();
    // Decoding adds the null fields of user-defined values, which could make a long key thousands of times as large.
    let decode = |ty: &Type, bytes: &Bytes| match ty.is_scalar() || bytes.len() <= KEY_SHOWN_BYTES_MAX {
        true => Value::decode(ty, bytes),
        false => Ok(None),
    };
    let one = |(bytes, column): (Bytes, &Column)| match decode(&column.ty, &bytes) {
        Ok(Some(Value::Text(text))) => format!("{} = {text:?}", column.name),
        Ok(Some(Value::Integer(number))) => format!("{} = {number}", column.name),
        Ok(Some(value)) => format!("{} = {value:?}", column.name),
        Ok(None) | Err(_) => format!("{} = {}", column.name, bytes.escape_ascii()),
    };

    let all: Vec<String> = components.into_iter().zip(table.partition_key()).map(one).collect();
    let all = all.join(", ");
    match all.len() > KEY_SHOWN_BYTES_MAX {
        true => format!("{}...", &all[..all.floor_char_boundary(KEY_SHOWN_BYTES_MAX)]),
        false => all,
    }
}
