//! The section `[backup]`: the bucket, the schedule and the throughput limits. Credentials are never a setting: they
//! come from the AWS chain of environment, profile, web identity and instance role.

use std::num::NonZeroU64;
use std::time::Duration;

use toml::Value;
use trefoil_s3::{Encryption, Limits, Location};

use super::Problem;
use super::section::Section;
use super::settings::Number;
use super::sizing::Sizing;
use super::write::{commented_line, line, quoted};
use crate::archive::{BackupSettings, Bucket, CheckpointSettings, DrillSettings, Upload};

const LOG_EVERY_S: Number = Number::new(
    "log_every_s",
    5,
    3_600,
    60,
    "Interval between commit log uploads. The recovery point objective is this plus replication.closed_behind_s, or \
     about three times this if it is the lower of the two and all nodes are up. The default is 5, or 60 in a cluster \
     that was founded below level 4",
);
const EVERY_H: Number =
    Number::new("every_h", 0, 8_760, 24, "Interval between scheduled backups of the whole cluster; 0 disables them");
const CHECKPOINT_EVERY_MIN: Number = Number::new(
    "checkpoint_every_min",
    0,
    1_440,
    CheckpointSettings::DEFAULT.every.as_secs() / 60,
    "Interval between checkpoints, which shorten restores; 0 here or in every_h disables them",
);
const CHECKPOINT_LOG_MIB: Number = Number::new(
    "checkpoint_log_mib",
    1,
    1 << 20,
    CheckpointSettings::DEFAULT.log_bytes >> 20,
    "A checkpoint starts earlier when a node has logged this much",
);
const KEEP_DAYS: Number =
    Number::new("keep_days", 1, 36_500, 30, "`trefoil backup prune` keeps backups younger than this");
const KEEP_COUNT: Number = Number::new(
    "keep_count",
    1,
    100_000,
    7,
    "It also keeps this many of the newest backups of the cluster, of each keyspace and of each table",
);
const KEEP_LOG_DAYS: Number = Number::new(
    "keep_log_days",
    0,
    36_500,
    0,
    "Beyond this many days it keeps one backup a week, and no logs; the default, 0, thins nothing",
);
pub(super) const MIB_PER_S: Number =
    Number::new("mib_per_s", 1, 1 << 20, 64, "Average limit for uploads and downloads; the commit log goes first");
const REQUESTS_AT_ONCE: Number =
    Number::new("requests_at_once", 1, 1_024, 16, "Concurrent SSTable transfers; other requests have as many again");
const ATTEMPT_S: Number = Number::new(
    "attempt_s",
    1,
    600,
    30,
    "Timeout of one request attempt, extended by its transfer time at 64 KiB/s; also the longest stall in a transfer",
);
const ABSENT_AFTER_S: Number = Number::new(
    "absent_after_s",
    5,
    86_400,
    600,
    "How long a backup waits for a node that is down or cannot reach the bucket, if the other replicas suffice",
);
const GIVE_UP_S: Number = Number::new(
    "give_up_s",
    10,
    86_400,
    86_400,
    "An incomplete backup fails after this long; a prune waits longer than this before it deletes",
);
const DRILL_EVERY_H: Number = Number::new(
    "drill_every_h",
    0,
    8_760,
    DrillSettings::DEFAULT.every_h,
    "Interval between this node's restore drills; 0 disables the schedule",
);
const DRILL_DISK_MIB: Number = Number::new(
    "drill_disk_mib",
    16,
    1 << 24,
    DrillSettings::DEFAULT.disk_mib,
    "Scratch space of a drill; it never takes more than a quarter of the free space",
);
pub(super) const DRILL_MIB_PER_S: Number = Number::new(
    "drill_mib_per_s",
    1,
    1 << 20,
    DrillSettings::DEFAULT.mib_per_s,
    "Limit for a drill's downloads, which end after two hours",
);

