//! Shows backup jobs and waits for them.

use std::time::Duration;

use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_proto::v1::{BackupJob, BackupPart, BackupPartStage, BackupPhase};
use uuid::Uuid;

use crate::connection::global::Global;
use crate::connection::polling::PollRetry;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align, bytes};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time left is repeated whenever it has crossed a multiple of this many seconds.
const COUNTDOWN_S: u64 = 15;

/// Prints a line for each job, and one for each node of the running jobs.
pub(super) fn show(jobs: &[BackupJob], global: &Global) -> Result<()> {
    if global.json {
        return jobs.iter().try_for_each(|job| output::line(&as_json(job).to_string()));
    }

    let columns = [
        ("backup", Align::Left),
        ("started", Align::Left),
        ("scope", Align::Left),
        ("name", Align::Left),
        ("tag", Align::Left),
        ("phase", Align::Left),
        ("coordinator", Align::Right),
        ("reason", Align::Left),
    ];
    output::line(&output::table(&columns, jobs.iter().map(cells).collect()))?;
    for part in jobs.iter().flat_map(|job| &job.parts) {
        output::line(&part_line(part))?;
    }
    Ok(())
}

/// Prints the jobs. If the bucket cannot be read, it prints them as the nodes last saw them, with the error and the
/// state of each node's archive.
pub(super) async fn status(client: &Client, backup: Option<Uuid>, global: &Global) -> Result<()> {
    let report = client.backup_report(backup).await?;
    show(&report.jobs, global)?;
    if report.bucket_error.is_empty() {
        return Ok(());
    }

    let error = report.bucket_error;
    output::note(&format!("warning: cannot read the bucket; backups are shown as the nodes last saw them: {error}"));
    let nodes = client.status().await?.nodes;
    let archives =
        nodes.iter().filter_map(|node| Some((node.node.as_ref()?.id, node.report.as_ref()?.archive.as_ref()?)));

    if global.json {
        let archives = archives.map(|(node, archive)| {
            json!({ "node": node, "rpo_ms": archive.rpo_ms, "files_waiting": archive.files_waiting, "troubles": archive.troubles })
        });
        return output::line(&json!({ "bucket_error": error, "nodes": archives.collect::<Vec<_>>() }).to_string());
    }

    for (node, archive) in archives {
        let behind_s = archive.log_lag_ms.or(archive.rpo_ms).unwrap_or(0) / 1_000;
        let files = archive.files_waiting;
        output::line(&format!("node {node}: commit log archived up to {behind_s} s ago; files to upload: {files}"))?;
        archive.troubles.iter().try_for_each(|trouble| output::line(&format!("node {node}: {trouble}")))?;
    }
    Ok(())
}

/// Waits until the backup is complete, and prints it.
pub(super) async fn wait(client: &Client, begun: &BackupJob, global: &Global) -> Result<()> {
    let backup = id(begun);
    let job = complete(backup, async || client.backup_status(Some(backup)).await).await?;
    show(&[job], global)
}

