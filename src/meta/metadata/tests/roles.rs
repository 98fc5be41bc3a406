//! Roles: their entries, the lifetime of their grants, and what a grant covers.

use super::*;

pub(super) fn change(role: &str, action: RoleAction) -> Entry {
    Entry::Role(RoleChange { role: role.into(), action })
}

pub(super) fn create(role: &str) -> Entry {
    let password = PasswordHash { memory_kib: 64, passes: 1, salt: [0xa5; 16], digest: [0xd1; 32] };
    change(role, RoleAction::Create { password: Some(password), if_not_exists: false, login: None })
}

fn grant(right: Right, scope: Scope) -> Entry {
    change("app", RoleAction::Grant(vec![Grant { right, scope }.into()]))
}

fn table(name: &str) -> Scope {
    Scope::Table("ks".into(), name.into())
}

fn bucket(endpoint: &str, prefix: &str) -> BucketPath {
    BucketPath::new(endpoint, "backups", prefix)
}

/// Applies entries that must all succeed. Each entry and each state must survive its encoding.
pub(super) fn run(state: ClusterState, entries: &[Entry]) -> ClusterState {
    entries.iter().fold(state, |state, entry| {
        assert_eq!(&Entry::decode(entry.encode().into()).unwrap(), entry);
        let (next, verdict) = apply(&state, at(state.epoch().index + 1), entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        assert_eq!(ClusterState::decode(next.encode().into()).unwrap(), next);
        next
    })
}

/// The keyspace `ks` with the tables `a` and `b`, and the role `app`.
pub(super) fn start() -> ClusterState {
    let tables = [create_table(1, simple_table("ks", "a")), create_table(2, simple_table("ks", "b"))];
    let state = run(initial_state(&seed(), Level::TWO).unwrap(), &[create_keyspace("ks", &[]), create("app")]);
    run(state, &tables)
}

fn may(state: &ClusterState, right: Right, object: Object<'_>) -> bool {
    state.roles().get("app").unwrap().may(right, object)
}

#[test]
fn grants_survive_truncate_but_not_drop() {
    let state = run(start(), &[grant(Right::Read, table("a")), grant(Right::Write, Scope::Keyspace("ks".into()))]);
    let truncate = TruncateTable { keyspace: "ks".into(), name: "a".into() };
    let state = run(state, &[Entry::TruncateTable { id: TableId(Uuid::from_u128(3)), table: truncate }]);
    assert!(may(&state, Right::Read, Object::Table("ks", "a")));

    let drop = Entry::DropTable(DropTable { keyspace: "ks".into(), name: "a".into(), if_exists: false });
    let state = run(state, &[drop, create_table(4, simple_table("ks", "a"))]);
    assert!(!may(&state, Right::Read, Object::Table("ks", "a")));
    assert!(may(&state, Right::Write, Object::Table("ks", "a")));

    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    let state = run(state, &[grant(Right::Read, table("b")), drop, create_keyspace("ks", &[])]);
    assert_eq!(state.roles().get("app").unwrap().grants().count(), 0);
}

#[test]
fn a_role_that_is_created_again_has_no_rights() {
    let drop = change("app", RoleAction::Drop { if_exists: false });
    let state = run(start(), &[grant(Right::Admin, Scope::Everything), drop, create("app")]);
    assert!(!may(&state, Right::Monitor, Object::Cluster));
}

#[test]
fn a_grant_covers_its_scope_and_nothing_else() {
    let path = bucket("", "data");
    let objects = [
        Object::Cluster,
        Object::Keyspace("ks"),
        Object::Table("ks", "a"),
        Object::Table("ks", "b"),
        Object::Table("ks2", "a"),
        Object::Bucket(&path),
    ];
    for (right, scope, rights, covered) in [
        (Right::Read, table("a"), &[Right::Read][..], "..x..."),
        (Right::Schema, Scope::Keyspace("ks".into()), &[Right::Schema], ".xxx.."),
        (Right::Write, Scope::Everything, &[Right::Write], "xxxxx."),
        (Right::Restore, Scope::Everything, &[Right::Restore, Right::Monitor], "xxxxx."),
        (Right::Restore, Scope::Bucket(path.clone()), &[Right::Restore], ".....x"),
        (Right::Admin, Scope::Everything, &Right::ALL, "xxxxxx"),
    ] {
        let state = run(start(), &[grant(right, scope.clone())]);
        for asked in Right::ALL {
            let found: String =
                objects.iter().map(|object| if may(&state, asked, *object) { 'x' } else { '.' }).collect();
            assert_eq!(
                found,
                if rights.contains(&asked) { covered } else { "......" },
                "{right:?} {scope:?} {asked:?}"
            );
        }
    }
}

/// Scylla Manager tested paths by string prefix, so that /data-backup passed as a part of /data.
#[test]
fn b094_bucket_paths_are_compared_by_segments() {
    let granted = bucket("https://s3.example", "data/");
    for prefix in ["data", "data/", "data/x/y"] {
        assert!(granted.contains(&bucket("https://s3.example", prefix)), "{prefix}");
    }
    for prefix in ["", "dat", "data-backup/x", "/data", "data/../x", "data//x", "data/%2e%2e/x", "data/\0", "data/."] {
        assert!(!granted.contains(&bucket("https://s3.example", prefix)), "{prefix}");
    }
    for endpoint in ["", "http://s3.example", "https://s3.example.org", "https://s3.example:1"] {
        assert!(!granted.contains(&bucket(endpoint, "data")), "{endpoint}");
    }
    assert!(!granted.contains(&BucketPath::new("https://s3.example", "backups2", "data")));
}

#[test]
fn wrong_changes_are_refused_whole() {
    let state = start();
    let read = |scope| Permit::from(Grant { right: Right::Read, scope });
    for (entry, reason) in [
        (create("app"), Reason::Exists),
        (create("a:b"), Reason::BadName),
        (create(""), Reason::BadName),
        (change("other", RoleAction::Drop { if_exists: false }), Reason::UnknownRole),
        (change("other", RoleAction::SetPassword(None)), Reason::UnknownRole),
        (change("app", RoleAction::Grant(vec![read(table("a")), read(table("c"))])), Reason::UnknownTable),
        (change("app", RoleAction::Revoke(vec![read(table("a"))])), Reason::BadOption),
        (grant(Right::Read, Scope::Keyspace("other".into())), Reason::UnknownKeyspace),
        (grant(Right::Admin, table("a")), Reason::BadOption),
        (grant(Right::Read, Scope::Bucket(bucket("", ""))), Reason::BadOption),
        (grant(Right::Restore, Scope::Bucket(bucket("", "a/../b"))), Reason::BadOption),
        (grant(Right::Restore, Scope::Bucket(bucket("https://key:secret@host", ""))), Reason::BadOption),
    ] {
        let (next, verdict) = apply(&state, state.epoch(), &entry);
        assert_eq!(verdict.map_err(|refusal| refusal.reason), Err(reason), "{entry:?}");
        assert_eq!(next, state);
    }
    let at_level_one = apply(&initial_state(&seed(), Level::ONE).unwrap(), at(1), &create("app")).1;
    assert_eq!(at_level_one.unwrap_err().reason, Reason::Level);
}

#[test]
fn debug_output_shows_no_hash() {
    let text = format!("{:?} {:?}", start(), create("app"));
    assert!(text.contains("PasswordHash(..)") && !text.contains("209, 209") && !text.contains("165, 165"), "{text}");
}
