//! Compares one vnode with the calls of cluster level 1: a digest of the vnode, then of each partition.
//!
//! A partition that is written constantly differs in every round, each time in another way. Only a difference that is
//! unchanged since the previous round counts; the rest is reported as not compared.

use std::time::Duration;

use futures_util::future::join_all;
use trefoil_cluster::repair::outcome::NamedPartition;
use trefoil_model::{NodeId, Vnode};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_storage::store::digest::{Difference, compare};

use super::digests::{Digests, KEYS_MAX};
use super::{Found, NAMED_MAX, Verified};

/// The number of times that a difference is checked again, and the pause before each check.
const RECHECKS: u32 = 3;
const SETTLE: Duration = Duration::from_millis(1_000);

/// The result of one comparison of a vnode.
#[derive(Default)]
struct VnodeComparison {
    partitions: u64,
    /// The compared replicas, in the order of each difference's `held`.
    nodes: Vec<NodeId>,
    differing: Vec<Difference>,
    /// The number of differing partitions beyond those kept in `differing`.
    uncounted: u64,
    /// Replicas that did not take part, or not with all partitions, and why.
    missing: Vec<(NodeId, String)>,
}

impl VnodeComparison {
    /// Removes the partitions that have changed since the previous comparison, `before`, and reports the replicas on
    /// which they changed as not compared.
    fn leave_out_written(&mut self, before: &[Difference]) {
        let mut written = vec![false; self.nodes.len()];
        self.differing.retain(|one| {
            let Some(other) = earlier(before, one).filter(|other| other.held != one.held) else { return true };
            let held = one.held.iter().zip(&other.held);
            for (is_written, (now, then)) in written.iter_mut().zip(held) {
                *is_written |= now != then;
            }
            false
        });

        let written = self.nodes.iter().zip(written).filter(|(_, is_written)| *is_written);
        let reason = "partitions were being written while they were compared";
        self.missing.extend(written.map(|(node, _)| (*node, reason.to_owned())));
    }
}

/// Finds the same partition in an earlier comparison. `before` is in ring order.
fn earlier<'a>(before: &'a [Difference], one: &Difference) -> Option<&'a Difference> {
    let at = before.binary_search_by(|other| other.key.cmp(&one.key)).ok()?;
    Some(&before[at])
}

impl Verified {
    /// Compares one vnode.
    pub(super) async fn compare_digests(&self, vnode: Vnode) -> Found {
        let VnodeComparison { partitions, nodes, differing, uncounted, missing } = self.vnode(vnode).await;
        let named = |Difference { key, held }| NamedPartition {
            table: self.table.id,
            key,
            held: nodes.iter().copied().zip(held).collect(),
        };
        let count = differing.len() as u64 + uncounted;
        Found { partitions, differing: count, named: differing.into_iter().map(named).collect(), missing }
    }

    async fn vnode(&self, vnode: Vnode) -> VnodeComparison {
        let replicas = self.state.ring().replicas_of(&self.keyspace, vnode);
        let nodes: Vec<NodeId> = replicas.nodes.iter().map(|replica| replica.node).collect();
        let mut call = v1::DigestCall {
            table: convert::table_id(self.table.id),
            vnode: vnode.0,
            now_s: self.verifier.cluster.shared.peers.wall_us().div_euclid(1_000_000),
            ..v1::DigestCall::default()
        };

        let (mut nodes, mut summaries, mut missing) = self.ask(nodes, &call).await;
        call.purged_before_us = self.purged_before(&summaries);
        if !are_equal(&summaries) && call.purged_before_us.is_some() {
            // Below `purged_before_us`, one replica may have purged a tombstone that another still has, so compare
            // again without those.
            let (answered, again, silent) = self.ask(nodes, &call).await;
            (nodes, summaries) = (answered, again);
            missing.extend(silent);
        }

        if are_equal(&summaries) {
            let partitions = summaries.first().map_or(0, |summary| summary.partitions);
            return VnodeComparison { partitions, missing, nodes, ..VnodeComparison::default() };
        }

        let mut found = self.partitions(nodes, &call).await;
        let mut before = Vec::new();
        for _ in 0..RECHECKS {
            if found.differing.is_empty() {
                break;
            }

            tokio::time::sleep(SETTLE).await;
            call.now_s = self.verifier.cluster.shared.peers.wall_us().div_euclid(1_000_000);
            before = std::mem::take(&mut found.differing);
            let missing = std::mem::take(&mut found.missing);
            found = self.partitions(found.nodes, &call).await;
            found.missing.extend(missing);
            found.differing.retain(|one| earlier(&before, one).is_some());
        }

        found.leave_out_written(&before);
        found.missing.extend(missing);
        found
    }

