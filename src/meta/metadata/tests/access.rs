//! Memberships, the parts of the schema right, and revoked certificates.

use super::roles::{change, create, run, start};
use super::*;

const ROLES: [&str; 5] = ["a", "app", "b", "c", "d"];

/// The state of [`start`] at level 3, with all of [`ROLES`].
fn cluster() -> ClusterState {
    run(start(), &[Entry::LevelRaised(Level::THREE), create("a"), create("b"), create("c"), create("d")])
}

fn scopes() -> [Scope; 4] {
    let table = |name: &str| Scope::Table("ks".into(), name.into());
    [Scope::Everything, Scope::Keyspace("ks".into()), table("a"), table("b")]
}

fn permissions() -> Vec<Permission> {
    Right::ALL.map(Permission::Right).into_iter().chain(Permission::PARTS).collect()
}

fn join(member: &str, role: &str) -> Entry {
    change(member, RoleAction::GrantRole(role.into()))
}

fn drop_role(role: &str) -> Entry {
    change(role, RoleAction::Drop { if_exists: false })
}

fn refusal(state: &ClusterState, entry: &Entry) -> Reason {
    let (next, verdict) = apply(state, state.epoch(), entry);
    assert_eq!(&next, state);
    verdict.unwrap_err().reason
}

/// The role and those that it inherits, found by recursion.
fn inherited<'a>(state: &'a ClusterState, name: &'a str) -> BTreeSet<&'a str> {
    state.roles().get(name).unwrap().member_of().flat_map(|granted| inherited(state, granted)).chain([name]).collect()
}

