//! The entries of an instant restore, and the state in which its tables are open.

use bytes::Bytes;
use trefoil_meta::metadata::{ClusterState, Entry};

use crate::kept::golden;
use crate::rewinds::{REWIND, after, kept_rewind, with_table};

pub fn kept_entries() -> [(&'static str, Entry); 2] {
    let switched = Entry::RestoreSwitched { restore: REWIND, plan: Bytes::from_static(b"another plan") };
    [("v3/metadata-restore-opened", Entry::RestoreOpened(REWIND)), ("v3/metadata-restore-switched", switched)]
}

#[test]
fn instant_restores_are_kept() {
    let mut state = after(&with_table(), &kept_rewind());
    for (name, entry) in kept_entries() {
        assert_eq!(Entry::decode(golden(name, &entry.encode())).expect("an entry"), entry);
        state = after(&state, &entry);
    }
    assert_eq!(ClusterState::decode(golden("v3/cluster-state-instant", &state.encode())).expect("a state"), state);
    assert!(
        state.loads().is_hydrating(state.schema().table_named("shop", "ledger").expect("the table").id),
        "the rewind has swapped"
    );
}
