//! The metadata entries and the state of repair jobs, the calls of their driver, and a worker's file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_cluster::repair::extent::Extent;
use trefoil_cluster::repair::job::{Answer, Batch, Call, Ledgers, Progress, Request};
use trefoil_cluster::repair::outcome::{AuditOutcome, Finding, LinkBytes, Unproven};
use trefoil_meta::metadata::{
    Applied, AuditCoverage, ClusterState, Entry, Epoch, Level, Reason, RepairChange, RepairCounts, RepairExtent,
    RepairFinding, RepairMode, RepairSchedule, RepairScope, RepairSpec, RepairStarter, RepairState, RepairSummary,
    apply,
};
use trefoil_model::{NodeId, Stamp, Vnode};

use crate::kept::{golden, kept};

const AT: Stamp = Stamp(1_700_000_000_000_000);

fn summary() -> RepairSummary {
    let counts = RepairCounts { compared: 1_000, differing: 3, healed: 2 };
    RepairSummary {
        tables: 2,
        vnodes: 16,
        vnodes_checked: 15,
        counts,
        streamed_bytes: 300,
        links: BTreeMap::from([(("eu".to_owned(), "us".to_owned()), 4_000)]),
        differences: vec![("shop.orders".to_owned(), counts)],
        findings: vec![RepairFinding { object: "shop".into(), vnodes: 1, first: Vnode(5), reason: "down".into() }],
    }
}

/// A state with one ended and one paused job.
fn state() -> ClusterState {
    let mut state = ClusterState::decode(kept("v2/cluster-state-purge-resumed", &[])).expect("a state");
    let start = |key: &str, scope, regions, mode| {
        let spec = RepairSpec { scope, regions, mode, dry_run: false, give_up_after_s: 120 };
        RepairChange::Start { key: key.to_owned(), spec, starter: RepairStarter::Operator, at: AT }
    };
    let table = RepairScope::Table { keyspace: "shop".into(), table: "imported".into() };
    let keyspace = RepairScope::Keyspace { keyspace: "shop".into() };
    let regions = state.ring().region_names().map(str::to_owned).collect();
    let unproven = BTreeSet::from([state.schema().table_named("shop", "imported").expect("a table").id]);
    let (at, placement_sum) = (Stamp(AT.0 + 1), state.placement_sum());
    let end = RepairChange::End {
        job: 1,
        state: RepairState::NotProven,
        at,
        placement_sum,
        unproven,
        summary: summary(),
        coverage: None,
        extent: None,
    };
    let schedule = RepairSchedule { enabled: true, mode: RepairMode::Reconcile, time_of_day_s: 60, alarm_after_s: 600 };
    for (name, change) in [
        ("observe", RepairChange::Observe { at: AT }),
        ("schedule", RepairChange::Schedule { schedule, window_s: None, at: AT }),
        ("start-all", start("first", RepairScope::All, BTreeSet::new(), RepairMode::Audit)),
        ("start-table", start("second", table, regions, RepairMode::Audit)),
        ("start-keyspace", start("third", keyspace, BTreeSet::new(), RepairMode::Reconcile)),
        ("pause", RepairChange::Pause { job: 2, paused: true }),
        ("end", end),
    ] {
        let (name, entry) = (format!("v2/metadata-repair-{name}"), Entry::Repair(change));
        assert_eq!(Entry::decode(golden(&name, &entry.encode())).expect("an entry"), entry, "{name}");
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{name}");
        state = next;
    }
    state
}

#[test]
fn repair_jobs_are_kept() {
    let state = state();
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-repairs", &state.encode())).expect("a state"), state);

    let (job, table) =
        (state.repairs().job(2).expect("a job"), state.schema().table_named("shop", "imported").expect("a table"));
    let finding = |vnode| Finding {
        table: table.id,
        vnode: Vnode(vnode),
        placement: state.ring().placement(Vnode(vnode)),
        partitions: 5,
        compared: 50,
        differing: 1,
        differing_partitions: 1,
        healed: 1,
        unproven: (vnode == 2).then_some(Unproven::Altered),
    };
    let links = BTreeMap::from([(("eu".to_owned(), "us".to_owned()), LinkBytes { hashes: 200, rows: 100 })]);
    let outcome =
        AuditOutcome { findings: (0..4).map(finding).collect(), streamed_bytes: 90, links, ..Default::default() };
    let mut ledgers = Ledgers::default();
    let mut gaps = ledgers.record(&state, job, table.keyspace, &outcome, &Extent::default());
    gaps[0].reason = "altered".to_owned();
    let file = golden("v2/repair-job-ledgers", &ledgers.encode());
    assert_eq!(Ledgers::decode(file.clone()).expect("ledgers"), ledgers);
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(Ledgers::decode(Bytes::from(flipped)).is_err() && Ledgers::decode(file.slice(..at)).is_err(), "{at}");
    }

    let batch = Batch { keyspace: table.keyspace, vnodes: (0..4).map(Vnode).collect(), tables: vec![table.id] };
    let requests =
        [Request::Collect, Request::Audit { driver: NodeId(1), batch }, Request::Reconcile, Request::Progress];
    for (number, request) in (1..).zip(requests) {
        let call = Call { epoch: Epoch { generation: 0, index: 300 }, job: 2, request };
        assert_eq!(
            Call::decode(golden(&format!("v2/repair-job-call-{number}"), &call.encode())).expect("a call"),
            call
        );
    }
    let progress =
        Progress { summary: summary(), workers: vec![NodeId(3)], unrecorded_end: Some((AT, RepairState::Differing)) };
    let answers = [
        Answer::Audited { ledger: ledgers.of(job), gaps: gaps.clone() },
        Answer::Reconciled { placement_sum: 8, gaps },
        Answer::Progress { progress },
    ];
    for (number, answer) in (1..).zip(answers) {
        let bytes = golden(&format!("v2/repair-job-answer-{number}"), &answer.encode());
        assert_eq!(Answer::decode(bytes).expect("an answer"), answer);
    }
}