const REGION: &str = "the object store's region, such as \"eu-west-1\"";
const BUCKET: &str = "the name of an existing bucket";
const PREFIX: &str = "a prefix for all object keys, such as \"trefoil/production\"";
const ENDPOINT: &str = "an http:// or https:// URL with a host and an optional port";
const UPLOAD: &str = "one of \"auto\", \"one-zone\", \"all\"";
const ENCRYPTION: &str = "one of \"bucket-default\", \"sse-s3\", \"sse-kms\"";
const KMS_KEY_ID: &str = "the id, ARN or alias of a KMS key";

/// The backup settings: the bucket, the schedule and the throughput limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// The URL of the object store, or `None` for AWS.
    pub endpoint: Option<String>,
    /// The region that requests are signed for.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The prefix of all object keys; may be empty.
    pub prefix: String,
    /// Whether URLs have the bucket in the path instead of the host name.
    pub path_style: bool,
    /// The interval between two log chunks.
    pub log_every_s: u64,
    /// Whether `log_every_s` was given. If not, and unless it is changed, the cluster's own default replaces it.
    pub is_log_every_set: bool,
    /// The interval between two backups; 0 means only on request.
    pub every_h: u64,
    /// Backups younger than this are not pruned.
    pub keep_days: u64,
    /// The number of newest backups that are never pruned.
    pub keep_count: u64,
    /// History older than this is thinned to weekly backups; 0 disables thinning.
    pub keep_log_days: u64,
    /// The throughput limit for uploads and downloads.
    pub mib_per_s: u64,
    /// The number of concurrent SSTable transfers; other requests have as many again.
    pub requests_at_once: u64,
    /// The timeout of one request attempt.
    pub attempt_s: u64,
    /// How long a backup waits for a node that is down or cannot reach the bucket.
    pub absent_after_s: u64,
    /// An incomplete backup fails after this long.
    pub give_up_s: u64,
    /// The settings `encryption` and `kms_key_id`.
    pub encryption: Encryption,
    /// The settings `checkpoint_*`.
    pub checkpoints: CheckpointSettings,
    /// The settings `drill_*`.
    pub drill: DrillSettings,
    /// Which SSTables are uploaded.
    pub upload: Upload,
    /// Whether the bucket is that of this node's region, while other regions have their own.
    pub per_region: bool,
}

impl BackupConfig {
    /// The default of `log_every_s` in a cluster that was founded at level 4 or later.
    pub(crate) const FREQUENT_LOG_EVERY_S: u64 = 5;

    /// The default settings for backups to `location`.
    pub fn to(location: Location) -> BackupConfig {
        let Location { endpoint, region, bucket, prefix, path_style } = location;
        BackupConfig {
            endpoint,
            region,
            bucket,
            prefix,
            path_style,
            log_every_s: LOG_EVERY_S.default,
            is_log_every_set: false,
            every_h: EVERY_H.default,
            keep_days: KEEP_DAYS.default,
            keep_count: KEEP_COUNT.default,
            keep_log_days: KEEP_LOG_DAYS.default,
            mib_per_s: MIB_PER_S.default,
            requests_at_once: REQUESTS_AT_ONCE.default,
            attempt_s: ATTEMPT_S.default,
            absent_after_s: ABSENT_AFTER_S.default,
            give_up_s: GIVE_UP_S.default,
            encryption: Encryption::default(),
            checkpoints: CheckpointSettings::DEFAULT,
            drill: DrillSettings::DEFAULT,
            upload: Upload::default(),
            per_region: false,
        }
    }

    /// The location of the backup objects.
    pub fn location(&self) -> Location {
        Location {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            bucket: self.bucket.clone(),
            prefix: self.prefix.clone(),
            path_style: self.path_style,
        }
    }

    /// Whether `log_every_s` is left to the cluster's default.
    pub(super) fn derives_log_every(&self) -> bool {
        !self.is_log_every_set && self.log_every_s == LOG_EVERY_S.default
    }

    fn limits(&self) -> Limits {
        Limits {
            bytes_per_s: NonZeroU64::new(self.mib_per_s << 20),
            requests_at_once: self.requests_at_once as usize,
            attempt: Duration::from_secs(self.attempt_s),
            ..Limits::default()
        }
    }

