//! The claims of counter shards that nodes of version 0.1.2 make.

use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, Reason, apply};
use trefoil_model::NodeId;

use crate::kept::{golden, kept};

const RUN: u64 = 1_700_000_000_000_000;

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

#[test]
fn level_6_reunites_states_that_differ_only_in_claims() {
    let [claimed, unclaimed] = ["v5/cluster-state-counters", "v5/cluster-state-witness"].map(|name| {
        let state = ClusterState::decode(kept(name, &[])).expect("a state");
        apply(&state, Epoch { index: 1_000, ..state.epoch() }, &Entry::LevelRaised(Level::SIX)).0
    });
    assert_eq!(claimed.encode(), unclaimed.encode());
}
