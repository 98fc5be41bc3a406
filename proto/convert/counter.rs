//! Counter increments: protobuf requests become the core's [`Increment`].

use trefoil_model::Table;
use trefoil_proto::convert::Result;
use trefoil_proto::v1::{CounterAdd, IncrementRequest, InvalidDetail};

use super::key::{clustering_prefix, partition_key};

pub use trefoil_cluster::requests::changes::Increment;

/// Resolves a request against its table.
pub fn increment(request: IncrementRequest, table: &Table) -> Result<Increment> {
    let IncrementRequest { options, partition, clustering, adds, .. } = request;
    if options.is_some_and(|options| options.default_timestamp_us.is_some()) {
        return Err(InvalidDetail::new("counters take no timestamp: an increment counts whenever it arrives"));
    }
    let add = |add: CounterAdd| match table.column(&add.column) {
        Some(column) => Ok((column.id, add.add)),
        None => Err(InvalidDetail::new("there is no such column").column(&add.column)),
    };
    let adds = adds.into_iter().map(add).collect::<Result<_>>()?;
    let clustering = clustering_prefix(clustering, table)?;
    Ok(Increment::new(table, partition_key(partition, table)?, &clustering, adds)?)
}