    /// Converts the section to the node's backup settings. `closed_behind` comes from the replication settings.
    pub fn of_nodes(&self, closed_behind: Duration) -> BackupSettings {
        BackupSettings {
            bucket: match &self.encryption {
                Encryption::BucketDefault => Bucket::At(self.location(), self.limits()),
                encryption => Bucket::Encrypted(self.location(), self.limits(), encryption.clone()),
            },
            log_every: Duration::from_secs(self.log_every_s),
            closed_behind,
            every: (self.every_h > 0).then(|| Duration::from_secs(self.every_h * 3_600)),
            keep_days: self.keep_days,
            keep_count: self.keep_count,
            keep_log_days: self.keep_log_days,
            absent_after: Duration::from_secs(self.absent_after_s),
            give_up: Duration::from_secs(self.give_up_s),
            checkpoints: self.checkpoints,
            drill: self.drill,
            upload: self.upload,
            per_region: self.per_region,
        }
    }
}

/// Reads the section.
pub(super) fn load(mut section: Section) -> Result<BackupConfig, Problem> {
    let config = BackupConfig {
        endpoint: section.text_or_none("endpoint", ENDPOINT, |text| !text.is_empty())?,
        region: section.text("region", REGION, |text| !text.is_empty())?,
        bucket: section.text("bucket", BUCKET, |text| !text.is_empty())?,
        prefix: section.text_or_none("prefix", PREFIX, |_| true)?.unwrap_or_default(),
        path_style: section.flag("path_style", false)?,
        is_log_every_set: section.is_set(LOG_EVERY_S.key),
        log_every_s: section.number(&LOG_EVERY_S)?,
        every_h: section.number(&EVERY_H)?,
        keep_days: section.number(&KEEP_DAYS)?,
        keep_count: section.number(&KEEP_COUNT)?,
        keep_log_days: section.number(&KEEP_LOG_DAYS)?,
        mib_per_s: section.number(&MIB_PER_S)?,
        requests_at_once: section.number(&REQUESTS_AT_ONCE)?,
        attempt_s: section.number(&ATTEMPT_S)?,
        absent_after_s: section.number(&ABSENT_AFTER_S)?,
        give_up_s: section.number(&GIVE_UP_S)?,
        encryption: encryption(&mut section)?,
        checkpoints: CheckpointSettings {
            every: Duration::from_secs(section.number(&CHECKPOINT_EVERY_MIN)? * 60),
            log_bytes: section.number(&CHECKPOINT_LOG_MIB)? << 20,
        },
        drill: DrillSettings {
            every_h: section.number(&DRILL_EVERY_H)?,
            disk_mib: section.number(&DRILL_DISK_MIB)?,
            mib_per_s: section.number(&DRILL_MIB_PER_S)?,
        },
        upload: upload(&mut section)?,
        per_region: section.flag("per_region", false)?,
    };

    if let Err(error) = config.location().check() {
        return Err(section.wrong("bucket", &Value::String(config.bucket), error.reason));
    }
    section.end()?;
    Ok(config)
}

fn upload(section: &mut Section) -> Result<Upload, Problem> {
    let name = section.text_or_none("upload", UPLOAD, |name| Upload::parse(name).is_some())?;
    Ok(name.as_deref().and_then(Upload::parse).unwrap_or_default())
}

/// The lines of `log_every_s`. It is commented out unless it is set, so that neither a file nor a joining node pins the
/// default.
fn log_every_text(config: &BackupConfig) -> String {
    let number = Number { default: 0, ..LOG_EVERY_S };
    match config.derives_log_every() {
        true => commented_line(&number, BackupConfig::FREQUENT_LOG_EVERY_S),
        false => line(&number, config.log_every_s),
    }
}

fn upload_text(upload: Upload) -> String {
    format!(
        "# The SSTables to upload. \"one-zone\": those of backups, from one zone per region.\n\
         # \"all\": each new one, from every replica. \"auto\" (default): \"all\" only if founded below level 3.\n\
         upload = {}\n",
        quoted(upload.name())
    )
}

