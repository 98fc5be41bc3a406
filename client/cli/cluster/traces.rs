//! `trefoil traces`: lists the recent traces of statements, or shows one.

use clap::Args;
use serde_json::{Value, json};
use trefoil_model::Stamp;
use trefoil_proto::v1::Trace;

use super::asked;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::Align::{Left, Right};
use crate::terminal::{output, trace};

/// The list shows this many characters of a statement.
const STATEMENT_CHARS_MAX: usize = 80;

/// Arguments of `trefoil traces`.
#[derive(Debug, Args)]
#[command(after_help = "\
A statement is traced if its client asks for that: with `trefoil cql --trace`, TRACING ON or a driver's
trace option. A role sees its own traces, and an administrator all.

Examples:
  trefoil cql --trace 'SELECT dest FROM demo.flights LIMIT 1'
  trefoil traces
  trefoil traces --limit 1 --json")]
pub struct Traces {
    /// Show the steps of this trace
    #[arg(conflicts_with = "limit")]
    id: Option<String>,
    /// List the newest N traces, at most 100
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100), value_name = "N")]
    limit: u32,
    /// List only the requests of this OpenTelemetry trace: its ID, or a whole traceparent
    #[arg(long, conflicts_with = "id", value_parser = trace_id, value_name = "TRACE_ID")]
    parent: Option<u128>,
}

impl Traces {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect_for_status().await?;
        if let Some(id) = &self.id {
            let found = client.trace(id).await?;
            return output::line(&if global.json { trace::to_json(&found).to_string() } else { trace::text(&found) });
        }

        let list = client.traces_within(self.parent.unwrap_or(0), self.limit).await?;
        if global.json {
            let traces: Value = list.traces.iter().map(trace::to_json).collect();
            return output::line(&json!({ "traces": traces, "unreachable": list.unreachable }).to_string());
        }

        asked::warn_that(list.unreachable.iter().map(|node| (*node, "no answer")), "traces", "missing");
        if list.traces.is_empty() {
            return output::line("no traces that this role may see; `trefoil cql --trace` records one");
        }

        let columns = [
            ("id", Left),
            ("time", Left),
            ("node", Right),
            ("role", Left),
            ("ms", Right),
            ("result", Left),
            ("statement", Left),
        ];
        output::line(&output::table(&columns, list.traces.into_iter().map(row).collect()))
    }
}

fn trace_id(text: &str) -> std::result::Result<u128, &'static str> {
    let digits = text.split('-').find(|field| field.len() == 32);
    let id = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    id.filter(|id| *id != 0).ok_or("a W3C trace ID has 32 hexadecimal digits, not all 0")
}

fn row(found: Trace) -> Vec<String> {
    let result = match found.duration_us {
        None => "running",
        Some(_) if found.error.is_empty() => "ok",
        Some(_) => "failed",
    };
    vec![
        found.id,
        Stamp(found.started_us).to_string(),
        found.coordinator.to_string(),
        found.role,
        found.duration_us.map(trace::milliseconds).unwrap_or_default(),
        result.to_owned(),
        match found.statement.as_str() {
            "" => "(not recorded)".to_owned(),
            statement => output::escaped(statement).chars().take(STATEMENT_CHARS_MAX).collect(),
        },
    ]
}
