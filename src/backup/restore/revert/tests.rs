//! Reverts against the naive model: the records pass through the spool, and the writes through their encoding.
#![allow(clippy::unwrap_used, reason = "tests")]

mod columns;
mod sizes;

use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use trefoil_model::codec::PaxosTag;
use trefoil_model::codec::mutation::{encode_mutation, unpack_mutation};
use trefoil_model::list::removal_mark;
use trefoil_model::{
    Cell, CellKind, ClusteringKey, ColumnId, Complex, KeyspaceId, LiveColumns, Mutation, MutationId, NodeId, Row,
    Stamp, Timestamp,
};
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::repeats::digest;
use super::spool::Spool;
use super::*;
use crate::naive::{self, Naive, TABLE, any_mutation_without_counters, deletion, partition_key, row_key, value};
use crate::restore::partitions::tests::{Fragments, fragments};
use crate::restore::partitions::{KeyedRow, VisibleRows};

/// Some generated cells have expired by then, and others have not.
const NOW_S: i64 = 100;

pub(super) const WINDOW: Reversal = Reversal {
    since: Stamp(10),
    until: Stamp(20),
    only_deletions: false,
    is_undo: false,
    columns: RevertedColumns::ALL,
};
const UNDO: Reversal = Reversal { is_undo: true, ..WINDOW };
const NAME: MutationId = MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 };
const KEYSPACE: KeyspaceId = KeyspaceId(1);

fn columns() -> LiveColumns {
    (1..40).map(ColumnId).collect()
}

fn record(stamp: i64, mutation: &Mutation) -> CheckedRecord {
    CheckedRecord::encode(RecordKind::Named(NAME), KEYSPACE, Stamp(stamp), mutation)
}

fn conditional(stamp: i64, mutation: &Mutation) -> CheckedRecord {
    let mut bytes = Vec::new();
    encode_mutation(mutation, &mut bytes);
    CheckedRecord::around(NAME, KEYSPACE, Stamp(stamp), Some(PaxosTag::Commit), &bytes).unwrap()
}

fn mutation_of(record: &CheckedRecord) -> Mutation {
    unpack_mutation(Bytes::copy_from_slice(record.encoded_mutation()), &columns()).unwrap()
}

pub(super) fn spool(reversal: Reversal, memory_bytes: usize) -> Spool {
    Spool::new(reversal, MemoryVfs::new().create(Path::new("spool")).unwrap(), memory_bytes)
}

/// One partition: its backup, and the archived log since.
#[derive(Clone, Default)]
struct Archive {
    base: Vec<Mutation>,
    log: Vec<CheckedRecord>,
    /// The HLC timestamps of the records that no quorum has.
    uncertain: Vec<i64>,
    accepts_lag: bool,
    /// The time of the backup.
    cut: i64,
    has_one_row: bool,
    /// The rows that the last revert has skipped.
    skipped: Vec<KeyedRow>,
}

impl Archive {
    fn of(base: &[Mutation], log: Vec<CheckedRecord>) -> Archive {
        Archive { base: base.to_vec(), log, ..Archive::default() }
    }

    fn model(&self, is_applied: impl Fn(&CheckedRecord) -> bool) -> Naive {
        let mut model = Naive::default();
        self.base.iter().for_each(|mutation| model.apply(mutation));
        self.log.iter().filter(|record| is_applied(record)).for_each(|record| model.apply(&mutation_of(record)));
        model
    }

    fn rows(&self, is_applied: impl Fn(&CheckedRecord) -> bool) -> Vec<KeyedRow> {
        let stream = Fragments(fragments(&self.model(is_applied)).into_iter());
        VisibleRows::new(stream, &columns(), NOW_S).map(Result::unwrap).collect()
    }

    fn is_certain(&self, record: &CheckedRecord) -> bool {
        !self.uncertain.contains(&record.stamp().0)
    }

