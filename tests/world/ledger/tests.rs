//! Short histories of one table. Each shows a result that the oracle accepts, and a similar one that it rejects.

use super::report::Promise;
use super::*;
use crate::tables::Column::{self, A, B};
use crate::tables::Timestamps;

const TABLE: &str = "app.t";
const KEY: Key = Key { partition: 0, row: 0 };
const ACKNOWLEDGED: Outcome = Outcome::Acknowledged(None);

/// Each event takes a second.
struct History {
    oracle: Oracle,
    now: i64,
}

impl History {
    fn new() -> History {
        History::of(Table::plain("t"))
    }

    fn backdated() -> History {
        History::of(Table { timestamps: Timestamps::Backdated, ..Table::plain("t") })
    }

    fn of(table: Table) -> History {
        let oracle = Oracle::new(Tolerance { clock_error_us: 0, delay_us: 0, loses_replicas: false });
        let mut history = History { oracle, now: 0 };
        history.command(Effect::Create(table));
        history
    }

    fn tick(&mut self) -> i64 {
        self.now += SECOND_US;
        self.now
    }

    fn command(&mut self, effect: Effect) -> CommandId {
        let (from, to) = (self.tick(), self.tick());
        let command = self.oracle.book.begin_command(vec![effect], from);
        self.oracle.book.finish_command(command, to);
        command
    }

    fn truncate(&mut self) -> CommandId {
        self.command(Effect::Truncate { table: TABLE.into() })
    }

    fn undo(&mut self, removal: CommandId) {
        self.command(Effect::Undo { table: TABLE.into(), removal, merge: Merge::Plain, kept: None });
    }

    fn begin(&mut self, write: Write) -> WriteId {
        let now = self.tick();
        self.oracle.book.begin_write(write, now)
    }

    fn end(&mut self, write: WriteId, outcome: Outcome) -> Result<(), Promise> {
        let now = self.tick();
        self.oracle.end_write(write, outcome, now).map_err(|violation| violation.promise)
    }

    fn write(&mut self, write: Write) {
        let write = self.begin(write);
        self.end(write, ACKNOWLEDGED).unwrap();
    }

    fn scan(&mut self, values: &[(Column, i64)]) -> Read {
        let row: Row = values.iter().map(|(column, value)| (Cell::of(*column), *value)).collect();
        Read {
            table: TABLE.into(),
            description: String::new(),
            selection: Selection::Table,
            columns: None,
            lacks_extra_since_us: None,
            replicas: Replicas::Quorum,
            span: Span::at(self.tick()),
            rows: (!row.is_empty()).then_some((KEY, row)).into_iter().collect(),
        }
    }

    fn check(&mut self, read: &Read) -> Result<(), Promise> {
        self.oracle.check_read(read).map_err(|violation| violation.promise)
    }

    fn read(&mut self, values: &[(Column, i64)]) -> Result<(), Promise> {
        let scan = self.scan(values);
        self.check(&scan)
    }
}

fn change(actions: impl IntoIterator<Item = Action>) -> Write {
    Write {
        table: TABLE.into(),
        description: String::new(),
        changes: actions.into_iter().map(|action| action.on(KEY)).collect(),
        condition: None,
        atomic_unit: Some(1),
        replicas: Replicas::Quorum,
        timestamp: None,
        ttl_s: None,
    }
}

fn put(columns: &[Column], value: i64) -> Write {
    change(columns.iter().map(|column| Action::Put(Cell::of(*column), value)))
}

fn claim(columns: &[Column], value: i64) -> Write {
    Write { condition: Some(Condition::NotExists), ..put(columns, value) }
}

#[test]
fn a_read_shows_the_last_write_or_deletion() {
    let mut history = History::new();
    history.write(put(&[A, B], 1));
    history.write(put(&[A], 2));
    assert_eq!(history.read(&[(A, 2)]), Err(Promise::Durability));
    assert_eq!(history.read(&[(A, 1), (B, 1)]), Err(Promise::LastWriteWins));
    assert_eq!(history.read(&[(A, 2), (B, 1)]), Ok(()));

    history.write(change([Action::DeleteRow]));
    assert_eq!(history.read(&[(B, 1)]), Err(Promise::LastWriteWins));
    assert_eq!(history.read(&[]), Ok(()));
}

