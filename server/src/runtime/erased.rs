//! Starts tasks with their types erased, so that they share one copy of Tokio's task code.
//!
//! Tokio compiles about fifty functions for each type of task and each scheduler. Boxing avoids that for the price of
//! a few allocations. A future that is spawned per request uses Tokio directly.

use std::any::Any;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Like [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), task)
}

/// Like [`Handle::spawn`].
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(task.boxed())
}

/// Like [`tokio::task::spawn_blocking`]: the work starts at once, and dropping the future does not cancel it.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, Result<T, JoinError>> {
    let work: Box<dyn FnOnce() -> Output + Send> = Box::new(move || -> Output { Box::new(work()) });
    output_of::<T>(tokio::task::spawn_blocking(work)).boxed()
}

async fn output_of<T: 'static>(task: JoinHandle<Output>) -> Result<T, JoinError> {
    Ok(*task.await?.downcast::<T>().expect("the output has the type that the work returned"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tokio::sync::oneshot;

    use super::spawn_blocking;

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| vec![7]).await.unwrap(), [7]);
        assert!(spawn_blocking::<()>(|| panic!("planted")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
