//! Waits for the logged batches and conditional writes from before the announcement of an undo, on all live nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tonic::Status;
use trefoil_backup::restore::overlap::OpenWrites;
use trefoil_model::{PartitionKey, Stamp, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use uuid::Uuid;

use super::{UndoAdmin, precondition, table_id};
use crate::clock;
use crate::cluster::Cluster;
use crate::runtime::erased::spawn_blocking;

/// How long open writes are awaited. The first replica replays a batch within that time.
const OPEN_WRITES_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(1);

/// How long one node may search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(300);

/// The most bytes of keys in one node's answer.
const KEY_BYTES_MAX: usize = 1 << 20;

/// Why a node cannot list its open writes.
#[derive(Debug, thiserror::Error)]
enum SearchError {
    #[error(transparent)]
    Store(#[from] trefoil_model::Error),
    /// Their keys exceed [`KEY_BYTES_MAX`].
    #[error("it has at least {found}")]
    TooMany { found: usize },
}

/// Waits for the open writes to finish, and returns the partitions that still have some after the timeout.
pub(super) async fn wait(
    admin: &UndoAdmin,
    undo: Uuid,
    through: Stamp,
) -> Result<BTreeSet<(TableId, PartitionKey)>, v1::Error> {
    let call = v1::OpenWritesCall { undo: Bytes::copy_from_slice(undo.as_bytes()), through_us: through.0 };
    let question = v1::NodeQuestion { open_writes: Some(call), ..v1::NodeQuestion::default() };

    let mut found = collect(admin, &question).await;
    let give_up = clock::after(OPEN_WRITES_TIMEOUT);
    while !found.as_ref().is_ok_and(BTreeSet::is_empty) && clock::now() < give_up {
        tokio::time::sleep(PAUSE).await;
        found = collect(admin, &question).await;
    }
    found
}

async fn collect(
    admin: &UndoAdmin,
    question: &v1::NodeQuestion,
) -> Result<BTreeSet<(TableId, PartitionKey)>, v1::Error> {
    let mut nodes = vec![admin.cluster.node()];
    nodes.extend(admin.cluster.shared.peers.alive().iter().copied());

    let mut found = BTreeSet::new();
    let asked = admin
        .questions
        .ask_all(nodes, question, SEARCH_TIMEOUT, |_, list: v1::OpenWriteList| {
            found.extend(list.writes.into_iter().map(|it| (table_id(&it.table), PartitionKey::from_bytes(it.key))));
        })
        .await;

    let Some(v1::SampledNode { node, error }) = asked.into_iter().find(|it| !it.error.is_empty()) else {
        return Ok(found);
    };
    Err(precondition(format!(
        "the undo was refused, and nothing was changed: node {node} cannot list its interrupted writes ({error}); \
         retry, or pass `--merge all` to let old rows override them"
    )))
}

/// Answers for this node. Vnodes that it is rebuilding are left to their other replicas.
pub(crate) async fn own(cluster: &Cluster, call: v1::OpenWritesCall) -> Result<v1::OpenWriteList, Status> {
    let undo = Uuid::from_slice(&call.undo).map_err(|_| Status::invalid_argument("the ID of the undo is invalid"))?;
    let shared = cluster.shared.clone();
    let state = cluster.state();

    let search = move || -> Result<v1::OpenWriteList, SearchError> {
        let store = shared.replica.store();
        let open = OpenWrites { store, state: &state, undo, through: Stamp(call.through_us) };
        let mut writes = Vec::new();
        let mut key_bytes = 0;

        for keyspace in state.schema().keyspaces() {
            for vnode in state.ring().vnodes() {
                let slice = (keyspace.id, vnode);
                if state.ring().replicas_of(keyspace, vnode).nodes.iter().all(|it| it.node != shared.identity.node) {
                    continue;
                }

                let found = match open.find(slice, shared.replication.known_through(slice)) {
                    Err(trefoil_model::Error::Withdrawn { .. }) => continue,
                    found => found?,
                };
                for (table, key) in found {
                    key_bytes += key.bytes().len();
                    writes.push(v1::OpenWrite { table: convert::table_id(table), key: key.bytes().clone() });
                }
                if key_bytes > KEY_BYTES_MAX {
                    return Err(SearchError::TooMany { found: writes.len() });
                }
            }
        }

        Ok(v1::OpenWriteList { writes })
    };

    let found = spawn_blocking(search).await.map_err(|error| Status::internal(error.to_string()))?;
    found.map_err(|error| Status::unavailable(error.to_string()))
}
