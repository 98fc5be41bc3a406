//! Handles damage during a mirror run. The run repairs each bucket from the other, and leaves out only the backups that
//! need an object of which neither has an intact copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_backup::objects::Manifest;
use uuid::Uuid;

use super::object::{CopyError, checked, large_file};
use crate::repository::{Repository, damaged, layout};
use crate::{Damage, Error, Result};

/// Replaces a suspect object with the other bucket's copy where it is damaged. The run may be allowed only to read the
/// source.
pub(super) async fn repair_each_other(
    source: &Repository,
    target: &Repository,
    key: &str,
    losses: &mut Losses,
) -> Result<()> {
    if target.damage().update(key).await? {
        return losses.unless_damaged(key.to_owned(), repair(target, source, key).await).map(drop);
    }

    losses.reasons.remove(key);
    if source.damage().check(key).await?.is_some()
        && let Err(CopyError::Source(error) | CopyError::Target(error)) = repair(source, target, key).await
    {
        tracing::warn!(%error, "cannot repair an object of the source from its mirror");
    }
    Ok(())
}

async fn repair(broken: &Repository, intact: &Repository, key: &str) -> Result<(), CopyError> {
    let bytes = intact.store.head(key).await?.map_or(0, |meta| meta.bytes);
    let original = match large_file(intact, key, bytes) {
        Some(file) => file,
        None => Arc::new(checked(intact, key).await?),
    };
    broken.damage().repair(key, original).await.map_err(CopyError::of_write)
}

/// The objects that could not be copied.
#[derive(Default)]
pub(in crate::repository) struct Losses {
    reasons: BTreeMap<String, String>,
    /// Further lost objects, which keep no backup out of the mirror.
    tolerated: Vec<String>,
}

impl Losses {
    /// Makes the loss of the object, if it is lost, one that is recorded but does not fail the run.
    pub(super) fn tolerate(&mut self, key: &str) {
        if self.reasons.remove(key).is_some() {
            self.tolerated.push(key.to_owned());
        }
    }

    /// `None` if `outcome` reports damage to `key`, or to an object that it lists.
    pub(in crate::repository) fn unless_damaged<T>(
        &mut self,
        key: String,
        outcome: Result<T, impl Into<CopyError>>,
    ) -> Result<Option<T>> {
        let error = match outcome.map_err(Into::into) {
            Ok(value) => return Ok(Some(value)),
            Err(CopyError::Target(error)) => return Err(error),
            Err(CopyError::Source(error)) => error,
        };

        let Some(damage) = Damage::of(&error) else { return Err(error) };
        self.reasons.insert(damage.object.unwrap_or(key), error.reason);
        Ok(None)
    }

    /// Removes the backups that need a lost part or SSTable.
    pub(super) async fn leave_out(&self, source: &Repository, backups: &mut Vec<Uuid>) -> Result<()> {
        let keys: BTreeSet<String> =
            self.reasons.keys().filter(|key| !key.starts_with(layout::LOGS)).cloned().collect();
        let affected = source.damage().affected(&keys, backups).await?;
        backups.retain(|backup| !affected.contains_key(backup));
        Ok(())
    }

    /// Whether a log chunk that the manifest lists is lost.
    pub(super) fn has_chunk_of(&self, manifest: &Manifest) -> bool {
        manifest.chunks.iter().any(|chunk| self.reasons.contains_key(&layout::chunk(chunk.node, chunk.number)))
    }

    /// Records the damage in the source if that is allowed. Returns the error with which the run ends.
    pub(in crate::repository) async fn record(&self, source: &Repository) -> Option<Error> {
        for key in self.reasons.keys().chain(&self.tolerated) {
            if let Err(error) = source.damage().update(key).await {
                tracing::warn!(%error, "cannot record damage in the source of a mirror");
                break;
            }
        }

        let (first, reason) = self.reasons.first_key_value()?;
        let reason = format!(
            "{reason}; everything was copied except the damaged objects ({}) and the backups that list them; see \
             `trefoil backup list`",
            self.reasons.len()
        );
        Some(damaged(first, reason))
    }
}
