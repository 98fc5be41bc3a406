//! The entry that raises the cluster level, and the state after it.

use trefoil_meta::metadata::{ClusterState, Entry, Epoch, Level, apply};

use crate::kept::{golden, kept};

#[test]
fn a_raised_level_is_kept() {
    let entry = Entry::LevelRaised(Level::TWO);
    assert_eq!(Entry::decode(golden("v2/metadata-level-raised", &entry.encode())).expect("an entry"), entry);
    let before = ClusterState::decode(kept("cluster-state", &[])).expect("a state");
    let (state, _) = apply(&before, Epoch { generation: 0, index: 8 }, &entry);
    assert_eq!((before.level(), state.level()), (Level::ONE, Level::TWO));
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-level", &state.encode())).expect("a state"), state);
}
