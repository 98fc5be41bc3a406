//! Completes a backup whose parts and logs suffice:
//!
//! ```text
//!   list the objects ─► check that they exist ─► check the tables and the intent ─► write the manifest ─► index
//! ```
//!
//! With a bucket per region, each gets a manifest of its own objects, its *share*.

use tokio::runtime::Handle;
use trefoil_backup::objects::{Absent, IndexEntry, Intent, Manifest};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use trefoil_s3::repository::{BadFile, IndexFault, Repository};
use trefoil_s3::{Class, Creation};

use super::{Job, LogsAtCut, NodeProgress, Step};
use crate::archive::{StepError, off_runtime};
use crate::features::backup::job::after_restore::tables_in;
use crate::features::backup::job::alarms::some_of;
use crate::features::backup::job::index_repair;

impl Job {
    /// Checks that the listed objects exist, writes the manifest, and then adds it to the index.
    pub(super) async fn finish(
        &mut self,
        intent: &Intent,
        cut: Stamp,
        state: &ClusterState,
        logs: &LogsAtCut,
    ) -> Result<Step, StepError> {
        // List the absent nodes, the parts and the log chunks.
        let mut manifest = Manifest {
            cluster: intent.cluster,
            backup: intent.backup,
            name: intent.name.clone(),
            tag: intent.tag.clone(),
            scope: intent.scope,
            began_at: intent.began_at,
            cut,
            state: state.encode().into(),
            parts: Vec::new(),
            chunks: Vec::new(),
            absent: self.absent(logs),
        };
        let unexpected = manifest.absent.iter().find(|absent| !self.excused.contains(&absent.node));
        if let Some(Absent { node, reason }) = unexpected.filter(|_| intent.is_checkpoint()) {
            return Ok(Step::Fails(format!("a checkpoint needs every node; node {}: {reason}", node.0)));
        }

        let parts = logs.chains.keys().filter_map(|node| self.parts.get(node));
        manifest.parts = parts.map(|read| read.listed.clone()).collect();
        manifest.chunks = self.list_chunks(&logs.chains).await?;
        self.count_borrowed(&mut manifest);

        // Check the SSTables. A node does not look at those of a finished part again, so waiting would not help.
        let shares = self.destinations.shares(&manifest);
        for (repository, share) in &shares {
            let missing = match first_missing(repository, share).await {
                Err(StepError::Bucket(error)) if error.is_archived() => return Ok(Step::Fails(error.to_string())),
                missing => missing?,
            };
            if let Some(key) = missing {
                return Ok(Step::Fails(format!(
                    "object {key} is missing from the bucket; the next backup uploads it again"
                )));
            }
        }

        let remark = match self.judge_tables(&manifest, state).await? {
            Step::Complete(remark) => remark,
            step => return Ok(step),
        };

        // The checks above may have taken long. Prune relies on no manifest being written for a backup that has lasted
        // too long (B080).
        if !self.may_complete().await? {
            return Ok(Step::Waits(
                "this node may no longer complete the backup: it was paused, cancelled, taken over or timed out"
                    .to_owned(),
            ));
        }

        let mut written = Vec::new();
        for (repository, share) in shares {
            written.push((write_manifest(&repository, share).await?, repository));
        }
        if written.iter().any(|(share, _)| share.cut != written[0].0.cut) {
            return Ok(Step::Fails("an earlier driver has completed it in only some buckets, with another cut".into()));
        }

        for (share, repository) in &written {
            match self.add_to_index(repository, share).await {
                Err(refused @ StepError::Refused(_)) => return Ok(Step::Fails(refused.to_string())),
                added => added?,
            }
        }
        Ok(Step::Complete(remark))
    }

    /// The nodes that the backup does without, each with the reason.
    fn absent(&self, LogsAtCut { chains, gaps }: &LogsAtCut) -> Vec<Absent> {
        let reason = |node: &NodeId, seen: &NodeProgress| gaps.get(node).cloned().unwrap_or_else(|| seen.trouble());
        let without = self.nodes.iter().filter(|(node, _)| !chains.contains_key(node));
        without.map(|(node, seen)| Absent { node: *node, reason: reason(node, seen) }).collect()
    }

    /// Names the tables that a restore was loading during the backup, which fails if it has no others.
    async fn judge_tables(&self, manifest: &Manifest, state: &ClusterState) -> Result<Step, StepError> {
        let is_loading = |state: &ClusterState| !state.loading_tables().is_empty();
        let mut has_restore = is_loading(state);
        for known in self.logs.values().flat_map(|log| &log.with_states).flat_map(|head| &head.states) {
            has_restore = has_restore || is_loading(&ClusterState::decode(known.state.clone())?);
        }

        if !has_restore {
            return Ok(Step::Complete(String::new()));
        }

        // Decided by the code that restores use. It decodes every part.
        let repository = self.context.archive.reader();
        let read = manifest.clone();
        let runtime = Handle::current();
        let unloaded = off_runtime(move || Ok(runtime.block_on(repository.unloaded_tables(&read)))).await??;

        let count = unloaded.len();
        let text = format!("it lacks the tables that were being restored: {}", some_of(unloaded));
        Ok(match count {
            0 => Step::Complete(String::new()),
            _ if count < tables_in(manifest.scope, state).len() => Step::Complete(text),
            _ => Step::Fails(text),
        })
    }

    /// Adds a manifest to the index of its bucket.
    async fn add_to_index(&self, repository: &Repository, manifest: &Manifest) -> Result<(), StepError> {
        let replaced =
            self.context.archive.change_index(repository, |index| index.add(IndexEntry::of(manifest))).await?;

        // There is no index before the first backup.
        let has_others = replaced.index.entries.iter().any(|entry| entry.backup != self.backup);
        if has_others || replaced.fault == Some(IndexFault::Damaged) {
            index_repair::report(&self.context, &replaced);
        }
        Ok(())
    }
}

/// The key of an SSTable that the bucket lacks. An object of another length is an error. The files of the newest
/// full backup are skipped: their nodes have just found them, and no prune removes them. A checkpoint relies on its
/// nodes for all files, which saves reading every part twice more.
async fn first_missing(repository: &Repository, manifest: &Manifest) -> Result<Option<String>, StepError> {
    if manifest.is_checkpoint() {
        return Ok(None);
    }

    let entries = match repository.index().await {
        Ok(index) => index.entries,
        // The manifest is still written, so that the backup can be restored by its ID.
        Err(error) if error.class == Class::Damaged => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let newest = entries.iter().rev().find(|entry| entry.is_full()).map(|entry| entry.backup);
    let previous = match newest {
        // Without it, all files are checked.
        Some(backup) => repository.manifest(backup).await.ok(),
        None => None,
    };

    let checked = repository.check_files(manifest, None, previous.as_ref()).await?;
    match checked {
        Ok(_) => Ok(None),
        Err(BadFile { key, found: None, .. }) => Ok(Some(key)),
        Err(BadFile { key, expected, found: Some(found) }) => Err(StepError::OtherLength(key, found, expected)),
    }
}

/// Writes the manifest, and returns the one that is in the bucket afterwards.
async fn write_manifest(repository: &Repository, manifest: Manifest) -> Result<Manifest, StepError> {
    let bucket = repository.store();
    let key = manifest.key();
    if bucket.create(&key, manifest.encode()).await? == Creation::AlreadyThere {
        // An earlier driver has written a manifest, and the first one counts.
        let found = bucket.get(&key, None).await?;
        return Ok(Manifest::decode(&key, &found.bytes)?);
    }
    Ok(manifest)
}
