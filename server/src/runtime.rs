//! Single-threaded runtimes: one for each lane, and others of lower priority for work that no request waits for.
//!
//! An accepted socket is handed to one lane's runtime and stays there. A request changes threads only for the commit
//! log and for reads from disk.

pub(crate) mod eager;
pub(crate) mod erased;

use std::cell::Cell;
use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::priority::{Behind, step_back};

thread_local! {
    static IS_LANE: Cell<bool> = const { Cell::new(false) };
}

/// Whether the current thread is a lane.
pub(crate) fn is_lane() -> bool {
    IS_LANE.get()
}

/// Runs `work` on a new thread, once `threads` has a permit. It is meant for work that must finish even while a hung
/// disk fills the runtime's blocking pool. Returns `None` if the thread could not start, or panicked.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    threads: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let permit = threads.acquire().await.ok()?;
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        // An error means that the caller has stopped waiting.
        let _ = sender.send(work());
        drop(permit);
    };

    std::thread::Builder::new().name("status".to_owned()).spawn(run).ok()?;
    receiver.await.ok()
}

/// Runs `task` on another runtime, whose priority its blocking work then has. Dropping the future cancels the task.
/// `None` if it panicked, or that runtime has stopped.
pub(crate) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(task, runtime);
    tasks.join_next().await?.ok()
}

/// A thread with its own runtime, on which any thread can spawn tasks.
pub struct ThreadRuntime {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ThreadRuntime {
    /// Starts the thread of a lane.
    pub fn start_lane(number: usize) -> io::Result<ThreadRuntime> {
        ThreadRuntime::start(format!("lane-{number}"), &mut Builder::new_current_thread(), || IS_LANE.set(true))
    }

    /// Starts a runtime whose thread, and whose blocking threads, have a lower priority than the lanes.
    pub fn start_behind(name: &str, behind: Behind) -> io::Result<ThreadRuntime> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(name).on_thread_start(move || step_back(behind));
        ThreadRuntime::start(name.to_owned(), &mut builder, move || step_back(behind))
    }

    /// Runs `prepare` on the new thread first.
    fn start(
        name: String,
        builder: &mut Builder,
        prepare: impl FnOnce() + Send + 'static,
    ) -> io::Result<ThreadRuntime> {
        let runtime = builder.enable_all().build()?;
        let handle = runtime.handle().clone();

        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            prepare();
            // An error means that the runtime's owner was dropped, which also stops it.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_timeout(Duration::from_millis(200));
        })?;

        Ok(ThreadRuntime { handle, stop: Some(stop), thread: Some(thread) })
    }

    /// The handle for spawning tasks on this runtime.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for ThreadRuntime {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a runtime thread panicked");
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use futures_util::FutureExt;
    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn work_on_its_own_thread_passes_a_full_blocking_pool() {
        static THREADS: Semaphore = Semaphore::const_new(1);
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let _stuck = runtime.spawn_blocking(move || released.recv());
        for _ in 0..2 {
            assert_eq!(runtime.block_on(on_own_thread(&THREADS, || THREADS.available_permits())), Some(0));
        }
        drop(release);
    }

    #[tokio::test]
    async fn a_task_on_another_runtime_blocks_at_its_priority_and_ends_with_its_caller() {
        let priority = || getpriority_process(None).unwrap();
        let behind = ThreadRuntime::start_behind("behind", Behind::Short).unwrap();
        let blocking = run_on(behind.handle(), async move { tokio::task::spawn_blocking(priority).await.unwrap() });
        assert_eq!(blocking.await, Some(priority() + 5));
        let (held, released) = oneshot::channel::<()>();
        let endless = run_on(behind.handle(), async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        assert_eq!(endless.now_or_never(), None);
        assert!(tokio::time::timeout(Duration::from_secs(60), released).await.is_ok());
    }

    /// Tasks of a thread that steps back, and what they wait for off it, do not come before a lane.
    #[test]
    fn behind_the_lanes_a_thread_steps_back_and_so_do_those_on_which_its_tasks_block() {
        let priority = || getpriority_process(None).unwrap();
        let own = priority();
        let (lane, behind) =
            (ThreadRuntime::start_lane(0).unwrap(), ThreadRuntime::start_behind("behind", Behind::Short).unwrap());
        let priorities = |runtime: &ThreadRuntime| {
            let (sender, receiver) = std::sync::mpsc::channel();
            runtime.handle().spawn(async move {
                let blocking = tokio::task::spawn_blocking(priority).await.unwrap();
                sender.send((priority(), blocking)).unwrap();
            });
            receiver.recv().unwrap()
        };
        assert_eq!(priorities(&lane), (own, own));
        assert_eq!(priorities(&behind), (own + 5, own + 5));
    }
}
