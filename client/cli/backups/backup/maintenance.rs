//! `trefoil backup verify`, `prune` and `mirror`: maintenance of the backups in a bucket.

use std::sync::Arc;

use clap::Args;
use futures_util::future::try_join_all;
use serde_json::json;
use trefoil_backup::objects::formats::maintenance::{PRUNE_JOB, mirror_job};
use trefoil_backup::objects::layout;
use trefoil_backup::objects::mark::Retention;
use trefoil_s3::repository::{Locks, Mirror, Mirrored, Prune, PruneCounts, REQUESTS_AT_ONCE, Repository, Thoroughness};
use trefoil_s3::{Class, Encryption, Limits, Location, S3};
use uuid::Uuid;

use super::bucket::{Bucket, encryption_of, explain, now};
use super::clones::OnClone;
use super::each_bucket::{EachBucket, Visit};
use super::following::Following;
use super::mirror_targets::MirrorTargets;
use super::other_clusters::OtherClusters;
use super::retention::{RetentionOptions, Rules};
use super::schedule::Schedule;
use super::source_age::SourceAge;
use super::{damage, successors};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, bytes, count};
use crate::terminal::progress::Progress;

const HOUR_US: i64 = 3_600 * 1_000_000;

/// Arguments of `trefoil backup verify`.
#[derive(Debug, Args)]
#[command(after_help = "\
Checks the length and SHA-256 of every object, that the logs reach the cut without a gap, and that
every vnode has a quorum. An object archived to Glacier counts as a problem, and so does a table that
was being restored, unless its origin is intact. The exit code is 1 if there are problems.")]
pub struct VerifyBackup {
    /// The backup ID
    backup: Uuid,
    /// Check only the lengths of SSTables, without downloading them
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Arguments of `trefoil backup prune`.
#[derive(Debug, Args)]
#[command(after_help = "\
A backup is kept if any rule keeps it. The rules are the cluster's settings, which --bucket reads
from the bucket, and each option replaces its own rule. A mirror has no settings, and keeps all
backups without --keep-days. The newest full backup is always kept, and so is the newest of a
keyspace or table until a later full backup exists. A backup that you have tagged is kept too, without
its later logs.

An expired backup leaves the list at once. Its objects are marked for deletion, and deleted by a run
at least 25 hours later, so run this daily. Objects that are not Trefoil's are never deleted, nor
are those of other clusters, which are named. Only one prune runs at a time, and the next run
finishes an interrupted one. --run fails if this machine's clock differs from the bucket's by more
than 15 minutes.

Examples:
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup prune
  trefoil backup prune --expire-tag weekly --run")]
pub struct PruneBackups {
    #[command(flatten)]
    retention: RetentionOptions,
    /// Keep every backup and object uploaded within this many hours, regardless of the other rules
    #[arg(long, value_name = "HOURS", default_value_t = 48, value_parser = clap::value_parser!(u32).range(25..))]
    grace_h: u32,
    /// Server-side encryption of the objects that prune writes: bucket-default, sse-s3 or sse-kms [default: the
    /// cluster's setting]
    #[arg(long, value_name = "MODE")]
    encryption: Option<String>,
    /// The KMS key for sse-kms
    #[arg(long, value_name = "KEY", requires = "encryption")]
    kms_key_id: Option<String>,
    /// Apply the changes; without this, only show them
    #[arg(long)]
    run: bool,
    #[command(flatten)]
    schedule: Schedule,
    /// Prune the backups that --bucket and --prefix name, although a second cluster with this ID has used the bucket
    /// in the last 24 hours
    #[arg(long)]
    ignore_clones: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Arguments of `trefoil backup mirror`.
#[derive(Debug, Args)]
#[command(after_help = "\
Verifies hashes while copying, and skips objects that the target already has. The target is a
complete backup on its own. If it has a different object under the same key, the command names the
object and copies nothing. Like prune, it fails if this machine's clock is more than 15 minutes off.

With --follow it keeps running until SIGTERM or Ctrl-C. It then copies new log chunks every 10
seconds and each new backup, outlasts outages of both buckets, and prints the mirror's latest
restorable time. --alarm-after-h limits the age of that time.

Examples:
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup create --wait
  trefoil backup mirror --to backups --to-prefix copy --to-endpoint http://127.0.0.1:9449 --to-path-style")]
pub struct MirrorBackups {
    /// The target bucket
    #[arg(long, value_name = "BUCKET")]
    to: String,
    /// Key prefix in the target bucket
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    to_prefix: String,
    /// Endpoint of the target, if it is an S3-compatible store [default: AWS]
    #[arg(long, value_name = "URL")]
    to_endpoint: Option<String>,
    /// AWS region of the target bucket
    #[arg(long, default_value = "us-east-1", value_name = "NAME")]
    to_region: String,
    /// Server-side encryption of the copies: bucket-default, sse-s3 or sse-kms; required if the cluster requests one,
    /// or the source uses KMS
    #[arg(long, value_name = "MODE")]
    to_encryption: Option<String>,
    /// The KMS key for sse-kms
    #[arg(long, value_name = "KEY")]
    to_kms_key_id: Option<String>,
    /// Use path-style S3 URLs for the target
    #[arg(long)]
    to_path_style: bool,
    /// AWS profile with the target's credentials [default: the source's credentials]
    #[arg(long, value_name = "NAME")]
    to_profile: Option<String>,
    /// Keep running, and keep the mirror restorable to within about a minute
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    source_age: SourceAge,
    #[command(flatten)]
    schedule: Schedule,
    #[command(flatten)]
    bucket: Bucket,
}

impl VerifyBackup {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let mut repository = self.bucket.open(global).await?;
        let left_out = repository.bucket_warnings();
        if let Some(buckets) = repository.buckets().filter(|_| !left_out.is_empty()).cloned() {
            repository = repository.with_required_regions(buckets.available_regions());
        }

