//! What a mirror run does about damage: it repairs each bucket from the other, and leaves out only the backups that
//! need an object of which neither has an intact copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil::backup::{Manifest, Part};
use trefoil::unstable::damage::object_named_in;
use uuid::Uuid;

use super::damage::is_damage;
use super::layout::{self, Key};
use super::{Repository, damaged};
use crate::{Error, Result};

/// The objects of `backups` in the target that have a damage record in either bucket, or that the source lacks, and the
/// SSTables whose lengths differ.
pub(super) async fn suspects(
    source: &Repository,
    target: &Repository,
    backups: &[Uuid],
    wanted: &BTreeMap<String, u64>,
    there: &BTreeMap<String, u64>,
) -> Result<BTreeSet<String>> {
    let recorded = &source.damage().known().await? | &target.damage().known().await?;
    let mut suspects = BTreeSet::new();
    for (key, bytes) in there {
        let differs = |own: &u64| own != bytes && (*own == 0 || key.starts_with(layout::OBJECTS));
        if recorded.contains(key) || wanted.get(key).is_some_and(differs) {
            suspects.insert(key.clone());
        }
    }
    // What the source has pruned is neither repaired nor brought back.
    suspects.retain(|key| match Key::parse(key) {
        Some(Key::Manifest(backup) | Key::Part(backup, _)) => backups.contains(&backup),
        _ => wanted.contains_key(key),
    });
    Ok(suspects)
}

/// Replaces each damaged suspect with the other bucket's copy. The run may be allowed only to read the source.
pub(super) async fn repair_each_other(
    source: &Repository,
    target: &Repository,
    suspects: &BTreeSet<String>,
    losses: &mut Losses,
) -> Result<()> {
    for key in suspects {
        if target.damage().update(key).await? {
            losses.unless_damaged(key.clone(), repair(target, source, key).await)?;
            continue;
        }
        losses.reasons.remove(key);
        if source.damage().check(key).await?.is_some()
            && let Err(error) = repair(source, target, key).await
        {
            tracing::warn!(%error, "cannot repair an object of the source from its mirror");
        }
    }
    Ok(())
}

async fn repair(broken: &Repository, intact: &Repository, key: &str) -> Result<()> {
    let bytes = intact.store.head(key).await?.map_or(0, |meta| meta.bytes);
    let original = match intact.large_file(key, bytes) {
        Some(file) => file,
        None => Arc::new(intact.checked(key).await?),
    };
    broken.damage().repair(key, original).await
}

/// The objects that could not be copied.
#[derive(Default)]
pub(super) struct Losses {
    reasons: BTreeMap<String, String>,
    /// The keys of all index files. A backup restores every row without them.
    index_files: BTreeSet<String>,
}

impl Losses {
    pub(super) fn note_index_files(&mut self, part: &Part) {
        for file in &part.files {
            if part.tables.binary_search_by_key(&file.meta.table, |table| table.id).is_err() {
                self.index_files.insert(file.key());
            }
        }
    }

    /// `None` if `outcome` reports damage to `key`, or to an object that it lists.
    pub(super) fn unless_damaged<T>(&mut self, key: String, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(error) if is_damage(&error) && !(error.is_not_found() && error.call == "PUT") => {
                self.reasons.insert(object_named_in(&error.place).map_or(key, str::to_owned), error.reason);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Records the damage in the source if that is allowed, and removes the manifests that need a lost object. Returns
    /// the error with which the run ends.
    pub(super) async fn leave_out(
        mut self,
        source: &Repository,
        manifests: &mut Vec<Manifest>,
    ) -> Result<Option<Error>> {
        for key in self.reasons.keys() {
            if let Err(error) = source.damage().update(key).await {
                tracing::warn!(%error, "cannot record damage in the source of a mirror");
                break;
            }
        }

        self.reasons.retain(|key, _| !self.index_files.contains(key));
        let Some((first, reason)) = self.reasons.first_key_value() else { return Ok(None) };
        let keys: BTreeSet<String> =
            self.reasons.keys().filter(|key| !key.starts_with(layout::LOGS)).cloned().collect();
        let backups: Vec<Uuid> = manifests.iter().map(|manifest| manifest.backup).collect();
        let affected = source.damage().affected(&keys, &backups).await?;
        manifests.retain(|manifest| {
            let mut chunks = manifest.pieces.iter().map(|piece| layout::piece(piece.node, piece.number));
            !affected.contains_key(&manifest.backup) && !chunks.any(|key| self.reasons.contains_key(&key))
        });
        let reason = format!(
            "{reason}; everything was copied except the damaged objects ({}) and the backups that list them; see \
             `trefoil backup verify`",
            self.reasons.len()
        );
        Ok(Some(damaged(first, reason)))
    }
}
