//! Names the nodes that hold a partition.

use tonic::Status;
use trefoil_convert::key::partition_key;
use trefoil_cql::json;
use trefoil_meta::metadata::Object;
use trefoil_model::{Column, Table};
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1;

use super::{TopologyAdmin, node};
use crate::auth::Call;

impl TopologyAdmin {
    /// The replicas of a key as this node sees the ring. During a move, these are both the old and the new replicas.
    pub(crate) fn key_replicas(
        &self,
        call: &Call,
        request: v1::KeyReplicasRequest,
    ) -> Result<v1::KeyReplicasResponse, Status> {
        let v1::KeyReplicasRequest { keyspace, table: name, key, key_json } = request;
        call.require_sight(Object::Table(&keyspace, &name))?;

        let state = self.cluster.state();
        let Some((owner, table)) =
            state.schema().keyspace_named(&keyspace).zip(state.schema().table_named(&keyspace, &name))
        else {
            let missing = v1::InvalidDetail::new("there is no such table").table(&keyspace, &name);
            return Err(v1::Error::not_found(missing).into_status());
        };

        let values = if key_json.is_empty() { Ok(key) } else { key_of_json(&key_json, table) };
        let key = values.and_then(|values| partition_key(values, table));
        let token = key.map_err(|detail| v1::Error::invalid(detail.table(&keyspace, &name)).into_status())?.token();

        let ring = state.ring();
        let peers = &self.cluster.shared.peers;
        let vnode = ring.vnode_bits().vnode(token);
        let alive = peers.alive();
        let holders = ring.holders_of(owner, vnode);
        let members = holders.replicas.nodes.iter().filter_map(|replica| ring.node(replica.node));
        let replicas = members.map(|member| v1::KeyReplica {
            node: Some(node(&peers.addresses().current(&state, member), &alive)),
            gaining: !holders.is_old(member.id),
            losing: !holders.is_new(member.id),
        });
        Ok(v1::KeyReplicasResponse { token: token.0, vnode: vnode.0, replicas: replicas.collect() })
    }
}

fn key_of_json(document: &str, table: &Table) -> Result<Vec<v1::Value>, v1::InvalidDetail> {
    let given = json::columns(document.as_bytes(), table).map_err(|error| v1::InvalidDetail::new(error.message))?;
    let value = |column: &Column| {
        let bytes = given.iter().find(|(id, _)| *id == column.id).and_then(|(_, bytes)| bytes.clone());
        bytes.map(raw).ok_or_else(|| v1::InvalidDetail::new("the key has no value for it").column(&column.name))
    };
    table.partition_key().map(value).collect()
}