fn role_entry() -> impl Strategy<Value = Entry> {
    let role = || select(ROLES.to_vec());
    (0..10_u8, role(), role(), select(permissions()), select(scopes().to_vec())).prop_map(
        |(kind, role, other, permission, scope)| match kind {
            0 => drop_role(role),
            1 => create(role),
            2 => change(role, RoleAction::RevokeRole(other.into())),
            3..=5 => join(role, other),
            6 => change(role, RoleAction::Revoke(vec![Permit { permission, scope }])),
            _ => change(role, RoleAction::Grant(vec![Permit { permission, scope }])),
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_index_answers_like_a_search_of_all_inherited_grants(entries in vec(role_entry(), 0..60)) {
        let state = entries.iter().fold(cluster(), |state, entry| apply(&state, state.epoch(), entry).0);
        prop_assert_eq!(&ClusterState::decode(state.encode().into()).unwrap(), &state);
        for (name, _) in state.roles().iter() {
            let rights = state.roles().rights(name).unwrap();
            let roles = inherited(&state, name);
            prop_assert!(rights.roles().map(|(name, _)| name).eq(roles.iter().copied()));
            prop_assert!(ROLES.iter().all(|other| rights.inherits(other) == roles.contains(other)));
            let held: Vec<Permit> = roles.iter().flat_map(|role| state.roles().get(role).unwrap().permits()).collect();
            for scope in scopes() {
                for wanted in permissions() {
                    let gives = |it: &Permit| {
                        it.whole().allows(wanted.right(), scope.object()) && (!it.is_part() || it.permission == wanted)
                    };
                    prop_assert_eq!(rights.has(wanted, scope.object()), held.iter().any(gives));
                }
            }
        }
    }
}

#[test]
fn a_long_chain_inherits_and_a_drop_breaks_it_for_good() {
    let name = |number: usize| format!("r{number:03}");
    let admin = Grant { right: Right::Admin, scope: Scope::Everything };
    let mut entries: Vec<Entry> = (0..130).map(|number| create(&name(number))).collect();
    entries.extend((1..130).map(|number| join(&name(number - 1), &name(number))));
    entries.push(change("r129", RoleAction::Grant(vec![admin.into()])));
    let state = run(cluster(), &[Entry::ServiceRestored(entries)]);
    let is_admin =
        |state: &ClusterState, role: &str| state.roles().rights(role).unwrap().may(Right::Admin, Object::Cluster);
    assert!(is_admin(&state, "r000") && !is_admin(&state, "app"));
    for (entry, reason) in [
        (join("r129", "r000"), Reason::BadOption),
        (join("app", "app"), Reason::BadOption),
        (join("app", "nobody"), Reason::UnknownRole),
        (change("r000", RoleAction::RevokeRole("r002".into())), Reason::BadOption),
    ] {
        assert_eq!(refusal(&state, &entry), reason, "{entry:?}");
    }
    let state = run(state, &[drop_role("r070"), create("r070"), join("r070", "r071")]);
    assert!(is_admin(&state, "r070") && !is_admin(&state, "r069"));
}

#[test]
fn a_role_stays_the_same_until_it_is_dropped() {
    let state = cluster();
    let life = state.roles().get("app").unwrap().life();
    let state = run(state, &[join("app", "a"), change("app", RoleAction::SetLogin(false)), drop_role("a")]);
    assert!(life.is_of(state.roles().get("app").unwrap()));
    assert!(!life.is_of(run(state, &[drop_role("app"), create("app")]).roles().get("app").unwrap()));
}

#[test]
fn all_parts_are_the_schema_right_and_revoking_one_leaves_the_others() {
    let [_, keyspace, table, _] = scopes();
    let permit = |permission, scope: &Scope| vec![Permit { permission, scope: scope.clone() }];
    let grant = |part, scope: &Scope| change("app", RoleAction::Grant(permit(part, scope)));
    let held =
        |state: &ClusterState| state.roles().get("app").unwrap().permits().map(|it| it.to_string()).collect::<Vec<_>>();
    let state = run(cluster(), &Permission::PARTS.map(|part| grant(part, &keyspace)));
    assert_eq!(held(&state), ["schema on keyspace ks"]);
    let revoke = change("app", RoleAction::Revoke(permit(Permission::Drop, &keyspace)));
    let state = run(state, &[revoke.clone(), grant(Permission::Drop, &table)]);
    assert_eq!(held(&state), ["create on keyspace ks", "alter on keyspace ks", "drop on table ks.a"]);
    let may = |table| state.roles().rights("app").unwrap().may(Right::Schema, Object::Table("ks", table));
    assert!(may("a") && !may("b"));
    assert_eq!(refusal(&state, &revoke), Reason::BadOption);
    assert_eq!(refusal(&state, &grant(Permission::Create, &table)), Reason::BadOption);
    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    assert!(held(&run(state, &[drop])).is_empty());

    let outdate = Entry::Certificates(CertificateChange::Outdate { role: "app".into(), at_s: 1 });
    for entry in [revoke, join("app", "app"), change("app", RoleAction::SetLogin(false)), outdate] {
        assert_eq!(refusal(&start(), &entry), Reason::Level, "{entry:?}");
    }
    run(start(), &[grant(Permission::SCHEMA, &keyspace)]);
}

fn revoke(target: RevocationTarget, at_s: i64, until_s: i64) -> Entry {
    let revocation = Revocation { at_s, until_s, ..Revocation::default() };
    Entry::Certificates(CertificateChange::Revoke { target, revocation })
}

#[test]
fn a_revocation_covers_its_target_until_it_has_expired() {
    let (key, client) = (RevocationTarget::Key { key: "aa".into() }, RevocationTarget::Client { name: "app".into() });
    let serial = || RevocationTarget::Serial { serial: "7".into() };
    let state = run(cluster(), &[revoke(key.clone(), 10, 100), revoke(serial(), 10, 50), revoke(client, 20, 200)]);
    let covered = |state: &ClusterState| {
        let all = [("aa", "1", "", 99), ("bb", "7", "", 99), ("bb", "1", "app", 20), ("bb", "1", "app", 21)];
        all.map(|(key, serial, client, issued_s)| {
            state.revocations().covers(CertificateFacts { key, serial, client, issued_s })
        })
    };
    assert_eq!(covered(&state), [true, true, true, false]);
    let state = run(state, &[revoke(key.clone(), 51, 60)]);
    assert_eq!(covered(&state), [true, false, true, false]);
    assert_eq!(state.revocations().all()[&key].until_s, 100, "a repetition never shortens it");
    let state = run(state, &[Entry::Certificates(CertificateChange::Reinstate { target: key })]);
    assert_eq!(covered(&state), [false, false, true, false]);
    for text in [String::new(), "x".repeat(129)] {
        assert_eq!(refusal(&state, &revoke(RevocationTarget::Client { name: text }, 1, 2)), Reason::BadOption);
    }
}

#[test]
fn the_certificates_of_a_dropped_role_stay_outdated_however_many_roles_are_dropped() {
    let dropped = |role: &str, at_s| {
        Entry::Certificates(CertificateChange::DropRole { role: role.into(), if_exists: false, at_s })
    };
    let outdated =
        |state: &ClusterState, role: &str| [10, 11].map(|at_s| state.roles().get(role).unwrap().is_outdated(at_s));
    let state = run(cluster(), &[dropped("app", 10), create("app"), drop_role("app"), create("app"), create("new")]);
    assert_eq!([outdated(&state, "app"), outdated(&state, "new")], [[true, false], [false, false]]);
    let target = RevocationTarget::Client { name: "app".into() };
    let state = run(state, &[Entry::Certificates(CertificateChange::Reinstate { target })]);
    assert_eq!(outdated(&state, "app"), [false, false]);

    let later = (0..2_000).flat_map(|number| [create(&format!("t{number}")), dropped(&format!("t{number}"), 20)]);
    let state = run(state, &[dropped("app", 10), Entry::ServiceRestored(later.collect())]);
    assert_eq!((state.outdated_certificates().len(), state.outdated_certificates().get("app")), (2_000, None));
    assert_eq!(outdated(&run(state, &[create("app")]), "app"), [true, false]);
}
