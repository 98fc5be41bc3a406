//! The handles of a node's backup jobs.

use std::sync::Arc;

use trefoil::vfs::Vfs;

use super::{AddressBook, NodeSettings};
use crate::backup::{Crew, EarlyClose};
use crate::coordinate::{Lane, Shared};
use crate::runtime::ThreadRuntime;

/// `None` if the node makes no backups. Must be called before the node accepts writes, with or without backups: a cut that an
/// earlier run closed stays closed.
pub(super) fn crew(
    vfs: &Arc<dyn Vfs>,
    settings: &NodeSettings,
    shared: &Arc<Shared>,
    rpc: &Arc<AddressBook>,
    (lanes, runtimes): (&[Arc<Lane>], &[ThreadRuntime]),
) -> trefoil::Result<Option<Arc<Crew>>> {
    let lanes = lanes.iter().cloned().zip(runtimes.iter().map(|runtime| runtime.handle().clone())).collect();
    let early_close = EarlyClose::open(vfs.clone(), &settings.data_directory, shared.clone(), lanes)?;
    let crew = |archive| Arc::new(Crew::new(shared.clone(), rpc.clone(), archive).closing_early(early_close));
    Ok(shared.archive.clone().map(crew))
}