        let how = if self.quick { Thoroughness::Lengths } else { Thoroughness::Bytes };
        let progress = Progress::objects();
        let mut found = repository.verify(self.backup, how, &|done, all| progress.objects_done(done, all)).await?;
        progress.clear();
        // Whoever names a bucket asks about that one.
        if !self.bucket.is_named() {
            found.faults.extend(left_out.into_iter().map(|warning| ("buckets".to_owned(), warning)));
        }

        for (key, reason) in &found.faults {
            output::line(&if global.json {
                json!({ "object": key, "reason": reason }).to_string()
            } else {
                format!("{key}: {reason}")
            })?;
        }

        if !global.json && found.faults.is_empty() && repository.manifest(self.backup).await?.is_partial() {
            let backup = self.backup;
            output::note(&format!(
                "warning: this backup is partial; `trefoil backup show {backup}` lists the absent nodes"
            ));
        }

        match damage::record(&repository, &found, &self.bucket, global).await {
            Ok(recorded) if recorded > 0 && !global.json => output::note(
                "the damage is recorded for repair by the nodes or the next mirror run; see `trefoil backup list`",
            ),
            Ok(_) => {}
            Err(error) => output::note(&format!("warning: cannot record damage, so no node will repair it: {error}")),
        }

        let problems = count(found.faults.len(), "problem");
        let text = format!("{}, {}: {problems}", count(found.objects, "object"), bytes(found.bytes));
        let summary = json!({ "objects": found.objects, "bytes": found.bytes, "faults": found.faults.len() });
        output::note(&if global.json { summary.to_string() } else { text });
        if found.faults.is_empty() { Ok(()) } else { Err(Error::Faults(found.faults.len())) }
    }
}

impl PruneBackups {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let encryption = self.encryption.as_deref().map(|mode| encryption(mode, self.kms_key_id.as_deref()));
        let on_clone = if self.ignore_clones { OnClone::Ignore } else { OnClone::Refuse };
        let buckets = self.bucket.open_each(global, encryption.transpose()?, on_clone).await?;
        let rules = self.retention.rules(buckets.settings.as_ref())?;
        if self.run {
            self.retention.check_consent(buckets.settings.as_ref())?;
        }
        buckets.run(global.json, async |visit| self.prune(visit, &rules, global).await).await
    }

