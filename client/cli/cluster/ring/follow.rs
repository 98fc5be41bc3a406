//! `--wait`: polls the ring's status, on whichever nodes answer, until a change has ended.

use std::io::IsTerminal;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Code;
use trefoil_driver::Client;
use trefoil_proto::v1::RingStatus;

use super::report;
use crate::connection::global::Global;
use crate::connection::polling::PollRetry;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::progress::Progress;

/// The pause between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Without a terminal, changed progress is printed as a line, at most this often.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The end that a command waits for.
#[derive(Debug)]
pub(super) enum Awaited {
    /// The plan, if the change is one, has reached its goal, and these nodes have retired.
    Change { plan: Option<String>, retired: Vec<u32> },
    /// Nothing is in progress, and the plan that was running has reached its goal.
    Everything { plan: Option<String> },
    /// No plan is being aborted.
    Abort,
}

impl Awaited {
    /// The result of the wait, or `None` while the change is in progress.
    fn result(&self, status: &RingStatus) -> Option<Result<()>> {
        let (plan, is_settled) = match self {
            Awaited::Change { plan, retired } => (plan, !status.lost.iter().any(|node| retired.contains(node))),
            Awaited::Everything { plan } => (plan, status.running.is_none() && status.lost.is_empty()),
            Awaited::Abort => return status.running.as_ref().is_none_or(|plan| !plan.aborting).then_some(Ok(())),
        };

        let Some(plan) = plan else { return is_settled.then_some(Ok(())) };
        let failed = |reason| Some(Err(Error::Plan { plan: plan.clone(), reason }));
        match &status.ended {
            _ if status.running.as_ref().is_some_and(|running| running.id == *plan) => None,
            Some(ended) if ended.id == *plan && ended.aborted => failed("was aborted"),
            Some(ended) if ended.id == *plan => is_settled.then_some(Ok(())),
            _ if matches!(self, Awaited::Everything { .. }) => is_settled.then_some(Ok(())),
            _ => failed("has ended, but a later plan has replaced its result"),
        }
    }
}

/// Polls the status until any node answers.
pub(super) async fn poll<F>(global: &Global, ask: impl Fn() -> F) -> Result<RingStatus>
where
    F: Future<Output = trefoil_driver::Result<RingStatus>>,
{
    // One failure is normal when a node retires.
    if let Ok(status) = ask().await {
        return Ok(status);
    }

    let mut retry = PollRetry::default();
    let note = |reason: &str| {
        if !global.json {
            output::note(&format!("cannot get the status; retrying: {reason}"));
        }
    };
    loop {
        let is_final = |code| matches!(code, Code::FailedPrecondition | Code::PermissionDenied);
        match ask().await {
            Err(error) if is_final(error.code()) => return Err(error.into()),
            answered => match retry.answer(answered, note)? {
                Some(status) => return Ok(status),
                None => sleep(POLL_INTERVAL).await,
            },
        }
    }
}

/// Shows the progress, starting from `status`, until the change has ended, and then prints the final status.
pub(super) async fn wait(client: &Client, global: &Global, mut status: RingStatus, awaited: Awaited) -> Result<()> {
    let bar = Progress::changing_vnodes();
    let is_terminal = std::io::stderr().is_terminal();
    let mut noted = String::new();
    let mut next_line = Instant::now();
    let epoch = |status: &RingStatus| status.epoch.map(|epoch| (epoch.generation, epoch.index));
    let mut most = 0;

    let result = loop {
        if let Some(result) = awaited.result(&status) {
            break result;
        }

        let (done, left) = report::vnodes(&status);
        most = most.max(done + left);
        bar.vnodes_done(most - left, most);
        let line = report::progress(&status);
        bar.set_message(&line);

        if !is_terminal && !global.json && line != noted && Instant::now() >= next_line {
            output::note(&line);
            (noted, next_line) = (line, Instant::now() + LINE_INTERVAL);
        }

        sleep(POLL_INTERVAL).await;
        // A node that lags may not know the plan yet.
        let polled = poll(global, || client.ring_status()).await.inspect_err(|_| bar.clear())?;
        if epoch(&polled) >= epoch(&status) {
            status = polled;
        }
    };

    bar.clear();
    // A closed pipe must not hide a failure.
    let shown = match &awaited {
        Awaited::Change { plan: None, retired } if !global.json => {
            // After a forced recovery, a region's nodes are lost already.
            match retired.is_empty() {
                true => output::line("finished"),
                false => output::line(&format!("finished; retired {}", output::nodes(retired))),
            }
        }
        _ => report::show(global, &status),
    };
    result.and(shown)
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{EndedPlan, RunningPlan};

    use super::*;

    #[test]
    fn a_change_succeeds_only_when_its_plan_has_finished_and_its_nodes_have_retired() {
        let awaited = Awaited::Change { plan: Some("p".to_owned()), retired: vec![4] };
        let result = |running: Option<&str>, (ended, aborted): (&str, bool), lost: &[u32]| {
            let status = RingStatus {
                running: running.map(|id| RunningPlan { id: id.to_owned(), ..RunningPlan::default() }),
                ended: Some(EndedPlan { id: ended.to_owned(), aborted, purpose: String::new() }),
                lost: lost.to_vec(),
                ..RingStatus::default()
            };
            awaited.result(&status).map(|result| result.is_ok())
        };
        assert_eq!(result(Some("p"), ("earlier", true), &[]), None);
        assert_eq!(result(None, ("p", false), &[4]), None);
        assert_eq!(result(Some("later"), ("p", false), &[5]), Some(true));
        assert_eq!(result(None, ("p", true), &[]), Some(false));
        assert_eq!(result(None, ("later", false), &[]), Some(false));
    }
}
