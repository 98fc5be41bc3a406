//! The text of a statement without its values.

use trefoil_cql::statement::prepare;
use trefoil_cql::syntax::NORMALIZED_BYTES_MAX;

use crate::bench::{Bench, KEYSPACE};
use crate::targets::SCHEMA;

#[track_caller]
fn normalized(bench: &Bench, text: &str) -> String {
    match prepare(&bench.node.state, Some(KEYSPACE), text) {
        Ok(statement) => statement.normalized,
        Err(error) => panic!("{text}: {error}"),
    }
}

#[test]
fn values_comments_and_the_lengths_of_lists_are_removed() {
    let (bench, mut lines) =
        (Bench::new(SCHEMA), include_str!("normalize.txt").lines().filter(|line| !line.is_empty()));
    while let Some(text) = lines.next() {
        let expected = lines.next().unwrap().strip_prefix("=>").unwrap().trim_start();
        assert_eq!(normalized(&bench, text), expected, "{text}");
    }
}

#[test]
fn a_long_list_costs_no_room_and_a_long_text_is_cut() {
    let bench = Bench::new(SCHEMA);
    let text = format!("SELECT i FROM t WHERE k IN ({}0) LIMIT 1", "1,\n".repeat(5_000));
    assert_eq!(normalized(&bench, &text), "SELECT i FROM t WHERE k IN (?, ...) LIMIT ?");
    let cut = normalized(&bench, &format!("SELECT i AS \"{}\" FROM t", "é".repeat(2_000)));
    assert!(cut.len() <= NORMALIZED_BYTES_MAX && cut.ends_with("éé ..."), "{cut}");
}