    fn with_history<T: Default>(&self, reversal: Reversal, look: impl FnOnce(&PartitionHistory<'_>) -> T) -> T {
        let mut spool = spool(reversal, 200);
        self.log.iter().for_each(|record| spool.push(record).unwrap());
        let batch = Batches::new(reversal, spool.sorted().unwrap(), 200).next_batch(None).unwrap();
        let Some(log) = batch.first() else { return T::default() };
        let (horizon, accepts_lag) = (Stamp(i64::MAX), self.accepts_lag);
        let (table, columns, cut) = (TABLE, columns(), Stamp(self.cut));
        let comparison =
            Comparison { reversal, table, columns, has_clustering: !self.has_one_row, cut, horizon, accepts_lag };
        look(&PartitionHistory::new(&comparison, log, &|it| self.is_certain(it)).unwrap())
    }

    /// Returns the number of mutations that it has written, each of at most `bytes_max`.
    fn revert_in(&mut self, reversal: Reversal, bytes_max: usize) -> usize {
        let (mut written, mut skipped) = (Vec::new(), Vec::new());
        self.with_history(reversal, |history| {
            let base = self.model(|_| false).partition(&partition_key(0), &history.slices(), Default::default());
            let base: Vec<_> = base.into_iter().map(crate::restore::partitions::tests::encoded).collect();
            let mut mutations = Mutations::new(TABLE, partition_key(0), bytes_max);
            let take = |fix: RowFix| {
                if fix.obstacle.is_some() || fix.is_unfinished {
                    skipped.push((fix.change.clustering.clone(), fix.write.clone()));
                }
                if fix.obstacle.is_none() && !fix.write.is_empty() {
                    written.extend(mutations.push(fix.change.clustering.as_ref(), fix.write));
                }
                Ok::<(), trefoil_model::Error>(())
            };
            history.compare(Fragments(base.into_iter()), NOW_S, take).unwrap();
            written.extend(mutations.finish(history.is_marked()));
        });

        self.skipped = skipped;
        for mutation in &written {
            let stamp = Stamp(1_000.max(reversal.until.0) + self.log.len() as i64);
            let record = CheckedRecord::of_revert(NAME, KEYSPACE, stamp, reversal, mutation).unwrap();
            assert!(record.bytes().len() <= bytes_max && record.reversal() == Some(reversal));
            self.log.push(CheckedRecord::check(record.bytes().clone()).unwrap().0);
        }
        written.len()
    }

    fn revert(&mut self, reversal: Reversal) -> usize {
        self.revert_in(reversal, 1 << 20)
    }

    fn doubts(&self, reversal: Reversal, horizon: i64) -> Vec<(Option<ClusteringKey>, Obstacle)> {
        let row = |place: Place<'_>| if let Place::Row(key) = place { key.cloned() } else { None };
        self.with_history(reversal, |history| history.doubts(Stamp(horizon)).map(|(it, why)| (row(it), why)).collect())
    }

    /// What a quorum shows of the first column of each row.
    fn texts(&self) -> Vec<Bytes> {
        let rows = self.rows(|record| self.is_certain(record));
        rows.iter().filter_map(|(_, row)| row.cells.first()?.1.value_at(NOW_S).cloned()).collect()
    }
}

fn put(row: i32, text: &str, timestamp: i64) -> Mutation {
    naive::rows(0, [(row, value(text, timestamp))])
}

fn delete(timestamp: i64) -> Mutation {
    Mutation { deletion: Some(deletion(timestamp)), ..Mutation::new(TABLE, partition_key(0)) }
}

fn any_history() -> impl Strategy<Value = Archive> {
    let mutation = || any_mutation_without_counters(1, 6);
    let log = prop::collection::vec((5..25_i64, mutation()), 1..8);
    let history = (prop::collection::vec(mutation(), 0..4), log).prop_map(|(base, log)| {
        Archive::of(&base, log.iter().map(|(stamp, mutation)| record(*stamp, mutation)).collect())
    });

    history.prop_filter("equal mutations count as retries", |archive| {
        let digests: std::collections::BTreeSet<_> =
            archive.log.iter().map(|it| digest(it, &columns()).unwrap()).collect();
        digests.len() == archive.log.len()
    })
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let log: Vec<_> = self.log.iter().map(|record| (record.stamp().0, mutation_of(record))).collect();
        write!(f, "{:#?} {log:#?}", self.base)
    }
}

