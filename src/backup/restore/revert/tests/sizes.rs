//! The memory that a revert takes for a large partition.

use super::*;

/// Records of 100 rows each, from row 0 on.
fn import(stamp: i64, rows: i32) -> Vec<CheckedRecord> {
    let hundred = |first: i32| naive::rows(0, (first..first + 100).map(|row| (row, value("imported", stamp))));
    (0..rows).step_by(100).map(|first| record(stamp, &hundred(first))).collect()
}

fn delete_row(row: i32, timestamp: i64) -> Mutation {
    naive::rows(0, [(row, Row { deletion: Some(deletion(timestamp)), ..Row::default() })])
}

/// The number of rows in each section.
fn decoded_rows(archive: &Archive) -> Vec<usize> {
    archive.with_history(WINDOW, |history| {
        let sections = std::iter::successors(Some(history.layers(None).unwrap()), |layers| {
            layers.end.clone().map(|end| history.layers(Some(end)).unwrap())
        });
        sections.map(|layers| layers.keys().len()).collect()
    })
}

#[test]
fn writes_to_other_rows_are_not_decoded_and_do_not_count_against_the_limit() {
    let mut archive = Archive::of(&[], import(5, 2_000));
    archive.log.push(record(15, &delete_row(77, 15)));
    archive.log.extend(vec![record(40, &put(-1, &"x".repeat(8 << 20), 40)); 17]);

    assert_eq!(archive.with_history(WINDOW, |history| history.refusal()), None);
    assert_eq!(decoded_rows(&archive), [1]);
    assert_eq!(archive.revert(WINDOW), 1);
    assert_eq!(mutation_of(archive.log.last().unwrap()).rows[0].0, row_key(77));
}

#[test]
fn the_rows_of_a_deleted_partition_are_decoded_a_few_at_a_time() {
    let mut archive = Archive::of(&[], import(5, 2_000));
    archive.log.push(record(15, &delete(15)));

    let sections = decoded_rows(&archive);
    assert_eq!(sections.iter().sum::<usize>(), 2_000);
    assert!(sections.iter().all(|rows| *rows <= 100), "{sections:?}");

    archive.revert(WINDOW);
    assert_eq!(archive.texts().len(), 2_000);
}
