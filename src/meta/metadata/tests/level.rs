//! Cluster levels: raising one, what an old one keeps out of the log, and the encoding.

use super::restore::after;
use super::*;

const RAISE: Entry = Entry::LevelRaised(Level::TWO);

/// The offset of the format version in an encoded state.
const VERSION_AT: usize = 8;

#[test]
fn raising_changes_only_the_level_and_the_internal_tables_and_only_once() {
    let before = with_table();
    let raised = after(&before, 4, &RAISE);
    let internal = raised.schema.internal.clone();
    assert_eq!((before.schema.internal.len(), internal.len()), (0, 2 * before.schema().keyspaces().count()));
    let schema = Schema { internal, ..before.schema.clone() };
    assert_eq!(raised, ClusterState { epoch: at(4), level: Level::TWO, schema, ..before.clone() });
    assert_eq!(apply(&raised, at(4), &RAISE), (raised.clone(), Ok(Applied::AlreadySo)));
    assert_eq!(apply(&raised, at(4), &Entry::LevelRaised(Level::ONE)).0.level(), Level::TWO);
    assert_eq!((before.encode()[VERSION_AT], raised.encode()[VERSION_AT]), (1, 6));
}

#[test]
fn a_refusal_names_the_feature_and_the_command() {
    let refusal = with_table().require_level(Level::TWO, "roles").unwrap_err();
    assert_eq!((refusal.reason, refusal.subject.as_str()), (Reason::Level, "roles"));
    assert!(refusal.explanation.contains("`trefoil upgrade finish`"), "{refusal}");
    assert_eq!(Refusal::decode(refusal.encode().into()).unwrap(), refusal);
    assert_eq!(initial_state(&seed(), Level::TWO).unwrap().require_level(Level::TWO, "roles"), Ok(()));
}

#[test]
fn below_the_released_level_only_the_raise_is_admitted_but_old_entries_apply() {
    let create = create_keyspace("old", &[("eu", 3)]);
    let raise = Entry::LevelRaised(Level::RELEASED);
    for level in [Level::ONE, Level::FIVE] {
        let state = initial_state(&seed(), level).unwrap();
        assert_eq!(state.admit(&create).unwrap_err().reason, Reason::Level);
        assert_eq!(apply(&state, at(1), &create).1, Ok(Applied::Changed));

        assert_eq!(state.admit(&raise), Ok(()));
        assert_eq!(after(&state, 1, &raise).admit(&create), Ok(()));
    }
}

#[test]
fn unknown_levels_and_sections_are_refused() {
    let bytes = initial_state(&seed(), Level::TWO).unwrap().encode();
    let (level, head) = bytes.split_last().unwrap();
    assert_eq!(*level, 2);
    let beyond = Level::NEWEST.0 as u8 + 1;
    let cases: [(&[u8], &str); 3] =
        [(&[1], "level 1 is not supported"), (&[beyond], "is not supported"), (&[2, 200, 1, 0], "section 200")];
    for (tail, expected) in cases {
        let error = ClusterState::decode([head, tail].concat().into()).unwrap_err();
        assert!(error.to_string().contains(expected), "{tail:?}: {error}");
    }
    assert!(Entry::decode(Entry::LevelRaised(Level(beyond.into())).encode().into()).is_err());
}
