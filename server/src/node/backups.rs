//! The defaults and the handles of a node's backup jobs.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::sha256::Sha256;
use trefoil_storage::commitlog::{Position, Since};
use trefoil_storage::store::Store;
use trefoil_storage::vfs::Vfs;

use super::{AddressBook, NodeSettings};
use crate::archive::Bucket;
use crate::archive::writer::Site;
use crate::config::BackupConfig;
use crate::coordinate::{Lane, Shared};
use crate::features::backup;
use crate::features::backup::job::{BackupContext, EarlyClose};
use crate::priority::Behind;
use crate::runtime::ThreadRuntime;
use crate::settings::Source;

/// Gives `backup.log_every_s` the default that the cluster was founded with, unless the operator has set it.
pub(super) fn with_cluster_defaults(mut settings: NodeSettings, state: &ClusterState) -> NodeSettings {
    let derived = |seconds: u64| Source::Derived.gives(seconds.to_string(), String::new());
    if let Some(shown) = settings.catalog.values.get_mut("backup.log_every_s")
        && let Some(backup) = &mut settings.backup
        && *shown == derived(backup.log_every.as_secs())
        && state.has_frequent_archiving()
    {
        backup.log_every = Duration::from_secs(BackupConfig::FREQUENT_LOG_EVERY_S);
        *shown = derived(BackupConfig::FREQUENT_LOG_EVERY_S);
    }
    settings
}

/// Where this process runs. Must be called before the node accepts writes.
///
/// A copy of files has another identity, and a snapshot of a disk is on another device or machine. The directory's lock
/// then proves that the previous process at the same site has ended.
pub(super) fn site(vfs: &dyn Vfs, settings: &NodeSettings, store: &Store) -> Site {
    let address = settings.bootstrap.peer_address.clone();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    let device = fs::metadata(&settings.store.directory).map(|metadata| metadata.dev()).ok();
    let directory = vfs.file_identity(&settings.store.directory).ok();
    let bucket = settings.backup.as_ref().map(|backup| match &backup.bucket {
        Bucket::At(location, _) | Bucket::Encrypted(location, ..) => format!("{:?} {location}", location.endpoint),
        Bucket::Given(_) => String::new(),
    });
    let hash = Sha256::of(format!("{boot:?} {device:?} {directory:?} {address} {bucket:?}"));
    let id = hash[..8].iter().fold(0, |id, byte| id << 8 | u64::from(*byte));

    let log = match store.replication_log().log_since(Position { segment: u64::MAX, offset: 0 }, 0) {
        Ok(Since::Ahead { end }) => Some((store.log_first(), end)),
        _ => None,
    };
    Site { id, address, log }
}

/// Creates the backup context, or returns `None` if the node makes no backups. It must be called before the node
/// accepts writes, with or without backups, because a cut that an earlier run has closed stays closed.
pub(super) fn context(
    vfs: &Arc<dyn Vfs>,
    settings: &NodeSettings,
    shared: &Arc<Shared>,
    rpc: &Arc<AddressBook>,
    (lanes, runtimes): (&[Arc<Lane>], &[ThreadRuntime]),
) -> trefoil_model::Result<Option<Arc<BackupContext>>> {
    let lanes = lanes.iter().cloned().zip(runtimes.iter().map(|runtime| runtime.handle().clone())).collect();
    let early_close = EarlyClose::open(vfs.clone(), &settings.data_directory, shared.clone(), lanes)?;
    let context =
        |archive| Arc::new(BackupContext::new(shared.clone(), rpc.clone(), archive).closing_early(early_close));
    Ok(shared.archive.clone().map(context))
}

/// Starts the backup jobs. Returns the low-priority threads that upload SSTables and the commit log.
pub(super) fn start(context: Option<&Arc<BackupContext>>) -> io::Result<Vec<ThreadRuntime>> {
    let Some(context) = context else { return Ok(Vec::new()) };
    let files = ThreadRuntime::start_behind("upload", Behind::Short)?;
    let log = ThreadRuntime::start_behind("archive", Behind::Short)?;
    backup::job::run(context, files.handle(), log.handle());
    Ok(vec![files, log])
}