    /// Prunes one bucket.
    async fn prune(&self, visit: &Visit, rules: &Rules, global: &Global) -> Result<()> {
        let Visit { repository, location, .. } = visit;
        let retention = rules.retention.clone();
        let log_days = rules.log_days;
        let repository = repository.clone().with_keep_log_days(log_days);
        let prune = Prune { id: Uuid::now_v7(), retention, grace_us: i64::from(self.grace_h) * HOUR_US };

        let found = match self.run {
            true => repository.prune_counting(&prune, &now).await?,
            false => repository.look_counting(&prune, now()).await?,
        };

        if self.run {
            repository.damage().remove_obsolete().await?;
            for error in repository.hold_origins(now()).await? {
                output::note(&format!("warning: cannot protect the origin of a restored table from pruning: {error}"));
            }
        }
        successors::announce(&repository, "which this run does not prune").await;

        let others = OtherClusters::find(location, repository.cluster()).await;
        print_pruned(&found, &others, &prune.retention, log_days, self.grace_h, self.run, global)?;
        if self.run { self.schedule.record(&repository, PRUNE_JOB, location).await } else { Ok(()) }
    }
}

fn encryption(mode: &str, kms_key_id: Option<&str>) -> Result<Encryption> {
    Encryption::parse(mode, kms_key_id).map_err(|error| Error::Arguments(error.to_string()))
}

/// Describes the retention rules.
fn kept(retention: &Retention, grace_h: u32) -> String {
    let Retention { days, count: newest, tags, expiring_tags } = retention;
    if days.is_none() && newest.is_none() {
        return "keeping all backups".to_owned();
    }

    let days = days.map(|days| format!("from the last {}", count(days, "day")));
    let newest = newest.map(|newest| format!("the newest {newest} of each scope"));
    let but = if expiring_tags.is_empty() { String::new() } else { format!(", except {}", expiring_tags.join(", ")) };
    let tags = [format!("tagged by you{but}")].into_iter().chain(tags.iter().map(|tag| format!("tagged {tag}")));
    let recent = format!("uploaded in the last {grace_h} hours (--grace-h)");
    let rules: Vec<String> = days.into_iter().chain(newest).chain(tags).chain([recent]).collect();
    format!("keeping backups: {}", rules.join("; "))
}

/// Prints the expired backups, then the totals.
fn print_pruned(
    found: &PruneCounts,
    others: &OtherClusters,
    retention: &Retention,
    log_days: u32,
    grace_h: u32,
    run: bool,
    global: &Global,
) -> Result<()> {
    let unneeded = found.unneeded;
    let due = found.due;
    if global.json {
        let summary = json!({
            "run": run,
            "keep_days": retention.days,
            "keep_count": retention.count,
            "keep_log_days": log_days,
            "keep_tags": retention.tags,
            "expire_tags": retention.expiring_tags,
            "grace_h": grace_h,
            "backups": found.backups.iter().map(Uuid::to_string).collect::<Vec<_>>(),
            "needed": found.needed,
            "young": found.young,
            "unneeded": unneeded,
            "waiting": found.waiting,
            "due": due,
            "removed": found.removed,
            "unfinished_uploads": found.uploads.len(),
            "strangers": found.strangers,
            "strangers_omitted": found.strangers_omitted,
            "other_clusters": others.json(),
        });
        return output::line(&summary.to_string());
    }

    output::line(&kept(retention, grace_h))?;
    if log_days > 0 {
        output::line(&format!("thinning those older than {} to one a week, without logs", count(log_days, "day")))?;
    }

    let fate = if run { "has expired and was unlisted" } else { "has expired and would be unlisted" };
    found.backups.iter().try_for_each(|backup| output::line(&format!("backup {backup} {fate}")))?;
    if found.backups.is_empty() {
        output::line("no backup has expired")?;
    }

    let lines = [
        ("needed", found.needed),
        ("within the grace period", found.young),
        ("unneeded", unneeded),
        ("marked for deletion", found.waiting),
        ("ready to delete", due),
        ("deleted", found.removed),
    ];
    for (what, (objects, size)) in lines {
        output::line(&format!("{what}: {}, {}", count(objects, "object"), bytes(size)))?;
    }

    output::line(&format!("unfinished uploads: {}", found.uploads.len()))?;
    found.strangers.iter().try_for_each(|key| output::line(&format!("not a Trefoil object, ignored: {key}")))?;
    if found.strangers_omitted > 0 {
        output::line(&format!("and {} more", found.strangers_omitted))?;
    }
    others.lines().iter().try_for_each(|line| output::line(line))?;

    if !run {
        output::note("dry run; pass --run to apply the changes");
    }
    Ok(())
}