#[test]
fn an_unfinished_write_appears_whole_and_then_stays() {
    let mut history = History::new();
    let write = history.begin(put(&[A, B], 1));

    assert_eq!(history.read(&[]), Ok(()));
    assert_eq!(history.read(&[(A, 1)]), Err(Promise::AtomicRows));
    assert_eq!(history.read(&[(A, 1), (B, 1)]), Ok(()));
    assert_eq!(history.read(&[]), Err(Promise::MonotonicReads));
    assert_eq!(history.end(write, Outcome::NotApplied), Err(Promise::NotApplied));
}

#[test]
fn levels_that_do_not_meet_agree_once_the_cluster_has_settled() {
    for replicas in [Replicas::Few, Replicas::LocalQuorum(1)] {
        let mut history = History::new();
        history.write(Write { replicas, ..put(&[A], 1) });
        assert_eq!(history.read(&[]), Ok(()));

        history.oracle.book.settle(history.now);
        assert_eq!(history.read(&[]), Err(Promise::Durability));
    }
}

#[test]
fn a_value_expires_on_time() {
    let mut history = History::new();
    history.write(Write { ttl_s: Some(10), ..put(&[A], 1) });
    assert_eq!(history.read(&[]), Err(Promise::Durability));

    history.now += 10 * SECOND_US;
    assert_eq!(history.read(&[(A, 1)]), Err(Promise::LastWriteWins));
    assert_eq!(history.read(&[]), Ok(()));
}

#[test]
fn only_a_backdated_write_that_follows_a_deletion_may_survive_it() {
    let mut history = History::backdated();
    history.write(Write { timestamp: Some(1), ..put(&[A], 1) });
    history.write(Write { timestamp: Some(9), ..change([Action::DeleteRow]) });
    history.write(Write { timestamp: Some(2), ..put(&[A], 2) });

    assert_eq!(history.read(&[(A, 1)]), Err(Promise::LastWriteWins));
    assert_eq!(history.read(&[(A, 2)]), Ok(()));
    assert_eq!(history.read(&[]), Ok(()));
}

#[test]
fn a_write_across_a_truncate_may_be_missing_until_the_undo() {
    let mut history = History::new();
    let write = history.begin(claim(&[A], 1));
    let removal = history.truncate();
    history.end(write, ACKNOWLEDGED).unwrap();
    assert_eq!(history.read(&[]), Ok(()));

    history.undo(removal);
    assert_eq!(history.read(&[]), Err(Promise::Durability));
    assert_eq!(history.read(&[(A, 1)]), Ok(()));
}

#[test]
fn an_undo_merges_updates_but_not_claims() {
    for (later, is_merged) in [(put(&[A], 2), true), (claim(&[A], 2), false)] {
        let mut history = History::new();
        history.write(put(&[A, B], 1));
        let removal = history.truncate();
        history.write(later);
        history.undo(removal);

        assert_eq!(history.read(&[(A, 2)]).is_ok(), !is_merged);
        assert_eq!(history.read(&[(A, 2), (B, 1)]).is_ok(), is_merged);
    }
}

#[test]
fn a_later_write_wins_an_undo_with_any_timestamp() {
    for old in [put(&[A], 1), change([Action::DeleteRow])] {
        let mut history = History::backdated();
        history.write(Write { timestamp: Some(9), ..old });
        let removal = history.truncate();
        history.write(Write { timestamp: Some(2), ..put(&[A], 2) });
        history.undo(removal);

        assert_eq!(history.read(&[(A, 1)]), Err(Promise::NoRemovedData));
        assert_eq!(history.read(&[]), Err(Promise::Durability));
        assert_eq!(history.read(&[(A, 2)]), Ok(()));
    }
}

#[test]
fn a_rewind_and_its_undo_exchange_the_contents() {
    let mut history = History::new();
    history.write(put(&[A], 1));
    let time = history.tick();
    history.write(put(&[A], 2));

    let rewind = history.command(Effect::Rewind { table: TABLE.into(), to: Point::At(time) });
    assert_eq!(history.read(&[(A, 2)]), Err(Promise::NoRemovedData));
    assert_eq!(history.read(&[(A, 1)]), Ok(()));

    // Until all nodes know of the rewind, the exception `lagging-removal` applies.
    let now = history.tick();
    history.oracle.book.settle(now);
    history.write(put(&[B], 3));
    history.command(Effect::Rewind { table: TABLE.into(), to: Point::Before(rewind) });
    assert_eq!(history.read(&[(A, 2), (B, 3)]), Err(Promise::NoRemovedData));
    assert_eq!(history.read(&[(A, 2)]), Ok(()));
}

