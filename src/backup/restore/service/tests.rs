//! What a restore does to roles and settings, checked on the state after its entry.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::num::NonZeroU32;

use trefoil_meta::metadata::{
    AdaptiveLimit, Applied, BootstrapRecord, CertificateChange, ClusterState, Entry, Grant, Level, LimitChange, Member,
    PasswordHash, Permission, Permit, Quota, Reason, RepairChange, RepairSchedule, RestoreBegun, RestoredTable,
    Revocation, RevocationTarget, Right, RoleAction, RoleChange, Scope, Subject, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    ColumnDefinition, ColumnKind, CreateKeyspace, CreateTable, DropTable, KeyspaceId, NodeId, Stamp, Table, TableId,
    TableOptions, Type, VnodeBits,
};
use uuid::Uuid;

use super::{Service, ServiceChanges};

fn empty(level: Level) -> ClusterState {
    let zone = Zone { region: "eu".into(), name: "a".into() };
    let members = vec![Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }];
    let vnode_bits = VnodeBits::new(2).unwrap();
    initial_state(&BootstrapRecord { cluster: Uuid::from_u128(1), name: "c".into(), vnode_bits, members }, level)
        .unwrap()
}

fn after(state: &ClusterState, entries: &[Entry]) -> ClusterState {
    entries.iter().fold(state.clone(), |state, entry| {
        assert_eq!(&Entry::decode(entry.encode().into()).unwrap(), entry);
        let (next, verdict) = apply(&state, state.epoch(), entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        assert_eq!(ClusterState::decode(next.encode().into()).unwrap(), next);
        next
    })
}

fn table(id: u128, name: &str) -> Entry {
    let columns = vec![ColumnDefinition { name: "k".into(), ty: Type::Int, kind: ColumnKind::PartitionKey }];
    let options = TableOptions::default();
    let table = CreateTable { keyspace: "ks".into(), name: name.into(), columns, options, if_not_exists: false };
    Entry::CreateTable { id: TableId(Uuid::from_u128(id)), table }
}

fn drop_table(name: &str) -> Entry {
    Entry::DropTable(DropTable { keyspace: "ks".into(), name: name.into(), if_exists: false })
}

fn change(role: &str, action: RoleAction) -> Entry {
    Entry::Role(RoleChange { role: role.into(), action })
}

fn create(role: &str, byte: u8) -> Entry {
    let password = Some(PasswordHash { memory_kib: 64, passes: 1, salt: [byte; 16], digest: [byte; 32] });
    change(role, RoleAction::Create { password, if_not_exists: false, login: None })
}

fn on_table(right: Right, name: &str) -> Grant {
    Grant { right, scope: Scope::Table("ks".into(), name.into()) }
}

fn quota(subject: Subject, rate: u32) -> Entry {
    Entry::Limits(LimitChange::SetQuota(subject, Quota { rate: NonZeroU32::new(rate), concurrency: None }))
}

fn schedule(time_of_day_s: u32) -> Entry {
    let schedule = RepairSchedule { time_of_day_s, ..RepairSchedule::default() };
    Entry::Repair(RepairChange::Schedule { schedule, window_s: None, at: Stamp(1) })
}

/// A cluster at level 2, like those of the second release, with the tables `ks.a` and `ks.b`.
fn source() -> ClusterState {
    let keyspace = CreateKeyspace { name: "ks".into(), replication: Default::default(), if_not_exists: false };
    let grants = [
        Grant { right: Right::Read, scope: Scope::Keyspace("ks".into()) },
        on_table(Right::Write, "a"),
        on_table(Right::Schema, "b"),
        Grant { right: Right::Monitor, scope: Scope::Everything },
    ];
    let entries = [
        Entry::from(keyspace),
        table(1, "a"),
        table(2, "b"),
        create("app", 1),
        change("app", RoleAction::Grant(grants.map(Permit::from).into())),
        create("boss", 2),
        change("boss", RoleAction::Grant(vec![Grant { right: Right::Admin, scope: Scope::Everything }.into()])),
        quota(Subject::Role("app".into()), 10),
        quota(Subject::Table("ks".into(), "a".into()), 20),
        Entry::Limits(LimitChange::SetAdaptive(Some(AdaptiveLimit::default()))),
        schedule(3_600),
    ];
    after(&empty(Level::TWO), &entries)
}

/// The source, later and at level 3.
fn later(entries: &[Entry]) -> ClusterState {
    after(&after(&source(), &[Entry::LevelRaised(Level::THREE)]), entries)
}

/// The entry that restores tables of the source, each given by its old and new name, with all roles and settings.
fn plan(here: &ClusterState, tables: &[(&str, &str)]) -> (Entry, ServiceChanges, ServiceChanges) {
    let source = source();
    let restored = tables.iter().zip(100..).map(|((old, new), id)| {
        let id = TableId(Uuid::from_u128(id));
        let old = Table::clone(source.schema().table_named("ks", old).unwrap());
        let table = Table { id, keyspace: KeyspaceId(0), name: (*new).to_owned(), ..old };
        RestoredTable { keyspace: "ks".into(), table, next_column: 2 }
    });
    let begin = (!tables.is_empty()).then(|| {
        Entry::from(RestoreBegun {
            restore: Uuid::from_u128(7),
            plan: Default::default(),
            keyspaces: vec![("ks".into(), Default::default())],
            types: Vec::new(),
            tables: restored.collect(),
        })
    });
    let renamed = tables.iter().find(|(old, new)| old != new).map(|(old, new)| ("ks", *old, *new));
    let begun = after(here, begin.as_slice());
    let service = Service { source: &source, here, begun: &begun, renamed };
    let (roles, settings) = (service.roles(), service.settings(true, Stamp(2)));
    let entries = begin.into_iter().chain(roles.entries.clone()).chain(settings.entries.clone());
    (Entry::ServiceRestored(entries.collect()), roles, settings)
}

fn restored(here: &ClusterState, tables: &[(&str, &str)]) -> ClusterState {
    after(here, &[plan(here, tables).0])
}

fn grants(state: &ClusterState) -> Vec<String> {
    state.roles().get("app").unwrap().grants().map(Grant::to_string).collect()
}

#[test]
fn a_new_cluster_gets_everything_at_once_or_after_its_tables_and_a_repetition_changes_nothing() {
    let (source, here) = (source(), empty(Level::THREE));
    let (entry, roles, _) = plan(&here, &[("a", "a"), ("b", "b")]);
    assert_eq!(roles.roles, ["app", "boss"]);
    let Entry::ServiceRestored(parts) = &entry else { unreachable!() };
    let at_once = after(&here, std::slice::from_ref(&entry));
    for state in [&at_once, &restored(&after(&here, &parts[..1]), &[])] {
        assert!(state.roles().iter().eq(source.roles().iter()));
        assert_eq!(state.traffic_limits(), source.traffic_limits());
        assert_eq!(state.repairs().schedule(), source.repairs().schedule());
        assert_eq!((state.audit_window_s(), state.ring()), (here.audit_window_s(), here.ring()));
        let (_, roles, settings) = plan(state, &[]);
        assert_eq!([roles, settings], [ServiceChanges::default(), ServiceChanges::default()]);
    }
    assert_eq!(apply(&at_once, at_once.epoch(), &entry), (at_once.clone(), Ok(Applied::AlreadySo)));
}

#[test]
fn an_existing_role_keeps_its_password_and_gains_grants_only_on_what_is_created() {
    let here = after(&empty(Level::THREE), &[create("app", 9), create("boss", 9)]);
    let (entry, roles, _) = plan(&here, &[("a", "a")]);
    let state = after(&here, &[entry]);
    assert_eq!(grants(&state), ["read on keyspace ks", "write on table ks.a"]);
    assert_eq!(state.roles().get("app").unwrap().password(), here.roles().get("app").unwrap().password());
    assert_eq!(state.roles().get("boss"), here.roles().get("boss"));
    let skipped = [
        "the password of role app: the role exists, and keeps its own",
        "schema on table ks.b for role app: the object is not restored",
        "monitor on the cluster for role app: the role exists without it",
        "the password of role boss: the role exists, and keeps its own",
        "admin on the cluster for role boss: the role exists without it",
    ];
    assert_eq!(roles.skipped, skipped);
}

#[test]
fn a_dropped_role_is_listed_and_a_revoked_grant_stays_revoked() {
    let revoked = change("app", RoleAction::Revoke(vec![on_table(Right::Schema, "b").into()]));
    let here = later(&[change("boss", RoleAction::Drop { if_exists: false }), revoked, drop_table("a")]);
    let (entry, roles, _) = plan(&here, &[("a", "a")]);
    assert_eq!(roles.roles, ["boss"]);
    assert_eq!(
        grants(&after(&here, &[entry])),
        ["read on keyspace ks", "write on table ks.a", "monitor on the cluster"]
    );
}

#[test]
fn grants_and_quotas_follow_a_table_to_its_new_name_and_those_of_that_name_do_not() {
    let state = restored(&later(&[drop_table("b")]), &[("a", "b")]);
    assert_eq!(
        grants(&state),
        ["read on keyspace ks", "write on table ks.a", "write on table ks.b", "monitor on the cluster"]
    );
    let subjects: Vec<String> = state.traffic_limits().quotas.keys().map(Subject::to_string).collect();
    assert_eq!(subjects, ["role app", "table ks.a", "table ks.b"]);
}

#[test]
fn settings_of_this_cluster_stay_and_a_quota_needs_its_role() {
    let here = later(&[quota(Subject::Role("app".into()), 11), schedule(7_000)]);
    let (_, _, settings) = plan(&here, &[]);
    assert_eq!((settings.entries.len(), settings.skipped.len()), (0, 2), "{settings:?}");

    let (source, here) = (source(), empty(Level::THREE));
    let settings = Service { source: &source, here: &here, begun: &here, renamed: None }.settings(false, Stamp(2));
    assert_eq!(settings.skipped[0], "the quota of role app: the object is not restored");
    assert!(after(&here, &[Entry::ServiceRestored(settings.entries)]).traffic_limits().quotas.is_empty());
}

#[test]
fn a_refused_part_leaves_nothing_of_the_others() {
    let (entry, ..) = plan(&empty(Level::THREE), &[("a", "a")]);
    let foreign = Entry::ServiceRestored(vec![create("app", 1), Entry::NodeStarted(NodeId(1))]);
    for (here, entry, reason) in [
        (after(&empty(Level::THREE), &[create("boss", 9)]), &entry, Reason::Exists),
        (empty(Level::TWO), &entry, Reason::Level),
        (empty(Level::THREE), &foreign, Reason::BadOption),
    ] {
        let (next, verdict) = apply(&here, here.epoch(), entry);
        assert_eq!((next, verdict.unwrap_err().reason), (here, reason));
    }
    assert!(Entry::decode(Entry::ServiceRestored(vec![entry]).encode().into()).is_err());
}

#[test]
fn cluster_settings_come_back_unless_this_cluster_has_set_them() {
    let set = |name: &str, value: &str| Entry::Settings([(name.to_owned(), Some(value.to_owned()))].into());
    let source = after(&empty(Level::THREE), &[set("a.x", "1"), set("b.x", "2"), set("c.x", "3")]);
    let here = after(&empty(Level::THREE), &[set("b.x", "9"), set("c.x", "3")]);
    let changes = Service { source: &source, here: &here, begun: &here, renamed: None }.settings(false, Stamp(1));
    assert_eq!(changes.restored, ["the setting a.x (1)"]);
    assert_eq!(changes.skipped, ["the setting b.x (2): this cluster keeps its own"]);
    let restored = after(&here, &[Entry::ServiceRestored(changes.entries)]);
    assert_eq!(restored.settings().values().map(String::as_str).collect::<Vec<_>>(), ["1", "9", "3"]);
}

#[test]
fn memberships_logins_parts_and_revocations_return_with_missing_roles() {
    let revoke = |key: &str, node| {
        let revocation = Revocation { at_s: 5, until_s: 9, node, ..Revocation::default() };
        Entry::Certificates(CertificateChange::Revoke { target: RevocationTarget::Key { key: key.into() }, revocation })
    };
    let source = later(&[
        change("team", RoleAction::Create { password: None, if_not_exists: false, login: Some(false) }),
        change("team", RoleAction::Grant(vec![Permit { permission: Permission::Drop, scope: Scope::Everything }])),
        change("app", RoleAction::GrantRole("team".into())),
        Entry::Certificates(CertificateChange::Outdate { role: "app".into(), at_s: 3 }),
        Entry::Certificates(CertificateChange::DropRole { role: "boss".into(), if_exists: false, at_s: 4 }),
        revoke("aa", None),
        revoke("bb", Some(NodeId(1))),
    ]);
    let changes = |here: &ClusterState| Service { source: &source, here, begun: here, renamed: None }.roles();
    let here = later(&["app", "boss"].map(|role| change(role, RoleAction::Drop { if_exists: false })));
    let state = after(&here, &[Entry::ServiceRestored(changes(&here).entries)]);
    assert!(state.roles().iter().eq(source.roles().iter()));
    assert_eq!(state.outdated_certificates(), source.outdated_certificates());
    assert_eq!(["aa", "bb"].map(|key| state.revocations().has_key(key.into())), [true, false]);
    assert!(changes(&state).entries.is_empty() && changes(&state).skipped[0].contains("of node 1"));

    let here = later(&[]);
    let state = after(&here, &[Entry::ServiceRestored(changes(&here).entries)]);
    assert_eq!(
        (state.roles().get("app"), state.roles().get("team")),
        (here.roles().get("app"), source.roles().get("team"))
    );
    assert!(changes(&here).skipped[0].ends_with("without it; use `trefoil role add-member team app`"));
}

#[test]
fn a_dropped_role_returns_with_its_certificates_but_not_with_revoked_ones() {
    let dropped = |role: &str, at_s| {
        Entry::Certificates(CertificateChange::DropRole { role: role.into(), if_exists: false, at_s })
    };
    let source = later(&[dropped("boss", 3), create("boss", 2)]);
    let changes = |here: &ClusterState| Service { source: &source, here, begun: here, renamed: None }.roles();
    let revocation = Revocation { at_s: 2, until_s: 99, ..Revocation::default() };
    let revoke = CertificateChange::Revoke { target: RevocationTarget::Client { name: "app".into() }, revocation };
    let here = after(&source, &[Entry::Certificates(revoke), dropped("app", 10), dropped("boss", 10)]);
    let state = after(&here, &[Entry::ServiceRestored(changes(&here).entries)]);
    assert_eq!(state.outdated_certificates().into_iter().collect::<Vec<_>>(), [("boss", 3)]);
    assert_eq!(state.revocations().all(), here.revocations().all());
    assert_eq!(changes(&state), ServiceChanges::default());

    let recreated = after(&here, &[create("app", 1)]);
    assert!(changes(&recreated).skipped[0].ends_with("`trefoil certs reinstate --role app`"));
}

#[test]
fn the_switch_of_the_nightly_incremental_audit_is_restored() {
    let source = after(&empty(Level::SIX), &[Entry::Repair(RepairChange::NightlyIncremental { enabled: false })]);
    let settings =
        |here: &ClusterState| Service { source: &source, here, begun: here, renamed: None }.settings(true, Stamp(2));

    let here = empty(Level::SIX);
    assert!(!after(&here, &[Entry::ServiceRestored(settings(&here).entries)]).repairs().allows_nightly_incremental());
}