impl MirrorBackups {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let encryption = encryption(self.to_encryption.as_deref().unwrap_or_default(), self.to_kms_key_id.as_deref())?;
        // A mirror deletes nothing, and its target refuses a second history.
        let buckets = self.bucket.open_each(global, None, OnClone::Ignore).await?;
        if self.to_encryption.is_none() {
            require_default_encryption(&buckets).await?;
        }

        let whole = Location {
            endpoint: self.to_endpoint.clone(),
            region: self.to_region.clone(),
            bucket: self.to.clone(),
            prefix: self.to_prefix.clone(),
            path_style: self.to_path_style,
        };
        let targets =
            MirrorTargets { whole, encryption, list: buckets.list.as_ref().filter(|_| !self.bucket.is_named()) };
        if !self.follow {
            return buckets.run(global.json, async |visit| self.mirror(visit, &targets, global).await).await;
        }

        // A bucket that returns later would never be followed.
        buckets.check_all_available()?;
        let follow = async |visit: &Visit| {
            let (target, location) = self.open_target(visit, &targets).await?;
            let alarm_after_h = self.schedule.alarm_after_h;
            let source = buckets.list.as_ref().zip(visit.id).map(|(list, id)| (id, list.describe(id)));
            Following { target, location: &location, source, alarm_after_h, global }.run(&visit.repository).await
        };
        try_join_all(buckets.visits.iter().map(follow)).await?;
        // A cancelled upload may have left a thread that waits for a download. It would panic if the runtime were shut
        // down under it.
        std::process::exit(0);
    }

    /// Connects to the mirror of one bucket.
    async fn open_target(&self, visit: &Visit, targets: &MirrorTargets<'_>) -> Result<(Arc<S3>, Location)> {
        let location = targets.of(visit.id);
        let target = S3::connect(location.clone(), self.limits(), self.to_profile.as_deref()).await?;
        let target = Arc::new(target.patient().with_encryption(targets.encryption.clone()));
        targets.link(visit, &Repository::new(target.clone(), visit.repository.cluster())).await?;
        Ok((target, location))
    }

    /// Mirrors one bucket once.
    async fn mirror(&self, visit: &Visit, targets: &MirrorTargets<'_>, global: &Global) -> Result<()> {
        let from = &visit.repository;
        let (target, location) = self.open_target(visit, targets).await?;
        let mut outcome = self.copy(from, target.clone(), &location, global).await;
        if self.bucket.as_of().is_some() {
            return outcome;
        }

        // Damage in a lost cluster's backups must not leave the new one without a mirror.
        for successor in successors::announce(from, "which is mirrored too").await {
            outcome = outcome.and(self.copy(&successor, target.clone(), &location, global).await);
        }
        outcome?;
        self.source_age.check(from).await
    }

    /// The limits of the target. A follower's log chunks must not queue behind the uploads of a full run.
    fn limits(&self) -> Limits {
        if self.follow { Limits { requests_at_once: REQUESTS_AT_ONCE, ..Limits::default() } } else { Limits::default() }
    }

    /// Copies the backups of one cluster.
    async fn copy(&self, from: &Repository, target: Arc<S3>, location: &Location, global: &Global) -> Result<()> {
        let to = Repository::new(target, from.cluster()).with_clock_check();
        // An empty target is fine; a missing bucket is not.
        to.exists().await.map_err(|error| explain(error, location))?;

        let progress = Progress::objects();
        let report = |done, all| progress.objects_done(done, all);
        let run = Mirror { id: Uuid::now_v7(), clock: &now, progress: &report };
        let done = from.mirror(&to, &run).await?;
        progress.clear();
        print_mirrored(from, &done, "", global)?;

        // The run only logs a failure to extend the locks, so try again to report it. If the run had no failure, this
        // finds nothing to do.
        match to.extend_locks(now()).await {
            Ok(Locks::Absent | Locks::Extended(_)) => {}
            // A bucket without Object Lock needs no permission for it.
            Err(error) if error.class == Class::Denied => {
                output::note(&format!("warning: cannot read the mirror's locks, so none was extended: {error}"))
            }
            Ok(Locks::Lapsing(mut error)) | Err(mut error) => {
                error.reason.push_str("; the backups are copied, but may reuse objects that are not locked as long");
                return Err(error.into());
            }
        }

        if self.bucket.as_of().is_none() {
            self.schedule.record(from, &job_of(location), location).await?;
        }
        Ok(())
    }
}

