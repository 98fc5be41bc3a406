//! Runs commands with `--json`, and repeats those that are safe to repeat.

use std::time::Duration;

use serde_json::Value as Json;
use trefoil_meta::metadata::Level;
use trefoil_proto::v1::Hazard;

use super::{Operator, refusals};
use crate::trace::elapsed;
use crate::wait::until;

pub struct Reply {
    pub command: String,
    /// A time of the trace.
    pub began: Duration,
    /// When the first of the failures in a row of this command began.
    pub failing_since: Duration,
    pub was_level_old: bool,
    pub lines: Vec<Json>,
    /// Everything on standard error.
    pub notes: String,
    pub error: Option<String>,
    pub status: Status,
    /// The code of the hazard for which a node has refused a recovery.
    pub hazard: Option<Hazard>,
}

/// What the key `code` of an error says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// A node or the bucket did not answer, or had too few peers.
    Transient,
    Refused,
    Internal,
    /// There is no code, because the command has summed up several answers, or has succeeded.
    Summary,
}

impl Status {
    fn of(report: &Json) -> Status {
        match report["code"].as_str() {
            None => Status::Summary,
            Some("UNAVAILABLE" | "DEADLINE_EXCEEDED" | "ABORTED" | "RESOURCE_EXHAUSTED") => Status::Transient,
            // gRPC gives a broken connection any of these.
            Some("UNKNOWN" | "CANCELLED" | "INTERNAL")
                if text(&report["error"]).contains("the node did not answer") =>
            {
                Status::Transient
            }
            Some("UNKNOWN" | "CANCELLED" | "INTERNAL" | "UNIMPLEMENTED") => Status::Internal,
            Some(_) => Status::Refused,
        }
    }
}

impl Reply {
    /// The last line, or null.
    pub fn result(&self) -> &Json {
        self.lines.last().unwrap_or(&Json::Null)
    }

    pub fn fails_with(&self, text: &str) -> bool {
        self.error.as_ref().is_some_and(|error| error.contains(text))
    }
}

/// Runs a command once. As in a shell, the text after `<<<` is its input.
pub async fn run(operator: &Operator<'_>, command: &str) -> Reply {
    let (words, input) = command.split_once(" <<< ").unwrap_or((command, ""));
    let arguments: Vec<&str> = words.split_whitespace().chain(["--json"]).collect();
    let began = elapsed();
    let was_level_old = operator.level.get() < Level::NEWEST;
    let output = operator.cluster.trefoil_with_input(&arguments, input).await;
    assert_ne!(output.code, 2, "`{command}` is a usage error: {output}");

    let parse = |line: &str| -> Json {
        line.parse().unwrap_or_else(|_| panic!("`{command}` printed a line that is not JSON: {output}"))
    };
    let lines = output.stdout.lines().map(parse).collect();
    let report = if output.code == 0 { Json::Null } else { parse(output.stderr.lines().last().unwrap_or_default()) };
    let status = Status::of(&report);
    assert_ne!(status, Status::Internal, "`{command}` has met an internal error: {output}");

    let mut failing = operator.failing_since.borrow_mut();
    let failing_since = failing.remove(command).unwrap_or(began);
    let error = (output.code != 0).then(|| text(&report["error"]));
    failing.extend(error.is_some().then(|| (command.to_owned(), failing_since)));

    let command = command.to_owned();
    let hazard = report["hazard"].as_str().and_then(|name| Hazard::from_str_name(&format!("HAZARD_{name}")));
    Reply { command, began, failing_since, was_level_old, lines, notes: output.stderr, error, status, hazard }
}

/// Runs a command once. A failure must have a reason.
pub async fn attempt(operator: &Operator<'_>, command: &str) -> Result<Reply, String> {
    let reply = run(operator, command).await;
    let Some(error) = &reply.error else { return Ok(reply) };
    refusals::judge(operator, &reply);
    Err(error.clone())
}

/// Repeats a command until it succeeds.
pub async fn insist(operator: &Operator<'_>, command: &str) -> Reply {
    until(&format!("`{command}` succeeds"), async || attempt(operator, command).await).await
}

/// Repeats a command until its output meets a condition.
pub async fn watch(operator: &Operator<'_>, what: &str, command: &str, is_met: impl Fn(&Reply) -> bool) -> Reply {
    until(what, async || {
        let reply = attempt(operator, command).await?;
        if is_met(&reply) { Ok(reply) } else { Err(Json::from(reply.lines).to_string()) }
    })
    .await
}

#[track_caller]
pub fn text(value: &Json) -> String {
    value.as_str().unwrap().to_owned()
}

/// The items of an array. Null has none.
pub fn items(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}
