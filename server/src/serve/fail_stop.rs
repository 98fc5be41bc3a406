//! Ends the process when an invariant of the core is broken.
//!
//! Unwinding would end only one thread or task and release its locks, and the others would go on to commit from the
//! same wrong state. Nothing is flushed, so the next start recovers as after a kill. Other panics still unwind: a
//! request that causes one must not stop every node on which it is retried.

use std::backtrace::Backtrace;

use trefoil_model::invariant::BROKEN_INVARIANT;

use crate::log_output::LOG;

/// `EX_SOFTWARE` of sysexits.h.
const EXIT_CODE: i32 = 70;

/// Installs the panic hook, for all threads.
pub(super) fn install() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let broken = panic.payload_as_str().filter(|message| message.starts_with(BROKEN_INVARIANT));

        // The usual report waits for the reader of standard error.
        if broken.is_none() && LOG.drain() {
            return report(panic);
        }
        tracing::error!(backtrace = %Backtrace::capture(), "a thread {panic}");

        if let Some(message) = broken {
            tracing::error!("stopping: {message}; this is a bug, so keep the log, report it, and restart the node");
            LOG.drain();
            std::process::exit(EXIT_CODE);
        }
    }));
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::process::Command;

    use super::{BROKEN_INVARIANT, EXIT_CODE, install};

    /// Set in the child process, to the message of its panic.
    const MESSAGE: &str = "FAIL_STOP_TEST_MESSAGE";

    #[test]
    fn only_a_broken_invariant_ends_the_process() {
        if let Ok(message) = std::env::var(MESSAGE) {
            install();
            assert!(std::thread::spawn(move || panic!("{message}")).join().is_err());
            return;
        }

        let exit_code = |message: &str| {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("only_a_broken_invariant_ends_the_process").env(MESSAGE, message);
            child.output().unwrap().status.code()
        };
        assert_eq!(exit_code(&format!("{BROKEN_INVARIANT}planted")), Some(EXIT_CODE));
        assert_eq!(exit_code("planted"), Some(0));
    }
}
