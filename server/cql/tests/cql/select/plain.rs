//! Plain rows are not decoded, and give the same pages and paging states as decoded ones.

use trefoil_cql::execution::{Options, Rows};
use trefoil_cql::select::PAGE_BYTES_MAX;

use crate::bench::Bench;

const QUERIES: [&str; 7] = [
    "SELECT * FROM t",
    "SELECT w, c, v, v, b, s FROM t LIMIT 14",
    "SELECT * FROM t WHERE a = 1 AND b = 'b'",
    "SELECT d, w FROM t WHERE a = 1 AND b = 'b' AND c > 1 LIMIT 3",
    "SELECT a, c, tags FROM t WHERE a = 1 AND b = 'b' ORDER BY c ASC",
    "SELECT v FROM t WHERE a = 1 AND b = 'b' AND c = 2 AND d = 'd2'",
    "SELECT c FROM t WHERE a IN (0, 1) AND b = 'b'",
];

const CHANGES: [&str; 9] = [
    "UPDATE t SET tags = tags + {1} WHERE a = 0 AND b = 'b' AND c = 3 AND d = 'd3'",
    "UPDATE t SET s = 1 WHERE a = 2 AND b = 'b'",
    "DELETE w FROM t WHERE a = 1 AND b = 'b' AND c = 0 AND d = 'd0'",
    "DELETE FROM t WHERE a = 1 AND b = 'b' AND c > 4",
    "DELETE FROM t WHERE a = 1 AND b = 'b' AND c = 3 AND d = 'd3'",
    "UPDATE t SET tags = {-1, 5, 2} WHERE a = 1 AND b = 'b' AND c = 2 AND d = 'd2'",
    "UPDATE t SET tags = tags - {5} WHERE a = 1 AND b = 'b' AND c = 2 AND d = 'd2'",
    "UPDATE t USING TTL 100 SET s = 2, tags = tags + {7} WHERE a = 1 AND b = 'b' AND c = 2 AND d = 'd2'",
    "DELETE FROM t WHERE a = 0 AND b = 'b'",
];

/// Three partitions of six rows: inserted, inserted with a TTL, and only updated.
fn filled() -> Bench {
    let mut bench = Bench::new(
        "CREATE TABLE t (a int, b text, c int, d text, v text, w int, s int STATIC, tags set<int>, \
         PRIMARY KEY ((a, b), c, d)) WITH CLUSTERING ORDER BY (c DESC, d ASC)",
    );
    for (a, c) in (0..3).flat_map(|a| (0..6).map(move |c| (a, c))) {
        let insert =
            format!("INSERT INTO t (a, b, c, d, v, w) VALUES ({a}, 'b', {c}, 'd{c}', '{}', {c})", "v".repeat(c * 40));
        bench.run(&match c % 3 {
            0 => insert,
            1 => format!("{insert} USING TTL 100"),
            _ => format!("UPDATE t SET v = 'u' WHERE a = {a} AND b = 'b' AND c = {c} AND d = 'd{c}'"),
        });
    }
    bench
}

fn pages(bench: &mut Bench, text: &str, page_size: Option<u32>, full_page_bytes: usize) -> Vec<Rows> {
    let mut pages: Vec<Rows> = Vec::new();
    while pages.last().is_none_or(|last| last.paging_state.is_some()) {
        assert!(pages.len() < 100, "{text} does not end");
        let paging_state = pages.last().and_then(|last| last.paging_state.clone());
        let options = Options { page_size, paging_state, full_page_bytes, ..bench.options(Vec::new()) };
        pages.push(bench.execute(text, options).unwrap().unwrap());
    }
    pages
}

fn compare_paths(bench: &mut Bench) {
    for text in QUERIES {
        for (page_size, bytes) in
            [(None, PAGE_BYTES_MAX), (Some(2), PAGE_BYTES_MAX), (Some(5), PAGE_BYTES_MAX), (Some(5), 900)]
        {
            let [plain, decoded] = [true, false].map(|offers| {
                bench.node.offers_plain_rows = offers;
                pages(bench, text, page_size, bytes)
            });
            assert_eq!(plain, decoded, "{text}, in pages of {page_size:?} rows and {bytes} bytes");
        }
    }
}

#[test]
fn plain_rows_are_not_decoded() {
    let bench = &mut filled();
    for text in &QUERIES[..6] {
        bench.node.encoded_pages = 0;
        let with_rows = pages(bench, text, Some(4), PAGE_BYTES_MAX).iter().filter(|page| !page.is_empty()).count();
        assert!(with_rows > 0, "{text}");
        assert_eq!(bench.node.encoded_pages, with_rows, "{text}");
    }
}

#[test]
fn rows_among_tombstones_and_with_collections_are_not_decoded() {
    let bench = &mut filled();
    for change in CHANGES {
        bench.run(change);
        bench.node.encoded_pages = 0;
        for text in &QUERIES[..6] {
            pages(bench, text, None, PAGE_BYTES_MAX);
        }
        assert_eq!(bench.node.encoded_pages, 6, "after {change}");
    }
}

#[test]
fn both_paths_give_the_same_pages() {
    let bench = &mut filled();
    compare_paths(bench);
    bench.node.flush();
    compare_paths(bench);
    for change in CHANGES {
        bench.run(change);
        compare_paths(bench);
    }
    bench.node.now_us += 200_000_000;
    compare_paths(bench);
}