proptest! {
    #[test]
    fn a_revert_and_its_undo_leave_the_merge_without_and_with_the_selection(
        mut archive in any_history(),
        only_deletions: bool,
        racing_row in 0..6,
    ) {
        let reversal = Reversal { only_deletions, ..WINDOW };
        let stays = |record: &CheckedRecord| record.reversal().is_none() && !selects(&reversal, record).unwrap();

        for is_undo in [false, true, false] {
            archive.revert(Reversal { is_undo, ..reversal });
            prop_assert_eq!(archive.revert(Reversal { is_undo, ..reversal }), 0);

            let mut raced = archive.clone();
            raced.log.push(record(900, &put(racing_row, "racing", 1 << 40)));
            for it in [&archive, &raced] {
                prop_assert_eq!(it.rows(|_| true), it.rows(|record| if is_undo { record.reversal().is_none() } else { stays(record) }));
            }
        }
    }

    #[test]
    fn a_wider_window_replaces_the_revert_of_a_narrow_one(mut archive in any_history(), only_deletions: bool) {
        let wanted = archive.rows(|record| !WINDOW.spans(record.stamp()));
        archive.revert(Reversal { since: Stamp(15), only_deletions, ..WINDOW });
        archive.revert(WINDOW);
        prop_assert_eq!(archive.rows(|_| true), wanted);
    }

    #[test]
    fn after_any_series_of_windows_the_last_command_that_selects_a_write_decides(
        mut archive in any_history(),
        commands in prop::collection::vec((4..24_i64, 1..12_i64, any::<bool>(), prop::bool::weighted(0.3)), 1..6),
    ) {
        let mut done: Vec<Reversal> = Vec::new();
        for (since, length, only_deletions, is_undo) in commands {
            let reversal = Reversal { since: Stamp(since), until: Stamp(since + length), only_deletions, is_undo, ..WINDOW };
            archive.revert(reversal);
            prop_assert!(archive.skipped.is_empty());
            prop_assert_eq!(archive.revert(reversal), 0);

            done.push(reversal);
            let stays = |record: &CheckedRecord| {
                record.reversal().is_none() && done.iter().rfind(|it| selects(it, record).unwrap()).is_none_or(|it| it.is_undo)
            };
            prop_assert_eq!(archive.rows(|_| true), archive.rows(stays));
        }
    }

    #[test]
    fn the_result_holds_whether_or_not_a_selected_write_reaches_a_quorum(mut archive in any_history(), from in 11..20_i64) {
        let wanted = archive.rows(|record| !WINDOW.spans(record.stamp()));
        archive.uncertain = (from..=20).collect();
        archive.revert(WINDOW);
        prop_assert_eq!(&archive.rows(|record| archive.is_certain(record)), &wanted);
        prop_assert_eq!(archive.rows(|_| true), wanted);
    }
}

#[test]
fn writes_that_no_quorum_has_are_repeated() {
    let mut archive = Archive::of(&[put(1, "old", 1)], vec![record(15, &put(1, "bad", 15))]);
    archive.revert(WINDOW);
    archive.uncertain.push(archive.log[1].stamp().0);
    assert_eq!(archive.texts(), ["bad"], "the revert was interrupted");
    assert_eq!((archive.revert(WINDOW), archive.texts()), (1, vec!["old".into()]));

    let log = vec![record(15, &put(1, "bad", 15)), record(30, &put(1, "later", 30))];
    let mut archive = Archive { uncertain: vec![30], ..Archive::of(&[put(1, "old", 1)], log) };
    assert_eq!((archive.revert(WINDOW), archive.texts()), (1, vec!["later".into()]));
    assert_eq!(mutation_of(&archive.log[2]).rows[0].1.cells[0].1.timestamp, Timestamp(30));
    assert_eq!(archive.revert(WINDOW), 0);
}

