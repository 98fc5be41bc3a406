//! Formats one event as JSON in the style of Debezium, or as a human-readable line.
//!
//! Events that Debezium lacks have an `op` of their own. Debezium's `t` would make a sink clear the whole table at the
//! reset of one vnode, and its `u` would make a sink replace a row by some of its cells.

use trefoil_driver::changes::{Change, ChangeEvent, ChangeGap, ChangeSchema, ChangedCell, RangeBound, ResetReason};
use trefoil_driver::{Row, path_type};
use trefoil_model::{Type, Value};

use crate::args::table_name::TableName;
use crate::formats::rows::stored;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::escaped;
use crate::values::json::{print_string, print_value};

/// The parts of an event. Each `String` is JSON.
#[derive(Default)]
pub struct Envelope {
    vnode: u32,
    snapshot: bool,
    kind: &'static str,
    before: Option<String>,
    after: Option<String>,
    details: Vec<(&'static str, String)>,
}

impl Envelope {
    /// Converts an event. Fails if its kind is unknown.
    pub fn new(event: &ChangeEvent, schema: &ChangeSchema, has_timestamps: bool) -> Result<Envelope> {
        let keys = schema.partition_columns + schema.clustering_columns;
        let statics = keys..keys + schema.static_columns;

        let mut envelope = Envelope { vnode: event.vnode, snapshot: event.snapshot, ..Envelope::default() };
        envelope.kind = match &event.change {
            Change::Reset { reason, .. } => {
                envelope.set_reason(*reason);
                "reset"
            }
            Change::Row { row, expires_at_s, .. } => {
                envelope.set_row(row, expires_at_s, &|at| !statics.contains(&at))?;
                "row"
            }
            Change::StaticRow { row, expires_at_s, .. } => {
                envelope.set_row(row, expires_at_s, &|at| at < schema.partition_columns || statics.contains(&at))?;
                "static_row"
            }
            Change::Write { key, cells, .. } => {
                let cells: Vec<String> = cells.iter().map(|changed| cell(changed, schema)).collect();
                envelope.after = Some(columns(key, &|_| true)?);
                envelope.details.push(("cells", format!("[{}]", cells.join(","))));
                "write"
            }
            Change::DeleteRow { key, timestamp_us, .. } => {
                envelope.set_deleted(key, has_timestamps.then_some(*timestamp_us))?;
                "delete_row"
            }
            Change::DeleteRange { key, from, to, timestamp_us, .. } => {
                envelope.set_deleted(key, has_timestamps.then_some(*timestamp_us))?;
                envelope.details.push(("from", bound(from, schema)));
                envelope.details.push(("to", bound(to, schema)));
                envelope.details.push(("descending", serde_json::json!(schema.descending).to_string()));
                "delete_range"
            }
            Change::DeletePartition { key, timestamp_us, .. } => {
                envelope.set_deleted(key, has_timestamps.then_some(*timestamp_us))?;
                "delete_partition"
            }
            #[allow(unreachable_patterns, reason = "the feature `fuzzing` compiles this into the library")]
            _ => return Err(Error::Changes("the stream has an unknown kind of event; upgrade `trefoil`".to_owned())),
        };

        let times = event.element_expiries.iter();
        let times: Vec<(&str, String)> =
            times.map(|times| (times.column.as_str(), serde_json::json!(times.expires_at_s).to_string())).collect();
        if !times.is_empty() {
            envelope.details.push(("elements_expire_at_s", object(&times)));
        }
        Ok(envelope)
    }

    /// The notice of a gap, which `--history-only` prints in place of a reset.
    pub fn of_gap(gap: ChangeGap) -> Envelope {
        let mut envelope = Envelope { vnode: gap.vnode, kind: "gap", ..Envelope::default() };
        envelope.set_reason(gap.reason);
        envelope
    }

    fn set_reason(&mut self, reason: ResetReason) {
        let reason = reason.as_str_name().trim_start_matches("RESET_REASON_").to_lowercase();
        self.details.push(("reason", string(&reason)));
    }

    fn set_row(&mut self, row: &Row, expires_at_s: &[Option<i64>], is_wanted: &dyn Fn(usize) -> bool) -> Result<()> {
        self.after = Some(columns(row, is_wanted)?);

        let times = row.heading().columns().zip(expires_at_s);
        let times: Vec<(&str, String)> =
            times.filter_map(|((name, _), time)| time.map(|time| (name, time.to_string()))).collect();
        if !times.is_empty() {
            self.details.push(("expires_at_s", object(&times)));
        }
        Ok(())
    }

