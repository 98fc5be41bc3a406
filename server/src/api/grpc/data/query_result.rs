//! Converts the raw rows of a statement to the response of `Queries.Query`.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use tonic::{Code, Status};
use trefoil_cql::json::plain;
use trefoil_model::{Stamp, Type};
use trefoil_proto::convert::types;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::{MESSAGE_BYTES_MAX, v1};

use crate::clock;

/// The longest text of the rows, which leaves room for the paging state and the warnings.
const ROWS_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (256 << 10);

/// The result of a conditional write begins with the column `[applied]`, which becomes a field.
pub(super) fn convert(executed: v1::ExecuteResponse, is_conditional: bool) -> Result<v1::QueryResponse, Status> {
    let v1::ExecuteResponse { columns, rows, paging_state, warnings, stamp, timestamp_us, .. } = executed;
    let first_value = rows.first().and_then(|row| row.values.first()).and_then(raw);
    let applied = !is_conditional || first_value.is_some_and(|bytes| bytes[..] == [1]);

    let skipped = usize::from(is_conditional);
    let columns = columns.into_iter().skip(skipped).map(types::result_column_to_model).collect::<Result<Vec<_>, _>>();
    let columns = columns.map_err(|invalid| failure(Code::Internal, invalid.reason))?;
    let rows = if columns.is_empty() { &[] } else { &rows[..] };

    // Clients continue from this time. A default timestamp that no change has used may be from a clock that is ahead.
    let written = Stamp(if is_conditional { timestamp_us } else { timestamp_us.min(stamp) });

    Ok(v1::QueryResponse {
        rows: document(&columns, rows.iter().map(|row| &row.values[skipped..]))?,
        paging_state: BASE64_URL_SAFE_NO_PAD.encode(paging_state),
        applied,
        warnings,
        // While the cluster's timestamps run ahead of the clock, a client that adopted one would fall behind them.
        timestamp_us: if applied && timestamp_us != 0 { clock::catch_up().wall_us(written) } else { 0 },
    })
}

fn document<'a>(columns: &[(String, Type)], rows: impl Iterator<Item = &'a [v1::Value]>) -> Result<String, Status> {
    let mut out = String::from("[");
    for (at, values) in rows.enumerate() {
        out.push_str(if at == 0 { "" } else { ", " });
        let cells = columns.iter().zip(values).map(|((name, ty), value)| (name.as_str(), ty, raw(value)));
        let written = plain::write_row(&mut out, cells);

        if out.len() > ROWS_BYTES_MAX {
            let text = "as JSON, the rows do not fit into a message; lower page_rows, or select fewer columns";
            return Err(failure(Code::OutOfRange, text));
        }
        written.map_err(|error| failure(Code::InvalidArgument, error.message))?;
    }
    out.push(']');
    Ok(out)
}

fn raw(value: &v1::Value) -> Option<&Bytes> {
    match &value.kind {
        Some(Kind::Raw(bytes)) => Some(bytes),
        _ => None,
    }
}

/// A statement that returns rows has changed nothing.
fn failure(code: Code, text: impl Into<String>) -> Status {
    v1::Error::new(code, text, v1::Outcome::NotApplied).into_status()
}
