//! Reads and writes the records of writers in the bucket.

use std::time::Duration;

use trefoil_backup::objects::writer::{REFUSED_WRITER, WriterRecord, claim_key};
use trefoil_model::Stamp;
use trefoil_s3::Tag;

use super::{Access, Mark};
use crate::archive::{Archive, StepError, log};
use crate::clock;

/// The result of fetching a writer record. For a damaged record, only `tag` is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) record: Option<WriterRecord>,
    tag: Option<Tag>,
}

impl Archive {
    pub(crate) async fn read_claim(&self) -> Result<Found, StepError> {
        self.read_record(&claim_key(self.identity.node)).await
    }

    pub(crate) async fn read_refused(&self) -> Result<Found, StepError> {
        self.read_record(REFUSED_WRITER).await
    }

    async fn read_record(&self, key: &str) -> Result<Found, StepError> {
        let found = match self.unguarded.find(key).await {
            Err(error) if error.is_archived() => {
                return Ok(Found { record: None, tag: self.unguarded.head(key).await?.map(|meta| meta.tag) });
            }
            found => found?,
        };
        let decoded =
            |object: trefoil_s3::Object| Found { record: WriterRecord::decode(&object.bytes), tag: Some(object.tag) };
        Ok(found.map(decoded).unwrap_or_default())
    }

    fn own_record(&self, period: Duration) -> WriterRecord {
        let period_s = u32::try_from(period.as_secs()).unwrap_or(u32::MAX);
        let address = &self.writer.site().address;
        WriterRecord::new(self.identity.node, rand::random(), Stamp(clock::wall_us()), period_s, address)
    }

    /// Whether this very directory has made the claim, at this site.
    pub(crate) fn is_own_claim(&self, claim: &WriterRecord) -> bool {
        self.writer.marks.has(Mark::Claim { id: claim.id, site: self.writer.site().id })
    }

    /// Becomes the writer. Fails if the claim is no longer the one that was `found`.
    pub(crate) async fn claim(&self, found: &Found) -> Result<(), StepError> {
        let new = self.own_record(self.settings.log_every);
        let kept = found.record.as_ref().filter(|claim| self.is_own_claim(claim) && claim.period_s == new.period_s);
        let mark = Mark::Claim { id: kept.unwrap_or(&new).id, site: self.writer.site().id };
        if kept.is_none() {
            // First, so that the directory recognizes its claim after a crash or a lost answer.
            self.writer.set_mark(mark, true).await?;
            let key = claim_key(self.identity.node);
            self.unguarded.replace(&key, new.encode().into(), found.tag.as_ref()).await?;
        }

        self.writer.change_marks(move |marks| marks.retain(|other| [mark, Mark::Diverged].contains(other))).await?;
        self.succeeded(log::WHAT);
        self.writer.set_access(Access::Granted);
        Ok(())
    }

    /// Stops all changes of the bucket, and shows the reason in the status.
    pub(crate) fn withhold(&self, access: Access) {
        if let Some(reason) = access.objection() {
            self.set_trouble(log::WHAT, reason.to_owned());
        }
        *self.end.lock() = None;
        self.writer.set_access(access);
    }

    /// Tells the archive's writers of this copy, which will do so again after each `period`.
    pub(crate) async fn report_refusal(&self, period: Duration) -> Result<(), StepError> {
        let tag = self.unguarded.head(REFUSED_WRITER).await?.map(|meta| meta.tag);
        match self.unguarded.replace(REFUSED_WRITER, self.own_record(period).encode().into(), tag.as_ref()).await {
            // A conflict means that another node has just reported.
            Err(error) if !error.is_conflict() => Err(error.into()),
            _ => Ok(()),
        }
    }
}
