//! The digests of replaced definitions, and the states that they reject.

use trefoil_meta::metadata::{
    Applied, ClusterState, Entry, Epoch, Grant, Level, Permit, Right, RoleAction, RoleChange, Scope, apply,
};
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, DropKeyspace, InertValue, TableId, TableOptions, Type,
};
use uuid::Uuid;

use crate::kept::golden;
use crate::topology::born;

fn role(name: &str, action: RoleAction) -> Entry {
    Entry::Role(RoleChange { role: name.into(), action })
}

fn create(name: &str) -> Entry {
    role(name, RoleAction::Create { password: None, if_not_exists: false, login: None })
}

fn reading() -> Vec<Permit> {
    vec![Grant { right: Right::Read, scope: Scope::Everything }.into()]
}

fn setting(level: &str) -> Entry {
    Entry::Settings([("log.level".to_owned(), Some(level.to_owned()))].into())
}

fn keyspace_option() -> Entry {
    let inert = [("durable_writes".to_owned(), InertValue::Scalar("false".into()))].into();
    Entry::AlterKeyspace { name: "ks".into(), inert, if_exists: false }
}

fn after(state: &ClusterState, entries: impl IntoIterator<Item = Entry>) -> ClusterState {
    let mut state = state.clone();
    for entry in entries {
        let (next, verdict) = apply(&state, Epoch { index: state.epoch().index + 1, ..state.epoch() }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        state = next;
    }
    state
}

/// The role `app` has been granted a right, has lost it, and has it again.
fn common(level: Level) -> ClusterState {
    let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
    let table = CreateTable {
        keyspace: "ks".into(),
        name: "t".into(),
        columns: vec![ColumnDefinition { name: "k".into(), ty: Type::Blob, kind: ColumnKind::PartitionKey }],
        options: TableOptions::default(),
        if_not_exists: false,
    };
    let schema = [Entry::from(keyspace), Entry::CreateTable { id: TableId(Uuid::from_u128(5)), table }];
    let grants =
        [RoleAction::Grant, RoleAction::Revoke, RoleAction::Grant].map(|action| role("app", action(reading())));
    after(&born(level), schema.into_iter().chain([create("app")]).chain(grants))
}

#[test]
fn the_digests_keep_their_bytes() {
    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    let earlier = common(Level::SIX);
    let state = after(&earlier, [setting("debug"), keyspace_option(), drop]);

    let kept = ClusterState::decode(golden("v6/cluster-state-lineage", &state.encode())).expect("a state");
    assert_eq!(kept, state);
    assert_eq!(earlier.unknown_to(&kept), None);
}

#[test]
fn a_later_state_that_lacks_a_change_is_told_from_one_that_has_replaced_it() {
    let common = common(Level::SIX);
    let others = || [create("x"), create("y"), create("z")];
    let dropped = role("app", RoleAction::Drop { if_exists: false });
    for (change, name) in [
        (role("app", RoleAction::Revoke(reading())), "role app"),
        (dropped, "role app"),
        (create("new"), "role new"),
        (keyspace_option(), "keyspace ks"),
        (setting("debug"), "the live settings"),
    ] {
        let own = after(&common, [change.clone()]);
        let forked = after(&common, others());
        assert_eq!(own.unknown_to(&forked), Some(format!("this node's version of {name}")));

        let repeated = after(&forked, [change]);
        let descendant = after(&own, others());
        for later in [&repeated, &descendant] {
            assert_eq!(common.unknown_to(later), None, "{name}");
            assert_eq!(own.unknown_to(&after(later, [setting("warn")])), None, "{name}");
        }
        assert_eq!(repeated.encode_for_comparison(), descendant.encode_for_comparison());
    }
}

#[test]
fn a_state_is_not_rejected_for_changes_that_have_no_record() {
    let many = |count| (0..count).map(|at| setting(["debug", "warn"][at % 2]));
    for (level, changes) in [(Level::FIVE, 0), (Level::SIX, 1_024)] {
        let own = common(level);
        let later = after(&after(&own, [create("new")]), many(changes));
        assert_eq!(own.unknown_to(&later), None);
        assert!(own.unexplained_in(&later).contains(&"role new".to_owned()));
    }

    // The evicted records are older than the fork.
    let full = after(&common(Level::SIX), many(1_024));
    assert!(after(&full, [create("new")]).unknown_to(&after(&full, many(2))).is_some());
}
