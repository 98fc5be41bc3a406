//! The predicted times of a restore, as text.

use trefoil_proto::v1::{RestorePlan, RestoreProgress};

use crate::terminal::output::bytes;

/// `None` for a prediction that the node did not make.
pub(super) fn known(seconds: u64) -> Option<u64> {
    (seconds > 0).then_some(seconds)
}

/// The line of `restore plan`.
pub(super) fn of_plan(plan: &RestorePlan) -> String {
    let finish = format!("time       loaded after about {} s", plan.estimated_s);
    let Some(open_s) = known(plan.estimated_open_s) else { return finish };
    let log = bytes(plan.log_tail_bytes);
    format!("{finish}; with --instant, open after about {open_s} s ({log} of commit log on the slowest node)")
}

/// The line of `restore status`.
pub(super) fn of_progress(restore: &RestoreProgress) -> Option<String> {
    let open_s = known(restore.estimated_open_s)?;
    let finish_s = restore.estimated_s;
    Some(format!("planned loaded about {finish_s} s after the start; if instant, open after about {open_s} s"))
}
