//! The entry that changes cluster settings, and the state that holds them.

use trefoil_meta::events::changes;
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Epoch, Level, Reason, Verdict, apply};
use trefoil_model::Stamp;

use crate::kept::{golden, kept};

fn entry(changes: &[(&str, Option<&str>)]) -> Entry {
    Entry::Settings(changes.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned))).collect())
}

fn step(state: &ClusterState, entry: &Entry) -> (ClusterState, Verdict) {
    apply(state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, entry)
}

fn at_level_two() -> ClusterState {
    ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state")
}

fn at_level_three() -> ClusterState {
    step(&at_level_two(), &Entry::LevelRaised(Level::THREE)).0
}

#[test]
fn cluster_settings_are_kept() {
    let change = entry(&[("compaction.mib_per_s", Some("16")), ("hints.mib_per_s", None), ("log.level", Some("warn"))]);
    let bytes = golden("v3/metadata-settings", &change.encode());
    assert_eq!(Entry::decode(bytes.clone()).expect("an entry"), change);
    for at in 0..bytes.len() {
        assert!(Entry::decode(bytes.slice(..at)).is_err(), "truncated at {at}");
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(!Entry::decode(flipped.into()).is_ok_and(|other| other == change), "byte {at} is ignored");
    }

    let before = at_level_three();
    let (state, verdict) = step(&before, &change);
    assert_eq!((verdict, state.settings().len()), (Ok(Applied::Changed), 2));
    let bytes = golden("v3/cluster-state-settings", &state.encode());
    assert_eq!(ClusterState::decode(bytes.clone()).expect("a state"), state);
    for at in before.encode().len()..bytes.len() {
        assert!(!ClusterState::decode(bytes.slice(..at)).is_ok_and(|other| other == state), "truncated at {at}");
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(!ClusterState::decode(flipped.into()).is_ok_and(|other| other == state), "byte {at} is ignored");
    }
}

#[test]
fn a_change_of_settings_is_applied_whole_or_refused_and_is_an_event() {
    let set = entry(&[("a.x", Some("1")), ("b.x", Some("2"))]);
    let refused = |state: &ClusterState, entry: &Entry| {
        let (next, verdict) = step(state, entry);
        assert_eq!(next.settings(), state.settings());
        verdict.expect_err("a refusal").reason
    };
    assert_eq!(refused(&at_level_two(), &set), Reason::Level);
    let (state, _) = step(&at_level_three(), &set);
    assert_eq!(step(&state, &set).1, Ok(Applied::AlreadySo));
    assert_eq!(refused(&state, &entry(&[("a.x", None), ("b.x", Some("two\nlines"))])), Reason::BadOption);
    let many = Entry::Settings((0..255).map(|number| (format!("c.{number}"), Some("1".to_owned()))).collect());
    assert_eq!(refused(&state, &many), Reason::TooMany);

    let (next, _) = step(&state, &entry(&[("a.x", None), ("b.x", Some("3"))]));
    let texts: Vec<String> = changes(&state, &next, Stamp(1)).into_iter().map(|event| event.text).collect();
    assert_eq!(texts, ["the setting b.x is 3 on all nodes", "the setting a.x was reset to each node's own value"]);
}
