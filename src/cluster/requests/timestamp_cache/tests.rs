//! Tests of the marks and of the recent writes.

#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::{any, prop_assert, proptest};
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::{KeyspaceId, Mutation, MutationId, NodeId};

use super::*;
use crate::naive::{delete_rows, rows, value};

const NOW: i64 = 1_800_000_000_000_000;
const NAME: MutationId = MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 };

fn record(mutation: &Mutation, stamp: i64, tag: Option<PaxosTag>) -> CheckedRecord {
    let mut encoded = Vec::new();
    encode_mutation(mutation, &mut encoded);
    CheckedRecord::around(NAME, KeyspaceId(1), Stamp(NOW + stamp), tag, &encoded).unwrap()
}

fn row(row: u8, timestamp: i64) -> Mutation {
    rows(1, [(row.into(), value("v", NOW + timestamp))])
}

fn write(cache: &TimestampCache, mutation: &Mutation, stamp: i64) -> Standing {
    cache.note(&record(mutation, stamp, None), || None)
}

fn commit(cache: &TimestampCache, mutation: &Mutation, stamp: i64) {
    cache.note(&record(mutation, stamp, Some(PaxosTag::Commit)), || None);
}

/// A cache in which a conditional write has marked row 1 at time 100.
fn marked() -> TimestampCache {
    let cache = TimestampCache::new(Stamp(0));
    commit(&cache, &row(1, 100), 101);
    cache
}

#[test]
fn only_a_recent_first_attempt_that_arrived_after_the_mark_may_be_raised() {
    let cases = [
        (row(1, 101), 102, Standing::Above),
        (row(2, 50), 102, Standing::Above),
        (row(1, 100), 102, Standing::Lagging),
        (delete_rows(1, 0, 9, NOW + 50), 102, Standing::Lagging),
        (row(1, 102 - LAG_MAX_US), 102, Standing::Lagging),
        (row(1, 101 - LAG_MAX_US), 102, Standing::Overtaken),
        (row(1, 50), 100, Standing::Overtaken),
        (row(1, -CHOSEN_AGE_US), 102, Standing::Overtaken),
        (row(2, -CHOSEN_AGE_US), 102, Standing::Above),
    ];
    for (mutation, stamp, expected) in cases {
        assert_eq!(write(&marked(), &mutation, stamp), expected, "{mutation:?} at {stamp}");
    }
}

#[test]
fn a_retry_is_overtaken_but_a_second_copy_of_a_record_is_not() {
    let cache = marked();
    assert_eq!(
        [102, 102, 103].map(|stamp| write(&cache, &row(1, 50), stamp))[1..],
        [Standing::Lagging, Standing::Overtaken]
    );
}

#[test]
fn a_write_that_came_by_read_repair_counts_as_an_attempt() {
    let cache = marked();
    let mut repair = row(1, 60);
    repair.rows[0].1.deletion = Some(crate::naive::deletion(NOW + 50));
    let kind = RecordKind::Nameless { composer: NodeId(2), known_through: Stamp(0) };
    cache.note(&CheckedRecord::encode(kind, KeyspaceId(1), Stamp(NOW + 70), &repair), || None);

    let standings = [50, 55, 60].map(|timestamp| write(&cache, &row(1, timestamp), 102));
    assert_eq!(standings, [Standing::Overtaken, Standing::Lagging, Standing::Overtaken]);
}

#[test]
fn a_raised_write_marks_its_row() {
    let cache = marked();
    let raised = record(&row(1, 200), 201, None);
    let raised = raised.raised(raised.encoded_mutation()).unwrap();
    assert_eq!(raised.bytes()[33..36], [2, 6, 0]);
    cache.note(&raised, || None);
    assert_eq!(write(&cache, &row(1, 150), 202), Standing::Lagging);
}

#[test]
fn marks_from_before_the_start_refuse_only_where_there_were_proposals() {
    let cache = TimestampCache::new(Stamp(NOW + 100));
    let note = |timestamp, lost: Option<i64>| {
        cache.note(&record(&row(1, timestamp), 200, None), || lost.map(|lost| Timestamp(NOW + lost)))
    };
    assert_eq!([note(50, None), note(51, Some(40)), note(101, Some(500))], [Standing::Above; 3]);
    assert_eq!(note(52, Some(500)), Standing::Overtaken);
    assert_eq!(note(-CHOSEN_AGE_US, Some(500)), Standing::Above);
}

#[test]
fn a_forgotten_attempt_is_not_raised() {
    let cache = marked();
    for timestamp in 50..=50 + WRITES_MAX as i64 {
        write(&cache, &row(1, timestamp), 20_000);
    }
    assert_eq!(write(&cache, &row(1, 50), 20_001), Standing::Overtaken);
    assert!(cache.shards.iter().all(|shard| shard.lock().writes.len() <= WRITES_MAX));
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(8))]

    #[test]
    fn eviction_never_lowers_a_mark(marked in proptest::collection::vec((0..40_i64, any::<Option<u8>>()), 6_000)) {
        let mut shard = Shard::new(Timestamp::MIN);
        let partition = |token| (row(0, 0).table, trefoil_model::Token(token));
        for (at, (token, row)) in (0..).zip(&marked) {
            shard.mark(partition(*token), row.as_ref().map(std::slice::from_ref), Timestamp(at));
        }

        for (at, (token, row)) in (0..).zip(&marked) {
            prop_assert!(shard.mark_of(&partition(*token), Some(&[row.unwrap_or(7)])) >= Some(Timestamp(at)));
        }
        let kept: usize = shard.recent.values().chain(shard.older.values()).map(Marks::len).sum();
        prop_assert!(kept <= 2 * (GENERATION_MARKS + 40));
    }
}
