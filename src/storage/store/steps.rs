//! Counts visits to files and tables, so that unit tests can check how costs grow. Other builds count nothing.

#[cfg(test)]
thread_local! {
    static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Counts `steps` files or tables as visited by this thread.
#[cfg(test)]
pub(super) fn count(steps: usize) {
    STEPS.set(STEPS.get() + steps);
}

#[cfg(not(test))]
#[inline]
pub(super) fn count(_: usize) {}

/// The steps that `work` takes on this thread.
#[cfg(test)]
pub(super) fn taken_by<T>(work: impl FnOnce() -> T) -> usize {
    let before = STEPS.get();
    work();
    STEPS.get() - before
}