#[test]
fn a_salvage_has_at_least_the_consistent_time() {
    let mut history = History::new();
    history.write(put(&[A], 1));
    let consistent = history.tick();
    history.write(put(&[B], 2));
    let to = Point::Between(consistent, history.tick());
    history.command(Effect::Drop { table: TABLE.into() });
    history.command(Effect::Restore { table: TABLE.into(), source: TABLE.into(), to });

    assert_eq!(history.read(&[(B, 2)]), Err(Promise::Durability));
    assert_eq!(history.read(&[(A, 1)]), Ok(()));
    assert_eq!(history.read(&[(A, 1), (B, 2)]), Ok(()));
}

#[test]
fn only_one_of_two_concurrent_claims_applies() {
    for (outcome, is_legal) in [(Outcome::Rejected(Some(1)), true), (Outcome::Unknown, true), (ACKNOWLEDGED, false)] {
        let mut history = History::new();
        let first = history.begin(claim(&[A], 1));
        let second = history.begin(claim(&[A], 2));
        history.end(first, ACKNOWLEDGED).unwrap();
        history.end(second, outcome).unwrap();

        assert_eq!(history.oracle.check_linearizability().is_ok(), is_legal);
    }
}

#[test]
fn a_counter_lies_between_the_acknowledged_and_the_possible_sum() {
    let mut history = History::of(Table::of_counters("t"));
    history.write(change([Action::Add(5)]));
    history.begin(change([Action::Add(2)]));

    assert_eq!([4, 5, 7, 8].map(|sum| history.read(&[(Column::Count, sum)]).is_ok()), [false, true, true, false]);
}

#[test]
fn a_deletion_removes_the_increments_before_it_and_none_after_it() {
    let mut history = History::of(Table::of_counters("t"));
    history.oracle.book.tolerance.clock_error_us = 100 * SECOND_US;
    let accepts = |history: &mut History, sums: [i64; 4]| sums.map(|sum| history.read(&[(Column::Count, sum)]).is_ok());

    history.write(change([Action::Add(5)]));
    history.write(change([Action::DeleteRow]));
    history.write(change([Action::Add(2)]));
    assert_eq!(accepts(&mut history, [0, 2, 5, 7]), [false, true, false, false]);

    // An increment that overlaps a deletion may count or not.
    let deletion = history.begin(change([Action::DeleteColumn(Column::Count)]));
    history.write(change([Action::Add(10)]));
    history.end(deletion, ACKNOWLEDGED).unwrap();
    history.write(change([Action::Add(1)]));
    assert_eq!(accepts(&mut history, [0, 1, 11, 13]), [false, true, true, false]);
}

#[test]
fn a_lookup_omits_only_rows_that_do_not_match() {
    let mut history = History::new();
    history.write(put(&[Column::Group], 1));
    let nothing = history.scan(&[]);

    assert_eq!(history.check(&Read { selection: Selection::Group(2), ..nothing.clone() }), Ok(()));
    assert_eq!(history.check(&Read { selection: Selection::Group(1), ..nothing }), Err(Promise::Selections));
}

#[test]
fn a_vector_search_omits_only_farther_rows() {
    let mut history = History::new();
    history.write(put(&[Column::Vector], 1));
    let other = Action::Put(Cell::of(Column::Vector), 9).on(Key { partition: KEY.partition + 1, ..KEY });
    history.write(Write { changes: vec![other], ..put(&[Column::Vector], 9) });
    let first = history.scan(&[(Column::Vector, 1)]);

    for (to, count, expected) in [(4, 1, Ok(())), (6, 1, Err(Promise::Selections)), (4, 2, Err(Promise::Selections))] {
        assert_eq!(history.check(&Read { selection: Selection::Nearest { to, count }, ..first.clone() }), expected);
    }
}

#[test]
fn half_of_a_logged_batch_is_found() {
    let mut history = History::new();
    let mut batch = put(&[A], 1);
    batch.changes.push(Action::Put(Cell::of(A), 1).on(Key { partition: 1, row: 0 }));
    history.begin(batch);

    let (nothing, half) = (history.scan(&[]), history.scan(&[(A, 1)]));
    assert!(reads::check_batches(&history.oracle.book, &[nothing]).is_ok());
    assert!(reads::check_batches(&history.oracle.book, &[half]).is_err());
}

