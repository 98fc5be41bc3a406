//! The guards of an undo at level 5, where they read the history in the metadata. No test gives them an event.

use trefoil_meta::metadata::{HistoryChange, Loss, LossCause, RecordedEntry, UndoOf, UndoOutcome};

use super::*;

const BETWEEN: TableId = TableId(Uuid::from_u128(9));

fn at_level_5() -> ClusterState {
    after(&with_table(&[]), &[Entry::LevelRaised(Level::FIVE)])
}

fn removing(state: &ClusterState, entry: Entry) -> ClusterState {
    after(state, &[RecordedEntry::of_statement(entry, AT)])
}

fn removals(state: &ClusterState) -> Vec<Removal> {
    Journal::default().listed(state).into_iter().filter_map(|event| event.removal).collect()
}

/// `ks.t` is truncated twice. Returns the states before and after.
fn truncated_twice() -> (ClusterState, ClusterState) {
    let before = at_level_5();
    let here = removing(&removing(&before, truncate(BETWEEN)), truncate(LIVE));
    (before, here)
}

fn of_second(entry: Entry) -> Entry {
    let undo = UndoOf { undo: UNDO, removed: Removed::Table(BETWEEN), keyspace: "ks".into(), table: "t".into() };
    RecordedEntry::of_undo(entry, undo, AT)
}

/// Announces and begins the undo of the second TRUNCATE.
fn undoing_second(before: &ClusterState, here: &ClusterState) -> ClusterState {
    let notice = UndoNotice { undo: UNDO, old_through: None, old: OldTimestamps::default(), until: AT };
    let begun = of_second(entry(&planned(before, here).unwrap()));
    after(here, &[Entry::UndoAnnounced([(LIVE, notice)].into()), begun])
}

/// The ID that the removal had taken which must be undone before the first.
fn awaited(here: &ClusterState) -> Option<Removed> {
    let first = removals(here).into_iter().find(|it| it.removed == Removed::Table(OLD)).unwrap();
    Aftermath::of(&first, &at_level_5(), here, &[]).open_removal("t").map(|it| it.removed)
}

#[test]
fn only_a_complete_undo_closes_a_later_removal() {
    let (before, here) = truncated_twice();
    let second = Some(Removed::Table(BETWEEN));
    let running = undoing_second(&before, &here);
    assert_eq!((awaited(&here), awaited(&running)), (second, second));

    let complete = after(&running, &[loaded(1), loaded(2), loaded(3)]);
    assert_eq!((awaited(&complete), complete.history().outcome_of(UNDO)), (None, Some(UndoOutcome::Complete)));

    let cancelled = after(&running, &[Entry::RestoreGivenUp(UNDO), loaded(1), loaded(2), loaded(3)]);
    assert_eq!((awaited(&cancelled), cancelled.history().outcome_of(UNDO)), (second, Some(UndoOutcome::Abandoned)));

    let rewound = after(&complete, &[rewind(&complete), Entry::Restored(REWIND)]);
    assert_eq!(awaited(&rewound), second, "the rewind may have discarded the deletions that the undo brought back");
}

#[test]
fn an_undo_whose_table_is_removed_is_complete_only_after_a_quorum() {
    let (before, here) = truncated_twice();
    let running = undoing_second(&before, &here);
    for (by, outcome) in [(&[1][..], UndoOutcome::Abandoned), (&[1, 2], UndoOutcome::Complete)] {
        let partly = after(&running, &by.iter().copied().map(loaded).collect::<Vec<_>>());
        assert_eq!(removing(&partly, truncate(CREATED)).history().outcome_of(UNDO), Some(outcome));
    }
}

#[test]
fn the_creating_load_of_an_undo_does_not_stand_for_all_of_it() {
    let (before, here) = truncated_twice();
    let creating = other_table(&before);
    let id = creating.restore;
    let created = after(&here, &[of_second(Entry::from(creating)), Entry::Restored(id)]);

    assert_eq!(created.history().outcome_of(id), Some(UndoOutcome::Complete));
    assert_eq!(awaited(&created), Some(Removed::Table(BETWEEN)));
}

/// A restore that creates `ks.u`.
fn other_table(before: &ClusterState) -> RestoreBegun {
    let table = Table { id: CREATED, name: "u".into(), ..Table::clone(before.schema().table(OLD).unwrap()) };
    let tables = vec![RestoredTable { keyspace: "ks".into(), table, next_column: 2 }];
    let restore = Uuid::from_u128(0xdc);
    RestoreBegun { restore, plan: Default::default(), keyspaces: Vec::new(), types: Vec::new(), tables }
}

