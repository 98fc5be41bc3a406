//! Runs a limited number of requests concurrently.
//!
//! The results are boxed so that rustc can prove a caller's future `Send`, which fails for an iterator with a closure
//! that is held across an await.

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::Result;

/// The outputs of `tasks` in order of completion. At most `at_once` tasks run at a time.
pub(crate) fn concurrently<'a, T, F>(at_once: usize, tasks: impl Iterator<Item = F> + Send + 'a) -> BoxStream<'a, T>
where
    F: Future<Output = T> + Send + 'a,
{
    Box::pin(stream::iter(tasks).buffer_unordered(at_once))
}

/// Collects the outputs of [`concurrently`]. The first error ends all tasks.
pub(crate) fn try_all<'a, T, F>(
    at_once: usize,
    tasks: impl Iterator<Item = F> + Send + 'a,
) -> BoxFuture<'a, Result<Vec<T>>>
where
    T: Send + 'a,
    F: Future<Output = Result<T>> + Send + 'a,
{
    Box::pin(stream::iter(tasks).buffer_unordered(at_once).try_collect::<Vec<T>>())
}
