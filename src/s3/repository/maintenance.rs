//! Reads and writes the records of prune and mirror runs, and derives the alarms from them.
//!
//! A mirror that follows has a record of the same format, whose time is the latest one that the mirror can restore.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_backup::objects::formats::maintenance::{
    JOB_SETTINGS, JobSettings, LastRun, PRUNE_JOB, RUNS, UNPRUNED_DAYS, needs_prune, seal, unseal,
};
use trefoil_model::Stamp;

use super::damage::is_damage;
use super::{AT_ONCE, Repository, layout};
use crate::concurrent::try_all;
use crate::{Class, Error, Result};

/// The maximum number of bytes that are read of a run's record, and of any other record.
const RUN_BYTES_MAX: u64 = 2 << 10;
const RECORD_BYTES_MAX: u64 = 8 << 20;

/// The content of a retired job's record. A listing shows it by its length.
const RETIRED: &str = "\n";

/// The end of a follower's name. The name of the job that mirrors to the same target precedes it.
const FOLLOWER_SUFFIX: &str = "-follow";

/// The time in the record of a follower whose mirror can restore nothing.
const NOT_RESTORABLE: Stamp = Stamp(0);

/// The maintenance records of a repository.
#[derive(Clone, Copy)]
pub struct Maintenance<'a>(&'a Repository);

/// The messages of the alarms that are raised.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overdue {
    /// Prune has stopped, or has never run although backups have expired.
    pub prune: Option<String>,
    /// A mirror has stopped.
    pub mirror: Option<String>,
}

/// The findings of [`Maintenance::review`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobReview {
    /// The alarms.
    pub overdue: Overdue,
    /// The latest restorable time of each following mirror that is not retired, by its name; 0 if it has none.
    pub followers: BTreeMap<String, Stamp>,
}

impl Repository {
    /// The repository's maintenance records.
    pub fn maintenance(&self) -> Maintenance<'_> {
        Maintenance(self)
    }
}

