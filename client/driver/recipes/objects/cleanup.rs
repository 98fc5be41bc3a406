//! Removal of old versions and abandoned uploads. Any number of clients may do it at once, and stop at any point.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use uuid::Uuid;

use super::{CHUNKS, HEAD, Objects, VERSIONS};
use crate::recipes::error::Result;
use crate::request::select::Select;

/// The number of chunks that are deleted in parallel.
const DELETES_IN_FLIGHT: usize = 64;

impl Objects {
    /// Removes the versions of an object whose grace period has ended, and its abandoned uploads. Returns their number.
    pub async fn clean(&self, name: &str) -> Result<u64> {
        self.sweep(self.recipes.client.select(self.recipes.table(VERSIONS)).key("name", name)).await
    }

    /// Like [`Objects::clean`], for all objects, including deleted ones. It scans the table of versions, not the
    /// chunks. Run it regularly.
    pub async fn clean_all(&self) -> Result<u64> {
        self.sweep(self.recipes.client.select(self.recipes.table(VERSIONS))).await
    }

    async fn sweep(&self, select: Select) -> Result<u64> {
        let mut rows = select.columns(["state"]).consistency(self.recipes.quorum()).stream();
        let mut removed = 0;
        while let Some(row) = rows.try_next().await? {
            let (name, version): (String, Uuid) = (row.get("name")?, row.get("version")?);
            if version != HEAD && row.bytes("state")?.is_none() {
                removed += u64::from(self.remove(&name, version).await?);
            }
        }
        Ok(removed)
    }

    /// Removes a version unless it is in use or already gone.
    async fn remove(&self, name: &str, version: Uuid) -> Result<bool> {
        let recipes = &self.recipes;
        // The tombstone ends the lease on nodes with slower clocks too, so the version can no longer be published.
        let fence = self.update_row(name, version).value("state", None::<String>).if_equal("state", None::<String>);
        let Some(timestamp_us) = recipes.decide(fence).await?.timestamp_us else { return Ok(false) };

        let Some(row) = self.read(name, version).await? else { return Ok(false) };
        // Make the chunks' tombstones newer than the fence: the client's own timestamps follow all that it has
        // observed.
        recipes.client.observe_stamp(timestamp_us);

        let delete = |number: i64| async move {
            let delete = recipes.client.delete(recipes.table(CHUNKS)).key("version", version).key("number", number);
            let delete = delete.consistency(recipes.quorum());
            recipes.persist(|| delete.clone().send()).await.map(drop)
        };
        let chunks = row.get::<Option<i64>>("chunks")?.unwrap_or(0);
        stream::iter(0..chunks).map(delete).buffer_unordered(DELETES_IN_FLIGHT).try_collect::<()>().await?;

        recipes.decide(self.delete_row(name, version).if_equal("state", None::<String>)).await.map(|_| true)
    }
}