fn after(state: &ClusterState, entry: &Entry) -> (ClusterState, Result<Applied, Reason>) {
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    (next, verdict.map_err(|refusal| refusal.reason))
}

/// The entries of level 3, each with its name, and the state after them. `shop.imported` has failed in vnode 1.
pub fn audit_cycle() -> ([(&'static str, Entry); 2], ClusterState) {
    let changed = |state: ClusterState, entry: &Entry| {
        let (next, verdict) = after(&state, entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        next
    };
    let schedule = RepairSchedule::default();
    let window = Entry::Repair(RepairChange::Schedule { schedule, window_s: Some(7_200), at: AT });
    let state = changed(changed(state(), &Entry::LevelRaised(Level::THREE)), &window);
    let at = Stamp(AT.0 + 86_400_000_000);
    let start = state.scheduled_repair(at).expect("a job that is due");
    let state = changed(state, &start);
    let failed = state.schema().table_named("shop", "imported").expect("a table").id;
    let tables =
        state.schema().tables().map(|table| (table.id, move |vnode: Vnode| table.id != failed || vnode != Vnode(1)));
    let end = Entry::Repair(RepairChange::End {
        job: state.repairs().jobs().last().expect("a job").id,
        state: RepairState::NotProven,
        at: Stamp(at.0 + 1),
        placement_sum: state.placement_sum(),
        unproven: BTreeSet::from([failed]),
        summary: summary(),
        coverage: Some(AuditCoverage::new(&state, |vnode| vnode.0 < 3, tables)),
        extent: None,
    });
    let state = changed(state, &end);
    ([("v3/metadata-repair-window", window), ("v3/metadata-repair-end-night", end)], state)
}

#[test]
fn the_audit_cycle_is_kept() {
    let (entries, cycle) = audit_cycle();
    for (name, entry) in entries {
        let bytes = golden(name, &entry.encode());
        assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()), "{name}");
        assert_eq!(Entry::decode(bytes).expect("an entry"), entry, "{name}");
        assert_eq!(after(&state(), &entry).1, Err(Reason::Level), "{name}");
    }
    let bytes = golden("v3/cluster-state-audit-cycle", &cycle.encode());
    assert_eq!(ClusterState::decode(bytes.clone()).expect("a state"), cycle);
    // The section is the last. Checksums are the job of the files and messages that carry a state.
    for at in bytes.len() - 64..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(ClusterState::decode(Bytes::from(flipped)).ok().is_none_or(|other| other != cycle), "{at}");
        assert!(ClusterState::decode(bytes.slice(..at)).ok().is_none_or(|other| other != cycle), "{at}");
    }
}

#[test]
fn an_incremental_audit_is_kept() {
    let mut state = ClusterState::decode(kept("v2/cluster-state-purge-resumed", &[])).expect("a state");
    let (scope, regions, mode) = (RepairScope::All, BTreeSet::new(), RepairMode::Audit);
    let spec = RepairSpec { scope, regions, mode, dry_run: false, give_up_after_s: 120 };
    let start = Entry::Repair(RepairChange::Start {
        key: "changes".to_owned(),
        spec,
        starter: RepairStarter::OperatorIncremental,
        at: AT,
    });
    assert_eq!(Entry::decode(golden("v5/metadata-repair-incremental", &start.encode())).expect("an entry"), start);

    let (placement_sum, unproven) = (state.placement_sum(), BTreeSet::new());
    let end = RepairChange::End {
        job: 1,
        state: RepairState::Proven,
        at: AT,
        placement_sum,
        unproven,
        summary: summary(),
        coverage: None,
        extent: None,
    };
    let levels = [Level::THREE, Level::FOUR, Level::FIVE].map(Entry::LevelRaised);
    for entry in levels.into_iter().chain([start, Entry::Repair(end)]) {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        state = next;
    }

    assert!(
        state.repairs().is_incremental(1)
            && state.schema().tables().all(|table| state.repairs().changes_verified_at(table.id) == Some(AT))
    );
    assert_eq!(ClusterState::decode(golden("v5/cluster-state-incremental", &state.encode())).expect("a state"), state);
}

