//! The records by which an operator acknowledges that a bucket has lost its backups.
//!
//! Each node that has noticed a loss writes a record of its own, and the operator overwrites all open ones. An
//! acknowledgement therefore depends on no clock, reaches nodes that are down, and never covers a later loss.

use bytes::Bytes;
use trefoil_model::{NodeId, Stamp};

use super::{AT_ONCE, Repository};
use crate::Result;
use crate::concurrent::try_all;

/// The key prefix of the records.
const LOSSES: &str = "maintenance/lost/";

/// The two possible contents of a record. They are distinguished by length.
const OPEN: &str = "open\n";
const ACKNOWLEDGED: &str = "acknowledged\n";

impl Repository {
    /// Writes the record of the loss that `node` found at `found_at`, unless it exists. Returns whether it is
    /// acknowledged.
    pub async fn report_loss(&self, node: NodeId, found_at: Stamp) -> Result<bool> {
        let key = format!("{LOSSES}{}-{}", node.0, found_at.0);
        match self.store.head(&key).await? {
            Some(record) => Ok(is_acknowledged(record.bytes)),
            None => self.store.create(&key, Bytes::from_static(OPEN.as_bytes())).await.map(|_| false),
        }
    }

    /// Acknowledges all open records, and returns their number. It deletes nothing, so the nodes' credentials suffice.
    pub async fn acknowledge_losses(&self) -> Result<usize> {
        let mut records = self.store.list_all(LOSSES).await?;
        records.retain(|record| !is_acknowledged(record.bytes));

        let writes = records
            .into_iter()
            .map(|record| async move { self.maintenance().write(&record.key, ACKNOWLEDGED.to_owned()).await });
        Ok(try_all(AT_ONCE, writes).await?.len())
    }
}

fn is_acknowledged(record_bytes: u64) -> bool {
    record_bytes == ACKNOWLEDGED.len() as u64
}
