//! How a feed gets its events. The front end implements this, because reads run under the consumer's role.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::Status;
use trefoil_cluster::feed::pull::Change;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, TableId, Vnode};
use trefoil_proto::v1;

/// Reads pages of events. Every read must have a timeout. FAILED_PRECONDITION and INVALID_ARGUMENT end the feed, and
/// other errors are retried.
pub(crate) trait EventReader: Send + Sync {
    /// The columns of the events that are read with `state`.
    fn schema(&self, state: &ClusterState, table: TableId) -> Result<v1::ChangeSchema, Status>;

    /// A page of the events for pulled changes. All its pages get the same changes.
    fn changes(&self, read: EventRead, changes: Arc<[Change]>) -> BoxFuture<'static, Result<EventPage, Status>>;

    /// A page of a vnode's snapshot. Its position may come from a cursor, and so from another node or schema.
    fn snapshot(&self, read: EventRead) -> BoxFuture<'static, Result<EventPage, Status>>;
}

/// The request for one page.
pub(crate) struct EventRead {
    /// Gives the columns of the events.
    pub(crate) state: Arc<ClusterState>,
    pub(crate) table: TableId,
    pub(crate) vnode: Vnode,
    /// Reads must include this replica.
    pub(crate) replica: NodeId,
    /// The `next` of the previous page; empty for the first.
    pub(crate) position: Bytes,
    /// The size of the page. Its last event may exceed it.
    pub(crate) bytes_max: usize,
}

/// Some events of one vnode.
pub(crate) struct EventPage {
    pub(crate) events: Vec<v1::ChangeEvent>,
    /// Where the next page starts; `None` after the last.
    pub(crate) next: Option<Bytes>,
}
