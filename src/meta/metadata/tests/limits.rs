//! Traffic limits: their entries, their ranges, and the lifetime of quotas.

use super::roles::{change as change_role, create as create_role, run, start};
use super::*;

fn quota(rate: u32, concurrency: u32) -> Quota {
    Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(concurrency) }
}

fn set(subject: Subject, rate: u32, concurrency: u32) -> Entry {
    Entry::Limits(LimitChange::SetQuota(subject, quota(rate, concurrency)))
}

fn remove(subject: Subject) -> Entry {
    Entry::Limits(LimitChange::RemoveQuota(subject))
}

fn adaptive(target_us: u32, floor: u32, ceiling: u32) -> Entry {
    Entry::Limits(LimitChange::SetAdaptive(Some(AdaptiveLimit { target_us, floor, ceiling })))
}

fn role(name: &str) -> Subject {
    Subject::Role(name.into())
}

fn address(text: &str) -> Subject {
    Subject::Address(text.parse().unwrap())
}

fn table(name: &str) -> Subject {
    Subject::Table("ks".into(), name.into())
}

fn subjects(state: &ClusterState) -> Vec<String> {
    state.traffic_limits().quotas.keys().map(Subject::to_string).collect()
}

#[test]
fn quotas_are_replaced_whole_and_leave_no_bytes_when_removed() {
    let all = [table("a"), Subject::EachAddress, address("::1"), address("10.0.0.1"), Subject::EachRole, role("app")];
    let state = run(start(), &all.clone().map(|subject| set(subject, 10_000_000, 7)));
    let state = run(state, &[set(address("::ffff:10.0.0.1"), 0, 3), adaptive(100, 1, 1_000_000)]);
    assert_eq!(
        subjects(&state),
        ["role app", "each role", "address 10.0.0.1", "address ::1", "each address", "table ks.a"]
    );
    assert_eq!(state.traffic_limits().quotas[&address("10.0.0.1")], quota(0, 3));

    let state = run(state, &[remove(address("::ffff:10.0.0.1")), set(address("10.0.0.1"), 1, 0)]);
    let state = run(run(state, &all.map(remove)), &[Entry::Limits(LimitChange::SetAdaptive(None))]);
    assert_eq!(ClusterState { epoch: start().epoch, ..state }.encode(), start().encode());
}

#[test]
fn quotas_survive_truncate_but_not_drop() {
    let state = run(start(), &[table("a"), table("b"), role("app"), Subject::EachRole].map(|of| set(of, 5, 0)));
    let truncate = TruncateTable { keyspace: "ks".into(), name: "a".into() };
    let state = run(state, &[Entry::TruncateTable { id: TableId(Uuid::from_u128(3)), table: truncate }]);
    assert_eq!(subjects(&state), ["role app", "each role", "table ks.a", "table ks.b"]);

    let drop = Entry::DropTable(DropTable { keyspace: "ks".into(), name: "a".into(), if_exists: false });
    let state = run(state, &[drop, create_table(4, simple_table("ks", "a"))]);
    assert_eq!(subjects(&state), ["role app", "each role", "table ks.b"]);

    let state = run(state, &[change_role("app", RoleAction::Drop { if_exists: false }), create_role("app")]);
    let state = run(state, &[Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false })]);
    assert_eq!(subjects(&state), ["each role"]);
}

#[test]
fn the_limits_are_shared_until_they_change_and_survive_a_forced_recovery() {
    let state = run(start(), &[set(table("a"), 5, 0), adaptive(1_000_000, 4, 4)]);
    for (entry, verdict, is_shared) in [
        (set(table("a"), 5, 0), Applied::AlreadySo, true),
        (adaptive(1_000_000, 4, 4), Applied::AlreadySo, true),
        (create_keyspace("other", &[]), Applied::Changed, true),
        (set(table("a"), 6, 0), Applied::Changed, false),
    ] {
        let (next, found) = apply(&state, at(9), &entry);
        assert_eq!((found, Arc::ptr_eq(next.traffic_limits(), state.traffic_limits())), (Ok(verdict), is_shared));
    }
    let recovery = ForcedRecovery::plan(&[Survivor { node: NodeId(1), state: state.clone() }]).unwrap();
    assert_eq!(recovery.state().traffic_limits(), state.traffic_limits());
}

#[test]
fn wrong_changes_of_limits_are_refused() {
    let state = start();
    for (entry, reason) in [
        (set(role("other"), 1, 1), Reason::UnknownRole),
        (set(table("c"), 1, 1), Reason::UnknownTable),
        (set(Subject::Table("other".into(), "a".into()), 1, 1), Reason::UnknownKeyspace),
        (set(role("a\nb"), 1, 1), Reason::BadName),
        (remove(table("")), Reason::BadName),
        (remove(table("a")), Reason::BadOption),
        (set(Subject::EachRole, 0, 0), Reason::BadOption),
        (set(Subject::EachRole, 10_000_001, 0), Reason::BadOption),
        (adaptive(99, 1, 1), Reason::BadOption),
        (adaptive(1_000_001, 1, 1), Reason::BadOption),
        (adaptive(100, 0, 1), Reason::BadOption),
        (adaptive(100, 2, 1), Reason::BadOption),
        (adaptive(100, 1, 1_000_001), Reason::BadOption),
    ] {
        let (next, verdict) = apply(&state, state.epoch(), &entry);
        assert_eq!(verdict.map_err(|refusal| refusal.reason), Err(reason), "{entry:?}");
        assert_eq!(next, state);
    }
    let at_level_one = apply(&initial_state(&seed(), Level::ONE).unwrap(), at(1), &set(Subject::EachRole, 1, 1)).1;
    assert_eq!(at_level_one.unwrap_err().reason, Reason::Level);
}

#[test]
fn a_state_holds_only_quotas_that_entries_could_have_made() {
    let with = |subjects: Vec<Subject>| {
        let quotas = subjects.into_iter().map(|subject| (subject, quota(1, 0))).collect();
        ClusterState { limits: Arc::new(TrafficLimits { adaptive: None, quotas }), ..start() }
    };
    let addresses = |count: u32| -> Vec<_> { (0..count).map(|at| Subject::Address(at.to_be_bytes().into())).collect() };
    let full = run(with(addresses(999)), &[set(Subject::EachRole, 1, 0), set(Subject::EachRole, 2, 0)]);
    assert_eq!(apply(&full, at(9), &set(Subject::EachAddress, 1, 0)).1.unwrap_err().reason, Reason::TooMany);

    for (subjects, fault) in [
        (addresses(1_001), "limit of 1000 quotas"),
        (vec![address("::ffff:10.0.0.1")], "canonical"),
        (vec![table("c")], "no such table"),
    ] {
        let error = ClusterState::decode(with(subjects).encode().into()).unwrap_err();
        assert!(error.to_string().contains(fault), "{error}");
    }
}
