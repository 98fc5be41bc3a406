//! The entries that change roles, and a state with roles.

use trefoil_meta::metadata::{
    Applied, BucketPath, ClusterState, Entry, Epoch, Grant, Level, PasswordHash, Right, RoleAction, RoleChange, Scope,
    apply,
};

use crate::kept::{golden, kept};

#[test]
fn roles_are_kept() {
    let before = ClusterState::decode(kept("cluster-state", &[])).expect("a state");
    let table = before.schema().tables().next().expect("a table");
    let keyspace = before.schema().keyspace(table.keyspace).expect("its keyspace").name.clone();
    let hash = |byte| Some(PasswordHash { memory_kib: 19_456, passes: 2, salt: [byte; 16], digest: [!byte; 32] });
    let mut grants = vec![
        Grant { right: Right::Read, scope: Scope::Keyspace(keyspace.clone()) },
        Grant { right: Right::Write, scope: Scope::Table(keyspace, table.name.clone()) },
        Grant { right: Right::Restore, scope: Scope::Bucket(BucketPath::new("https://s3.example", "old", "a/b")) },
    ];
    grants.extend(Right::ALL.map(|right| Grant { right, scope: Scope::Everything }));
    let admin = Grant { right: Right::Admin, scope: Scope::Everything };
    let changes = [
        ("create", "app", RoleAction::Create { password: hash(1), if_not_exists: false, login: None }),
        ("create-without-password", "probe", RoleAction::Create { password: None, if_not_exists: true, login: None }),
        ("set-password", "app", RoleAction::SetPassword(hash(2))),
        ("grant", "app", RoleAction::Grant(grants.into_iter().map(Into::into).collect())),
        ("revoke", "app", RoleAction::Revoke(vec![admin.into()])),
        ("drop", "probe", RoleAction::Drop { if_exists: true }),
    ];
    let (mut state, _) = apply(&before, Epoch { generation: 0, index: 8 }, &Entry::LevelRaised(Level::TWO));
    for ((name, role, action), index) in changes.into_iter().zip(9..) {
        let entry = Entry::Role(RoleChange { role: role.to_owned(), action });
        assert_eq!(
            Entry::decode(golden(&format!("v2/metadata-role-{name}"), &entry.encode())).expect("an entry"),
            entry
        );
        if name == "drop" {
            assert_eq!(
                ClusterState::decode(golden("v2/cluster-state-roles", &state.encode())).expect("a state"),
                state
            );
        }
        let (next, verdict) = apply(&state, Epoch { generation: 0, index }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{name}");
        state = next;
    }
}

#[test]
fn an_imported_hash_is_kept() {
    let action = RoleAction::SetPassword(PasswordHash::bcrypt(10, [5; 16], [6; 23]));
    let entry = Entry::Role(RoleChange { role: "app".to_owned(), action });
    assert_eq!(Entry::decode(golden("v4/metadata-role-set-bcrypt", &entry.encode())).expect("an entry"), entry);

    let before = ClusterState::decode(kept("v2/cluster-state-roles", &[])).expect("a state");
    let (raised, _) = apply(&before, before.epoch(), &Entry::LevelRaised(Level::FOUR));
    let (state, _) = apply(&raised, before.epoch(), &entry);
    assert_eq!(ClusterState::decode(golden("v4/cluster-state-bcrypt", &state.encode())).expect("a state"), state);
}

#[test]
fn a_creation_with_its_creator_is_kept() {
    let creation = Box::new(Entry::decode(kept("metadata-create-keyspace", &[])).expect("an entry"));
    let entry = Entry::CreatedBy { role: "app".to_owned(), creation };
    assert_eq!(Entry::decode(golden("v4/metadata-created-by", &entry.encode())).expect("an entry"), entry);
}