fn encryption(section: &mut Section) -> Result<Encryption, Problem> {
    let mode = section.text_or_none("encryption", ENCRYPTION, |mode| Encryption::parse(mode, None).is_ok())?;
    let key = section.text_or_none("kms_key_id", KMS_KEY_ID, |_| true)?;
    Encryption::parse(&mode.unwrap_or_default(), key.as_deref())
        .map_err(|error| section.wrong("kms_key_id", &Value::String(key.unwrap_or_default()), error.reason))
}

fn encryption_text(encryption: &Encryption) -> String {
    let key = encryption.kms_key_id().map(|key| format!("kms_key_id = {}\n", quoted(key)));
    format!(
        "# Server-side encryption: {ENCRYPTION} (default \"bucket-default\").\n\
         # With \"sse-kms\", kms_key_id is {KMS_KEY_ID} (default: the store's own key).\n\
         encryption = {}\n{}",
        quoted(encryption.mode()),
        key.unwrap_or_default()
    )
}

/// The section as text.
pub(super) fn text(config: &BackupConfig, sizing: &Sizing) -> String {
    let endpoint = config.endpoint.as_ref().map(|endpoint| format!("endpoint = {}\n", quoted(endpoint)));
    format!(
        "[backup]\n\
         # Any S3-compatible store. Credentials come from the environment, the AWS profile or the machine's role.\n\
         # Optional: endpoint, {ENDPOINT}\n\
         # (default: AWS_ENDPOINT_URL_S3, then AWS_ENDPOINT_URL, then AWS).\n\
         # Required: region and bucket, which must exist. prefix starts every object key (default: none).\n\
         {}region = {}\n\
         bucket = {}\n\
         prefix = {}\n\
         # Use path-style URLs, which most stores other than AWS need (default false).\n\
         path_style = {}\n\
         # Whether this is the bucket of the node's region, and other regions have their own (default false).\n\
         per_region = {}\n",
        endpoint.unwrap_or_default(),
        quoted(&config.region),
        quoted(&config.bucket),
        quoted(&config.prefix),
        config.path_style,
        config.per_region
    ) + &log_every_text(config)
        + &line(&EVERY_H, config.every_h)
        + &line(&CHECKPOINT_EVERY_MIN, config.checkpoints.every.as_secs() / 60)
        + &line(&CHECKPOINT_LOG_MIB, config.checkpoints.log_bytes >> 20)
        + &line(&KEEP_DAYS, config.keep_days)
        + &line(&KEEP_COUNT, config.keep_count)
        + &line(&KEEP_LOG_DAYS, config.keep_log_days)
        + &sizing.rate_line("backup", &MIB_PER_S, config.mib_per_s)
        + &line(&REQUESTS_AT_ONCE, config.requests_at_once)
        + &line(&ATTEMPT_S, config.attempt_s)
        + &line(&ABSENT_AFTER_S, config.absent_after_s)
        + &line(&GIVE_UP_S, config.give_up_s)
        + &line(&DRILL_EVERY_H, config.drill.every_h)
        + &line(&DRILL_DISK_MIB, config.drill.disk_mib)
        + &line(&DRILL_MIB_PER_S, config.drill.mib_per_s)
        + &upload_text(config.upload)
        + &encryption_text(&config.encryption)
}

/// The section with example values, commented out, for a node without backups.
pub(super) fn absent_text() -> String {
    let example = Location {
        endpoint: None,
        region: "eu-west-1".to_owned(),
        bucket: "example-backups".to_owned(),
        prefix: "trefoil".to_owned(),
        path_style: false,
    };

    let lines = text(&BackupConfig::to(example), &Sizing::default());
    let commented =
        lines.lines().map(|line| if line.starts_with('#') { format!("{line}\n") } else { format!("#{line}\n") });
    "# Backups are disabled without this section.\n".to_owned() + &commented.collect::<String>()
}
