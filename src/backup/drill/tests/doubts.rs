//! Moves, TRUNCATE and backdated writes during a drill: they explain a difference, and do not prevent a proof.

use trefoil_meta::metadata::{
    Entry, Plan, PlanStart, ReplicasMerged, RestoreBegun, Rewind, RewoundTable, Target, TopologyChange, UndoBegun,
    UndoNotice,
};
use trefoil_meta::ring::{Phase, Zone};
use trefoil_model::{Stamp, TableId};
use uuid::Uuid;

use super::history::History;
use super::{CANARY, begin, drill, plan};
use crate::drill::{DrillLedger, Verdict};
use crate::naive::{TABLE, delete_rows, rows, value};

/// The verdict if `change` happens during a drill, and the backup lacks a record or does not.
fn verdict_after(is_lost: bool, change: impl FnOnce(&mut History)) -> Verdict {
    let (mut history, plan) = begin(0);
    let finding = drill(&mut history, &plan, |history| {
        let timestamp = history.now().0;
        let record = history.write(&rows(CANARY, [(1, value("canary", timestamp))]));
        change(history);
        is_lost.then_some(record)
    });
    finding.verdict
}

fn is_explained_by(verdict: &Verdict, cause: &str) -> bool {
    matches!(verdict, Verdict::NotProven { reason } if reason.contains(cause))
}

/// Starts to move all vnodes to a new node, and takes them through `phases`.
fn move_vnodes(history: &mut History, phases: &[Phase]) {
    let zone = Zone { region: "eu".to_owned(), name: "a".to_owned() };
    let node = history.state.add_node(zone.clone(), "b:1".to_owned(), "b:2".to_owned());
    let ring = history.state.ring();
    let owners = [(zone, vec![node; ring.vnode_bits().count() as usize])].into_iter().collect();
    let (plan, target) = (Plan { id: Uuid::from_u128(1), ..Plan::default() }, Target { owners, ..Target::default() });
    let start = PlanStart { plan, target, ring_version: ring.version() };
    history.change(&Entry::Topology(TopologyChange::Start(Box::new(start))));
    for &phase in phases {
        let ring = history.state.ring();
        let vnodes = ring.vnodes().map(|vnode| (vnode, ring.placement(vnode))).collect();
        history.change(&Entry::Topology(TopologyChange::Advance { phase, vnodes }));
    }
}

#[test]
fn a_move_explains_a_difference_once_it_has_begun() {
    let phases = [Phase::Learn, Phase::Joint, Phase::Done];
    assert!(matches!(verdict_after(true, |history| move_vnodes(history, &[])), Verdict::Different { .. }));
    for count in 1..=phases.len() {
        let verdict = verdict_after(true, |history| move_vnodes(history, &phases[..count]));
        assert!(is_explained_by(&verdict, "moved"), "{count} phases: {verdict:?}");
    }
    assert_eq!(verdict_after(false, |history| move_vnodes(history, &phases)), Verdict::Equal);
}

#[test]
fn a_truncate_during_a_drill_raises_no_alarm() {
    let verdict = verdict_after(true, History::truncate);
    assert!(is_explained_by(&verdict, "truncated"), "{verdict:?}");
}

#[test]
fn a_backdated_write_under_a_purged_tombstone_raises_no_alarm() {
    let (mut history, plan) = begin(0);
    let deleted_at = history.now().0;
    history.write(&delete_rows(CANARY, 0, 2, deleted_at));
    history.run(60);
    history.purge();
    let finding = drill(&mut history, &plan, |history| {
        history.change(&Entry::PurgeSuspended { table: TABLE, until: Stamp(i64::MAX / 2) });
        // The replica shows it. The archived log still has the tombstone, which hides it.
        history.write(&rows(CANARY, [(1, value("backdated", deleted_at - 1))]));
        None
    });
    assert!(is_explained_by(&finding.verdict, "backdated"), "{finding:?}");
}

#[test]
fn a_suspension_that_ended_before_the_backup_explains_nothing() {
    let resumed_at = |at: i64| {
        verdict_after(true, |history| {
            let (until, vnodes) = (Stamp(1), history.state.ring().vnodes().collect());
            history.change(&Entry::PurgeSuspended { table: TABLE, until });
            history.change(&Entry::ReplicasMerged(ReplicasMerged { table: TABLE, until, at: Stamp(at), vnodes }));
        })
    };
    // The backup began at 1.
    assert!(matches!(resumed_at(1), Verdict::Different { .. }));
    assert!(is_explained_by(&resumed_at(2), "backdated"));
}

#[test]
fn staged_tables_and_those_under_an_undo_are_not_sampled() {
    let mut history = History::new(0);
    let sampled = |history: &History| -> Vec<TableId> {
        plan(history, &DrillLedger::default(), 1 << 30).samples.iter().map(|sample| sample.table).collect()
    };
    let id = Uuid::from_u128(7);
    let live = history.state.schema().table(TABLE).unwrap().clone();
    let tables = vec![RewoundTable {
        keyspace: live.keyspace,
        keyspace_name: "ks".to_owned(),
        name: live.name.clone(),
        old: TABLE,
        version: live.version,
        new: TableId(Uuid::from_u128(0x5ee)),
        next_column: 2,
    }];
    let rewind = Rewind { id, began_at: Stamp(2), at: Stamp(1), undoes: None, undo_backup: None, tables };
    history.change(&Entry::RewindBegun { rewind, plan: Default::default() });
    assert_eq!(sampled(&history), [TABLE]);
    history.change(&Entry::RestoreGivenUp(id));

    let (restore, keyspaces, types, tables) = (Uuid::from_u128(8), Vec::new(), Vec::new(), Vec::new());
    let notice = UndoNotice { undo: restore, old_through: Some(Stamp(3)), old: Default::default(), until: Stamp(3) };
    history.change(&Entry::UndoAnnounced([(TABLE, notice)].into()));
    history.change(&Entry::UndoBegun(Box::new(UndoBegun {
        restore: RestoreBegun { restore, plan: Default::default(), keyspaces, types, tables },
        keyspace_options: Default::default(),
        merges: [(TABLE, live.version)].into(),
        until: Stamp(3),
        grants: Vec::new(),
        quotas: Default::default(),
    })));
    assert!(sampled(&history).is_empty());
    history.change(&Entry::Restored(restore));
    assert_eq!(sampled(&history), [TABLE]);
}
