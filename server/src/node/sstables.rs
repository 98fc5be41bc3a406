//! The threads that open the SSTables of a node at its start.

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
