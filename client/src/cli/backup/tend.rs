//! `trefoil backup verify`, `prune` and `mirror`: what is done to whole backups, in the bucket.

use std::sync::Arc;

use clap::Args;
use serde_json::json;
use trefoil::backup::mark::Retention;
use trefoil_proto::v1::BackupLocation;
use trefoil_s3::repository::{Mirror, Prune, Pruned, Repository, Thoroughness};
use trefoil_s3::{Encryption, Limits, Location, S3};
use uuid::Uuid;

use super::super::error::{Error, Result};
use super::super::output::bytes;
use super::super::progress::Progress;
use super::super::{Global, output};
use super::bucket::{Bucket, explain, now};

const HOUR_US: i64 = 3_600 * 1_000_000;

/// Looks whether a backup is whole: every object there, of its length and hash, the logs without a gap, a quorum of each vnode.
#[derive(Debug, Args)]
pub struct VerifyBackup {
    /// Its id
    backup: Uuid,
    /// Ask only for the lengths of SSTables
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Removes what no kept backup needs. Without --run it only says what would go. What goes is condemned first and removed by a
/// run that comes a day later or after: run it daily.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  trefoil backup prune --keep-days 30 --keep-tag yearly
  trefoil backup prune --keep-days 30 --keep-tag yearly --run")]
pub struct PruneBackups {
    /// Keep backups whose cut is not older; without this and --keep-count the cluster's settings are asked, unless --bucket is there
    #[arg(long, value_name = "N")]
    keep_days: Option<u32>,
    /// Keep the newest ones: of everything, of each keyspace and of each table
    #[arg(long, value_name = "N")]
    keep_count: Option<u32>,
    /// Keep those with this tag, as of their cuts; may be said more than once
    #[arg(long, value_name = "TAG")]
    keep_tag: Vec<String>,
    /// Keep every backup and object that was uploaded within this many hours, whatever the other rules say
    #[arg(long, value_name = "HOURS", default_value_t = 48, value_parser = clap::value_parser!(u32).range(25..))]
    grace_h: u32,
    /// Server-side encryption of the objects that prune writes: bucket-default, sse-s3 or sse-kms; by default the cluster's,
    /// unless --bucket is given
    #[arg(long, value_name = "MODE")]
    encryption: Option<String>,
    /// The KMS key for sse-kms
    #[arg(long, value_name = "KEY", requires = "encryption")]
    kms_key_id: Option<String>,
    /// Do it
    #[arg(long)]
    run: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Copies all backups, and the logs behind them, to a second bucket; what is there already is not copied again.
#[derive(Debug, Args)]
pub struct MirrorBackups {
    /// The second bucket
    #[arg(long, value_name = "BUCKET")]
    to: String,
    /// What all keys there begin with
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    to_prefix: String,
    /// The way to its store, if it is not AWS itself
    #[arg(long, value_name = "URL")]
    to_endpoint: Option<String>,
    /// Its region
    #[arg(long, default_value = "us-east-1", value_name = "NAME")]
    to_region: String,
    /// Server-side encryption of the copies: bucket-default, sse-s3 or sse-kms
    #[arg(long, default_value = "bucket-default", value_name = "MODE")]
    to_encryption: String,
    /// The KMS key for sse-kms
    #[arg(long, value_name = "KEY")]
    to_kms_key_id: Option<String>,
    /// It stands in the path, not in the host
    #[arg(long)]
    to_path_style: bool,
    /// The AWS profile whose credentials are used for it; by default those of the source
    #[arg(long, value_name = "NAME")]
    to_profile: Option<String>,
    #[command(flatten)]
    bucket: Bucket,
}

impl VerifyBackup {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<()> {
        let repository = self.bucket.open(global).await?;
        let how = if self.quick { Thoroughness::Lengths } else { Thoroughness::Bytes };
        let progress = Progress::objects();
        let found = repository.verify(self.backup, how, &|done, all| progress.objects_done(done, all)).await?;
        progress.clear();
        for (key, reason) in &found.faults {
            output::line(&if global.json {
                json!({ "object": key, "reason": reason }).to_string()
            } else {
                format!("{key}: {reason}")
            })?;
        }
        let text = format!("{} objects, {}: {} faults", found.objects, bytes(found.bytes), found.faults.len());
        let told = json!({ "objects": found.objects, "bytes": found.bytes, "faults": found.faults.len() });
        output::note(&if global.json { told.to_string() } else { text });
        if found.faults.is_empty() { Ok(()) } else { Err(Error::Faults(found.faults.len())) }
    }
}

impl PruneBackups {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<()> {
        let encryption = self.encryption.as_deref().map(|mode| encryption(mode, self.kms_key_id.as_deref()));
        let (repository, settings) = self.bucket.open_with_settings(global, encryption.transpose()?).await?;
        let retention = self.retention(settings.as_ref());
        let prune = Prune { id: Uuid::now_v7(), retention, grace_us: i64::from(self.grace_h) * HOUR_US };
        let found =
            if self.run { repository.prune(&prune, &now).await? } else { repository.look(&prune, now()).await? };
        tell(&found, &prune.retention, self.grace_h, self.run, global)
    }

