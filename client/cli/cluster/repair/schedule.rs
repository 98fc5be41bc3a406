//! `trefoil repair schedule`: shows or changes the nightly job and its alarm.

use clap::{Args, ValueEnum};
use jiff::SignedDuration;
use jiff::civil::Time;
use serde_json::json;
use trefoil_model::Stamp;
use trefoil_proto::v1::{RepairMode, RepairSchedule, SetRepairScheduleRequest};

use super::Mode;
use super::report::mode_name;
use super::verifications::cycle_line;
use crate::args::time_span::seconds;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// Arguments of `trefoil repair schedule`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without options, shows the schedule. By default all tables are reconciled at 02:00 UTC, and the vnodes
with the oldest proofs are audited for four hours. An alarm is raised for a table whose audits have
failed or stalled for three days. It also applies while the nightly job is off or in reconcile mode.

Examples:
  trefoil repair schedule
  trefoil repair schedule --at 23:30 --window 6h --alarm-after 8d")]
pub struct Schedule {
    /// Turn the nightly job on
    #[arg(long, conflicts_with = "off")]
    on: bool,
    /// Turn the nightly job off
    #[arg(long)]
    off: bool,
    /// Its start time, in UTC
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day)]
    at: Option<u32>,
    /// Its mode
    #[arg(long, value_enum)]
    mode: Option<Mode>,
    /// For how long the nightly audit begins new vnodes: at most 24h, or `none` for no limit
    #[arg(long, value_name = "DURATION", value_parser = window)]
    window: Option<u32>,
    /// Raise the alarm when a table's last audit is this old, or `never`
    #[arg(long, value_name = "DURATION", value_parser = alarm_limit)]
    alarm_after: Option<u32>,
    /// Whether a night begins with an incremental audit
    #[arg(long, value_enum, value_name = "WHEN")]
    incremental: Option<Incremental>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Incremental {
    /// If the full audit will not fit into the window
    Auto,
    /// Never
    Off,
}

/// Parses a time of day into seconds after midnight.
fn time_of_day(text: &str) -> Result<u32, String> {
    // The parser would accept a UTC offset and ignore it.
    let time = text.parse::<Time>().ok().filter(|_| text.chars().all(|c| c.is_ascii_digit() || c == ':'));
    let time = time.ok_or("expected a time of day in UTC, like 02:00")?;
    Ok(time.duration_since(Time::midnight()).as_secs() as u32)
}

fn window(text: &str) -> Result<u32, String> {
    if text == "none" { Ok(0) } else { seconds(text) }
}

fn alarm_limit(text: &str) -> Result<u32, String> {
    if text == "never" { Ok(0) } else { seconds(text) }
}

impl Schedule {
    pub(super) async fn run(self, global: &Global) -> Result<()> {
        let changes = SetRepairScheduleRequest {
            enabled: (self.on || self.off).then_some(self.on),
            mode: self.mode.map_or(0, Mode::number),
            time_of_day_s: self.at,
            alarm_after_s: self.alarm_after,
            window_s: self.window,
            incremental: self.incremental.map(|when| when == Incremental::Auto),
        };
        let schedule = if changes == SetRepairScheduleRequest::default() {
            global.connect_for_status().await?.repair_schedule().await?
        } else {
            global.connect().await?.set_repair_schedule(changes).await?
        };

        let RepairSchedule { enabled, time_of_day_s, alarm_after_s, next_at_us, cycle_nights, .. } = schedule;
        let window_s = schedule.window_s.filter(|window_s| *window_s > 0);
        let mode = mode_name(schedule.mode());
        let incremental = schedule.incremental.map(|is_allowed| if is_allowed { "auto" } else { "off" });
        let at = Time::midnight().wrapping_add(SignedDuration::from_secs(i64::from(time_of_day_s))).to_string();

        if global.json {
            let alarm_after_s = (alarm_after_s > 0).then_some(alarm_after_s);
            let all = json!({
                "enabled": enabled, "mode": mode, "at": at, "alarm_after_s": alarm_after_s, "next_at_us": next_at_us,
                "window_s": window_s, "cycle_nights": cycle_nights, "incremental": incremental,
            });
            return output::line(&all.to_string());
        }

        let next = match next_at_us {
            Some(next) => format!("due at {}", Stamp(next)),
            None if enabled => "once the cluster has had a table for 13 hours".to_owned(),
            None => "none; the schedule is off".to_owned(),
        };
        let alarm = match alarm_after_s {
            0 => "never".to_owned(),
            limit => format!("after {:#} without an audit", SignedDuration::from_secs(i64::from(limit))),
        };
        output::line(&format!("nightly job: {mode} of all tables at {at} UTC\nnext job: {next}\nalarm: {alarm}"))?;

        if schedule.mode() != RepairMode::Audit {
            return Ok(());
        }
        output::line(&match window_s {
            Some(limit) => format!("window: {:#}", SignedDuration::from_secs(i64::from(limit))),
            None => "window: none".to_owned(),
        })?;
        if let Some(when) = incremental {
            output::line(&format!("incremental audit: {when}"))?;
        }
        cycle_nights.map_or(Ok(()), |nights| output::line(&cycle_line(nights)))
    }
}
