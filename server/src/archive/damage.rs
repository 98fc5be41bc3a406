//! Records damage in the bucket, and repairs SSTables from this node's files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use trefoil_backup::objects::damage::newest_bases;
use trefoil_backup::objects::layout::Key;
use trefoil_model::TableId;
use trefoil_proto::v1;
use trefoil_s3::repository::Repository;
use trefoil_storage::sstable::SstableMeta;
use trefoil_storage::store::{PinnedIndexes, Store};

use super::errors::damaged_object;
use super::{Archive, StepError};

/// The state that the repair job shares with the rest of the node.
#[derive(Default)]
pub(crate) struct DamageState {
    /// Notified when this node has recorded damage.
    pub(crate) recorded: Notify,
    /// The message of the alarm `backup_damaged`.
    pub(crate) alarm: Mutex<Option<String>>,
}

/// The SSTables on this node, live or in snapshots, and its index files, by hash.
pub(crate) struct LocalFiles<'a> {
    store: &'a Arc<Store>,
    files: BTreeMap<[u8; 32], SstableMeta>,
    _indexes: PinnedIndexes,
}

impl<'a> LocalFiles<'a> {
    pub(crate) fn of(store: &'a Arc<Store>) -> LocalFiles<'a> {
        let mut files = BTreeMap::new();
        files.extend(store.live_files().into_iter().map(|(meta, _)| (meta.hash, meta)));
        for snapshot in store.snapshots().whole.values() {
            files.extend(snapshot.files.iter().map(|meta| (meta.hash, meta.clone())));
        }

        let indexes = PinnedIndexes::with_known_hashes(store);
        let metas = indexes.files().into_iter().filter_map(|(_, file)| file.meta().ok().flatten());
        files.extend(metas.map(|meta| (meta.hash, meta)));
        LocalFiles { store, files, _indexes: indexes }
    }

    /// The local file of which an object is a copy.
    pub(crate) fn get(&self, key: &str) -> Option<&SstableMeta> {
        let Key::File(hash, _) = Key::parse(key)? else { return None };
        self.files.get(&hash)
    }

    /// Uploads a damaged object again, if this node has its original. Returns whether it is intact now.
    pub(crate) async fn repair(&self, archive: &Archive, repository: &Repository, key: &str) -> bool {
        let Some(meta) = self.get(key) else { return false };
        let repaired = match archive.source_of(self.store, meta).await {
            Ok(original) => repository.damage().repair(key, original).await.map_err(StepError::from),
            Err(error) => Err(error),
        };

        match &repaired {
            Ok(()) => tracing::warn!(key, "a damaged object in the backup bucket was uploaded again"),
            Err(error) => tracing::error!(key, %error, "cannot repair a damaged object in the backup bucket"),
        }
        repaired.is_ok()
    }
}

impl Archive {
    /// If a command has failed because of a damaged object, records that damage in the background.
    pub(crate) fn report_failure(self: &Arc<Self>, error: &v1::Error) {
        if let Some(key) = damaged_object(error) {
            let archive = self.clone();
            let key = key.to_owned();
            self.start(async move { archive.report_damage(&key).await });
        }
    }

    /// Describes known damage to a table's SSTables in the newest full backup or checkpoint.
    pub(crate) async fn damage_to(&self, table: TableId) -> trefoil_s3::Result<Option<String>> {
        let repository = self.patient_repository(None).await?;
        let known = repository.damage().known().await?;
        if known.is_empty() {
            return Ok(None);
        }

        let Some(backup) = newest_bases(&repository.index().await?.entries).pop() else { return Ok(None) };
        let manifest = repository.manifest(backup).await?;
        let files = repository.files_of_tables(&manifest, &BTreeSet::from([table])).await?;
        for file in files {
            if known.contains(&file.key) && repository.damage().check(&file.key).await?.is_some() {
                return Ok(Some(format!("object {} of backup {backup} is damaged", file.key)));
            }
        }
        Ok(None)
    }

    /// Reads a suspect object, and records it if it is damaged.
    pub(crate) async fn report_damage(&self, key: &str) {
        match self.reader().damage().update(key).await {
            Ok(_) => self.damage.recorded.notify_one(),
            Err(error) => tracing::warn!(key, %error, "cannot record a damaged object in the backup bucket"),
        }
    }
}
