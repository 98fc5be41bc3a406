//! The backup settings of a node.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::ClusterState;
use trefoil_s3::{Encryption, Limits, Location, ObjectStore};

use super::{CheckpointSettings, DrillSettings};

/// The backup settings of a node.
#[derive(Clone)]
pub struct BackupSettings {
    /// The bucket that receives the backups.
    pub bucket: Bucket,
    /// The interval between two log chunks.
    pub log_every: Duration,
    /// How far the node's closed timestamp lags its clock, taken from the replication settings.
    pub closed_behind: Duration,
    /// The interval between two full backups, or `None` if backups are made only on request.
    pub every: Option<Duration>,
    /// Backups younger than this many days are not pruned.
    pub keep_days: u64,
    /// The number of newest backups that are never pruned.
    pub keep_count: u64,
    /// History older than this many days is thinned to weekly backups; 0 disables thinning.
    pub keep_log_days: u64,
    /// How long a backup waits for a node that is down.
    pub absent_after: Duration,
    /// How long a backup may take.
    pub give_up: Duration,
    /// The settings of checkpoints.
    pub checkpoints: CheckpointSettings,
    /// The settings of restore drills.
    pub drill: DrillSettings,
    /// Which SSTables are uploaded.
    pub upload: Upload,
    /// Whether the bucket is that of this node's region, while other regions have their own.
    pub per_region: bool,
}

/// Which SSTables go to the bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Upload {
    /// `OneZone` in a cluster that was bootstrapped at level 3 or later, otherwise `All`.
    #[default]
    Auto,
    /// The SSTables that a backup lists, from one zone per region where that suffices.
    OneZone,
    /// Every SSTable of every replica, as soon as it is written.
    All,
}

impl Upload {
    /// The value of the setting.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Upload::Auto => "auto",
            Upload::OneZone => "one-zone",
            Upload::All => "all",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Upload> {
        [Upload::Auto, Upload::OneZone, Upload::All].into_iter().find(|upload| upload.name() == name)
    }

    pub(crate) fn is_one_zone(self, state: &ClusterState) -> bool {
        match self {
            Upload::Auto => state.has_one_zone_backups(),
            Upload::OneZone => true,
            Upload::All => false,
        }
    }
}

/// The bucket of a cluster.
#[derive(Clone)]
pub enum Bucket {
    /// A bucket in an S3-compatible store.
    At(Location, Limits),
    /// Like `At`, with server-side encryption requested for every object.
    Encrypted(Location, Limits, Encryption),
    /// An object store that the caller supplies.
    Given(Arc<dyn ObjectStore>),
}

impl Bucket {
    /// The limits of this node's clients, with another rate.
    pub(crate) fn limits(&self, bytes_per_s: Option<NonZeroU64>) -> Limits {
        match self {
            Bucket::At(_, limits) | Bucket::Encrypted(_, limits, _) => Limits { bytes_per_s, ..limits.clone() },
            Bucket::Given(_) => Limits { bytes_per_s, ..Limits::default() },
        }
    }

    /// The server-side encryption of the objects that this node writes.
    pub(crate) fn encryption(&self) -> Encryption {
        match self {
            Bucket::Encrypted(_, _, encryption) => encryption.clone(),
            Bucket::At(..) | Bucket::Given(_) => Encryption::BucketDefault,
        }
    }
}