impl Maintenance<'_> {
    /// The settings that the cluster has recorded. A mirror has none, and neither has a cluster below level 7.
    pub async fn job_settings(self) -> Result<Option<JobSettings>> {
        Ok(JobSettings::decode(&self.read(JOB_SETTINGS).await?))
    }

    /// Records the cluster's settings, unless the bucket has these.
    pub async fn record_job_settings(self, settings: &JobSettings) -> Result<()> {
        if self.job_settings().await?.as_ref() == Some(settings) {
            return Ok(());
        }
        self.write(JOB_SETTINGS, seal(&settings.encode())).await
    }

    /// Records that a job has succeeded.
    pub async fn record_run(self, job: &str, run: &LastRun) -> Result<()> {
        let text = if run.alarm_after_h == 0 { RETIRED.to_owned() } else { seal(&run.encode()) };
        self.write(&format!("{RUNS}{job}"), text).await
    }

    /// Records the latest restorable time of the follower that has the same target as the mirror `job`.
    pub(super) async fn record_follower(
        self,
        job: &str,
        restorable: Option<Stamp>,
        alarm_after_h: u32,
        target: &str,
    ) -> Result<()> {
        let run = LastRun::new(restorable.unwrap_or(NOT_RESTORABLE), alarm_after_h, target.to_owned());
        self.record_run(&format!("{job}{FOLLOWER_SUFFIX}"), &run).await
    }

    /// Reads the time of one of the [`JobReview::followers`] again, in one request. `None` if it has been retired.
    pub async fn follower_time(self, name: &str) -> Result<Option<Stamp>> {
        let record = self.0.store.first(&format!("{RUNS}{name}"), RUN_BYTES_MAX).await?.bytes;
        let run = unseal(&record).and_then(LastRun::decode);
        Ok((record.len() > RETIRED.len()).then(|| run.map_or(NOT_RESTORABLE, |run| run.at)))
    }

    /// Ends the alarms for a job, until it runs again. It deletes nothing, so the nodes' credentials suffice.
    pub async fn retire(self, job: &str) -> Result<()> {
        let key = format!("{RUNS}{job}");
        if job != PRUNE_JOB && !self.0.store.list_all(RUNS).await?.iter().any(|listed| listed.key == key) {
            let reason = "no such job has run; pass `prune`, or the name in the alarm mirror_overdue";
            return Err(Error::new(Class::Invalid, "retire", job, reason));
        }
        self.write(&key, RETIRED.to_owned()).await
    }

    /// Determines which jobs are overdue. It takes one listing, and one request for each job that is not retired.
    pub async fn overdue(self, keep_days: u64, keep_count: u64, now: Stamp) -> Result<Overdue> {
        Ok(self.review(keep_days, keep_count, now).await?.overdue)
    }

    /// As [`Maintenance::overdue`], but also finds the following mirrors.
    pub async fn review(self, keep_days: u64, keep_count: u64, now: Stamp) -> Result<JobReview> {
        let mut overdue = Overdue::default();
        let mut followers = BTreeMap::new();
        let mut has_prune = false;
        for listed in self.0.store.list(RUNS, None).await?.objects {
            let job = listed.key.strip_prefix(RUNS).unwrap_or_default();
            has_prune |= job == PRUNE_JOB;
            if listed.bytes <= RETIRED.len() as u64 {
                continue;
            }

            let object = self.0.store.first(&listed.key, RUN_BYTES_MAX).await?;
            let run = unseal(&object.bytes).and_then(LastRun::decode);
            let is_follower = job.ends_with(FOLLOWER_SUFFIX);
            if is_follower {
                followers.insert(job.to_owned(), run.as_ref().map_or(NOT_RESTORABLE, |run| run.at));
            }

            let cause = match run {
                Some(run) if !run.is_overdue(now) => continue,
                Some(run) if is_follower && run.at == NOT_RESTORABLE => {
                    format!("{job} ({}) cannot restore the cluster yet", run.target)
                }
                Some(run) if is_follower => format!("{job} ({}) can restore nothing after {}", run.target, run.at),
                Some(run) => format!("{job} ({}) last succeeded at {}", run.target, run.at),
                None => format!("the record of {job} is damaged"),
            };
            let alarm = if job == PRUNE_JOB { &mut overdue.prune } else { &mut overdue.mirror };
            let advice = if is_follower { "check its service and its log" } else { "run it and check its timer" };
            *alarm = Some(format!("{cause}; {advice}, or run `trefoil backup retire {job}`"));
        }

        if !has_prune && self.is_unpruned(keep_days, keep_count, now).await? {
            let text = "the bucket keeps growing, because nothing removes its expired backups; schedule `trefoil \
                backup prune --run`, or keep them all with `trefoil backup retire prune`";
            overdue.prune = Some(text.to_owned());
        }
        Ok(JobReview { overdue, followers })
    }

    /// When the cluster last archived a log chunk, by its nodes' clocks. Takes a few requests for each node.
    pub async fn last_archived(self) -> Result<Option<Stamp>> {
        let last_of = |node| async move {
            let Some(number) = self.0.last_chunk(node, 0).await? else { return Ok(None) };
            match self.0.head(node, number).await {
                Err(error) if is_damage(&error) || error.is_archived() => Ok(None),
                head => head.map(|head| Some(head.made_at)),
            }
        };

        let nodes = self.0.nodes_with_logs().await?;
        Ok(try_all(AT_ONCE, nodes.into_iter().map(last_of)).await?.into_iter().flatten().max())
    }

    async fn is_unpruned(self, keep_days: u64, keep_count: u64, now: Stamp) -> Result<bool> {
        if !needs_prune(&self.0.index().await?.entries, keep_days, keep_count, now) {
            return Ok(false);
        }

        // The prune of an earlier release leaves no record, but it writes the lease.
        let since_s = now.0 / 1_000_000 - UNPRUNED_DAYS as i64 * 24 * 3_600;
        Ok(self.0.store.head(layout::LEASE).await?.is_none_or(|lease| lease.modified_at_s < since_s))
    }

    /// The text of a record; empty if it is missing, damaged or archived, which must not prevent a restore.
    pub(super) async fn read(self, key: &str) -> Result<String> {
        match self.0.store.first(key, RECORD_BYTES_MAX).await {
            Ok(object) => Ok(unseal(&object.bytes).unwrap_or_default().to_owned()),
            // S3 denies a missing key to credentials that may not list.
            Err(error) if matches!(error.class, Class::NotFound | Class::Denied | Class::Damaged) => Ok(String::new()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn write(self, key: &str, text: String) -> Result<()> {
        let tag = self.0.store.head(key).await?.map(|found| found.tag);
        self.0.store.replace(key, Bytes::from(text), tag.as_ref()).await.map(drop)
    }
}