#[test]
fn a_retry_after_the_window_is_reverted_too_but_no_other_write_with_its_timestamp() {
    let retried = Mutation { deletion: Some(trefoil_model::Deletion { ldt_s: 77, ..deletion(15) }), ..delete(15) };
    let mut archive = Archive::of(&[put(1, "old", 1)], vec![record(15, &delete(15)), record(25, &retried)]);
    archive.revert(WINDOW);
    assert_eq!(archive.texts(), ["old"]);

    let mut archive = Archive::of(&[], vec![record(15, &put(1, "bad", 15)), record(25, &put(2, "good", 15))]);
    archive.revert(WINDOW);
    assert_eq!(archive.texts(), ["good"]);
}

#[test]
fn a_window_with_only_a_repetition_neither_removes_nor_brings_back_its_write() {
    let later = Reversal { since: Stamp(20), until: Stamp(30), ..WINDOW };
    // The next round on a partition may commit the last write again.
    let claim = put(1, "claimed", 15);
    let log = vec![conditional(15, &claim), conditional(25, &claim), record(26, &put(2, "later", 26))];
    let mut archive = Archive::of(&[], log);

    archive.revert(later);
    assert_eq!(archive.texts(), ["claimed"]);
    archive.revert(WINDOW);
    assert!(archive.texts().is_empty());
    archive.revert(Reversal { is_undo: true, ..later });
    assert_eq!(archive.texts(), ["later"]);
    archive.revert(UNDO);
    assert_eq!(archive.texts(), ["claimed", "later"]);
}

#[test]
fn a_row_is_skipped_only_if_a_write_has_read_it_after_the_accident() {
    let mark = Cell { timestamp: Timestamp(31), kind: CellKind::Tombstone { ldt_s: 0 } };
    let list = Complex { deletion: None, cells: vec![(removal_mark(b"v"), mark)] };
    let removal = naive::rows(0, [(3, Row { complex: vec![(ColumnId(30), list)], ..Row::default() })]);
    let log = vec![
        conditional(12, &put(1, "claimed before", 12)),
        record(15, &delete(15)),
        // A commit that another node has repeated.
        conditional(40, &put(1, "claimed before", 12)),
        conditional(
            30,
            &naive::rows(
                0,
                [(2, Row { cells: vec![(ColumnId(9), value("x", 30).cells[0].1.clone())], ..Row::default() })],
            ),
        ),
        record(31, &removal),
        conditional(32, &put(5, "claimed again", 32)),
        conditional(33, &put(6, "new", 33)),
    ];

    let mut archive = Archive::of(&[put(2, "two", 1), put(3, "three", 1), put(4, "four", 1), put(5, "five", 1)], log);
    archive.revert(Reversal { only_deletions: true, ..WINDOW });
    assert_eq!(archive.texts(), ["claimed before", "x", "four", "claimed again", "new"]);
    assert_eq!(
        Vec::from_iter(archive.skipped.iter().map(|(key, _)| key.clone())),
        [2, 3, 5].map(|it| Some(row_key(it)))
    );
}

#[test]
fn rows_are_listed_if_a_conditional_write_or_another_revert_has_raced() {
    let mut archive = Archive::of(&[1, 2, 3, 4].map(|row| put(row, "old", 1)), vec![record(15, &delete(15))]);
    archive.revert(WINDOW);

    archive
        .log
        .extend([conditional(990, &put(1, "racing", 990)), conditional(20_000_000, &put(2, "afterwards", 20_000_000))]);
    assert_eq!(archive.doubts(WINDOW, 900)[0], (Some(row_key(1)), Obstacle::Raced));
    assert!(archive.doubts(WINDOW, 900).iter().all(|(row, _)| *row == Some(row_key(1))));

    let mut rival = Vec::new();
    encode_mutation(&Mutation::new(TABLE, partition_key(0)), &mut rival);
    let other = Reversal { since: Stamp(2), ..UNDO };
    archive.log.push(CheckedRecord::of_revert(NAME, KEYSPACE, Stamp(995), other, &rival).unwrap());
    assert!(archive.doubts(WINDOW, 900).contains(&(None, Obstacle::Rival)));
    assert!(!archive.doubts(WINDOW, 995).contains(&(None, Obstacle::Rival)));
}

