//! Connects to both clusters, and pairs their tables.

use serde::Deserialize;
use trefoil_driver::Client;

use super::ddl::find;
use super::options::SourceOptions;
use super::record::Layout;
use super::source::Source;
use super::source::catalog::{Catalog, TableRow};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};

/// The two ends of a migration.
pub struct Clusters {
    /// The source.
    pub source: Source,
    /// The Cassandra version that the source claims.
    pub version: String,
    /// The chosen keyspaces and tables of the source.
    pub catalog: Catalog,
    /// The target.
    pub client: Client,
}

/// A row of `system.local`.
#[derive(Deserialize)]
struct Local {
    release_version: String,
    partitioner: String,
}

impl Clusters {
    /// Connects, and reads the source's schema.
    pub async fn connect(global: &Global, options: &SourceOptions) -> Result<Clusters> {
        let source = Source::connect(options).await?;
        let client = global.connect().await?;
        if source.is_cluster(&client.ring().await?.cluster_id) {
            return Err(Error::Usage("--source and --endpoint name the same cluster; --source is the one to leave"));
        }

        let local: Option<Vec<Local>> = source.json("release_version, partitioner FROM system.local").await?;
        let Some(Local { release_version, partitioner }) = local.into_iter().flatten().next() else {
            return Err(Error::Migration("the source does not describe itself in system.local".to_owned()));
        };
        if !partitioner.ends_with("Murmur3Partitioner") {
            return Err(Error::Migration(format!(
                "the source uses {partitioner}, but only Murmur3Partitioner is supported; use `trefoil import`"
            )));
        }

        let mut catalog = Catalog::read(&source).await?;
        catalog.select(&options.names)?;
        if catalog.keyspaces.is_empty() {
            return Err(Error::Migration(
                "the source has no keyspace of an application that this role sees".to_owned(),
            ));
        }

        Ok(Clusters { source, version: release_version, catalog, client })
    }

    /// Returns advice if the source would return masked values of a table, which would be copied instead of the true
    /// ones.
    pub async fn masking(&self, table: &TableRow) -> Result<Option<String>> {
        let name = table.quoted_name();
        if !self.catalog.masks.iter().any(|mask| table.owns(mask)) || self.source.can_unmask(&name).await? {
            return Ok(None);
        }
        Ok(Some(format!("--source-user would read masked values; in the source, GRANT UNMASK ON {name} to it")))
    }

    /// Pairs each chosen table of the source with the target's. Fails if one is missing, is masked or has other
    /// columns.
    pub async fn tables(&self) -> Result<Vec<(&TableRow, Layout)>> {
        let present = self.client.schema().await?;
        let mut tables = Vec::new();

        for table in &self.catalog.tables {
            let failed = |reason: &str| Error::Migration(format!("{}: {reason}", table.name()));
            let target =
                find(&present, table).ok_or_else(|| failed("only in the source; use `trefoil migrate copy`"))?;
            if let Some(reason) = self.masking(table).await?.or_else(|| self.catalog.conflict(table, target)) {
                return Err(failed(&reason));
            }

            tables.push((table, Layout::new(&table.keyspace_name, target.clone())));
        }

        Ok(tables)
    }
}