    /// What is kept: as it is said, else as the cluster's settings have it.
    fn retention(&self, settings: Option<&BackupLocation>) -> Retention {
        let (mut days, mut count) = (self.keep_days, self.keep_count);
        if let Some(settings) = settings.filter(|_| days.is_none() && count.is_none()) {
            let some = |number: u64| Some(u32::try_from(number).unwrap_or(u32::MAX)).filter(|number| *number > 0);
            (days, count) = (some(settings.keep_days), some(settings.keep_count));
        }
        Retention { days, count, tags: self.keep_tag.clone() }
    }
}

fn encryption(mode: &str, kms_key_id: Option<&str>) -> Result<Encryption> {
    Encryption::parse(mode, kms_key_id).map_err(|error| Error::Arguments(error.to_string()))
}

/// What stays, in words.
fn kept(retention: &Retention, grace_h: u32) -> String {
    let Retention { days, count, tags } = retention;
    if days.is_none() && count.is_none() {
        return "all backups are kept".to_owned();
    }
    let days = days.map(|days| format!("those of the last {days} days"));
    let count = count.map(|count| format!("the newest {count} of the same"));
    let tags = tags.iter().map(|tag| format!("those tagged {tag}"));
    let young = format!("all that were uploaded in the last {grace_h} hours (--grace-h)");
    format!("kept: {}", days.into_iter().chain(count).chain(tags).chain([young]).collect::<Vec<_>>().join(", "))
}

/// Each backup that goes, then sums.
fn tell(found: &Pruned, retention: &Retention, grace_h: u32, run: bool, global: &Global) -> Result<()> {
    let sum =
        |seen: &[trefoil::backup::mark::Seen]| (seen.len() as u64, seen.iter().map(|seen| seen.bytes).sum::<u64>());
    let (unneeded, due) = (sum(&found.marks.unneeded), sum(&found.due));
    if global.json {
        let told = json!({
            "run": run,
            "keep_days": retention.days,
            "keep_count": retention.count,
            "keep_tags": retention.tags,
            "grace_h": grace_h,
            "backups": found.backups.iter().map(Uuid::to_string).collect::<Vec<_>>(),
            "needed": found.marks.needed,
            "young": found.marks.young,
            "unneeded": unneeded,
            "waiting": found.waiting,
            "due": due,
            "removed": found.removed,
            "unfinished_uploads": found.uploads.len(),
            "strangers": found.marks.strangers,
        });
        return output::line(&told.to_string());
    }
    output::line(&kept(retention, grace_h))?;
    let fate = if run { "is off the list" } else { "would be taken off the list" };
    found.backups.iter().try_for_each(|backup| output::line(&format!("backup {backup} {fate}")))?;
    if found.backups.is_empty() {
        output::line("no backup has expired")?;
    }
    let lines = [
        ("needed", found.marks.needed),
        ("too young to go", found.marks.young),
        ("unneeded", unneeded),
        ("condemned, and waiting", found.waiting),
        ("may be removed now", due),
        ("removed", found.removed),
    ];
    for (what, (objects, size)) in lines {
        output::line(&format!("{what}: {objects} objects, {}", bytes(size)))?;
    }
    output::line(&format!("unfinished uploads: {}", found.uploads.len()))?;
    found.marks.strangers.iter().try_for_each(|key| output::line(&format!("not ours, left alone: {key}")))?;
    if !run {
        output::note("nothing was done; --run does it");
    }
    Ok(())
}

impl MirrorBackups {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<()> {
        let encryption = encryption(&self.to_encryption, self.to_kms_key_id.as_deref())?;
        let from = self.bucket.open(global).await?;
        let location = Location {
            endpoint: self.to_endpoint,
            region: self.to_region,
            bucket: self.to,
            prefix: self.to_prefix,
            path_style: self.to_path_style,
        };
        let target = S3::connect_with_profile(location.clone(), Limits::default(), self.to_profile.as_deref()).await?;
        let to = Repository::new(Arc::new(target.with_encryption(encryption)), from.cluster()).with_clock_check();
        // An empty target is fine; a missing bucket is not.
        to.exists().await.map_err(|error| explain(error, &location))?;
        let progress = Progress::objects();
        let told = |done, all| progress.objects_done(done, all);
        let run = Mirror { id: Uuid::now_v7(), clock: &now, progress: &told };
        let done = from.mirror(&to, &run).await?;
        progress.clear();
        let (copied, there) = (done.copied, done.there);
        if global.json {
            return output::line(&json!({ "copied": copied, "there": there, "backups": done.backups }).to_string());
        }
        let text = format!("{} backups: {} objects copied, {}", done.backups, copied.0, bytes(copied.1));
        output::line(&format!("{text}; {} were there already, {}", there.0, bytes(there.1)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        prune: PruneBackups,
    }

    /// The settings said what a prune keeps, and no prune read them: it kept everything for ever.
    #[test]
    fn a_prune_keeps_what_the_settings_say_unless_it_is_told() {
        let settings = BackupLocation { keep_days: 30, keep_count: 7, ..BackupLocation::default() };
        let kept = |line: &str, settings| {
            let words = std::iter::once("prune").chain(line.split_whitespace());
            let Retention { days, count, tags } = Line::try_parse_from(words).unwrap().prune.retention(settings);
            (days, count, tags.len())
        };
        assert_eq!(kept("", Some(&settings)), (Some(30), Some(7), 0));
        assert_eq!(kept("--keep-tag yearly", Some(&settings)), (Some(30), Some(7), 1));
        assert_eq!(kept("--keep-days 3", Some(&settings)), (Some(3), None, 0));
        assert_eq!(kept("--keep-count 3", Some(&settings)), (None, Some(3), 0));
        assert_eq!(kept("", None), (None, None, 0), "nobody was asked");
    }
}