#[test]
fn a_conditional_write_is_listed_if_another_row_was_wrong_meanwhile() {
    let log = vec![
        conditional(8, &put(2, "before", 8)),
        record(15, &put(1, "bad", 15)),
        conditional(30, &put(3, "guarded by row 1", 30)),
    ];
    let mut archive = Archive::of(&[put(1, "old", 1)], log);
    let listed = [(Some(row_key(3)), Obstacle::Guarded)];
    assert_eq!(archive.doubts(WINDOW, 900), listed, "in the plan");

    archive.revert(WINDOW);
    archive.log.push(conditional(20_000_000, &put(4, "afterwards", 20_000_000)));
    assert_eq!(archive.doubts(WINDOW, 900), listed);
    assert_eq!(archive.texts(), ["old", "before", "guarded by row 1", "afterwards"]);

    let archive = Archive::of(&[], vec![record(15, &put(1, "bad", 15)), conditional(30, &delete(30))]);
    assert_eq!(archive.doubts(WINDOW, 900), [(None, Obstacle::Guarded)]);
    assert_eq!(Archive { has_one_row: true, ..archive }.doubts(WINDOW, 900), [(None, Obstacle::Dependent)]);
}

#[test]
fn a_row_that_an_earlier_revert_has_skipped_is_listed_until_that_one_is_repeated() {
    let both = |text: &str, timestamp: i64| {
        let mut row = value(text, timestamp);
        row.cells.push((ColumnId(9), row.cells[0].1.clone()));
        naive::rows(0, [(1, row)])
    };
    let log = vec![record(15, &both("bad", 15)), conditional(30, &put(1, "computed", 30))];
    let mut archive = Archive::of(&[both("old", 1)], log);

    for (reversal, listed) in [(WINDOW, 1), (Reversal { since: Stamp(25), until: Stamp(35), ..WINDOW }, 1), (WINDOW, 0)]
    {
        archive.revert(reversal);
        assert_eq!(archive.skipped.len(), listed);
    }
    assert_eq!(archive.rows(|_| true), archive.rows(|_| false));
}

#[test]
fn a_conditional_write_after_a_revert_does_not_stop_the_next_one() {
    const LATER: i64 = 20_000_000;
    let mut archive = Archive::of(&[put(1, "old", 1)], vec![record(15, &put(1, "bad", 15))]);
    archive.revert(WINDOW);
    archive.log.extend([1, 2].map(|row| conditional(LATER, &put(row, "claimed", LATER))));
    archive.log.push(record(LATER + 5, &delete(LATER + 5)));

    let deletions = Reversal { since: Stamp(900), until: Stamp(LATER + 9), only_deletions: true, ..WINDOW };
    archive.revert(deletions);
    assert_eq!(archive.texts(), ["claimed", "claimed"]);
    assert_eq!(archive.doubts(deletions, LATER + 9), []);
}

#[test]
fn a_partition_that_has_outgrown_the_limit_is_listed_only_if_something_may_have_raced() {
    let large = put(1, &"x".repeat(8 << 20), 16);
    let mut archive = Archive::of(&[], vec![record(15, &delete(15))]);
    archive.log.extend(vec![record(40, &large); 17]);
    assert_eq!(archive.doubts(WINDOW, 900), []);

    archive.log.push(conditional(990, &put(1, "racing", 990)));
    assert_eq!(archive.doubts(WINDOW, 900), [(None, Obstacle::Unchecked)]);
}

#[test]
fn separate_windows_do_not_bring_back_each_other() {
    let later = Reversal { since: Stamp(25), until: Stamp(35), ..WINDOW };
    let log = vec![record(15, &put(1, "bad 1", 15)), record(30, &put(1, "bad 2", 30))];
    for (first, shown, second) in [(WINDOW, "bad 2", later), (later, "bad 1", WINDOW)] {
        let mut archive = Archive::of(&[put(1, "old", 1)], log.clone());
        assert_eq!((archive.revert(first), archive.texts()), (1, vec![shown.into()]));
        assert_eq!((archive.revert(second), archive.texts()), (1, vec!["old".into()]));
    }

    // A mark that no quorum has may be lost with its log.
    let mut archive = Archive::of(&[put(1, "old", 1)], log);
    archive.revert(WINDOW);
    archive.uncertain.push(archive.log[2].stamp().0);
    assert_eq!((archive.revert(WINDOW), archive.revert(WINDOW)), (1, 0));

    let refusal = |cut| Archive { cut, ..archive.clone() }.with_history(later, |history| history.refusal());
    assert_eq!([refusal(10), refusal(11)], [None, Some(Obstacle::EarlierRevert(Stamp(10)))]);
}