    fn set_deleted(&mut self, key: &Row, timestamp_us: Option<i64>) -> Result<()> {
        self.before = Some(columns(key, &|_| true)?);
        self.details.extend(timestamp_us.map(|time| ("timestamp_us", time.to_string())));
        Ok(())
    }

    /// Formats the event as one human-readable line without control characters.
    pub fn readable(&self) -> String {
        let mut line = format!("vnode {}: {}", self.vnode, self.kind);
        if let Some(row) = self.after.as_ref().or(self.before.as_ref()) {
            line += &format!(" {row}{}", if self.snapshot { " (snapshot)" } else { "" });
        }
        for (name, json) in &self.details {
            line += &format!(" {name}={json}");
        }
        escaped(&line).into_owned()
    }

    /// Formats the event as one line of JSON without tabs.
    pub fn json(&self, table: &TableName, now_ms: i64) -> String {
        let op = match self.kind {
            "row" if self.snapshot => "r",
            "row" => "u",
            "delete_row" => "d",
            other => other,
        };
        let before = self.before.as_deref().unwrap_or("null");
        let after = self.after.as_deref().unwrap_or("null");

        let mut line = format!(r#"{{"op":"{op}","before":{before},"after":{after}"#);
        for (name, json) in &self.details {
            line += &format!(r#","{name}":{json}"#);
        }
        line += r#","source":{"connector":"trefoil","keyspace":"#;
        print_string(&table.keyspace, &mut line);
        line += r#","table":"#;
        print_string(&table.table, &mut line);
        line += &format!(r#","vnode":{},"snapshot":{}}},"ts_ms":{now_ms}}}"#, self.vnode, self.snapshot);
        line
    }
}

/// Some columns of a row, chosen by their index, as `trefoil get` prints them.
pub fn columns(row: &Row, is_wanted: &dyn Fn(usize) -> bool) -> Result<String> {
    let mut members = Vec::new();
    for (at, (name, ty)) in row.heading().columns().enumerate() {
        if is_wanted(at) {
            let mut json = String::new();
            stored(row, name, ty)?.print_json(ty, &mut json);
            members.push((name, json));
        }
    }
    Ok(object(&members))
}

fn bound(bound: &RangeBound, schema: &ChangeSchema) -> String {
    if bound.prefix.is_empty() {
        return "null".to_owned();
    }

    let prefix = schema.heading.columns().skip(schema.partition_columns).zip(&bound.prefix);
    let prefix: Vec<String> = prefix.map(|((_, ty), part)| value(part.as_ref(), ty)).collect();
    format!(r#"{{"prefix":[{}],"exclusive":{}}}"#, prefix.join(","), bound.exclusive)
}

fn cell(cell: &ChangedCell, schema: &ChangeSchema) -> String {
    let column = cell.column.as_deref();
    let mut members = vec![("column", column.map_or_else(|| "null".to_owned(), string))];
    if let Some(path) = &cell.path
        && let Some((_, ty)) = schema.heading.columns().find(|(name, _)| Some(*name) == column)
    {
        let ty = path_type(ty);
        let is_zero_length = matches!(path, Value::Blob(_)) && ty != Type::Blob;
        members.push(("path", value((!is_zero_length).then_some(path), &ty)));
    }

    if cell.deleted {
        members.push(("deleted", "true".to_owned()));
    } else if let Some(ty) = &cell.value_type {
        members.push(("value", value(cell.value.as_ref(), ty)));
    }
    members.push(("timestamp_us", cell.timestamp_us.to_string()));
    members.extend(cell.expires_at_s.map(|time| ("expires_at_s", time.to_string())));
    object(&members)
}

/// Formats a value as JSON. `None` is a zero-length value.
fn value(value: Option<&Value>, ty: &Type) -> String {
    let Some(value) = value else { return string("") };
    let mut json = String::new();
    print_value(value, ty, &mut json);
    json
}

fn string(text: &str) -> String {
    let mut json = String::new();
    print_string(text, &mut json);
    json
}

fn object(members: &[(&str, String)]) -> String {
    let mut json = String::from("{");
    for (at, (name, member)) in members.iter().enumerate() {
        if at > 0 {
            json.push(',');
        }
        print_string(name, &mut json);
        json.push(':');
        json.push_str(member);
    }
    json.push('}');
    json
}
