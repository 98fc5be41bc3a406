//! The rows and round trips of scans, on tables of different shapes.

use trefoil_cql::select::SCAN_READS_MAX;

use super::{GRID, grid, pages};
use crate::bench::Bench;

/// The rows of the result, how often it waited for reads, and the rows that the replica read for it.
fn cost(bench: &mut Bench, text: &str, page_size: u32) -> (usize, usize, u64) {
    let (waits, replica_rows) = (bench.waits, bench.node.replica_rows());
    let rows = pages(bench, text, Some(page_size), 1 << 20, false).concat().len();
    (rows, bench.waits - waits, bench.node.replica_rows() - replica_rows)
}

#[test]
fn the_rest_of_a_wide_partition_or_group_is_not_read() {
    let bench = &mut grid(4, 1_000);
    for pretends in [false, true] {
        for (text, expected) in [
            ("SELECT k, g, v FROM t GROUP BY k, g", 8),
            ("SELECT g, v FROM t WHERE k = 1 GROUP BY g", 2),
            ("SELECT k, v FROM t GROUP BY k", 4),
            ("SELECT DISTINCT k FROM t", 4),
            ("SELECT v FROM t PER PARTITION LIMIT 2", 8),
            ("SELECT v FROM t WHERE v = 3 PER PARTITION LIMIT 2 ALLOW FILTERING", 8),
            ("SELECT v FROM t WHERE k IN (1, 2) AND v = 3 PER PARTITION LIMIT 2 ALLOW FILTERING", 4),
            ("SELECT count(*) FROM t GROUP BY k, g, c PER PARTITION LIMIT 2", 8),
            ("SELECT count(*) FROM t WHERE s = 7 ALLOW FILTERING", 1),
        ] {
            let (rows, _, read) = cost(bench, text, 5_000);
            assert_eq!(rows, expected, "{text}");
            assert!((1..=500).contains(&read), "{text} read {read} rows; three nodes: {pretends}");
        }
        bench.node.pretend_three_nodes(6, GRID);
    }
}

#[test]
fn small_partitions_are_read_through() {
    let bench = &mut grid(1_000, 3);
    for text in ["SELECT DISTINCT k FROM t", "SELECT v FROM t PER PARTITION LIMIT 1", "SELECT v FROM t GROUP BY k, g"] {
        let (rows, waits, _) = cost(bench, text, 5_000);
        assert!(rows == 1_000 && waits <= 7, "{text}: {rows} rows after {waits} reads");
    }
}

#[test]
fn vnodes_with_few_rows_are_read_side_by_side() {
    let bench = &mut grid(300, 2);
    let texts = [
        "SELECT k, c FROM t",
        "SELECT count(*) FROM t",
        "SELECT k, c FROM t WHERE token(k) > 5 AND token(k) < 4000000000000000000",
    ];
    let expected = texts.map(|text| bench.rows(text));
    bench.node.pretend_three_nodes(10, GRID);
    bench.node.reads.clear();
    let (_, waits, _) = cost(bench, texts[1], 5_000);
    assert_eq!((bench.node.reads.len(), waits), (1_024, 4 + 1_024 / SCAN_READS_MAX));
    for (text, expected) in texts.into_iter().zip(expected) {
        assert_eq!(pages(bench, text, Some(77), 1 << 20, false).concat(), expected, "{text}");
    }
}

#[test]
fn vnodes_with_many_rows_are_not_read_ahead() {
    let bench = &mut grid(40, 50);
    let (_, _, alone) = cost(bench, "SELECT v FROM t", 130);
    bench.node.pretend_three_nodes(3, GRID);
    let (rows, _, read) = cost(bench, "SELECT v FROM t", 130);
    assert!(rows == 2_000 && read <= alone * 3 / 2, "{read} rows were read, not {alone}");
}
