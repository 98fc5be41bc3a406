//! The log of slow client requests. It is rate limited, because on an overloaded node all requests are slow.

use parking_lot::Mutex;
use tonic::Code;
use trefoil_model::{Instant, PartitionKey, ReadCost};

use super::traceparent::TraceParent;
use super::workload::Attribution;
use crate::clock;
use crate::metrics::labels::Kind;

/// The most lines in one window.
const LINES_MAX: u32 = 20;

/// The length of a window, in microseconds.
const WINDOW_US: u64 = 1_000_000;

static LIMIT: Mutex<Limit> = Mutex::new(Limit::UNUSED);

struct Limit {
    window_end: Instant,
    /// The lines in this window.
    lines: u32,
    /// The lines that were dropped since the last one.
    suppressed: u64,
}

impl Limit {
    const UNUSED: Limit = Limit { window_end: Instant(0), lines: 0, suppressed: 0 };

    /// Counts a line. If it may be written, returns the number of lines that were dropped before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if now >= self.window_end {
            (self.window_end, self.lines) = (now.plus_us(WINDOW_US), 0);
        }
        if self.lines == LINES_MAX {
            self.suppressed += 1;
            return None;
        }

        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// The identifiers that a client has sent with a request.
#[derive(Default)]
pub(super) struct Identity<'a> {
    pub(super) request_id: &'a [u8],
    pub(super) traceparent: Option<TraceParent>,
}

/// Logs a request. `warnings` are those of its answer, or its error message.
pub(super) fn log(
    kind: Kind,
    Identity { request_id, traceparent }: Identity<'_>,
    elapsed_us: u64,
    code: Code,
    warnings: &[String],
    cost: &ReadCost,
    request: &Attribution<'_>,
) {
    let Some(suppressed) = LIMIT.lock().admit(clock::lately()) else { return };
    let shape = request.subject.shape();
    let warnings = without_values(code, warnings);
    let ReadCost { sstables_read, blocks_cached, blocks_read, bytes_read, rows, tombstones, .. } = *cost;

    tracing::warn!(
        kind = kind.name(),
        request_id = request_id.escape_ascii().to_string().as_str(),
        elapsed_ms = elapsed_us / 1_000,
        outcome = ?code,
        sstables = sstables_read,
        blocks = blocks_cached + blocks_read,
        blocks_read,
        bytes_read,
        rows,
        tombstones,
        warnings = warnings.as_str(),
        statement = shape.text.as_str(),
        table = shape.table.as_str(),
        role = request.role(),
        address = request.address().map(tracing::field::display),
        traceparent = traceparent.map(tracing::field::display),
        suppressed,
        "slow operation"
    );
}

/// Joins messages for the log. The error of an invalid request may quote any value, and warnings quote keys.
fn without_values(code: Code, messages: &[String]) -> String {
    if code == Code::InvalidArgument {
        return String::new();
    }
    let without_value = |message: &String| match message.split_once(PartitionKey::MESSAGE_PREFIX) {
        Some((start, _)) => format!("{start}partition ?"),
        None => message.clone(),
    };
    messages.iter().map(without_value).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_off_and_counted_in_the_next_line() {
        let mut limit = Limit::UNUSED;
        let written: Vec<u64> = (0..1_000).filter_map(|at_us| limit.admit(Instant(at_us))).collect();
        assert_eq!(written, [0; LINES_MAX as usize]);
        let later = [WINDOW_US - 1, WINDOW_US, WINDOW_US].map(|at_us| limit.admit(Instant(at_us)));
        assert_eq!(later, [None, Some(1_001 - u64::from(LINES_MAX)), Some(0)]);
    }

    #[test]
    fn keys_and_invalid_values_are_not_logged() {
        let messages =
            ["k.t: a row of 9 bytes in partition (k = \"a) secret\") exceeds 8", "a batch"].map(String::from);
        assert_eq!(without_values(Code::Ok, &messages), "k.t: a row of 9 bytes in partition ?; a batch");
        assert_eq!(without_values(Code::InvalidArgument, &["'secret' is not a date".to_owned()]), "");
    }
}
