//! The partitions that a call names.

use std::collections::BTreeSet;

use trefoil_backup::objects::Coverage;
use trefoil_cluster::requests::TableView;
use trefoil_convert::key::partition_key;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{KeyspaceId, NodeId, PartitionKey, Vnode};
use trefoil_proto::v1;

/// The distinct keys in token order. A repeated call relies on this order for `skip`.
pub(crate) fn sorted_keys(keys: Vec<v1::Key>, view: &TableView) -> Result<Vec<PartitionKey>, v1::Error> {
    let convert = |(index, key): (usize, v1::Key)| {
        let converted = match key.clustering.is_empty() {
            true => partition_key(key.partition, &view.table),
            false => Err(v1::InvalidDetail::new("only whole partitions can be selected; omit the clustering values")),
        };
        converted.map_err(|detail| v1::Error::invalid(detail.op(index).table(&view.keyspace.name, &view.table.name)))
    };
    let mut keys: Vec<PartitionKey> = keys.into_iter().enumerate().map(convert).collect::<Result<_, _>>()?;
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// The nodes that held any of the keys in `state`.
pub(crate) fn replicas(state: &ClusterState, keyspace: KeyspaceId, keys: &[PartitionKey]) -> BTreeSet<NodeId> {
    let Some(keyspace) = state.schema().keyspace(keyspace) else { return BTreeSet::new() };
    let vnodes: BTreeSet<Vnode> = keys.iter().map(|key| state.ring().vnode_bits().vnode(key.token())).collect();
    let coverage = Coverage::default();
    vnodes.into_iter().flat_map(|vnode| coverage.replicas(state, keyspace, vnode)).map(|(node, _)| node).collect()
}
