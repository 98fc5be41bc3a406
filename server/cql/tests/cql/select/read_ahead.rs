//! The partitions of an IN are read side by side, as far as the page has room for them.

use super::{GRID, grid, pages};
use crate::bench::Bench;

fn select(partitions: u32, rest: &str) -> String {
    let keys: Vec<String> = (0..partitions).map(|k| k.to_string()).collect();
    format!("SELECT * FROM t WHERE k IN ({}) {rest}", keys.join(", "))
}

#[test]
fn small_partitions_share_their_round_trips() {
    let bench = &mut grid(100, 1);
    for (partitions, groups) in [(10, &[1, 9][..]), (100, &[1, 32, 32, 32, 3])] {
        assert_eq!(bench.rows(&select(partitions, "")).len(), partitions as usize);
        assert_eq!(bench.node.command_groups(), groups);
    }
}

#[test]
fn a_limit_per_partition_costs_no_further_round_trip() {
    for rows in [1, 3, 100] {
        let bench = &mut grid(10, rows);
        assert_eq!(bench.rows(&select(10, "PER PARTITION LIMIT 1")).len(), 10);
        assert_eq!(bench.node.command_groups(), [1, 9], "{rows} rows in each");
    }
}

#[test]
fn partitions_beyond_the_limit_are_not_read() {
    let bench = &mut grid(20, 10);
    for (limit, groups) in [(10, &[1][..]), (35, &[1, 3])] {
        assert_eq!(bench.rows(&select(20, &format!("LIMIT {limit}"))).len(), limit);
        assert_eq!(bench.node.command_groups(), groups);
    }
}

#[test]
fn uneven_partitions_give_the_rows_of_single_reads() {
    let bench = &mut Bench::new(GRID);
    for (k, rows) in [0, 1, 40, 0, 0, 3, 25, 1, 9].into_iter().enumerate() {
        (0..rows).for_each(|c| bench.run(&format!("INSERT INTO t (k, g, c, v) VALUES ({k}, 0, {c}, {c})")));
    }
    bench.run("UPDATE t SET s = 1 WHERE k IN (3, 6)");
    bench.run("DELETE FROM t WHERE k = 6 AND g = 0 AND c < 20");

    for rest in ["", "AND g = 0 AND c > 0", "PER PARTITION LIMIT 2"] {
        let single = |k| bench.rows(&format!("SELECT * FROM t WHERE k = {k} {rest}"));
        let expected: Vec<String> = (0..9).flat_map(single).collect();

        for (page_size, replica_page_bytes) in [(None, 1 << 20), (None, 100), (Some(3), 1 << 20), (Some(30), 100)] {
            bench.node.replica_page_bytes = replica_page_bytes;
            let found = pages(bench, &select(9, rest), page_size, 1 << 20, false).concat();
            assert_eq!(found, expected, "{rest}, in pages of {page_size:?} rows and {replica_page_bytes} bytes");
        }
    }
}
