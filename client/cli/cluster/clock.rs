//! `trefoil clock`: shows the cluster's timestamps, and resumes writes after its clocks were far ahead.

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::{ClockStatus, StalledNode};

use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The explanation that is printed before the operator confirms `--resume`.
const MEANING: &str = "
Resuming makes all nodes issue timestamps above the highest stalled one. They advance at half speed until the clock
catches up, which takes twice their lead. This cannot be undone: resume only if the clocks are now correct.";

/// Arguments of `trefoil clock`.
#[derive(Debug, Args)]
#[command(after_help = "\
--resume fails while a clock is off or has just stepped, and unless a majority of the nodes answers.
Read docs/recovery.md first.

Examples:
  trefoil clock
  trefoil clock --json")]
pub struct Clock {
    /// Let timestamps continue ahead of the clock until it has caught up; this cannot be undone
    #[arg(long)]
    resume: bool,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "resume")]
    yes: bool,
}

impl Clock {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = if self.resume { global.connect().await? } else { global.connect_for_status().await? };
        let mut status = client.clock().await?;
        if self.resume {
            if !self.yes {
                output::note(&lines(&status).join("\n"));
                output::note(MEANING);
                output::confirm("Resume writes?")?;
            }
            status = client.resume_writes().await?;
        }

        match global.json {
            true => output::line(&as_json(&status).to_string())?,
            false => lines(&status).iter().try_for_each(|line| output::line(line))?,
        }

        if self.resume && !status.stalled.is_empty() {
            let asked = client.ring().await?.nodes.len();
            return Err(Error::Nodes { failed: status.stalled.len(), asked });
        }
        Ok(())
    }
}

fn lines(status: &ClockStatus) -> Vec<String> {
    let mut lines = vec![format!("clock       {}", Stamp(status.clock_us))];
    lines.push(match status.catch_up_end_us {
        Some(end_us) => {
            format!("timestamps  {}, ahead of the clock until {}", Stamp(status.timestamp_us), Stamp(end_us))
        }
        None => "timestamps  follow the clock".to_owned(),
    });
    lines.extend(status.stalled.iter().map(|StalledNode { node, bound_us }| {
        let ahead_s = bound_us.saturating_sub(status.timestamp_us) / 1_000_000;
        format!("node {node}: stalled by timestamps up to {}, {ahead_s} s ahead", Stamp(*bound_us))
    }));
    lines.extend(status.unreachable.iter().map(|node| format!("node {node}: does not answer")));
    lines
}

fn as_json(status: &ClockStatus) -> Json {
    let stalled = status.stalled.iter().map(|stalled| json!({ "node": stalled.node, "bound_us": stalled.bound_us }));
    json!({
        "clock_us": status.clock_us,
        "timestamp_us": status.timestamp_us,
        "catch_up_end_us": status.catch_up_end_us,
        "stalled": stalled.collect::<Vec<_>>(),
        "unreachable": status.unreachable,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_nodes_and_a_catch_up_are_shown() {
        let (now_us, day_us) = (1_767_225_600_000_000, 86_400_000_000);
        let stalled = vec![StalledNode { node: 2, bound_us: now_us + day_us }];
        let status = ClockStatus {
            clock_us: now_us,
            timestamp_us: now_us,
            catch_up_end_us: None,
            stalled,
            unreachable: vec![3],
        };
        let expected = [
            "clock       2026-01-01T00:00:00.000Z",
            "timestamps  follow the clock",
            "node 2: stalled by timestamps up to 2026-01-02T00:00:00.000Z, 86400 s ahead",
            "node 3: does not answer",
        ];
        assert_eq!(lines(&status), expected);
        assert_eq!(as_json(&status)["stalled"], json!([{ "node": 2, "bound_us": now_us + day_us }]));
        let resumed =
            ClockStatus { timestamp_us: now_us + day_us, catch_up_end_us: Some(now_us + 2 * day_us), ..status };
        let expected = "timestamps  2026-01-02T00:00:00.000Z, ahead of the clock until 2026-01-03T00:00:00.000Z";
        assert_eq!(lines(&resumed)[1], expected);
    }
}