/// The state after the first night, at level 6 and with a second night open.
fn second_night() -> ClusterState {
    let (state, _) = after(&audit_cycle().1, &Entry::LevelRaised(Level::SIX));
    let reconcile = state.repairs().open_jobs().find(|job| job.scheduled).expect("a job").id;
    let cancel = RepairChange::End {
        job: reconcile,
        state: RepairState::Cancelled,
        at: AT,
        placement_sum: 0,
        unproven: BTreeSet::new(),
        summary: RepairSummary::default(),
        coverage: None,
        extent: None,
    };
    let (state, _) = after(&state, &Entry::Repair(cancel));

    let start = state.scheduled_repair(Stamp(AT.0 + 2 * 86_400_000_000)).expect("a job that is due");
    after(&state, &start).0
}

#[test]
fn the_results_of_jobs_are_kept() {
    let mut state = second_night();
    let job = state.repairs().jobs().last().expect("a job").clone();
    let extent = RepairExtent {
        read_bytes: 70_000,
        since: Some(AT),
        tables_in_full: 2,
        in_full: vec![("shop.orders".to_owned(), 3)],
    };

    let tables = state.schema().tables().map(|table| (table.id, |_: Vnode| true));
    let end = RepairChange::End {
        job: job.id,
        state: RepairState::NotProven,
        at: Stamp(job.started_at.0 + 1_000_000),
        placement_sum: state.placement_sum(),
        unproven: BTreeSet::new(),
        summary: summary(),
        coverage: Some(AuditCoverage::new(&state, |vnode| vnode.0 >= 3, tables)),
        extent: Some(Box::new(extent.clone())),
    };
    for (name, change) in
        [("end-audit", end), ("nightly-incremental", RepairChange::NightlyIncremental { enabled: false })]
    {
        let entry = Entry::Repair(change);
        let bytes = golden(&format!("v6/metadata-repair-{name}"), &entry.encode());
        assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()), "{name}");
        assert_eq!(Entry::decode(bytes).expect("an entry"), entry, "{name}");
        assert_eq!(after(&audit_cycle().1, &entry).1, Err(Reason::Level), "{name}");
        state = after(&state, &entry).0;
    }

    assert_eq!(
        ClusterState::decode(golden("v6/cluster-state-repair-results", &state.encode())).expect("a state"),
        state
    );
    assert_eq!((state.repairs().extent(job.id), state.repairs().allows_nightly_incremental()), (Some(&extent), false));
    assert_eq!((state.repairs().totals().healed_rows, state.repairs().totals().failed_jobs), (2, 1));
}

#[test]
fn ledgers_have_extents() {
    let ledgers_at = |state: &ClusterState, extent: &Extent| {
        let table = state.schema().table_named("shop", "imported").expect("a table");
        let finding = |vnode| Finding {
            table: table.id,
            vnode: Vnode(vnode),
            placement: state.ring().placement(Vnode(vnode)),
            partitions: 5,
            compared: 50,
            differing: 0,
            differing_partitions: 0,
            healed: 0,
            unproven: None,
        };
        let outcome = AuditOutcome { findings: (0..4).map(finding).collect(), ..Default::default() };
        let mut ledgers = Ledgers::default();
        ledgers.record(state, state.repairs().job(2).expect("a job"), table.keyspace, &outcome, extent);
        ledgers
    };
    let old = state();
    let mut extent = Extent { read_bytes: 70_000, since: Some(AT), ..Extent::default() };
    extent.in_full.insert(old.schema().table_named("shop", "imported").expect("a table").id, 4);

    let ledgers = ledgers_at(&second_night(), &extent);
    assert_eq!(Ledgers::decode(golden("v6/repair-job-ledgers", &ledgers.encode())).expect("ledgers"), ledgers);
    let answer = Answer::Audited { ledger: ledgers.of(old.repairs().job(2).expect("a job")), gaps: Vec::new() };
    assert_eq!(Answer::decode(golden("v6/repair-job-answer-1", &answer.encode())).expect("an answer"), answer);

    let with_empty_extent = [&kept("v2/repair-job-answer-1", &[])[..], &[0, 0, 0]].concat();
    assert!(Answer::decode(with_empty_extent.into()).is_err());
}