/// Fails if the nodes request an encryption for any of the buckets, or if one applies KMS by default. The target's
/// default may be none.
async fn require_default_encryption(buckets: &EachBucket) -> Result<()> {
    let of_cluster = buckets.settings.as_ref().map(encryption_of).transpose()?;
    let listed = buckets.visits.iter().filter_map(|visit| buckets.list.as_ref()?.bucket(visit.id?));
    let mut requested = of_cluster.iter().chain(listed.map(|bucket| &bucket.encryption));
    let mut found = requested.find(|it| **it != Encryption::BucketDefault).cloned();
    for visit in &buckets.visits {
        if found.is_none() && uses_kms(&visit.repository).await? {
            found = Some(Encryption::Kms(None));
        }
    }
    let Some(encryption) = found else { return Ok(()) };

    let mode = encryption.mode();
    Err(Error::Arguments(format!(
        "the backups are encrypted with {mode}; choose the encryption of the copies with --to-encryption {mode} or \
         --to-encryption bucket-default"
    )))
}

/// Samples the index, which every backup rewrites, and a log chunk, which exists before the first backup.
async fn uses_kms(repository: &Repository) -> Result<bool> {
    let store = repository.store();
    if store.is_kms_encrypted(layout::INDEX).await? {
        return Ok(true);
    }

    let chunks = store.list(layout::LOGS, None).await?.objects;
    let Some(chunk) = chunks.last() else { return Ok(false) };
    Ok(store.is_kms_encrypted(&chunk.key).await?)
}

/// The name of the job that mirrors to `target`.
pub(super) fn job_of(target: &Location) -> String {
    mirror_job(target.endpoint.as_deref().unwrap_or_default(), &target.to_string())
}

/// Prints the totals of a mirror run. As text, they begin with `label`.
pub(super) fn print_mirrored(from: &Repository, done: &Mirrored, label: &str, global: &Global) -> Result<()> {
    let copied = done.copied;
    let there = done.there;
    if global.json {
        let cluster = from.cluster().to_string();
        output::line(
            &json!({ "copied": copied, "there": there, "backups": done.backups, "cluster": cluster }).to_string(),
        )
    } else {
        let backups = count(done.backups, "backup");
        let objects = count(copied.0, "object");
        let text = format!("{label}{backups}: {objects} copied, {}", bytes(copied.1));
        output::line(&format!("{text}; {} already present, {}", there.0, bytes(there.1)))
    }
}
