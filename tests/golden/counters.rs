//! The counter shards that a node keeps across a clean stop, and its claim of them.

use bytes::Bytes;
use trefoil::metadata::{Applied, ClusterState, Entry, Epoch, Reason, apply};
use trefoil::model::{KeyspaceId, NodeId, Vnode};
use trefoil::unstable::counters::KeptShards;

use crate::kept::{golden, kept};

const RUN: u64 = 1_700_000_000_000_000;

#[test]
fn the_file_of_a_stopped_node() {
    let withdrawals = [0, 2].into_iter().zip(0..).map(|(count, vnode)| ((KeyspaceId(1), Vnode(vnode)), count));
    let shards = KeptShards::left_by(None, RUN, withdrawals);
    let file = golden("v5/kept-shards", &shards.encode());
    assert_eq!(KeptShards::decode(file.clone()).expect("shards"), shards);

    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(KeptShards::decode(Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(KeptShards::decode(file.slice(..at)).is_err(), "cut at {at}");
    }
}

#[test]
fn only_the_first_start_from_a_stopped_directory_gets_its_shards() {
    let claim = |node, stopped, started| Entry::CountersClaimed { node: NodeId(node), stopped, started };
    let first = claim(1, RUN, RUN + 10);
    assert_eq!(Entry::decode(golden("v5/metadata-counters-claimed", &first.encode())).expect("an entry"), first);

    let mut state = ClusterState::decode(kept("v5/cluster-state-witness", &[])).expect("a state");
    for (entry, expected) in [
        (first.clone(), Ok(Applied::Changed)),
        (first, Ok(Applied::AlreadySo)),
        (claim(1, RUN, RUN + 20), Err(Reason::InUse)),
        (claim(1, RUN + 20, RUN + 30), Ok(Applied::Changed)),
        (claim(1, RUN + 10, RUN + 40), Err(Reason::InUse)),
        (claim(2, RUN, RUN), Err(Reason::InUse)),
        (claim(9, RUN, RUN + 10), Err(Reason::UnknownNode)),
    ] {
        let (next, verdict) = apply(&state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, &entry);
        assert_eq!(verdict.map_err(|refusal| refusal.reason), expected, "{entry:?}");
        state = next;
    }
    assert_eq!(ClusterState::decode(golden("v5/cluster-state-counters", &state.encode())).expect("a state"), state);
}
