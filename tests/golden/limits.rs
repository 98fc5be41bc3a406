//! The entries that change traffic limits, and a state with limits.

use std::num::NonZeroU32;

use trefoil_meta::metadata::{
    AdaptiveLimit, Applied, ClusterState, Entry, Epoch, LimitChange, Quota, Subject, Verdict, apply,
};

use crate::kept::{golden, kept};

fn step(state: &ClusterState, name: &str, change: LimitChange) -> (ClusterState, Verdict) {
    let entry = Entry::Limits(change);
    let sample = golden(&format!("v2/metadata-limits-{name}"), &entry.encode());
    assert_eq!(Entry::decode(sample).expect("an entry"), entry);
    apply(state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, &entry)
}

#[test]
fn traffic_limits_are_kept() {
    let mut state = ClusterState::decode(kept("v2/cluster-state-roles", &[])).expect("a state");
    let table = state.schema().tables().next().expect("a table").clone();
    let keyspace = state.schema().keyspace(table.keyspace).expect("its keyspace").name.clone();
    let address = |text: &str| Subject::Address(text.parse().expect("an address"));
    let set = |subject, rate, concurrency| {
        LimitChange::SetQuota(subject, Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(concurrency) })
    };
    let changes = [
        ("role", set(Subject::Role("app".to_owned()), 5_000, 64)),
        ("each-role", set(Subject::EachRole, 100, 0)),
        ("ipv4", set(address("192.0.2.1"), 0, 8)),
        ("ipv6", set(address("2001:db8::1"), 1, 2)),
        ("each-address", set(Subject::EachAddress, 10_000_000, 0)),
        ("table", set(Subject::Table(keyspace, table.name.clone()), 300, 4)),
        ("adaptive", LimitChange::SetAdaptive(Some(AdaptiveLimit { target_us: 2_000, floor: 2, ceiling: 4_096 }))),
        ("remove", LimitChange::RemoveQuota(Subject::EachRole)),
        ("fixed", LimitChange::SetAdaptive(None)),
    ];
    for (name, change) in changes {
        if name == "remove" {
            let sample = golden("v2/cluster-state-limits", &state.encode());
            assert_eq!(ClusterState::decode(sample).expect("a state"), state);
        }
        let (next, verdict) = step(&state, name, change);
        assert_eq!(verdict, Ok(Applied::Changed), "{name}");
        state = next;
    }
}
