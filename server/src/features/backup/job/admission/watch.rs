//! Watches the bucket for signs of another writer. Even an idle node archives a chunk every `backup.log_every_s`, so a
//! log that stays as it is has no running writer. Only this node's monotonic clock is used.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use trefoil_backup::objects::layout;
use trefoil_backup::objects::writer::WriterRecord;
use trefoil_model::NodeId;
use trefoil_s3::Class;

use crate::archive::writer::{Found, Mark};
use crate::archive::{Archive, StepError};
use crate::features::backup::job::backoff::PAUSE_MAX;

/// A writer that has missed this many chunks is not running.
const SILENT_CHUNKS: u32 = 3;

/// The shortest silence after which a writer counts as not running.
const SILENCE_MIN: Duration = Duration::from_secs(30);

const LOGS_AT_ONCE: usize = 8;

/// Which logs have grown between two polls.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Growth {
    pub(super) own: bool,
    pub(super) has_other: bool,
}

#[derive(Default)]
pub(super) struct Watch {
    /// This node's claim at the last poll.
    pub(super) claim: Found,
    pub(super) is_restart: bool,
    pub(super) is_unused: bool,
    /// The last chunk of each watched log.
    ends: BTreeMap<NodeId, u64>,
    /// When the last successful look began.
    looked_at: Option<Instant>,
    /// Since when this node's log has not grown, and since when none has.
    quiet_since: Option<(Instant, Instant)>,
    has_failed: bool,
}

impl Watch {
    /// Reads this node's claim and, unless that shows a restart, the ends of its log and those of `others`.
    pub(super) async fn look(&mut self, archive: &Archive, others: &[NodeId]) -> Result<Growth, StepError> {
        let began = Instant::now();
        let had_failed = std::mem::replace(&mut self.has_failed, true);
        let claim = archive.read_claim().await?;
        self.is_restart = claim.record.as_ref().map_or(archive.writer.is_original(), |it| archive.is_own_claim(it));
        if self.is_restart {
            self.claim = claim;
            return Ok(Growth::default());
        }

        let own = archive.identity.node;
        let ends = self.read_ends(archive, others).await?;
        let has_grown = |node: &NodeId| self.ends.get(node).is_some_and(|end| ends.get(node) > Some(end));
        let growth = Growth {
            own: has_grown(&own) || (self.looked_at.is_some() && claim.record.is_some() && claim != self.claim),
            has_other: others.iter().any(has_grown),
        };

        let own_end = ends.get(&own).copied().unwrap_or_default();
        if self.looked_at.is_none() || growth.own {
            note_lineage(archive, claim.record.as_ref(), own_end, self.looked_at.is_none()).await?;
        }
        self.is_unused =
            claim.record.is_none() && own_end == 0 && archive.bucket.list(layout::LOGS, None).await?.objects.is_empty();

        // After an outage of the bucket, a writer may still be pausing between its attempts.
        let now = Instant::now() + if had_failed { PAUSE_MAX } else { Duration::ZERO };
        let (own_since, all_since) = self.quiet_since.filter(|_| !had_failed).unwrap_or((now, now));
        let is_news = growth.own || growth.has_other || ends.keys().any(|node| !self.ends.contains_key(node));
        self.quiet_since = Some((if growth.own { now } else { own_since }, if is_news { now } else { all_since }));
        (self.claim, self.ends, self.looked_at, self.has_failed) = (claim, ends, Some(began), false);
        Ok(growth)
    }

    async fn read_ends(&self, archive: &Archive, others: &[NodeId]) -> Result<BTreeMap<NodeId, u64>, StepError> {
        let nodes = Vec::from_iter(others.iter().copied().chain([archive.identity.node]));
        let read = |node: NodeId| async move {
            let known = self.ends.get(&node).copied().unwrap_or_default();
            Ok((node, archive.repository.last_chunk(node, known).await?.unwrap_or(known)))
        };
        stream::iter(nodes).map(read).buffered(LOGS_AT_ONCE).try_collect().await
    }

    /// How long a log must not grow. The last writer may have had other settings.
    pub(super) fn silence(&self, archive: &Archive) -> Duration {
        let claimed = Duration::from_secs(self.claim.record.as_ref().map_or(0, |claim| claim.period_s.into()));
        SILENCE_MIN.max(claimed.max(archive.settings.log_every) * SILENT_CHUNKS)
    }

    /// Whether this node's log was silent at the last poll, and whether all were.
    pub(super) fn are_silent(&self, archive: &Archive) -> (bool, bool) {
        let Some((at, (own, all))) = self.looked_at.zip(self.quiet_since) else { return (false, false) };
        let is_long = |since| at.saturating_duration_since(since) >= self.silence(archive);
        (is_long(own), is_long(all))
    }
}

/// Records at once if the archive does not continue this directory's log. Later the log may have grown past its end.
async fn note_lineage(
    archive: &Archive,
    claim: Option<&WriterRecord>,
    end: u64,
    is_first_look: bool,
) -> Result<(), StepError> {
    let writer = &archive.writer;
    let is_claimed_by_other = claim.is_some_and(|claim| !writer.marks.has_claim(claim.id));
    if is_first_look && is_claimed_by_other && writer.is_original() {
        // No rollback explains this: a copy has taken the archive while this node was down.
        writer.set_mark(Mark::Refused, true).await?;
    }
    if end == 0 {
        return Ok(());
    }

    let is_ahead = match archive.chunk_head(archive.identity.node, end).await {
        Ok(head) => head.is_some_and(|head| writer.site().lacks(head.to)),
        // Archiving continues after a damaged chunk as after a gap.
        Err(StepError::Bucket(error)) if error.class == Class::Damaged => false,
        Err(error) => return Err(error),
    };
    if is_claimed_by_other || is_ahead {
        writer.set_mark(Mark::Diverged, true).await?;
    }
    Ok(())
}
