//! The node's settings for its store's SSTables: the threads that open them at the start, and the format of new ones.

use trefoil_meta::metadata::ClusterState;
use trefoil_storage::store::Store;

use super::tiny_store;

/// Opening a file waits for a few small reads, so more threads than cores are useful.
const OPENING_THREADS_MAX: usize = 32;

/// The number of files for which one thread is started.
const FILES_PER_THREAD: usize = 16;

/// Runs `open` on a number of threads that suits a store with `files` files, and waits for them.
pub(super) fn open_on_threads(files: usize, open: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 0..(files / FILES_PER_THREAD).min(OPENING_THREADS_MAX) {
            // The store itself opens the files that are left.
            if let Err(error) = std::thread::Builder::new().name("open".to_owned()).spawn_scoped(scope, open) {
                tracing::warn!(%error, "cannot start another thread to open SSTables; the start may take longer");
                break;
            }
        }
    });
}

/// Lets the store write the newest format that the cluster level allows, and gives it the tables' options.
pub(super) fn follow_level(store: &Store, state: &ClusterState) {
    store.set_space_goals(state.tables().map(|table| (table.id, table.options.space_goal_percent())).collect());
    store.set_compression(state.tables());
    store.use_formats_of(state.level());

    if tiny_store::is_on() {
        store.use_tiny_blocks();
    }
}
