//! Imported password hashes, and the grants of a creator.

use super::roles::{change, run, start};
use super::*;

fn at_level(level: Level) -> ClusterState {
    run(start(), &[Entry::LevelRaised(level)])
}

fn by(role: &str, creation: Entry) -> Entry {
    Entry::CreatedBy { role: role.into(), creation: Box::new(creation) }
}

fn import() -> Entry {
    change("app", RoleAction::SetPassword(PasswordHash::bcrypt(10, [1; 16], [2; 23])))
}

/// The verdict on an entry, which must leave the state as it is.
fn without_effect(state: &ClusterState, entry: &Entry) -> Result<Applied, Reason> {
    let (next, verdict) = apply(state, state.epoch(), entry);
    assert_eq!(&next, state);
    verdict.map_err(|refusal| refusal.reason)
}

#[test]
fn both_need_level_4() {
    let state = at_level(Level::THREE);
    for entry in [import(), Entry::ServiceRestored(vec![import()]), by("app", create_keyspace("own", &[]))] {
        assert_eq!(without_effect(&state, &entry), Err(Reason::Level));
    }
}

#[test]
fn importing_a_hash_again_changes_nothing() {
    let state = run(at_level(Level::FOUR), &[import()]);
    assert_eq!(without_effect(&state, &import()), Ok(Applied::AlreadySo));
}

#[test]
fn a_creator_gets_rights_only_on_what_it_creates() {
    let creations = [create_keyspace("own", &[]), create_table(3, simple_table("ks", "c"))];
    let state = run(at_level(Level::FOUR), &creations.map(|creation| by("app", creation)));
    for right in [Right::Read, Right::Write, Right::Schema] {
        let objects = [Object::Keyspace("own"), Object::Table("ks", "c"), Object::Table("ks", "a")];
        assert_eq!(objects.map(|object| state.roles().rights("app").unwrap().may(right, object)), [true, true, false]);
    }

    let existing = create_table(4, CreateTable { if_not_exists: true, ..simple_table("ks", "a") });
    assert_eq!(without_effect(&state, &by("app", existing.clone())), Ok(Applied::AlreadySo));
    assert!(Entry::decode(by("app", by("app", existing)).encode().into()).is_err());
}

#[test]
fn nothing_is_created_without_the_grants() {
    let on_bucket = |number: u32| Grant {
        right: Right::Restore,
        scope: Scope::Bucket(BucketPath::new("", "backups", &number.to_string())),
    };
    let permits = (0..9_998).map(on_bucket).map(Permit::from).collect();
    let state = run(at_level(Level::FOUR), &[change("app", RoleAction::Grant(permits))]);

    for (role, reason) in [("app", Reason::TooMany), ("dropped", Reason::UnknownRole)] {
        assert_eq!(without_effect(&state, &by(role, create_keyspace("own", &[]))), Err(reason));
    }
}