#[test]
fn a_rewind_of_partitions_counts_if_its_time_follows_the_removal() {
    let before = at_level_5();
    let here = removing(&before, truncate(LIVE));
    let removal = &removals(&here)[0];
    let rewound = |to: Epoch| Entry::History(HistoryChange::PartitionsRewound { at: AT, table: LIVE, to });
    let tables = |state: &ClusterState| {
        planned(&before, state).unwrap().find_rewound_tables(
            removal,
            &Aftermath::of(removal, &before, state, &[]),
            state,
        )
    };

    let to_before = after(&here, &[rewound(before.epoch())]);
    assert!(tables(&to_before).is_empty(), "they have their old rows");
    let to_after = after(&to_before, &[rewound(here.epoch())]);
    assert_eq!(tables(&to_after), ["ks.t"]);
    assert_eq!(tried(&to_after, &rewound(before.epoch())).1, Ok(Applied::AlreadySo));
    assert_eq!(to_after.history().records().len(), 2);

    let notice = UndoNotice { undo: UNDO, old_through: None, old: OldTimestamps::default(), until: AT };
    let announced = after(&here, &[Entry::UndoAnnounced([(LIVE, notice)].into())]);
    assert_eq!(tried(&announced, &rewound(here.epoch())).1.unwrap_err().reason, Reason::InUse);
}

#[test]
fn the_history_lists_a_removal_under_the_id_of_its_event() {
    let before = at_level_5();
    let here = removing(&before, truncate(LIVE));
    let seen = listed(&before, &here, Stamp(AT.0 + 5));
    let [remembered] = &Journal::default().listed(&here)[..] else { panic!("one event") };

    assert_eq!(seen.len(), 1);
    assert_eq!((&remembered.id, &remembered.text, remembered.at), (&seen[0].id, &seen[0].text, AT));

    // Without the history, the text of the event gives the same removal.
    let journal = Journal::from_iter(changes(&before, &here, AT));
    assert_eq!(journal.listed(&before), std::slice::from_ref(remembered));
}

#[test]
fn a_busy_table_evicts_only_its_own_records_and_a_guard_without_history_refuses() {
    let before = at_level_5();
    let mut state = after(&before, &[Entry::from(other_table(&before)), Entry::Restored(Uuid::from_u128(0xdc))]);
    let quiet = TruncateTable { keyspace: "ks".into(), name: "u".into() };
    state = removing(&state, Entry::TruncateTable { id: BETWEEN, table: quiet });
    state = removing(&state, truncate(LIVE));
    let of = |table: &str| removals(&state).into_iter().find(|removal| removal.table == table).unwrap();
    let (of_quiet, of_busy) = (&of("u"), &of("t"));

    let mut sizes = Vec::new();
    for number in 0..1_300 {
        let epoch = Epoch { generation: 0, index: state.epoch().index + 1 };
        state = apply(&state, epoch, &truncate(TableId(Uuid::from_u128(0x1000 + number)))).0;
        sizes.push(state.history().records().len());
    }
    assert_eq!(sizes.into_iter().max(), Some(1_024));
    assert!(!Aftermath::of(of_quiet, &before, &state, &[]).is_forgotten());

    let mut plan = planned(&before, &state).unwrap();
    plan.find_later_removals(of_busy, &Aftermath::of(of_busy, &before, &state, &[]), &state);
    assert!(plan.lacks_history());
    assert_eq!(plan.purged_tables(of_busy, &state, AT, 600 * SECOND), ["ks.t"]);
}

#[test]
fn reports_of_one_loss_are_merged_and_unaccepted_losses_are_kept_longest() {
    let lost = |at: i64, cause: LossCause, keyspace: u32| {
        let (is_accepted, keyspaces) =
            (cause == LossCause::Rebuild, [(trefoil_model::KeyspaceId(keyspace), "ks".into())].into());
        Entry::History(HistoryChange::Lost { loss: Loss { at: Stamp(at * SECOND), cause, keyspaces, is_accepted } })
    };
    let old_directory = LossCause::OldDirectory { node: NodeId(1), last_heard: None };
    let reports = [lost(0, old_directory.clone(), 1), lost(1, LossCause::Rebuild, 1), lost(2, LossCause::Rebuild, 2)];
    let state = after(&at_level_5(), &reports);
    let [_, rebuilt] = state.history().losses() else { panic!("two losses") };
    assert_eq!((rebuilt.at, rebuilt.keyspaces.len()), (Stamp(SECOND), 2));

    let many: Vec<Entry> = (1..100).map(|hour| lost(3_600 * hour, LossCause::Rebuild, 1)).collect();
    let state = after(&state, &many);
    assert_eq!((state.history().losses().len(), &state.history().losses()[0].cause), (64, &old_directory));
}

#[test]
fn a_removal_is_forgotten_with_the_later_drop_of_its_keyspace() {
    let before = at_level_5();
    let mut state = after(&before, &[Entry::from(other_table(&before)), Entry::Restored(Uuid::from_u128(0xdc))]);
    let quiet = TruncateTable { keyspace: "ks".into(), name: "u".into() };
    state = removing(&state, Entry::TruncateTable { id: BETWEEN, table: quiet });
    let of_quiet = removals(&state).remove(0);

    // The DROP of the keyspace precedes the oldest record of the busy table.
    let keyspace = CreateKeyspace { name: "ks".into(), replication: BTreeMap::new(), if_not_exists: false };
    state = removing(&state, Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false }));
    state = after(&state, &[Entry::from(keyspace), create(LIVE, &[])]);
    for number in 0..1_023 {
        let epoch = Epoch { generation: 0, index: state.epoch().index + 1 };
        state = apply(&state, epoch, &truncate(TableId(Uuid::from_u128(0x1000 + number)))).0;
    }
    assert!(Aftermath::of(&of_quiet, &before, &state, &[]).is_forgotten());
}
