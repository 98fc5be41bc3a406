//! Who goes first where processors are short: what somebody waits for.
//!
//! A flush or a compaction takes a processor for seconds. With as many of them as there are processors, requests had to
//! share theirs, and at half load their queues grew for as long as it took. The kernel gives a thread that has stepped back
//! what the others leave, and a share where they leave nothing: a tenth against one other thread at [`Behind::Long`], a
//! quarter at [`Behind::Short`]. So background work cannot starve; where it cannot keep up, writers are slowed down as ever.

/// How far the calling thread steps back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behind {
    /// For work that writers wait for in the end: flushes.
    Short,
    /// For work that nobody waits for.
    Long,
}

/// Lets threads that answer requests go first, from here on. Does nothing on other systems than Linux, where the call
/// would lower the priority of the whole process.
pub fn step_back(behind: Behind) {
    if !cfg!(target_os = "linux") {
        return;
    }
    let niceness = match behind {
        Behind::Short => 5,
        Behind::Long => 10,
    };
    // For Linux the priority of "this process" is that of the calling thread alone.
    if let Err(error) = rustix::process::setpriority_process(None, niceness) {
        tracing::debug!(%error, "cannot lower the priority of a background thread");
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn a_thread_steps_back_alone() {
        let before = getpriority_process(None).unwrap();
        let behind = std::thread::spawn(|| {
            step_back(Behind::Long);
            getpriority_process(None).unwrap()
        });
        assert_eq!((behind.join().unwrap(), getpriority_process(None).unwrap()), (10, before));
    }
}
