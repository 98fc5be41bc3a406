//! The result of one check, and the thresholds that apply both to this host and to the nodes.

use trefoil_driver::certs::format_time;

use crate::terminal::output::bytes;

/// The recommended limit on open files.
const DESCRIPTORS_MIN: u64 = 65_536;
/// Less free disk space than this share is a warning: compaction needs room for its output.
const FREE_PERCENT_WARN: u64 = 20;
/// Less free disk space than this is a failure: a few commit log segments and flushes would fill it.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// A certificate that expires sooner is a warning.
const EXPIRY_WARN_S: i64 = 30 * 24 * 3_600;

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    Ok,
    /// The check could not be made.
    Skipped,
    Warning,
    Failed,
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    /// The name of the check, which is stable.
    pub(super) check: &'static str,
    /// "this host", "cluster" or "node N".
    pub(super) subject: String,
    pub(super) severity: Severity,
    pub(super) message: String,
}

/// A finding without its check and subject.
pub(super) type Verdict = (Severity, String);

impl Severity {
    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Ok => "ok",
            Severity::Skipped => "skipped",
            Severity::Warning => "warning",
            Severity::Failed => "failed",
        }
    }
}

impl Finding {
    pub(super) fn new(check: &'static str, subject: &str, (severity, message): Verdict) -> Finding {
        Finding { check, subject: subject.to_owned(), severity, message }
    }
}

pub(super) fn descriptors(limit: u64) -> Verdict {
    if limit >= DESCRIPTORS_MIN {
        return (Severity::Ok, format!("may open {limit} files"));
    }
    let advice = format!("raise the hard limit to {DESCRIPTORS_MIN} or more (LimitNOFILE under systemd)");
    (Severity::Warning, format!("may open only {limit} files; {advice}"))
}

pub(super) fn disk_space(free_bytes: u64, total_bytes: u64) -> Verdict {
    let space = format!("{} of {} free", bytes(free_bytes), bytes(total_bytes));
    if free_bytes < FREE_BYTES_MIN {
        (Severity::Failed, format!("{space}; add space or remove snapshots before writes fail"))
    } else if free_bytes < total_bytes / 100 * FREE_PERCENT_WARN {
        (Severity::Warning, format!("{space}; keep {FREE_PERCENT_WARN}% free for compaction"))
    } else {
        (Severity::Ok, space)
    }
}

/// Judges the certificate called `name`, which expires at `until_s`.
pub(super) fn expiry(name: &str, until_s: i64, now_s: i64) -> Verdict {
    let until = format_time(until_s);
    match until_s.saturating_sub(now_s) {
        ..=0 => (Severity::Failed, format!("{name} expired at {until}; renew it (see docs/security.md)")),
        1..EXPIRY_WARN_S => (Severity::Warning, format!("{name} expires at {until}; renew it (see docs/security.md)")),
        _ => (Severity::Ok, format!("{name} is valid until {until}")),
    }
}
