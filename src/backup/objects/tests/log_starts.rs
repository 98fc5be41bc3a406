//! Where a log can be restored from: from the cluster's start, and from the backup after a gap.

use super::*;
use crate::objects::empty::empty_part;
use crate::objects::gap::{GAP_TAG, LogGap};

#[test]
fn a_log_that_may_have_lost_its_start_is_no_part_of_the_empty_backup() {
    for (level, segment, records, is_part) in
        [(Level::THREE, 1, 9, true), (Level::THREE, 2, 0, true), (Level::THREE, 2, 9, false), (Level::TWO, 1, 0, false)]
    {
        let states = vec![StateAt { applied_at: Stamp(5), state: cluster(level, &["eu"], &[]).encode().into() }];
        let first = LogChunkHead { from: Position { segment, offset: 4_096 }, records, states, ..head(1, 0, 0, 0) };
        assert_eq!(empty_part(&first).unwrap().is_some(), is_part, "{level}, {segment}, {records}");
    }
}

#[test]
fn a_cursor_stops_for_good_at_a_gap() {
    let mut cursor = LogCursor { next: Some(1), from: None, closed: Stamp(0) };
    cursor.advance(&head(1, 0, 100, 10));
    cursor.advance(&head(2, 100, 200, 20));
    assert_eq!((cursor.next, cursor.closed), (Some(3), Stamp(20)));

    cursor.advance(&head(3, 250, 300, 30));
    cursor.advance(&head(4, 300, 400, 40));
    assert_eq!((cursor.next, cursor.closed), (None, Stamp(20)));
}

#[test]
fn a_backup_that_began_before_a_gap_covers_it_only_with_the_chunk_after_it() {
    let is_covered =
        |found_us, chunk, node| LogGap { found_at: Stamp(found_us), chunk }.is_covered_by(&manifest(), NodeId(node));
    assert!(is_covered(0, 8, 2) && is_covered(20, 7, 2));
    assert!(!is_covered(20, 8, 2) && !is_covered(20, 7, 3));
}

#[test]
fn a_gap_needs_a_full_backup_which_is_repeated_after_a_pause() {
    let gap = LogGap { found_at: Stamp(0), chunk: 1 };
    let full = IndexEntry { scope: Scope::All, ..IndexEntry::of(&manifest()) };
    let partial = IndexEntry { tag: PARTIAL_TAG.to_owned(), ..full.clone() };
    let backup = checkpoints::checkpoint_id(CLUSTER, 1);
    let checkpoint = IndexEntry { backup, tag: checkpoints::CHECKPOINT_TAG.to_owned(), ..full.clone() };
    let is_needed =
        |entry: &IndexEntry, is_outage| gap.needs_backup((std::slice::from_ref(entry), &[]), is_outage, 0, Stamp(50));
    assert!(is_needed(&checkpoint, false) && is_needed(&partial, false));
    assert!(!is_needed(&full, false) && !is_needed(&partial, true));

    let failed = [Intent { tag: GAP_TAG.to_owned(), scope: Scope::All, phase: Phase::Failed, ..intent() }];
    assert!(!gap.needs_backup((&[], &failed), false, 100, Stamp(50)));
    assert!(gap.needs_backup((&[], &failed), false, 100, Stamp(200)));
}
