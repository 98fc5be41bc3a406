//! The log of slow client requests.

use tonic::Code;
use trefoil::model::ReadCost;

use crate::metrics::labels::Kind;

/// Requests that take longer are logged.
pub(super) const SLOW_US: u64 = 500_000;

/// Logs a request. `warnings` are those of its answer, or its error message.
pub(super) fn log(kind: Kind, request_id: &[u8], elapsed_us: u64, code: Code, warnings: &str, cost: &ReadCost) {
    let ReadCost { sstables_read, blocks_cached, blocks_read, bytes_read, rows, tombstones, .. } = *cost;
    tracing::warn!(
        kind = kind.name(),
        request_id = %request_id.escape_ascii(),
        elapsed_ms = elapsed_us / 1_000,
        outcome = ?code,
        sstables = sstables_read,
        blocks = blocks_cached + blocks_read,
        blocks_read,
        bytes_read,
        rows,
        tombstones,
        warnings,
        "slow operation"
    );
}
