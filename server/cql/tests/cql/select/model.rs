//! Random queries return what a naive evaluation returns, however they are cut into pages and reads.

use std::collections::BTreeSet;

use proptest::prelude::{ProptestConfig, any, proptest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_model::Token;

use super::{fast_clock, pages};
use crate::bench::Bench;

const COLUMNS: [&str; 6] = ["k", "a", "b", "c", "s", "v"];
const OPERATORS: [&str; 4] = ["<", "<=", ">", ">="];
const S: usize = 4;
const V: usize = 5;

/// The values of [`COLUMNS`].
type Row = [Option<i32>; 6];

struct Relation {
    text: String,
    holds: Box<dyn Fn(&Row) -> bool>,
}

#[derive(Default)]
struct Query {
    /// The partitions, ascending; `None` for a scan.
    keys: Option<Vec<i32>>,
    relations: Vec<Relation>,
    /// Whether ORDER BY reverses the table's order, if there is one.
    reversed: Option<bool>,
    /// The number of key columns in GROUP BY; 0 for one group of all rows.
    grouped: Option<usize>,
    aggregates: bool,
    per_partition: Option<usize>,
    limit: Option<usize>,
}

/// Fills the table `t`, and returns its rows in the order of a scan.
fn fill(bench: &mut Bench, descending: [bool; 3], rng: &mut StdRng) -> Vec<Row> {
    let mut keys: Vec<i32> = (0..6).collect();
    keys.sort_by_key(|k| Token::of(&k.to_be_bytes()));
    let mut rows = Vec::new();
    for k in keys {
        let (s, density) = (rng.random_bool(0.6).then(|| rng.random_range(0..3)), rng.random_range(0..3) * 4);
        let (mut batch, first) = (format!("UPDATE t SET s = {} WHERE k = {k};", show(s)), rows.len());
        for position in 0..27 {
            let digits = [position / 9, position / 3 % 3, position % 3];
            let [a, b, c] = [0, 1, 2].map(|at| if descending[at] { 2 - digits[at] } else { digits[at] });
            if rng.random_range(0..10) < density {
                let v = rng.random_bool(0.8).then(|| rng.random_range(0..3));
                batch += &format!("INSERT INTO t (k, a, b, c, v) VALUES ({k}, {a}, {b}, {c}, {});", show(v));
                rows.push([Some(k), Some(a), Some(b), Some(c), s, v]);
            } else if rng.random_bool(0.2) {
                batch += &format!("DELETE FROM t WHERE k = {k} AND a = {a} AND b = {b} AND c = {c};");
            }
        }
        if rows.len() == first && s.is_some() {
            rows.push([Some(k), None, None, None, s, None]);
        }
        bench.run(&format!("BEGIN UNLOGGED BATCH {batch} APPLY BATCH"));
        if rng.random_bool(0.2) {
            bench.node.flush();
        }
    }
    rows
}

fn show(value: Option<i32>) -> String {
    value.map_or("null".to_owned(), |value| value.to_string())
}

fn list(values: &[i32]) -> String {
    values.iter().map(i32::to_string).collect::<Vec<_>>().join(", ")
}

fn one_of(column: usize, rng: &mut StdRng) -> Relation {
    let values: Vec<i32> = (0..rng.random_range(1..4)).map(|_| rng.random_range(0..3)).collect();
    let text = format!("{} IN ({})", COLUMNS[column], list(&values));
    Relation { text, holds: Box::new(move |row| row[column].is_some_and(|value| values.contains(&value))) }
}

/// Compares `width` columns with random values.
fn inequality(first: usize, width: usize, operator: usize, rng: &mut StdRng) -> Relation {
    let values: Vec<i32> = (0..width).map(|_| rng.random_range(0..3)).collect();
    let (names, operator) = (COLUMNS[first..first + width].join(", "), OPERATORS[operator]);
    let text = match width {
        1 => format!("{names} {operator} {}", values[0]),
        _ => format!("({names}) {operator} ({})", list(&values)),
    };
    let holds = move |row: &Row| {
        let found: Option<Vec<i32>> = row[first..first + width].iter().copied().collect();
        found.is_some_and(|found| match found.cmp(&values) {
            std::cmp::Ordering::Less => operator.starts_with('<'),
            std::cmp::Ordering::Equal => operator.ends_with('='),
            std::cmp::Ordering::Greater => operator.starts_with('>'),
        })
    };
    Relation { text, holds: Box::new(holds) }
}

fn relations(rng: &mut StdRng) -> Vec<Relation> {
    let (mut relations, mut next) = (Vec::new(), 1);
    while next < S && rng.random_bool(0.3) {
        relations.push(one_of(next, rng));
        next += 1;
    }
    let mut end = next + 1;
    for side in [0, 2] {
        if next < S && rng.random_bool(0.35) {
            let width = rng.random_range(1..=S - next);
            relations.push(inequality(next, width, side + rng.random_range(0..2), rng));
            end = end.max(next + width);
        }
    }
    for filtered in end.min(S)..=V {
        match rng.random_range(0..12) {
            0 => relations.push(one_of(filtered, rng)),
            1 => relations.push(inequality(filtered, 1, rng.random_range(0..4), rng)),
            _ => {}
        }
    }
    relations
}

impl Query {
    fn random(rng: &mut StdRng) -> Query {
        let mut query = Query { relations: relations(rng), ..Query::default() };
        if rng.random_bool(0.6) {
            let keys: BTreeSet<i32> =
                (0..[1, 1, 2, 4][rng.random_range(0..4)]).map(|_| rng.random_range(0..7)).collect();
            query.keys = Some(keys.into_iter().collect());
            query.reversed = rng.random_bool(0.4).then(|| rng.random_bool(0.7));
        }
        query.grouped = rng.random_bool(0.4).then(|| rng.random_range(0..4));
        query.aggregates = query.grouped.is_some_and(|columns| columns == 0 || rng.random_bool(0.5));
        query.per_partition = (query.grouped != Some(0) && rng.random_bool(0.3)).then(|| rng.random_range(1..5));
        query.limit = rng.random_bool(0.3).then(|| rng.random_range(1..20));
        query
    }

    fn sorts(&self) -> bool {
        self.reversed.is_some() && self.keys.as_ref().is_some_and(|keys| keys.len() > 1)
    }

    fn text(&self, descending: [bool; 3]) -> String {
        let aggregates = if self.aggregates { ", count(*), sum(v)" } else { "" };
        let mut text = format!("SELECT k, a, b, c, s, v{aggregates} FROM t");
        let keys = self.keys.iter().map(|keys| format!("k IN ({})", list(keys)));
        for (at, relation) in keys.chain(self.relations.iter().map(|relation| relation.text.clone())).enumerate() {
            text += &format!(" {} {relation}", if at == 0 { "WHERE" } else { "AND" });
        }
        let direction = |reversed| if reversed == descending[0] { "ASC" } else { "DESC" };
        let clauses = [
            self.grouped.filter(|count| *count > 0).map(|count| format!(" GROUP BY {}", COLUMNS[..count].join(", "))),
            self.reversed.map(|reversed| format!(" ORDER BY a {}", direction(reversed))),
            self.per_partition.map(|limit| format!(" PER PARTITION LIMIT {limit}")),
            self.limit.map(|limit| format!(" LIMIT {limit}")),
        ];
        text + &clauses.into_iter().flatten().collect::<String>() + " ALLOW FILTERING"
    }

    fn evaluate(&self, table: &[Row], descending: [bool; 3]) -> Vec<String> {
        let mut rows: Vec<Row> = table.to_vec();
        rows.retain(|row| self.relations.iter().all(|relation| (relation.holds)(row)));
        if let Some(keys) = &self.keys {
            rows.retain(|row| keys.contains(&row[0].unwrap()));
            if self.reversed == Some(true) {
                rows.reverse();
            }
            rows.sort_by_key(|row| row[0]);
        }
        let columns = self.grouped.unwrap_or(S);
        let mut groups: Vec<&[Row]> = rows.chunk_by(|left, right| left[..columns] == right[..columns]).collect();
        let partitions = groups.chunk_by(|left, right| left[0][0] == right[0][0]);
        groups =
            partitions.flat_map(|all| all.iter().take(self.per_partition.unwrap_or(usize::MAX))).copied().collect();
        if self.sorts() {
            let position = |group: &[Row]| group[0][1].map(|a| if descending[0] { -a } else { a });
            groups.sort_by(|left, right| match self.reversed {
                Some(true) => position(right).cmp(&position(left)),
                _ => position(left).cmp(&position(right)),
            });
        }
        if groups.is_empty() && self.grouped == Some(0) {
            groups.push(&[]);
        }
        let line = |group: &[Row]| {
            let first = group.first().unwrap_or(&[None; 6]).map(show).join(", ");
            let sum: i32 = group.iter().filter_map(|row| row[V]).sum();
            if self.aggregates { format!("{first}, {}, {sum}", group.len()) } else { first }
        };
        groups.into_iter().take(self.limit.unwrap_or(usize::MAX)).map(line).collect()
    }
}

fn check(descending: [bool; 3], seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let [a, b, c] = descending.map(|descending| if descending { "DESC" } else { "ASC" });
    let ddl = format!(
        "CREATE TABLE t (k int, a int, b int, c int, s int STATIC, v int, PRIMARY KEY (k, a, b, c))
         WITH CLUSTERING ORDER BY (a {a}, b {b}, c {c})"
    );
    let mut bench = Bench::new(&ddl);
    for column in COLUMNS[1..].iter().filter(|_| seed.is_multiple_of(2)) {
        bench.run(&format!("CREATE INDEX ON t ({column}) USING 'sai'"));
    }
    let table = fill(&mut bench, descending, rng);
    if rng.random_bool(0.5) {
        bench.node.pretend_three_nodes(rng.random_range(2..6), &ddl);
    }
    for _ in 0..60 {
        let mut query = Query::random(rng);
        if seed.is_multiple_of(2) {
            // An index can be combined neither with IN on the partition key nor with ORDER BY.
            (query.keys, query.reversed) = (None, None);
        }
        bench.searches = rng.random_bool(0.5);
        let page_size = (!query.sorts() && rng.random_bool(0.8)).then(|| rng.random_range(1..8));
        let [read_bytes, replica_bytes] = [(); 2].map(|()| [1, 100, 1 << 20][rng.random_range(0..3)]);
        let (text, is_late) = (query.text(descending), rng.random_bool(0.3));
        bench.node.replica_page_bytes = replica_bytes;
        bench.cpu_clock = rng.random_bool(0.5).then_some(fast_clock);
        let pages = pages(&mut bench, &text, page_size, read_bytes, is_late);
        let case = format!("{text}; pages of {page_size:?}, {read_bytes} and {replica_bytes} bytes, late: {is_late}");
        assert_eq!(pages.concat(), query.evaluate(&table, descending), "{case}");
        let size = page_size.map_or(usize::MAX, |size| size as usize);
        assert!(pages.iter().all(|page| page.len() <= size), "a page is too long: {case}");
        assert!(is_late || pages.iter().rev().skip(1).all(|page| page.len() == size), "a page is short: {case}");
        let may_end_full = query.grouped == Some(0) || query.limit == Some(pages.concat().len());
        assert!(may_end_full || pages.last().unwrap().len() < size, "the last page is full: {case}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(24) })]

    #[test]
    fn queries_agree_with_a_naive_model(descending in any::<[bool; 3]>(), seed in any::<u64>()) {
        check(descending, seed);
    }
}
