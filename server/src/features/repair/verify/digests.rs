//! The digest calls of cluster level 1: computes this node's digests of a vnode, and requests those of other nodes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use trefoil_convert::replication;
use trefoil_model::{NodeId, PartitionKey, Stamp, Timestamp, Vnode};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_storage::store::digest::{DigestPage, DigestRange, PartitionDigest, Summary};

use super::Verifier;
use crate::net::rpc::CallError;
use crate::runtime::erased::spawn_blocking;

/// How long another node may take to read a whole vnode of a table.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of partitions that are read in one step when a summary is requested.
const STEP: usize = 4_096;

/// The maximum number of partitions that an answer lists, and the maximum bytes of their keys. An answer must fit in a
/// message.
pub(super) const KEYS_MAX: usize = 4_096;
const KEY_BYTES_MAX: usize = 8 << 20;

/// A node's digests of one vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Digests {
    /// The number of partitions and their combined digest. Set only if a summary was requested.
    pub(super) partitions: u64,
    pub(super) digest: Bytes,
    /// The reconciled watermark: every replica of the vnode has all mutations up to this HLC timestamp.
    pub(super) known_through: Stamp,
    /// The digest of each partition. Set only if partitions were requested.
    pub(super) page: DigestPage,
}

/// Why a replica has given no digests.
#[derive(Debug, thiserror::Error)]
pub(super) enum DigestError {
    #[error("it is down or unreachable")]
    Down,
    /// This node cannot compute its own digests.
    #[error("{}", .0.message())]
    Local(Status),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Undecodable(#[from] prost::DecodeError),
    #[error(transparent)]
    Invalid(#[from] trefoil_model::Error),
}

impl Verifier {
    /// Fetches a node's digests, or returns the reason why it gave none. A node that is not known to be alive is not
    /// asked.
    pub(super) async fn digests(&self, node: NodeId, call: v1::DigestCall) -> Result<Digests, DigestError> {
        let answer = if node == self.cluster.node() {
            self.own_digests(call).await.map_err(DigestError::Local)?
        } else if self.cluster.shared.peers.alive().contains(&node) {
            let body = Bytes::from(call.encode_to_vec());
            let answer = self.cluster.rpc.call(node, v1::CallKind::Digests, body, DIGEST_TIMEOUT).await?;
            v1::DigestAnswer::decode(answer)?
        } else {
            return Err(DigestError::Down);
        };

        let page = replication::digest_page(&answer)?;
        let known_through = Stamp(answer.known_through_us);
        Ok(Digests { partitions: answer.partitions, digest: answer.digest, known_through, page })
    }

    /// Answers another node, which has sent a [`v1::DigestCall`].
    pub(crate) async fn answer_digests(&self, body: Bytes) -> Result<Bytes, Status> {
        let call = v1::DigestCall::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self.own_digests(call).await?.encode_to_vec().into())
    }

    async fn own_digests(&self, call: v1::DigestCall) -> Result<v1::DigestAnswer, Status> {
        let bits = self.cluster.shared.identity.vnode_bits;
        let table =
            convert::table_id_to_model(&call.table).map_err(|invalid| v1::Error::invalid(invalid).into_status())?;
        if call.vnode >= bits.count() {
            return Err(Status::invalid_argument(format!("there is no vnode {}", call.vnode)));
        }
        if self.cluster.shared.replica.store().is_loading(table) {
            return Err(Status::unavailable(crate::replica::NOT_LOADED));
        }

        let vnode = Vnode(call.vnode);
        let keyspace = self.cluster.state().table(table).map(|table| table.keyspace);
        let known = keyspace.map(|keyspace| self.cluster.shared.replication.known_through((keyspace, vnode)));
        let range = DigestRange {
            table,
            tokens: bits.range(vnode),
            after: (!call.after.is_empty()).then(|| PartitionKey::from_bytes(call.after)),
            now_s: call.now_s,
            purged_before: call.purged_before_us.map(Timestamp),
        };

        // Run one scan at a time, so that comparing a large table does not monopolize the disk.
        let turn =
            self.digesting.clone().acquire_owned().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let replica = self.cluster.shared.replica.clone();
        let limit = call.limit as usize;
        let looked = spawn_blocking(move || {
            let _turn = turn;
            let told = match limit {
                0 => summary(range, |range| replica.store().reader().partition_digests(range, STEP))?,
                _ => listed(replica.store().reader().partition_digests(&range, limit.min(KEYS_MAX))?),
            };
            // Data that was found on all replicas must survive a power loss.
            replica.store().sync()?;
            Ok(told)
        });

        let looked = looked.await.map_err(|error| Status::internal(error.to_string()))?;
        let answer = looked.map_err(|error: trefoil_model::Error| Status::unavailable(error.to_string()))?;
        Ok(v1::DigestAnswer { known_through_us: known.unwrap_or_default().0, ..answer })
    }
}

fn summary(
    mut range: DigestRange,
    page: impl Fn(&DigestRange) -> trefoil_model::Result<DigestPage>,
) -> trefoil_model::Result<v1::DigestAnswer> {
    let mut summary = Summary::default();
    loop {
        let DigestPage { partitions, has_more } = page(&range)?;
        for partition in &partitions {
            summary.add(partition);
        }
        if !has_more {
            let digest = Bytes::copy_from_slice(&summary.digest());
            return Ok(v1::DigestAnswer { partitions: summary.partitions, digest, ..v1::DigestAnswer::default() });
        }
        range.after = partitions.last().map(|partition| partition.key.clone());
    }
}

fn listed(mut page: DigestPage) -> v1::DigestAnswer {
    let mut bytes = 0;
    let fit = page.partitions.iter().take_while(|partition| {
        bytes += partition.key.bytes().len();
        bytes <= KEY_BYTES_MAX
    });
    let fit = fit.count();
    page.has_more |= fit < page.partitions.len();
    page.partitions.truncate(fit);

    let key = |partition: PartitionDigest| v1::KeyDigest {
        key: partition.key.bytes().clone(),
        rows: partition.rows,
        digest: Bytes::copy_from_slice(&partition.digest),
    };
    let keys = page.partitions.into_iter().map(key).collect();
    v1::DigestAnswer { keys, has_more: page.has_more, ..v1::DigestAnswer::default() }
}
