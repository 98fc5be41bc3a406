//! The guards of an undo whose removal is from below level 5, when the event log has lost later events.

use trefoil_meta::metadata::HistoryChange;

use super::*;

const BETWEEN: TableId = TableId(Uuid::from_u128(9));

/// The states before and after a TRUNCATE of `ks.t`, which then has the ID [`BETWEEN`].
fn first_truncate() -> (ClusterState, ClusterState) {
    let before = with_table(&[]);
    let truncated = after(&before, &[truncate(BETWEEN)]);
    (before, truncated)
}

/// The plan to undo that TRUNCATE, before the commit logs are read.
fn guarded(here: &ClusterState, events: &[ListedEvent]) -> UndoPlan {
    let (before, truncated) = first_truncate();
    let first = removal(&before, &truncated);
    let mut plan = planned(&before, here).unwrap();
    plan.find_later_removals(&first, &Aftermath::of(&first, &before, here, events), here);
    plan
}

fn has_gap(here: &ClusterState, events: &[ListedEvent]) -> bool {
    let (before, truncated) = first_truncate();
    Aftermath::of(&removal(&before, &truncated), &before, here, events).has_gap()
}

#[test]
fn a_lost_truncate_needs_consent_if_the_logs_show_writes_before_it() {
    let (before, truncated) = first_truncate();
    let first = removal(&before, &truncated);
    let here = after(&truncated, &[truncate(LIVE)]);
    assert!(!has_gap(&here, &listed(&truncated, &here, AT)));

    let mut plan = guarded(&here, &[]);
    assert!(plan.needs_logs(&first, &here, AT, 600 * SECOND));
    plan.purging.insert(LIVE, PurgeRisk::default());
    assert!(!plan.lacks_history());

    plan.purging.insert(LIVE, PurgeRisk { has_former_writes: true, ..PurgeRisk::default() });
    assert!(plan.lacks_history());
    assert_eq!(plan.purged_tables(&first, &here, AT, 600 * SECOND), ["ks.t"]);
}

#[test]
fn a_lost_drop_needs_consent() {
    let (_, truncated) = first_truncate();
    let keyspace = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    for entry in [drop_table(), keyspace] {
        assert!(guarded(&after(&truncated, &[entry]), &[]).lacks_history());
    }
}

#[test]
fn an_ordinary_undo_needs_no_other_event() {
    let (before, truncated) = first_truncate();
    let first = removal(&before, &truncated);
    let plan = guarded(&truncated, &[]);
    assert!(!plan.lacks_history() && !plan.needs_logs(&first, &truncated, AT, 600 * SECOND));

    let dropped = after(&before, &[Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false })]);
    assert!(!Aftermath::of(&removal(&before, &dropped), &before, &dropped, &[]).has_gap());
}

#[test]
fn a_lost_table_rewind_is_a_gap_unless_it_was_cancelled() {
    let (_, truncated) = first_truncate();
    let rewound = after(&truncated, &[rewind(&truncated), Entry::Restored(REWIND)]);
    assert!(has_gap(&rewound, &[]));
    assert!(!has_gap(&rewound, &listed(&truncated, &rewound, AT)));

    let cancelled = after(&truncated, &[rewind(&truncated), Entry::RestoreGivenUp(REWIND)]);
    assert!(!has_gap(&cancelled, &[]));
}

#[test]
fn a_later_removal_counts_even_if_its_event_is_dated_earlier() {
    let (_, truncated) = first_truncate();
    let here = after(&truncated, &[drop_table()]);
    let events = listed(&truncated, &here, Stamp(AT.0 - SECOND));
    assert_eq!(guarded(&here, &events).must_follow().map(|it| it.removed), Some(Removed::Table(BETWEEN)));
}

#[test]
fn the_history_supplies_what_has_happened_at_level_5() {
    let (before, truncated) = first_truncate();
    let first = removal(&before, &truncated);
    let raised = after(&truncated, &[Entry::LevelRaised(Level::FIVE)]);
    let rewound = Entry::History(HistoryChange::PartitionsRewound { at: AT, table: BETWEEN, to: raised.epoch() });
    let here = after(&raised, &[rewound, truncate(LIVE)]);

    let events = Journal::default().listed(&here);
    let aftermath = Aftermath::of(&first, &before, &here, &events);
    assert!(!aftermath.has_gap());
    assert_eq!(aftermath.open_removal("t").map(|it| it.removed), Some(Removed::Table(BETWEEN)));
    assert_eq!(aftermath.partition_rewind("t"), Some(AT));
}
