//! An undo from its event to its end in the metadata.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use trefoil_meta::events::removal::{Before, ListedEvent, Removed};
use trefoil_meta::events::{Event, Journal, Topic, changes};
use trefoil_meta::metadata::{
    Applied, BootstrapRecord, Entry, Epoch, Grant, Level, LimitChange, Member, OldTimestamps, Permission, Quota,
    Reason, ReplicasMerged, Rewind, RewoundTable, Right, TopologyChange, UndoNotice, Verdict, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{
    AlterTable, ColumnDefinition, ColumnKind, CreateIndex, CreateKeyspace, CreateTable, DropKeyspace, DropTable,
    IndexKind, IndexTarget, NodeId, TableOptions, Timestamp, TruncateTable, Vnode, VnodeBits,
};
use uuid::Uuid;

use super::*;
use crate::restore::overlap::Claims;

mod gaps;
mod history;

const UNDO: Uuid = Uuid::from_u128(0xdd);
const OLD: TableId = TableId(Uuid::from_u128(1));
const LIVE: TableId = TableId(Uuid::from_u128(2));
const CREATED: TableId = TableId(Uuid::from_u128(3));
const SECOND: i64 = 1_000_000;
const AT: Stamp = Stamp(1_000 * SECOND);

fn tried(state: &ClusterState, entry: &Entry) -> (ClusterState, Verdict) {
    let entry = Entry::decode(entry.encode().into()).unwrap();
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
    assert_eq!(ClusterState::decode(next.encode().into()).unwrap(), next);
    (next, verdict)
}

fn after(state: &ClusterState, entries: &[Entry]) -> ClusterState {
    entries.iter().fold(state.clone(), |state, entry| {
        let (next, verdict) = tried(&state, entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        next
    })
}

/// Creates `ks.t` with the key `k` and these columns.
fn create(id: TableId, regular: &[(&str, Type)]) -> Entry {
    let column = |name: &str, ty: &Type, kind| ColumnDefinition { name: name.into(), ty: ty.clone(), kind };
    let mut columns = vec![column("k", &Type::Int, ColumnKind::PartitionKey)];
    columns.extend(regular.iter().map(|(name, ty)| column(name, ty, ColumnKind::Regular)));
    let (keyspace, name) = ("ks".into(), "t".into());
    let table = CreateTable { keyspace, name, columns, options: TableOptions::default(), if_not_exists: false };
    Entry::CreateTable { id, table }
}

/// Three nodes, one vnode, and the table [`OLD`].
fn with_table(regular: &[(&str, Type)]) -> ClusterState {
    let member = |name: &str| Member {
        zone: Zone { region: "r".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (members, vnode_bits) = (["a", "b", "c"].map(member).into(), VnodeBits::new(0).unwrap());
    let first =
        initial_state(&BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits, members }, Level::THREE)
            .unwrap();
    let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
    after(&first, &[Entry::from(keyspace), create(OLD, regular)])
}

fn truncate(id: TableId) -> Entry {
    Entry::TruncateTable { id, table: TruncateTable { keyspace: "ks".into(), name: "t".into() } }
}

fn drop_table() -> Entry {
    Entry::DropTable(DropTable { keyspace: "ks".into(), name: "t".into(), if_exists: false })
}

fn listed(before: &ClusterState, after: &ClusterState, at: Stamp) -> Vec<ListedEvent> {
    Journal::from_iter(changes(before, after, at)).listed(after)
}

fn event(id: &str, at: Stamp, text: String) -> ListedEvent {
    ListedEvent { id: id.to_owned(), at, text, removal: None }
}

fn removal(before: &ClusterState, after: &ClusterState) -> Removal {
    listed(before, after, AT)[0].removal.clone().unwrap()
}

fn planned(before: &ClusterState, here: &ClusterState) -> Result<UndoPlan, MergeError> {
    let table = Table { id: CREATED, ..Table::clone(before.schema().table(OLD).unwrap()) };
    let tables =
        vec![RestoredTable { keyspace: "ks".into(), table, next_column: before.schema().next_column(OLD).unwrap().0 }];
    let keyspaces = vec![("ks".to_owned(), BTreeMap::new())];
    let restore = RestoreBegun { restore: UNDO, plan: Default::default(), keyspaces, types: Vec::new(), tables };
    UndoPlan::new(restore, BTreeMap::new(), before, here, AT)
}

fn entry(plan: &UndoPlan) -> Entry {
    Entry::UndoBegun(Box::new(plan.begun.clone()))
}

fn loaded(node: u32) -> Entry {
    Entry::task_restored(UNDO, NodeId(node))
}

fn merged() -> Entry {
    Entry::ReplicasMerged(ReplicasMerged { table: LIVE, until: AT, at: AT, vnodes: BTreeSet::from([Vnode(0)]) })
}

#[test]
fn the_plan_names_what_a_recreated_table_does_not_get_back() {
    let index = |name: &str| {
        Entry::CreateIndex(CreateIndex {
            keyspace: "ks".into(),
            table: "t".into(),
            name: Some(name.into()),
            column: "v".into(),
            target: IndexTarget::Column,
            kind: IndexKind::Plain,
            options: BTreeMap::new(),
            if_not_exists: false,
        })
    };
    let before = after(&with_table(&[("v", Type::Text)]), &[index("by_v")]);

    let Entry::CreateTable { id, mut table } = create(LIVE, &[("v", Type::Text)]) else { unreachable!() };
    table.options.default_ttl_s = 60;
    let recreated = after(&before, &[drop_table(), Entry::CreateTable { id, table }]);
    let expected = [
        "table ks.t: index by_v on v does not come back; create it again",
        "table ks.t: these options differ from the backup's, and stay so: default_time_to_live",
    ];
    assert_eq!(planned(&before, &recreated).unwrap().warnings, expected);
    assert_eq!(planned(&before, &after(&recreated, &[index("renamed")])).unwrap().warnings, expected[1..]);
}

#[test]
fn the_table_stays_open_and_purges_nothing_until_every_node_has_loaded() {
    let before = with_table(&[("v", Type::Text)]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let plan = planned(&before, &truncated).unwrap();
    assert_eq!(plan.targets, BTreeMap::from([(CREATED, LIVE)]));
    let begun = after(&truncated, &[entry(&plan)]);
    assert!(begun.loads().restore_of(LIVE).is_none() && !begun.loads().is_catching_up(NodeId(1), LIVE));
    assert_eq!(begun.loads().tables_to_catch_up(NodeId(1)).count(), 0);
    assert_eq!((begun.purge_gate(LIVE), begun.suspensions().suspension_count(LIVE)), (Stamp(i64::MAX), 1));
    assert_eq!(tried(&begun, &entry(&plan)).1, Ok(Applied::AlreadySo));

    let one = after(&begun, &[loaded(1)]);
    assert_eq!(one.loading_tables(), BTreeSet::from([LIVE]), "a backup may have only the other two copies");
    let quorum = after(&one, &[loaded(2)]);
    assert!(quorum.loading_tables().is_empty());
    assert_eq!([1, 2, 3].map(|node| quorum.loads().is_loading_undo(NodeId(node), LIVE)), [false, false, true]);
    assert_eq!(tried(&quorum, &merged()).1, Ok(Applied::AlreadySo), "node 3 may still load old rows");
    let done = after(&quorum, &[loaded(3)]);
    assert!(!done.loads().is_undo(UNDO) && done.purge_gate(LIVE) == Stamp(i64::MAX));
    assert_eq!(listed(&quorum, &done, AT)[0].text, format!("undo {UNDO} is complete"));
    assert_eq!(after(&done, &[merged()]).purge_gate(LIVE), AT);
}

#[test]
fn a_node_that_is_rebuilt_or_replaced_loads_the_undo_again() {
    let before = with_table(&[]);
    let mut truncated = after(&before, &[truncate(LIVE)]);
    let spare = truncated.add_node(Zone { region: "r".into(), name: "a".into() }, "s:1".into(), "s:2".into());
    let quorum = after(&truncated, &[entry(&planned(&before, &truncated).unwrap()), loaded(1), loaded(2)]);
    let rebuilt = Entry::Withdrawn { node: NodeId(1), vnodes: BTreeMap::from([(Vnode(0), 1)]) };
    let replaced = Entry::Topology(TopologyChange::Remove { node: NodeId(1), spare: Some(spare) });
    for (loss, node) in [(rebuilt, NodeId(1)), (replaced, spare)] {
        let lost = after(&quorum, &[loss]);
        assert_eq!(lost.loading_tables(), BTreeSet::from([LIVE]), "a backup may have only {node} and node 3");
        let late = quorum.task_finished(UNDO, node);
        assert_eq!(tried(&lost, &late).1, Ok(Applied::AlreadySo), "the task ended before the loss");
        let others = after(&lost, &[lost.task_finished(UNDO, NodeId(3))]);
        assert!(others.loads().is_under_undo(LIVE) && !others.loads().has_loaded(UNDO, node));
        assert!(!after(&others, &[others.task_finished(UNDO, node)]).loads().is_undo(UNDO));
    }
}

#[test]
fn an_undo_is_conditional_and_ends_only_when_its_tasks_or_its_table_do() {
    let before = with_table(&[("v", Type::Text)]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let mut plan = planned(&before, &truncated).unwrap();
    let again = truncate(TableId(Uuid::from_u128(9)));
    let truncated_again = after(&truncated, std::slice::from_ref(&again));
    assert_eq!(tried(&truncated_again, &entry(&plan)).1.unwrap_err().reason, Reason::InUse);

    let begun = after(&truncated, &[entry(&plan)]);
    assert!(!after(&begun, &[again]).loads().is_undo(UNDO));
    let cancelled = after(&begun, &[Entry::RestoreGivenUp(UNDO), loaded(1), loaded(2)]);
    assert!(
        cancelled.loads().is_undo_cancelled(UNDO)
            && cancelled.schema().table(LIVE).is_some()
            && cancelled.loads().is_under_undo(LIVE)
    );
    plan.begun.restore.restore = Uuid::from_u128(0xee);
    assert_eq!(tried(&cancelled, &entry(&plan)).1.unwrap_err().reason, Reason::InUse);
    let second = after(&cancelled, &[loaded(3), entry(&plan)]);
    assert!(
        second.suspensions().suspended(LIVE).unwrap().until > AT,
        "merges from before the second undo must not count"
    );
}

#[test]
fn a_later_removal_of_writes_must_be_undone_first() {
    let before = with_table(&[]);
    let truncated = after(&before, &[truncate(TableId(Uuid::from_u128(9)))]);
    let first = removal(&before, &truncated);

    for (again, is_searched) in [(truncate(LIVE), true), (drop_table(), false)] {
        let here = after(&truncated, &[again]);
        let mut events = listed(&truncated, &here, Stamp(AT.0 + 1));
        let second = events[0].removal.clone().unwrap();
        let plan = |events: &[ListedEvent], has_former_writes| {
            let mut plan = planned(&before, &here).unwrap();
            plan.find_later_removals(&first, &Aftermath::of(&first, &before, &here, events), &here);
            plan.purging.insert(LIVE, PurgeRisk { has_former_writes, ..PurgeRisk::default() });
            plan
        };

        let (idle, written) = (plan(&events, false), plan(&events, true));
        assert_eq!(idle.needs_logs(&first, &here, AT, 600 * SECOND), is_searched);
        assert_eq!(idle.must_follow().is_none(), is_searched);
        assert_eq!(written.must_follow(), Some(&second));
        assert_eq!(written.purged_tables(&first, &here, AT, 600 * SECOND), ["ks.t"]);

        let text = format!("Undo/RunUndo: event {} ({second})", second.event);
        events.push(event("undo", Stamp(AT.0 + 2), text));
        let undone = plan(&events, true);
        assert!(undone.must_follow().is_none() && undone.warnings.is_empty());

        events.push(event("end", Stamp(AT.0 + 3), format!("undo {UNDO} was cancelled")));
        assert_eq!(plan(&events, true).must_follow(), Some(&second));
    }
}

#[test]
fn an_announcement_stops_purging_and_bounds_writes_until_a_quorum_has_loaded() {
    let announce = |undo, until| {
        let old = OldTimestamps { others: Some(Timestamp(7)), ahead: BTreeMap::new() };
        Entry::UndoAnnounced(BTreeMap::from([(LIVE, UndoNotice { undo, old_through: None, old, until })]))
    };
    let open = |undo| {
        let notice = UndoNotice { undo, old_through: None, old: OldTimestamps::default(), until: AT };
        Entry::UndoAnnounced(BTreeMap::from([(LIVE, notice)]))
    };
    let bounding = |state: &ClusterState| {
        UndoNotice::in_force(state, LIVE).filter(|notice| notice.old.others.is_some()).map(|notice| notice.undo)
    };
    let (before, other, late) = (with_table(&[]), Uuid::nil(), Stamp(AT.0 + 1));
    let entries = [truncate(LIVE), open(other), open(UNDO), announce(UNDO, AT), announce(other, UndoNotice::ENDED)];
    let announced = after(&after(&before, &[Entry::LevelRaised(Level::FOUR)]), &entries);
    assert_eq!(announced.purge_rule(LIVE).0, AT);
    assert_eq!(bounding(&announced), Some(UNDO));
    assert_eq!(
        after(&announced, &[announce(UNDO, late)]).suspensions().suspension_count(LIVE),
        3,
        "all but renewals fence"
    );
    assert_eq!(UndoNotice::withdrawal(&announced, AT), None);

    let withdrawal = || UndoNotice::withdrawal(&announced, late).unwrap();
    let withdrawn = after(&announced, &[withdrawal()]);
    assert_eq!((withdrawn.purge_rule(LIVE).0, bounding(&withdrawn)), (Stamp::default(), None));

    let begin = entry(&planned(&before, &announced).unwrap());
    assert!(tried(&after(&announced, &[open(other)]), &begin).1.is_err(), "another undo has taken over");
    assert!(tried(&withdrawn, &begin).1.is_err());
    assert!(tried(&after(&withdrawn, &[announce(UNDO, late)]), &begin).1.is_err(), "the renewal came too late");

    let loading = after(&announced, &[begin, open(other), withdrawal(), loaded(1)]);
    assert_eq!(bounding(&loading), Some(UNDO));
    assert_eq!(UndoNotice::withdrawal(&loading, late), None);
    assert_eq!(bounding(&after(&loading, &[loaded(2)])), None, "node 3 may be down");
    assert_eq!(UndoNotice::in_force(&after(&loading, &[loaded(2), loaded(3)]), LIVE), None);

    let cancelled = after(&loading, &[Entry::RestoreGivenUp(UNDO), loaded(2)]);
    assert_eq!(bounding(&cancelled), Some(UNDO), "node 3 may load rows that the others lack");
    assert_eq!(bounding(&after(&cancelled, &[loaded(3)])), None);
    assert_eq!(bounding(&after(&cancelled, &[UndoNotice::release(&cancelled, UNDO).unwrap()])), None);
}

#[test]
fn columns_must_match_in_name_and_type_and_counters_are_not_merged() {
    let (a, b) = (("a", Type::Int), ("b", Type::Int));
    let before = with_table(&[a.clone(), b.clone()]);
    let refusal = |regular: &[(&str, Type)]| {
        let recreated = after(&before, &[drop_table(), create(LIVE, regular)]);
        planned(&before, &recreated).err().map(|error| error.to_string())
    };
    assert_eq!(refusal(&[a.clone(), b.clone()]), None);
    assert_eq!(refusal(&[a.clone(), b.clone(), ("c", Type::Text)]), None);
    let swapped = after(&before, &[Entry::LevelRaised(Level::FOUR), drop_table(), create(LIVE, &[b, a.clone()])]);
    assert!(planned(&before, &swapped).unwrap().renumbered.contains_key(&LIVE));
    assert!(refusal(&[a.clone(), ("b", Type::Text)]).unwrap().ends_with("column b int has become b text"));
    assert!(refusal(&[a]).unwrap().contains("lacks column b int"));

    let counters = with_table(&[("n", Type::Counter)]);
    assert!(planned(&counters, &after(&counters, &[truncate(LIVE)])).unwrap_err().to_string().contains("has counters"));
    let dropped = after(&counters, &[drop_table()]);
    let restoring = after(&dropped, &[entry(&planned(&counters, &dropped).unwrap())]);
    assert_eq!(
        (restoring.loads().restore_of(CREATED), restoring.loads().is_undo(UNDO)),
        (Some(UNDO), false),
        "nothing to merge with"
    );
}

fn alter() -> AlterTable {
    AlterTable { keyspace: "ks".into(), name: "t".into(), ..AlterTable::default() }
}

#[test]
fn a_column_that_corrects_a_recreated_table_gets_its_old_values() {
    let before = after(&with_table(&[("name", Type::Text)]), &[Entry::LevelRaised(Level::FOUR)]);
    let is_restored = |removal: &[Entry], wrong: &str| {
        let add = vec![ColumnDefinition { name: "name".into(), ty: Type::Text, kind: ColumnKind::Regular }];
        let drop = Entry::from(AlterTable { drop: vec![wrong.into()], ..alter() }).with_drop_time(1);
        let here = after(&after(&before, removal), &[drop, Entry::from(AlterTable { add, ..alter() })]);
        let plan = planned(&before, &here).unwrap();
        plan.warnings.is_empty() && plan.renumbered.contains_key(&LIVE)
    };

    assert!(is_restored(&[drop_table(), create(LIVE, &[("title", Type::Text)])], "title"));
    assert!(is_restored(&[drop_table(), create(LIVE, &[("name", Type::Int)])], "name"));
    assert!(!is_restored(&[truncate(LIVE)], "name"), "dropped on purpose");
}

#[test]
fn a_column_that_was_dropped_from_a_recreated_table_stays_dropped() {
    let (a, b) = (("a", Type::Int), ("b", Type::Int));
    let drop_and_add = |state: &ClusterState, at_us| {
        let drop = Entry::from(AlterTable { drop: vec!["b".into()], ..alter() }).with_drop_time(at_us);
        let add = vec![ColumnDefinition { name: "b".into(), ty: Type::Int, kind: ColumnKind::Regular }];
        [after(state, std::slice::from_ref(&drop)), after(state, &[drop, Entry::from(AlterTable { add, ..alter() })])]
    };
    let before = after(&with_table(&[b.clone(), a.clone()]), &[Entry::LevelRaised(Level::FOUR)]);

    for here in drop_and_add(&after(&before, &[drop_table(), create(LIVE, &[a, b])]), 1) {
        assert_eq!(planned(&before, &here).unwrap().warnings, ["table ks.t: column b was dropped, and stays so"]);
    }

    // A drop from before the removal concerns an older column.
    let [_, before] = drop_and_add(&before, 1);
    let truncated = after(&before, &[truncate(LIVE)]);
    assert!(planned(&before, &truncated).unwrap().warnings.is_empty());
    assert_eq!(planned(&before, &drop_and_add(&truncated, 2)[1]).unwrap().warnings.len(), 1);
}

#[test]
fn grants_and_quotas_come_back_only_if_the_drop_removed_them() {
    let role = |name: &str, action| Entry::Role(RoleChange { role: name.into(), action });
    let new = |name: &str| role(name, RoleAction::Create { password: None, if_not_exists: false, login: None });
    let read = || vec![Permit::from(Grant { right: Right::Read, scope: Scope::Table("ks".into(), "t".into()) })];
    let quota = Quota { rate: NonZeroU32::new(5), concurrency: None };
    let rights = [
        new("app"),
        new("gone"),
        role("app", RoleAction::Grant(read())),
        role("app", RoleAction::Grant(vec![Permit { permission: Permission::Drop, scope: read().remove(0).scope }])),
        role("gone", RoleAction::Grant(read())),
        Entry::Limits(LimitChange::SetQuota(Subject::Table("ks".into(), "t".into()), quota)),
    ];
    let before = after(&with_table(&[]), &rights);
    let drop_keyspace = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    for since in [vec![drop_table()], vec![drop_table(), create(LIVE, &[])], vec![drop_keyspace]] {
        let here = after(&after(&before, &since), &[role("gone", RoleAction::Drop { if_exists: false })]);
        let mut plan = planned(&before, &here).unwrap();
        assert_eq!(plan.add_rights(&removal(&before, &here), &before, &here), ["role gone: read on table ks.t"]);
        assert_eq!(plan.rights().len(), 3);
        let undone = after(&here, &[entry(&plan)]);
        assert_eq!(
            (undone.roles().get("app"), undone.traffic_limits()),
            (before.roles().get("app"), before.traffic_limits())
        );
    }
    let revoked = after(&before, &[truncate(LIVE), role("app", RoleAction::Revoke(read()))]);
    let mut plan = planned(&before, &revoked).unwrap();
    assert!(plan.add_rights(&removal(&before, &revoked), &before, &revoked).is_empty() && plan.rights().is_empty());
}

#[test]
fn tombstones_may_be_purged_after_the_lateness_and_the_purge_delay() {
    let before = with_table(&[]);
    let here = after(&before, &[truncate(LIVE)]);
    let (plan, removal) = (planned(&before, &here).unwrap(), removal(&before, &here));
    let purged = |age_s: i64| plan.purged_tables(&removal, &here, Stamp(AT.0 + age_s * SECOND), 600 * SECOND);
    assert!(purged(3_600 + 500).is_empty());
    assert_eq!(purged(3_600 + 600), ["ks.t"]);
}

#[test]
fn a_higher_lateness_does_not_protect_the_tombstones_of_a_replaced_table() {
    let with_lateness = |lateness_s| {
        let mut change = alter();
        change.set.lateness_s = Some(lateness_s);
        Entry::from(change)
    };
    let before = after(&with_table(&[]), &[with_lateness(864_000)]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let removal = removal(&before, &truncated);
    let lowered = after(&truncated, &[with_lateness(3_600)]);
    let raised = after(&lowered, &[with_lateness(864_000)]);

    for since in [vec![rewind(&raised), Entry::Restored(REWIND)], vec![truncate(TableId(Uuid::from_u128(9)))]] {
        let here = after(&raised, &since);
        let (mut plan, mut claims) = (planned(&before, &here).unwrap(), Claims::default());
        let now = Stamp(AT.0 + 5_000 * SECOND);
        assert!(plan.needs_logs(&removal, &here, now, 600 * SECOND));

        for state in [&truncated, &lowered, &raised, &here] {
            claims.add_version(
                here.schema().table_named("ks", "t").unwrap().id,
                state.schema().table_named("ks", "t").unwrap(),
            );
        }
        plan.purging = claims.purging;
        assert_eq!(plan.purged_tables(&removal, &here, now, 600 * SECOND), ["ks.t"]);
    }
}

#[test]
fn the_lateness_does_not_protect_tombstones_with_early_timestamps() {
    let before = with_table(&[]);
    let here = after(&before, &[truncate(LIVE)]);
    let (mut plan, removal) = (planned(&before, &here).unwrap(), removal(&before, &here));
    let at = |age_s: i64| Stamp(AT.0 + age_s * SECOND);
    let is_needed = [500, 600, 4_200].map(|age_s| plan.needs_logs(&removal, &here, at(age_s), 600 * SECOND));
    assert_eq!(is_needed, [false, true, false]);

    for (dated_s, age_s, purged) in
        [(-1, 600, 0), (-9_000, 500, 0), (-9_000, 600, 1), (-3_000, 1_100, 0), (-3_000, 1_200, 1)]
    {
        plan.purging.insert(LIVE, PurgeRisk { earliest: Some(at(dated_s).timestamp()), ..PurgeRisk::default() });
        assert_eq!(plan.purged_tables(&removal, &here, at(age_s), 600 * SECOND).len(), purged, "{dated_s} {age_s}");
    }
}

#[test]
fn a_removal_has_one_id_on_all_nodes_and_its_command_stands_for_it() {
    let before = with_table(&[]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let later = after(&truncated, &[Entry::NodeStarted(NodeId(1))]);
    let found = removal(&before, &truncated);
    assert_eq!((found.removed, found.to_string()), (Removed::Table(OLD), "TRUNCATE ks.t".to_owned()));
    assert_eq!(listed(&before, &later, Stamp(7))[0].id, found.event, "a node that skipped an epoch, by another clock");

    let command = |text: &str| Event::new(Stamp(AT.0 - SECOND), Topic::Command, text, "a client");
    let commands = ["Schema/Apply: truncate table ks.t", "Cql/Execute: TRUNCATE ks.t", "Cql/Execute: TRUNCATE ks.u"];
    let commands = commands.map(command);
    let mut journal: Journal = changes(&before, &truncated, AT).into_iter().chain(commands.clone()).collect();
    let resolved = |journal: &Journal, id: &str| Before::event(&journal.listed(&before), id);
    for id in [found.event.clone(), commands[0].id(), commands[1].id()] {
        assert_eq!(resolved(&journal, &id), Ok(Before::Removal(found.clone())));
    }
    assert_eq!(resolved(&journal, &commands[2].id()), Ok(Before::Time(Stamp(AT.0 - SECOND - 500_001))));
    assert!(resolved(&journal, "0").unwrap_err().starts_with("there is no event"));
    journal.merge(changes(&truncated, &after(&truncated, &[truncate(CREATED)]), Stamp(AT.0 + 1)));
    assert!(resolved(&journal, &commands[0].id()).unwrap_err().contains("one of several"));
}

#[test]
fn a_time_is_warned_of_only_shortly_after_a_removal_of_the_wanted_data() {
    let before = with_table(&[]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let events = listed(&before, &truncated, AT);
    let count = |wanted: (&str, &str), after_s: i64, state: &ClusterState| {
        Removal::shortly_before(&events, wanted, Stamp(AT.0 + after_s * SECOND), Some(state)).len()
    };
    assert_eq!([("ks", "t"), ("ks", ""), ("", ""), ("ks", "u")].map(|it| count(it, 0, &truncated)), [1, 1, 1, 0]);
    assert_eq!([-1, 600, 601].map(|after_s| count(("ks", "t"), after_s, &truncated)), [1, 1, 0]);
    assert_eq!(count(("ks", "t"), 0, &before), 0, "no node had applied it at that time");
}

#[test]
fn partitions_that_were_rewound_to_a_time_after_the_removal_are_found() {
    let before = with_table(&[]);
    let here = after(&before, &[truncate(LIVE)]);
    let removal = removal(&before, &here);
    let count = |table: &str, target: String, after_us: i64| {
        let text =
            format!("PartitionRewind/Run: partitions of table ks.{table} to {target} (keys: 1); undo with --at 7");
        let mut events = listed(&before, &here, AT);
        events.push(event("e", Stamp(AT.0 + after_us), text));
        planned(&before, &here)
            .unwrap()
            .find_rewound_tables(&removal, &Aftermath::of(&removal, &before, &here, &events), &here)
            .len()
    };

    assert_eq!(
        [("t", 1), ("t", -1), ("tt", 1)].map(|(table, after_us)| count(table, AT.to_string(), after_us)),
        [1, 0, 0]
    );
    assert_eq!(count("t", Stamp(AT.0 - 60 * SECOND).to_string(), 1), 0, "they have their old rows");
    assert_eq!(count("t", format!("before event {}", removal.event), 1), 0);
    assert_eq!(count("t", "before event 0".to_owned(), 1), 1);
}

const REWIND: Uuid = Uuid::from_u128(0xe1);

/// Begins to rewind `ks.t`.
fn rewind(state: &ClusterState) -> Entry {
    let live = state.schema().table_named("ks", "t").unwrap();
    let tables = vec![RewoundTable {
        keyspace: live.keyspace,
        keyspace_name: "ks".into(),
        name: "t".into(),
        old: live.id,
        version: live.version,
        new: TableId(Uuid::from_u128(0x5ee)),
        next_column: 2,
    }];
    let rewind = Rewind { id: REWIND, began_at: AT, at: AT, undoes: None, undo_backup: None, tables };
    Entry::RewindBegun { rewind, plan: Default::default() }
}

#[test]
fn a_swap_is_not_a_removal_but_a_truncate_after_a_cancelled_rewind_is() {
    let before = with_table(&[]);
    let loading = after(&before, &[rewind(&before)]);
    let removals = |from: &ClusterState, entries: &[Entry]| -> Vec<String> {
        let events = listed(from, &after(&loading, entries), AT);
        events.iter().filter_map(|event| event.removal.as_ref()).map(|removal| removal.to_string()).collect()
    };
    // A node may skip the state in which the rewind loads.
    for from in [&before, &loading] {
        assert!(removals(from, &[Entry::Restored(REWIND)]).is_empty());
        assert_eq!(removals(from, &[Entry::RestoreGivenUp(REWIND), truncate(LIVE)]), ["TRUNCATE ks.t"]);
    }
}

#[test]
fn a_rewind_and_an_undo_of_one_table_exclude_each_other() {
    let before = with_table(&[]);
    let truncated = after(&before, &[truncate(LIVE)]);
    let (undo, rewind) = (entry(&planned(&before, &truncated).unwrap()), rewind(&truncated));
    assert_eq!(truncated.not_loading(LIVE), Ok(()));
    for (first, second, reason) in [(&undo, &rewind, "an undo is merging"), (&rewind, &undo, "being rewound")] {
        let busy = after(&truncated, std::slice::from_ref(first));
        assert!(tried(&busy, second).1.unwrap_err().explanation.contains(reason));
        assert!(busy.not_loading(LIVE).unwrap_err().explanation.contains(reason), "as a partition rewind asks");
    }
    // A node that is down must not block the rewind. The swap ends its part of the undo.
    let swapped = after(&truncated, &[undo, loaded(1), loaded(2), rewind, Entry::Restored(REWIND)]);
    assert!(!swapped.loads().is_undo(UNDO));
}
