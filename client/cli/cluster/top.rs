//! `trefoil top`: shows the partitions, tables and tenants with the most requests, and the costliest statements.

mod statements;

use clap::Args;
use jiff::SignedDuration;
use serde_json::{Value as Json, json};
use trefoil_driver::Type;
use trefoil_proto::convert::types::result_column_to_model;
use trefoil_proto::v1::{
    HotPartition, RankStatementsRequest, RankStatementsResponse, RequestCounts, TopRequest, TopResponse,
};

use super::asked;
use crate::args::time_span;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;
use crate::terminal::output::Align::{Left, Right};
use crate::values::json::{key_object, print_string};
use crate::values::text::hex;

/// How much of a long key a table shows, in characters of a text or in bytes.
const PREFIX_SHOWN_MAX: usize = 32;

/// Arguments of `trefoil top`.
#[derive(Debug, Args)]
#[command(after_help = "\
Every node counts the client requests that it coordinates, and the sums are printed at the end. Keys
are printed as `trefoil get` takes them. A scan counts for its table but for no partition. A tenant is
a role or, for clients without one, an address. A node that does not answer causes a warning.

Statements are always counted, so their lists look back. They are shown without their values.

A table counts the pages read and the mutations written, and a view counts like a scan. Requests
that a limit refused are counted separately. A key of over 256 bytes is shown by its start, size and
token. With over 256 partitions on a node, counts may be too low, and the output says by how much.
They are never too high. A node runs up to eight samplings at once.

A batch is shown by its first statement, and a call of the gRPC service Data as `Read k.t`. Each
page is a call. Statements on the schema, roles and system tables are not counted. Rows read are the
row versions on all replicas asked, including those that a filter rejects. They are divided by the
rows returned, or by the calls if those are more. Conditional writes and serial reads count only
their merged rows.

The window of --since may begin a minute early, or 15 minutes if it is longer than that. A restart
loses a node's counts. Each request thread keeps 128 statements per period, and the output says how
many calls that leaves out.

Examples:
  trefoil top --statements --since 1h
  trefoil top --duration 1s
  trefoil top --duration 1s --limit 3 --node 1,2 --json")]
pub struct Top {
    /// How long to count, from 100ms to 60s
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = milliseconds)]
    duration: u32,
    /// Only rank statements, at once; the monitor right is enough for that
    #[arg(long, conflicts_with = "duration")]
    statements: bool,
    /// How far back to rank statements, at most 6h
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = window_seconds)]
    since: u32,
    /// Show N entries in each list, at most 100
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Only the requests that these nodes coordinate, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node: Vec<u32>,
}

fn milliseconds(text: &str) -> Result<u32, &'static str> {
    let parsed = text.parse::<SignedDuration>().ok().and_then(|duration| u32::try_from(duration.as_millis()).ok());
    parsed.filter(|ms| (100..=60_000).contains(ms)).ok_or("expected a duration from 100ms to 60s, like 5s")
}

fn window_seconds(text: &str) -> Result<u32, &'static str> {
    time_span::seconds(text).ok().filter(|s| *s <= 6 * 3_600).ok_or("expected a duration from 1s to 6h, like 15m")
}

impl Top {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let selection = RankStatementsRequest { since_s: self.since, limit: self.limit, nodes: self.node.clone() };
        if self.statements {
            let ranked = client.rank_statements(selection).await?;
            match global.json {
                true => output::line(&json!({ "statements": statements::as_json(&ranked) }).to_string())?,
                false => print_statements(&ranked, "")?,
            }
            return asked::require_any(&ranked.nodes);
        }

        let top = client.top(TopRequest { duration_ms: self.duration, limit: self.limit, nodes: self.node }).await?;
        // A failure of this call must not discard the sample.
        let ranked = client.rank_statements(selection).await.map_err(|error| error.to_string());
        let sampled = asked::require_any(&top.nodes);

        if global.json {
            let mut json = as_json(&top, self.duration);
            json["statements"] = ranked.as_ref().map_or(Json::Null, statements::as_json);
            json["statements_error"] = json!(ranked.as_ref().err());
            output::line(&json.to_string())?;
            return sampled;
        }

        if sampled.is_ok() {
            output::line(&as_text(&top, self.duration))?;
        }
        asked::warn(&top.nodes, "requests");
        match ranked {
            Ok(ranked) => print_statements(&ranked, "\n")?,
            Err(error) => output::note(&format!("warning: cannot rank the statements: {error}")),
        }
        sampled
    }
}

fn print_statements(ranked: &RankStatementsResponse, separator: &str) -> Result<()> {
    if asked::require_any(&ranked.nodes).is_ok() {
        output::line(&format!("{separator}{}", statements::as_text(ranked)))?;
    }
    asked::warn(&ranked.nodes, "statements");
    Ok(())
}

