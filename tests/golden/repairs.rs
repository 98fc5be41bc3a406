//! The metadata entries and the state of repair jobs, the calls of their driver, and a worker's file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil::metadata::{
    Applied, ClusterState, Entry, Epoch, RepairChange, RepairCounts, RepairFinding, RepairMode, RepairSchedule,
    RepairScope, RepairSpec, RepairState, RepairSummary, apply,
};
use trefoil::model::{NodeId, Stamp, Vnode};
use trefoil::repair::job::{Answer, Batch, Call, Ledgers, Progress, Request};
use trefoil::repair::outcome::{AuditOutcome, Finding, LinkBytes, Unproven};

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
        RepairChange::Start { key: key.to_owned(), spec, scheduled: false, at: AT }
    };
    let table = RepairScope::Table { keyspace: "shop".into(), table: "imported".into() };
    let keyspace = RepairScope::Keyspace { keyspace: "shop".into() };
    let regions = state.ring().region_names().map(str::to_owned).collect();
    let unproven = BTreeSet::from([state.table_named("shop", "imported").expect("a table").id]);
    let (at, placement_sum) = (Stamp(AT.0 + 1), state.placement_sum());
    let end =
        RepairChange::End { job: 1, state: RepairState::NotProven, at, placement_sum, unproven, summary: summary() };
    let schedule = RepairSchedule { enabled: true, mode: RepairMode::Reconcile, time_of_day_s: 60, alarm_after_s: 600 };
    for (name, change) in [
        ("observe", RepairChange::Observe { at: AT }),
        ("schedule", RepairChange::Schedule { schedule, at: AT }),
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

    let (job, table) = (state.repair_job(2).expect("a job"), state.table_named("shop", "imported").expect("a table"));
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
    let mut gaps = ledgers.record(&state, job, table.keyspace, &outcome);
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