#[test]
fn a_logged_batch_must_reach_each_of_its_tables() {
    let mut history = History::new();
    history.command(Effect::Create(Table::plain("other")));
    history.begin(put(&[A], 1));
    history.begin(Write { table: "app.other".into(), ..put(&[A], 1) });

    for (values, is_whole) in [(&[(A, 1)][..], true), (&[], false)] {
        let scans = [history.scan(&[(A, 1)]), Read { table: "app.other".into(), ..history.scan(values) }];
        assert_eq!(reads::check_batches(&history.oracle.book, &scans).is_ok(), is_whole);
    }
}

#[test]
fn a_mirror_has_the_writes_before_its_watermark_and_none_that_failed() {
    let mut history = History::new();
    history.write(put(&[A], 1));
    let early = history.tick();
    history.write(put(&[A], 2));
    let refused = history.begin(put(&[A], 3));
    history.end(refused, Outcome::NotApplied).unwrap();
    let late = history.tick();

    let mut check = |value: i64, watermark: i64| {
        let mut mirror = history.scan(&[(A, value)]);
        mirror.span.from = watermark;
        history.oracle.check_mirror(&mirror, early, &Default::default()).map_err(|(_, violation)| violation.promise)
    };
    assert_eq!(check(1, early), Ok(()));
    assert_eq!(check(2, early), Ok(()));
    assert_eq!(check(1, late), Err(Promise::LastWriteWins));
    assert_eq!(check(3, late), Err(Promise::NoRemovedData));
}

#[test]
fn an_accepted_loss_puts_only_its_own_rows_and_earlier_writes_in_doubt() {
    let since_us = 5 * SECOND_US;
    for (loss, is_doubted) in [
        (Loss::Partitions(None), true),
        (Loss::Partitions(Some([KEY.partition].into())), true),
        (Loss::Partitions(Some([KEY.partition + 1].into())), false),
        (Loss::Deletions { since_us: 0 }, false),
        (Loss::Writes { since_us: 0 }, true),
        (Loss::Writes { since_us }, false),
        (Loss::Region { number: 1, since_us: 0 }, true),
    ] {
        let mut history = History::new();
        history.write(put(&[A], 1));
        history.command(Effect::AcceptLoss { table: TABLE.into(), loss: loss.clone() });
        assert_eq!(history.read(&[]).is_ok(), is_doubted, "{loss:?}");

        history.begin(put(&[A, B], 2));
        assert_eq!(history.read(&[(A, 2)]), Err(Promise::AtomicRows), "{loss:?}");
    }
}

#[test]
fn purged_deletions_let_only_deleted_rows_return() {
    let mut history = History::new();
    history.write(put(&[A], 1));
    let removal = history.truncate();
    let since_us = history.now;
    history.write(change([Action::DeleteRow]));
    history.undo(removal);
    assert!(history.read(&[(A, 1)]).is_err());

    history.command(Effect::AcceptLoss { table: TABLE.into(), loss: Loss::Deletions { since_us } });
    assert_eq!(history.read(&[(A, 1)]), Ok(()));
}

#[test]
fn an_undo_leaves_out_only_the_rows_that_it_lists() {
    for (kept, expected) in [(vec![KEY], Ok(())), (vec![], Err(Promise::Durability))] {
        let mut history = History::new();
        history.write(put(&[B], 1));
        let removal = history.truncate();
        history.write(Write { condition: Some(Condition::NotExists), ..put(&[A], 2) });

        let kept = Some(kept.into_iter().collect());
        history.command(Effect::Undo { table: TABLE.into(), removal, merge: Merge::Conditional, kept });
        assert_eq!(history.read(&[(A, 2)]), expected);
    }
}

#[test]
fn only_a_node_that_lags_may_omit_a_new_column() {
    let mut history = History::new();
    history.write(put(&[A], 1));
    let before_us = history.tick();
    history.command(Effect::AddPart { table: TABLE.into(), part: Part::Column });

    let scan = history.scan(&[(A, 1)]);
    assert_eq!(history.check(&Read { lacks_extra_since_us: Some(before_us), ..scan.clone() }), Ok(()));
    assert_eq!(history.check(&Read { lacks_extra_since_us: Some(scan.span.from), ..scan }), Err(Promise::Columns));
}