fn as_json(top: &TopResponse, duration_ms: u32) -> Json {
    let with_counts = |mut entry: Json, counts: Option<RequestCounts>| {
        let RequestCounts { reads, writes, missed_max, .. } = counts.unwrap_or_default();
        entry["reads"] = reads.into();
        entry["writes"] = writes.into();
        entry["missed_max"] = missed_max.into();
        entry
    };

    let partitions = top.partitions.iter().map(|hot| {
        let key = whole_key(hot).and_then(|key| serde_json::from_str::<Json>(&key).ok());
        let prefix = key.is_none().then(|| hex(&hot.key_prefix));
        let table = format!("{}.{}", hot.keyspace, hot.table);
        let bytes = hot.key_bytes;
        let token = hot.token;
        let entry = json!({ "table": table, "key": key, "key_prefix": prefix, "key_bytes": bytes, "token": token });
        with_counts(entry, hot.counts)
    });
    let tables = top.tables.iter();
    let tables =
        tables.map(|hot| with_counts(json!({ "table": format!("{}.{}", hot.keyspace, hot.table) }), hot.counts));
    let tenants = top.tenants.iter().map(|hot| {
        with_counts(json!({ "tenant": hot.name, "refused": hot.counts.unwrap_or_default().refused }), hot.counts)
    });

    json!({
        "duration_ms": duration_ms,
        "partitions": partitions.collect::<Json>(),
        "tables": tables.collect::<Json>(),
        "tenants": tenants.collect::<Json>(),
        "nodes": asked::as_json(&top.nodes),
    })
}

fn as_text(top: &TopResponse, duration_ms: u32) -> String {
    let partitions = top.partitions.iter();
    let partitions = partitions.map(|hot| (format!("{}.{} {}", hot.keyspace, hot.table, shown_key(hot)), hot.counts));
    let tables = top.tables.iter().map(|hot| (format!("{}.{}", hot.keyspace, hot.table), hot.counts));
    let tenants = top.tenants.iter().map(|hot| (hot.name.clone(), hot.counts));

    let lists = [
        list("partition", partitions.collect(), false, duration_ms),
        list("table", tables.collect(), false, duration_ms),
        list("tenant", tenants.collect(), true, duration_ms),
    ];

    let lists: Vec<String> = lists.into_iter().flatten().collect();
    match lists.is_empty() {
        true => format!("no requests in {:#}", SignedDuration::from_millis(duration_ms.into())),
        false => lists.join("\n\n"),
    }
}

/// A table of rates, unless there are no entries. The names come last, because a key may be wide.
fn list(
    title: &str,
    entries: Vec<(String, Option<RequestCounts>)>,
    has_refusals: bool,
    duration_ms: u32,
) -> Option<String> {
    let rate = |requests: u64| format!("{:.1}", requests as f64 * 1_000.0 / f64::from(duration_ms));
    let missed_max = entries.iter().map(|(_, counts)| counts.unwrap_or_default().missed_max).max()?;

    let rates = if has_refusals { 3 } else { 2 };
    let headings = ["reads/s", "writes/s", "refused/s"].into_iter().take(rates);
    let columns: Vec<_> = headings.map(|heading| (heading, Right)).chain([(title, Left)]).collect();
    let row = |(name, counts): (String, Option<RequestCounts>)| {
        let RequestCounts { reads, writes, refused, .. } = counts.unwrap_or_default();
        // The name is escaped even in a pipe, because that often ends in a pager or in `watch`.
        [reads, writes, refused]
            .into_iter()
            .take(rates)
            .map(rate)
            .chain([output::escaped(&name).into_owned()])
            .collect()
    };

    let table = output::table(&columns, entries.into_iter().map(row).collect());
    Some(match missed_max {
        0 => table,
        _ => {
            format!("{table}\n(too many {title}s to count exactly: a rate may be up to {}/s higher)", rate(missed_max))
        }
    })
}

fn key_columns(hot: &HotPartition) -> Option<Vec<(String, Type)>> {
    hot.columns.iter().map(|column| result_column_to_model(column.clone()).ok()).collect()
}

/// The key as a JSON object, unless only its prefix is known.
pub(super) fn whole_key(hot: &HotPartition) -> Option<String> {
    let columns = key_columns(hot).filter(|_| !hot.key.is_empty())?;
    Some(key_object(columns.iter().map(|(name, ty)| (name.as_str(), ty)), &hot.key))
}

/// The whole key, or the start of a long one with its size and token.
pub(super) fn shown_key(hot: &HotPartition) -> String {
    whole_key(hot).unwrap_or_else(|| {
        let mut start = String::new();
        if let Some([(_, Type::Text | Type::Ascii)]) = key_columns(hot).as_deref() {
            let text: String = String::from_utf8_lossy(&hot.key_prefix).chars().take(PREFIX_SHOWN_MAX).collect();
            print_string(&text, &mut start);
        } else {
            start = hex(&hot.key_prefix[..hot.key_prefix.len().min(PREFIX_SHOWN_MAX)]);
        }
        format!("{start}... ({} bytes, token {})", hot.key_bytes, hot.token)
    })
}
