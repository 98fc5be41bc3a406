//! Describes a statement to admission.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cql::modify::Modification;
use trefoil_cql::select::Select;
use trefoil_cql::statement::Plan;
use trefoil_meta::metadata::ClusterState;
use trefoil_storage::store::Store;

use super::{Incoming, Work};
use crate::coordinate::entrance::Demand;
use crate::metrics::labels::Kind;

impl Work {
    fn plans(&self) -> impl Iterator<Item = &Plan> {
        let (single, batch) = match self {
            Work::Statement(statement) => (Some(statement), &[][..]),
            Work::Batch(_, statements) => (None, &statements[..]),
        };
        single.into_iter().chain(batch.iter().map(|(statement, _)| statement)).map(|statement| &statement.plan)
    }

    fn select(&self) -> Option<&Select> {
        match self.plans().next()? {
            Plan::Select(select) => Some(select),
            _ => None,
        }
    }

    fn modifications(&self) -> impl Iterator<Item = &Modification> {
        self.plans().flat_map(Plan::modifications)
    }
}

impl Demand for Incoming {
    fn kind(&self) -> Kind {
        self.work.kind()
    }

    fn is_scan(&self, store: &Store) -> bool {
        let Some(select) = self.work.select().filter(|select| select.is_scan()) else { return false };
        !select.is_lookup() || select.restricted_columns().any(|id| store.indexer().awaits_index(select.table().id, id))
    }

    fn level(&self) -> Option<Consistency> {
        let is_serial =
            self.options.serial_read.is_some() || self.work.modifications().any(Modification::is_conditional);
        (!is_serial).then_some(self.options.level)
    }

    fn timestamp_us(&self) -> Option<i64> {
        self.options.default_timestamp.filter(|_| self.work.select().is_none()).map(|timestamp| timestamp.0)
    }

    fn tables<'a>(&'a self, _: &'a ClusterState) -> Vec<(&'a str, &'a str)> {
        let read = self.work.select().map(|select| (select.keyspace(), select.stored_table().name.as_str()));
        let written = self.work.modifications().map(|change| (change.keyspace(), change.table().name.as_str()));
        read.into_iter().chain(written).collect()
    }
}