    /// The timestamp below which any replica may have purged tombstones. It uses the highest reconciled watermark
    /// reported, which holds for all replicas.
    fn purged_before(&self, told: &[Digests]) -> Option<i64> {
        let known = told.iter().map(|told| told.known_through.0).max().filter(|known| *known > 0)?;
        known.checked_sub(i64::from(self.table.options.lateness_s) * 1_000_000)
    }

    /// Compares partition by partition.
    async fn partitions(&self, nodes: Vec<NodeId>, call: &v1::DigestCall) -> VnodeComparison {
        let mut call = v1::DigestCall { limit: KEYS_MAX as u32, ..call.clone() };
        let mut found = VnodeComparison { nodes, ..VnodeComparison::default() };
        loop {
            let (nodes, told, missing) = self.ask(found.nodes.clone(), &call).await;
            if !missing.is_empty() {
                // A replica has stopped answering. Report the vnode as not compared, with the differences found so far.
                found.missing.extend(missing);
                return found;
            }

            found.nodes = nodes;
            let pages: Vec<_> = told.into_iter().map(|told| told.page).collect();
            let compared = compare(&pages);
            found.partitions += compared.partitions;
            let room = NAMED_MAX.saturating_sub(found.differing.len());
            found.uncounted += compared.differing.len().saturating_sub(room) as u64;
            found.differing.extend(compared.differing.into_iter().take(room));

            match compared.next {
                Some(next) => call.after = next.bytes().clone(),
                None => return found,
            }
        }
    }

    /// Calls all `nodes` at once. Returns the nodes that answered, their digests, and the other nodes with their
    /// errors.
    async fn ask(
        &self,
        nodes: Vec<NodeId>,
        call: &v1::DigestCall,
    ) -> (Vec<NodeId>, Vec<Digests>, Vec<(NodeId, String)>) {
        let told = join_all(nodes.iter().map(|node| self.verifier.digests(*node, call.clone()))).await;
        let mut answered = Vec::new();
        let mut all = Vec::new();
        let mut missing = Vec::new();
        for (node, told) in nodes.into_iter().zip(told) {
            match told {
                Ok(told) => {
                    answered.push(node);
                    all.push(told);
                }
                Err(error) => missing.push((node, error.to_string())),
            }
        }
        (answered, all, missing)
    }
}

fn are_equal(summaries: &[Digests]) -> bool {
    summaries.windows(2).all(|pair| pair[0].digest == pair[1].digest)
}

#[cfg(test)]
mod tests {
    use trefoil_model::PartitionKey;
    use trefoil_storage::store::digest::{DIGEST_BYTES, PartitionDigest};

    use super::*;

    /// A partition of which the replicas hold these.
    fn difference(key: u8, held: [u8; 3]) -> Difference {
        let key = PartitionKey::from_bytes(vec![0, key].into());
        let digest = |digest| Some(PartitionDigest { key: key.clone(), rows: 1, digest: [digest; DIGEST_BYTES] });
        Difference { held: held.map(digest).to_vec(), key }
    }

    /// A partition that was written all the time differed in every look, and was told as a difference.
    #[test]
    fn what_changes_from_look_to_look_is_no_difference() {
        let in_order = |mut all: Vec<Difference>| {
            all.sort_by_cached_key(|one| one.key.clone());
            all
        };
        let before = in_order(vec![difference(1, [1, 1, 2]), difference(2, [1, 1, 2])]);
        let differing = in_order(vec![difference(1, [3, 1, 4]), difference(2, [1, 1, 2])]);
        let mut found =
            VnodeComparison { nodes: vec![NodeId(1), NodeId(2), NodeId(3)], differing, ..VnodeComparison::default() };
        found.leave_out_written(&before);
        assert_eq!(found.differing, [difference(2, [1, 1, 2])]);
        assert_eq!(found.missing.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    }
}