/// Polls until the backup is complete, and prints a note whenever the reason for waiting changes. A failed or cancelled
/// backup is an error.
async fn complete(
    backup: Uuid,
    mut ask: impl AsyncFnMut() -> trefoil_driver::Result<Vec<BackupJob>>,
) -> Result<BackupJob> {
    let mut retry = PollRetry::default();
    let mut printed = (String::new(), 0);
    loop {
        let answered = ask().await;
        let note =
            |reason: &str| output::note(&format!("cannot get the progress of backup {backup}, retrying: {reason}"));
        let jobs = retry.answer(answered, note).map_err(|error| {
            let reason = format!("cannot get its progress; it may still be running: {error}");
            Error::Backup { backup, reason }
        })?;

        if let Some(jobs) = jobs {
            let job = jobs.into_iter().next();
            let job = job.ok_or_else(|| Error::Backup { backup, reason: "no longer exists".to_owned() })?;
            let waiting = (job.reason.clone(), job.wait_left_ms.div_ceil(COUNTDOWN_S * 1_000));
            match job.phase() {
                BackupPhase::Complete => return Ok(job),
                BackupPhase::Failed | BackupPhase::Cancelled => {
                    let reason = format!("{}: {}", phase(&job), job.reason);
                    return Err(Error::Backup { backup, reason });
                }
                _ if printed != waiting => {
                    output::note(&format!("backup {backup} is {}: {}", phase(&job), reason(&job)));
                    printed = waiting;
                }
                _ => {}
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What the job is waiting for and for how long, or why it ended.
fn reason(job: &BackupJob) -> String {
    match job.wait_left_ms.div_ceil(1_000) {
        0 => job.reason.clone(),
        left_s => format!("{} (about {left_s} s left)", job.reason),
    }
}

fn id(job: &BackupJob) -> Uuid {
    Uuid::from_slice(&job.backup).unwrap_or_default()
}

fn phase(job: &BackupJob) -> &'static str {
    match job.phase() {
        BackupPhase::Unspecified => "unknown",
        BackupPhase::Running => "running",
        BackupPhase::Paused => "paused",
        BackupPhase::Cancelled => "cancelled",
        BackupPhase::Failed => "failed",
        BackupPhase::Complete => "complete",
    }
}

fn stage(part: &BackupPart) -> &'static str {
    match part.stage() {
        BackupPartStage::Unspecified => "none",
        BackupPartStage::Working => "working",
        BackupPartStage::Ready => "ready",
        BackupPartStage::Failed => "failed",
    }
}

fn cells(job: &BackupJob) -> Vec<String> {
    vec![
        id(job).to_string(),
        time(job.began_at_us),
        job.scope.clone(),
        job.name.clone(),
        job.tag.clone(),
        phase(job).to_owned(),
        job.driver.to_string(),
        reason(job),
    ]
}

fn part_line(part: &BackupPart) -> String {
    let trouble = if part.trouble.is_empty() { String::new() } else { format!(": {}", part.trouble) };
    format!(
        "node {}: {}, {}/{} files, {} of {}{trouble}",
        part.node,
        stage(part),
        part.files_done,
        part.files,
        bytes(part.bytes_done),
        bytes(part.bytes),
    )
}

fn as_json(job: &BackupJob) -> Json {
    json!({
        "backup": id(job).to_string(),
        "name": job.name,
        "tag": job.tag,
        "scope": job.scope,
        "began_at_us": job.began_at_us,
        "driver": job.driver,
        "driven_at_us": job.driven_at_us,
        "cut_us": (job.cut_us != 0).then_some(job.cut_us),
        "phase": phase(job),
        "reason": (!job.reason.is_empty()).then_some(&job.reason),
        "wait_left_ms": (job.wait_left_ms != 0).then_some(job.wait_left_ms),
        "parts": job.parts.iter().map(part_json).collect::<Vec<_>>(),
    })
}

fn part_json(part: &BackupPart) -> Json {
    json!({
        "node": part.node,
        "stage": stage(part),
        "trouble": (!part.trouble.is_empty()).then_some(&part.trouble),
        "files": part.files,
        "files_done": part.files_done,
        "bytes": part.bytes,
        "bytes_done": part.bytes_done,
        "log_told_us": (part.log_told_us != 0).then_some(part.log_told_us),
    })
}

/// Formats a time in UTC, to the second.
fn time(us: i64) -> String {
    let second = us.div_euclid(1_000_000);
    jiff::Timestamp::from_second(second).map_or_else(|_| us.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_driver::Error as ClientError;

    use super::*;

    const BACKUP: Uuid = Uuid::from_u128(0xb1);

    fn silence() -> trefoil_driver::Result<Vec<BackupJob>> {
        let (tried, reason) = ("a:1".to_owned(), "it restarts".to_owned());
        Err(ClientError::Unreachable { tried, reason })
    }

    fn in_phase(phase: BackupPhase) -> trefoil_driver::Result<Vec<BackupJob>> {
        Ok(vec![BackupJob { phase: phase.into(), ..BackupJob::default() }])
    }

    /// A node that restarted while it was asked ended the command with 1, though the backup became complete.
    #[tokio::test(start_paused = true)]
    async fn a_question_that_fails_is_asked_again() {
        let answers =
            [silence(), in_phase(BackupPhase::Running), silence(), silence(), in_phase(BackupPhase::Complete)];
        let mut answers = answers.into_iter();
        let job = complete(BACKUP, async || answers.next().unwrap()).await.unwrap();
        assert_eq!((job.phase(), answers.len()), (BackupPhase::Complete, 0));
        let error = complete(BACKUP, async || in_phase(BackupPhase::Cancelled)).await.unwrap_err();
        assert!(error.to_string().contains(": cancelled: "), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_ever_where_nobody_answers() {
        let mut asked = 0;
        let ask = async || {
            asked += 1;
            silence()
        };
        let error = complete(BACKUP, ask).await.unwrap_err();
        assert!(error.to_string().contains("it restarts") && asked > 100, "{error}, after {asked} questions");
    }
}
