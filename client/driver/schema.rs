//! The schema cache, by which column names and values become keys and cells.
//!
//! Every request carries the table ID and version with which it was built, so the cluster detects a table that was
//! altered or recreated. The client then fetches the table again and rebuilds the request.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{OnceCell, Semaphore};
use trefoil_model::{Column, Table, UserTypes};
use trefoil_proto::convert::schema::table_to_model;
use trefoil_proto::v1::{self, InvalidDetail, TableRef};

use crate::error::{Error, Result};
use crate::row::Heading;

/// The cached schema of a table.
#[derive(Debug)]
pub struct TableView {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's columns and options.
    pub table: Table,
    /// The reference that requests carry: ID and version, without names.
    pub(crate) reference: TableRef,
    /// The heading of a read of all columns.
    pub(crate) heading: Arc<Heading>,
}

impl TableView {
    pub(crate) fn new(wire: v1::Table, types: &UserTypes) -> Result<TableView> {
        let keyspace = wire.keyspace.clone();
        let id = wire.id.clone();
        let table = table_to_model(wire, types)?;
        let reference = TableRef { id, version: table.version, ..TableRef::default() };
        let heading = Arc::new(Heading::new(&table, None)?);
        Ok(TableView { keyspace, table, reference, heading })
    }

    /// Returns the column called `name`, or an error that lists the table's columns.
    pub fn column(&self, name: &str) -> Result<&Column> {
        self.table.column(name).ok_or_else(|| {
            let names: Vec<&str> = self.table.columns.iter().map(|column| column.name.as_str()).collect();
            let reason = format!("there is no such column; the columns are {}", names.join(", "));
            Error::Invalid(InvalidDetail::new(reason).column(name).table(&self.keyspace, &self.table.name))
        })
    }

    pub(crate) fn name(&self) -> String {
        format!("{}.{}", self.keyspace, self.table.name)
    }

    /// Adds this table's name to an error.
    pub(crate) fn place(&self, invalid: InvalidDetail) -> Error {
        Error::Invalid(invalid.table(&self.keyspace, &self.table.name))
    }
}

/// Tables by `keyspace.table`.
#[derive(Debug, Default)]
pub(crate) struct SchemaCache {
    pub(crate) tables: RwLock<BTreeMap<String, Arc<TableView>>>,
    pub(crate) fetches: Fetches,
}

/// The maximum number of concurrent schema fetches.
pub(crate) const FETCHES_MAX: usize = 8;

type Fetch = OnceCell<Result<Arc<TableView>>>;

/// The fetches of one client.
#[derive(Debug)]
pub(crate) struct Fetches {
    /// By table name, the fetch that waits for a permit.
    pub(crate) next: Mutex<BTreeMap<String, Arc<Fetch>>>,
    pub(crate) permits: Semaphore,
}

impl Default for Fetches {
    fn default() -> Fetches {
        Fetches { next: Mutex::default(), permits: Semaphore::new(FETCHES_MAX) }
    }
}