#[test]
fn a_revert_that_ended_before_the_window_needs_no_older_backup() {
    let mut archive = Archive::of(&[put(1, "old", 1)], vec![record(15, &put(1, "bad 1", 15))]);
    archive.revert(WINDOW);
    archive.base.push(mutation_of(&archive.log.remove(0)));
    archive.cut = 500;
    archive.log.push(record(2_500, &put(1, "bad 2", 2_500)));

    let later = Reversal { since: Stamp(2_000), until: Stamp(3_000), ..WINDOW };
    assert_eq!(archive.with_history(later, |history| history.refusal()), None);
    assert_eq!((archive.revert(later), archive.texts()), (1, vec!["old".into()]));
}

#[test]
fn timestamps_that_follow_no_clock_are_refused() {
    const AT: i64 = 1_800_000_000_000_000;
    let obstacle = |timestamp: i64, accepts_lag: bool| {
        let reversal = Reversal { since: Stamp(AT - 1), until: Stamp(AT), ..WINDOW };
        let archive = Archive { accepts_lag, ..Archive::of(&[], vec![record(AT, &delete(timestamp))]) };
        archive.with_history(reversal, |history| history.obstacle(Stamp(AT + 9)))
    };

    assert_eq!([obstacle(AT, false), obstacle(AT / 1_000, false), obstacle(7, true)], [None; 3]);
    assert_eq!([obstacle(7, false), obstacle(AT - 3_600_000_000, false)], [Some(Obstacle::Lagging); 2]);
    assert_eq!(obstacle(AT + 10, true), Some(Obstacle::Future(Stamp(AT + 10))));

    // A shell has deleted the rows of applications that write versions, milliseconds and microseconds.
    let old = [put(1, "version", 7), put(2, "ms", AT / 1_000 - 5), put(3, "us", AT - 5)];
    let mut archive = Archive::of(&old, vec![record(15, &delete(AT))]);
    archive.revert(WINDOW);
    assert_eq!((archive.texts(), archive.skipped.len()), (vec!["us".into()], 2));
    archive.accepts_lag = true;
    archive.revert(WINDOW);
    assert_eq!(archive.texts(), ["version", "ms", "us"]);
}

#[test]
fn a_later_window_keeps_an_earlier_revert_but_not_its_copies_of_selected_writes() {
    let log = vec![record(15, &delete(15)), record(30, &put(2, "second accident", 30))];
    let mut archive = Archive { uncertain: vec![30], ..Archive::of(&[put(1, "one", 1)], log) };
    archive.revert(WINDOW);
    assert_eq!(archive.texts(), ["one", "second accident"]);

    archive.revert(Reversal { since: Stamp(25), until: Stamp(2_000), ..WINDOW });
    assert_eq!(archive.texts(), ["one"]);
}

#[test]
fn a_row_larger_than_a_mutation_is_written_in_parts() {
    let cell = Cell { timestamp: Timestamp(1), kind: CellKind::Live(vec![7; 100].into()) };
    let elements = Complex::of(None, (0..50_u8).map(|path| (vec![path].into(), cell.clone()))).unwrap();
    let row = Row {
        cells: (1..20).map(|id| (ColumnId(id), cell.clone())).collect(),
        complex: vec![(ColumnId(30), elements.clone()), (ColumnId(31), elements)],
        ..value("", 1)
    };

    let mut archive = Archive::of(&[naive::rows(0, [(1, row)]), put(2, "small", 1)], vec![record(15, &delete(15))]);
    assert!(archive.revert_in(WINDOW, 1_000) > 10);
    assert_eq!(archive.rows(|_| true), archive.rows(|_| false));
}
