//! The backup settings of a node.

use std::sync::Arc;
use std::time::Duration;

use trefoil::metadata::{ClusterState, Level};
use trefoil_s3::{Encryption, Limits, Location, ObjectStore};

use super::{CheckpointSettings, DrillSettings};

/// How a node backs up.
#[derive(Clone)]
pub struct BackupSettings {
    /// Where to.
    pub bucket: Bucket,
    /// From one piece of the log to the next.
    pub log_every: Duration,
    /// How far behind its clock a node promises to take nothing new, as the settings of replication have it.
    pub closed_behind: Duration,
    /// From one backup of everything to the next; none: only when asked for.
    pub every: Option<Duration>,
    /// Younger backups are not pruned.
    pub keep_days: u64,
    /// So many of the newest are not pruned.
    pub keep_count: u64,
    /// Older history is thinned to weekly backups; 0: none is.
    pub keep_log_days: u64,
    /// How long a backup waits for a node that is down.
    pub absent_after: Duration,
    /// How long a backup may take.
    pub give_up: Duration,
    /// Checkpoints.
    pub checkpoints: CheckpointSettings,
    /// Restore drills.
    pub drill: DrillSettings,
    /// Which SSTables are uploaded.
    pub upload: Upload,
}

/// Which SSTables go to the bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Upload {
    /// `OneZone` in a cluster that was founded at level 3 or later, else `All`.
    #[default]
    Auto,
    /// Those that a backup lists, from one zone per region where that suffices. Below level 3, the same as `All`.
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
            Upload::OneZone => state.level() >= Level::THREE,
            Upload::All => false,
        }
    }
}

/// The bucket of a cluster.
#[derive(Clone)]
pub enum Bucket {
    /// One of an S3-compatible store.
    At(Location, Limits),
    /// The same, with server-side encryption requested for every object.
    Encrypted(Location, Limits, Encryption),
    /// An object store that the caller supplies.
    Given(Arc<dyn ObjectStore>),
}

impl Bucket {
    /// The server-side encryption of the objects that this node writes.
    pub(crate) fn encryption(&self) -> Encryption {
        match self {
            Bucket::Encrypted(_, _, encryption) => encryption.clone(),
            Bucket::At(..) | Bucket::Given(_) => Encryption::BucketDefault,
        }
    }
}
