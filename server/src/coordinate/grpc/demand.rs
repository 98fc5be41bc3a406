//! Describes an unresolved operation to admission.

use trefoil_cluster::coordinator::Consistency;
use trefoil_convert::level;
use trefoil_meta::metadata::ClusterState;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_operation::Op as Operation;
use trefoil_proto::v1::read_request::Target;
use trefoil_storage::store::Store;

use super::table;
use crate::coordinate::entrance::Demand;
use crate::metrics::labels::Kind;

impl Demand for Operation {
    fn kind(&self) -> Kind {
        Kind::of(self)
    }

    fn is_scan(&self, _: &Store) -> bool {
        matches!(self, Operation::Read(read) if matches!(read.target, Some(Target::Scan(_))))
    }

    fn level(&self) -> Option<Consistency> {
        let options = match self {
            Operation::Mutate(request) => &request.options,
            Operation::Increment(request) => &request.options,
            Operation::Batch(request) | Operation::LoggedBatch(request) => &request.options,
            Operation::Read(request) => &request.options,
            Operation::ConditionalWrite(_) | Operation::SerialRead(_) => return None,
            Operation::Execute(_) | Operation::Prepare(_) => &None,
        };
        // An invalid level is reported when the request starts.
        Some(level::to_model(options.as_ref().map_or(0, |options| options.consistency)).unwrap_or_default())
    }

    fn timestamp_us(&self) -> Option<i64> {
        match self {
            Operation::Mutate(request) => request.options.as_ref()?.default_timestamp_us,
            Operation::Batch(request) | Operation::LoggedBatch(request) => {
                request.options.as_ref()?.default_timestamp_us
            }
            _ => None,
        }
    }

    fn tables<'a>(&'a self, state: &'a ClusterState) -> Vec<(&'a str, &'a str)> {
        let names = |reference: &Option<v1::TableRef>| {
            let table = table::find(state, reference.as_ref()?)?;
            Some((state.schema().keyspace(table.keyspace)?.name.as_str(), table.name.as_str()))
        };
        let written = |mutations: &[v1::Mutation]| mutations.iter().filter_map(|part| names(&part.table)).collect();
        match self {
            Operation::Mutate(request) => written(request.mutation.as_slice()),
            Operation::ConditionalWrite(request) => written(request.mutation.as_slice()),
            Operation::Batch(request) | Operation::LoggedBatch(request) => written(&request.mutations),
            Operation::Increment(request) => names(&request.table).into_iter().collect(),
            Operation::Read(request) => names(&request.table).into_iter().collect(),
            Operation::SerialRead(request) => request.read.iter().filter_map(|read| names(&read.table)).collect(),
            Operation::Execute(_) | Operation::Prepare(_) => Vec::new(),
        }
    }
}
