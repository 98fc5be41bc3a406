//! Recorded voters, the files of a forced recovery, and the survivors that a recovery refuses.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, ForcedRecovery, Level, Member, Survivor, Voters, apply,
    initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, VnodeBits};
use uuid::Uuid;

use crate::kept::golden;

fn ids(numbers: &[u32]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

/// Nodes 1 and 4 in zone a, 2 in b and 3 in c.
fn born(cluster: u128, level: Level) -> ClusterState {
    let member = |(name, node): (&str, u32)| Member {
        zone: Zone { region: "eu".into(), name: name.into() },
        peer_address: format!("n{node}:1"),
        client_address: format!("n{node}:2"),
    };
    let members = ["a", "b", "c", "a"].into_iter().zip(1..).map(member).collect();
    let vnode_bits = VnodeBits::new(1).expect("a valid number");
    initial_state(&BootstrapRecord { cluster: Uuid::from_u128(cluster), name: "c".into(), vnode_bits, members }, level)
        .expect("valid")
}

/// `node` with the state that follows `state` at `index`.
fn survivor(node: u32, state: &ClusterState, index: u64) -> Survivor {
    let (state, _) = apply(state, Epoch { index, ..state.epoch() }, &Entry::NodeStarted(NodeId(1)));
    Survivor { node: NodeId(node), state }
}

#[test]
fn the_entry_and_the_state_keep_their_bytes() {
    let voters = Voters { current: ids(&[1, 2, 3]), next: Some(ids(&[2, 3, 4])) };
    let (entry, epoch) = (Entry::Voters(voters.clone()), Epoch { generation: 0, index: 1 });
    assert_eq!(Entry::decode(golden("v2/metadata-voters", &entry.encode())).expect("decoded"), entry);
    let (state, _) = apply(&born(7, Level::TWO), epoch, &entry);
    assert_eq!(state.voter_sets(), &voters);
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-voters", &state.encode())).expect("decoded"), state);
    for (level, voters) in [(Level::ONE, &[4][..]), (Level::TWO, &[]), (Level::TWO, &[5])] {
        let (state, verdict) = apply(&born(7, level), epoch, &Entry::Voters(Voters::settled(ids(voters))));
        assert!(verdict.is_err() && *state.voters() == ids(&[1, 2, 3]), "{voters:?} at level {level}");
    }
}

#[test]
fn the_files_of_a_recovery_keep_their_bytes_and_any_damage_is_detected() {
    let survivors = [survivor(4, &born(7, Level::ONE), 9), survivor(2, &born(7, Level::ONE), 5)];
    let recovery = ForcedRecovery::plan(&survivors).expect("planned");
    let mut state = recovery.state().clone();
    assert_eq!((state.epoch(), state.level()), (Epoch { generation: 1, index: 9 }, Level::TWO));
    assert_eq!((state.voters(), recovery.survivors()), (&ids(&[2, 4]), &ids(&[2, 4])));
    assert_eq!([1, 2, 3, 4].map(|node| state.is_expelled(NodeId(node))), [true, false, true, false]);
    let zone = Zone { region: "eu".into(), name: "c".into() };
    assert_eq!(state.add_node(zone, "n:1".into(), "n:2".into()), NodeId(1005));
    let files = [golden("v2/recover-survivor", &survivors[0].encode()), golden("v2/recover-plan", &recovery.encode())];
    assert_eq!(Survivor::decode(files[0].clone()).expect("decoded"), survivors[0]);
    assert_eq!(ForcedRecovery::decode(files[1].clone()).expect("decoded"), recovery);
    let is_read = |bytes: Bytes| Survivor::decode(bytes.clone()).is_ok() || ForcedRecovery::decode(bytes).is_ok();
    for file in files {
        for at in 0..file.len() {
            let mut flipped = file.to_vec();
            flipped[at] ^= 1;
            assert!(!is_read(flipped.into()) && !is_read(file.slice(..at)), "byte {at}");
        }
    }
}

#[test]
fn a_recovery_takes_no_survivor_that_it_would_set_back() {
    let old = born(7, Level::TWO);
    let plan = |survivors: &[Survivor]| ForcedRecovery::plan(survivors);
    let recovery = plan(&[survivor(1, &old, 9), survivor(4, &old, 5)]).expect("planned");
    let rival = plan(&[survivor(1, &old, 8), survivor(4, &old, 5)]).expect("planned");
    let recovered = survivor(1, recovery.state(), 20);
    assert_eq!(recovery.check(&survivor(4, &old, 9)).expect("accepted"), Applied::Changed);
    assert_eq!(recovery.check(&recovered).expect("accepted"), Applied::AlreadySo);
    let again = plan(&[recovered.clone(), survivor(4, &old, 9)]).expect("planned");
    assert_eq!(again.check(&survivor(4, &old, 9)).expect("accepted"), Applied::Changed);
    let diverged = Survivor { node: NodeId(2), state: survivor(2, &born(7, Level::ONE), 9).state };
    for (result, reason) in [
        (recovery.check(&survivor(4, &old, 10)).map(drop), "ahead of the recovered state (epoch 0.9)"),
        (recovery.check(&survivor(2, &old, 5)).map(drop), "not among the survivors"),
        (recovery.check(&survivor(1, &born(8, Level::TWO), 5)).map(drop), "belongs to cluster"),
        (rival.check(&recovered).map(drop), "another recovery file"),
        (plan(&[recovered, survivor(4, &old, 10)]).map(drop), "ahead of the recovered state"),
        (plan(&[survivor(1, &old, 9), survivor(1, &old, 5)]).map(drop), "listed twice"),
        (plan(&[survivor(1, &old, 9), diverged]).map(drop), "disagree about epoch 0.9"),
        (plan(&[]).map(drop), "at least one survivor"),
    ] {
        let error = result.expect_err(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
}
