//! Chooses the consistency level at which an undo or a rewind reaches live rows while replicas are down.

use trefoil_cluster::coordinator::Consistency;
use trefoil_meta::ring::{Replica, Ring};
use trefoil_model::{Keyspace, NodeId, Vnode};

use crate::objects::RequiredRegions;

/// A level that the live replicas of the `vnodes` can meet, and whose answers then overlap every quorum of each
/// `required` region. Reads at it find all quorum writes of those regions, and their quorum reads find its writes.
pub fn level_in_outage(
    ring: &Ring,
    keyspace: &Keyspace,
    vnodes: &[Vnode],
    required: &RequiredRegions,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<Consistency> {
    let is_required = |replica: &Replica| ring.node(replica.node).is_some_and(|it| required.includes(&it.zone.region));
    let live = |replicas: &[Replica]| replicas.iter().filter(|replica| is_alive(replica.node)).count();

    let suffices = |level: Consistency, replicas: &[Replica]| {
        let mut regions = replicas.chunk_by(|one, next| one.region == next.region);
        let answers = match level {
            Consistency::One => 1,
            Consistency::Two => 2,
            Consistency::Three => 3,
            Consistency::Quorum => replicas.len() / 2 + 1,
            _ => return regions.all(|region| 2 * live(region) > region.len()),
        };

        // The live replicas that need not answer could all be in one region.
        let Some(silent) = live(replicas).checked_sub(answers) else { return false };
        regions.all(|region| !region.iter().any(is_required) || live(region) >= silent + region.len().div_ceil(2))
    };

    let levels = [Consistency::EachQuorum, Consistency::Quorum, Consistency::Three, Consistency::Two, Consistency::One];
    levels
        .into_iter()
        .find(|level| vnodes.iter().all(|it| suffices(*level, &ring.replicas_of(keyspace, *it).nodes[..])))
}

#[cfg(test)]
mod tests {
    use trefoil_meta::metadata::{BootstrapRecord, Level, Member, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{KeyspaceId, VnodeBits};

    use super::*;

    /// Regions a, b and c have three zones each. `down` has positions in the list of replicas.
    fn level(copies: &[(&str, u32)], down: &[u32], chosen: &[&str]) -> Option<Consistency> {
        let member = |at: u32| Member {
            zone: Zone { region: ["a", "b", "c"][at as usize / 3].into(), name: format!("z{}", at % 3) },
            peer_address: format!("n{at}:1"),
            client_address: format!("n{at}:2"),
        };
        let (members, vnode_bits) = ((0..9).map(member).collect(), VnodeBits::new(0).expect("bits"));
        let seed = BootstrapRecord { cluster: Default::default(), name: "c".into(), vnode_bits, members };
        let state = initial_state(&seed, Level::ONE).expect("a ring");

        let replication = copies.iter().map(|(region, copies)| ((*region).to_owned(), *copies)).collect();
        let keyspace = Keyspace { id: KeyspaceId(1), name: "ks".into(), replication };
        let replicas = state.ring().replicas_of(&keyspace, Vnode(0)).nodes;
        let is_alive = |node: NodeId| !down.iter().any(|at| replicas[*at as usize].node == node);
        let required = RequiredRegions::only(chosen.iter().map(|region| (*region).to_owned()));
        level_in_outage(state.ring(), &keyspace, &[Vnode(0)], &required, is_alive)
    }

    #[test]
    fn the_level_overlaps_every_quorum_of_the_required_regions() {
        let all = [("a", 3), ("b", 3), ("c", 3)];
        assert_eq!(level(&all, &[0, 8], &[]), Some(Consistency::EachQuorum));
        assert_eq!(level(&all, &[6, 7, 8], &[]), None);
        assert_eq!(level(&all, &[6, 7, 8], &["a", "b"]), Some(Consistency::Quorum));
        assert_eq!(level(&all, &[0, 1, 6, 7, 8], &["a", "b"]), None);
        assert_eq!(level(&all[..2], &[0, 3, 4, 5], &["a"]), Some(Consistency::Two));

        assert_eq!(level(&[("a", 2)], &[0], &[]), Some(Consistency::One));
        assert_eq!(level(&[("a", 2), ("b", 2)], &[0], &[]), Some(Consistency::Quorum));
        assert_eq!(level(&[("a", 3)], &[0, 1], &[]), None);
    }
}
