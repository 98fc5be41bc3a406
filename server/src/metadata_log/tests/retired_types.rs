//! The types of former columns: which changes count, their limit, and their way to a node that has missed them.

use std::time::Duration;

use trefoil_meta::metadata::{ClusterState, Entry, Epoch, apply};
use trefoil_model::TableId;
use uuid::Uuid;

use super::{propose, seed};
use crate::in_process::{Nodes, PATIENCE};
use crate::metadata_log::retired::{RetiredTypes, between, encode};

const KEYSPACE: &str = "CREATE KEYSPACE ks; USE ks";

fn entries(script: &str) -> impl Iterator<Item = Entry> {
    let statements = trefoil_meta::cql::parse(script).unwrap().into_iter();
    statements.map(|statement| trefoil_cluster::ddl::entry(statement, TableId(Uuid::new_v4())))
}

fn table(ty: &str) -> String {
    format!("DROP TABLE IF EXISTS t; CREATE TABLE t (k int PRIMARY KEY, v {ty})")
}

fn run(script: &str) -> (ClusterState, RetiredTypes) {
    let (mut state, mut retired) = (seed(&[("eu", "a")]), RetiredTypes::default());
    for entry in entries(&format!("{KEYSPACE}; CREATE TYPE p (x int, y int); {script}")) {
        let (next, verdict) = apply(&state, Epoch { generation: 0, index: state.epoch().index + 1 }, &entry);
        verdict.unwrap();
        retired = retired.merged(between(&state, &next), &next).unwrap_or(retired);
        state = next;
    }
    (state, retired)
}

fn change_of_v((state, retired): &(ClusterState, RetiredTypes)) -> Option<u64> {
    let table = state.schema().table_named("ks", "t").unwrap();
    retired.change_of("ks", table, &table.columns[1])
}

#[test]
fn only_a_change_that_gives_bytes_another_meaning_counts() {
    let recreated = |fields: &str| format!("DROP TABLE t; DROP TYPE p; CREATE TYPE p ({fields}); {}", table("p"));
    for (ty, script, is_changed) in [
        ("int", "ALTER TABLE t DROP v; ALTER TABLE t ADD v float".to_owned(), true),
        ("int", "ALTER TABLE t DROP v; ALTER TABLE t ADD v int; TRUNCATE t".to_owned(), false),
        ("int", format!("DROP KEYSPACE ks; {KEYSPACE}; {}", table("date")), true),
        ("map<int, int>", table("map<int, float>"), true),
        ("map<int, int>", table("frozen<map<int, int>>"), false),
        ("vector<int, 2>", table("vector<float, 2>"), true),
        ("p", recreated("x int, y float"), true),
        ("p", recreated("y int, x int"), true),
        ("p", recreated("x int, y int") + "; ALTER TYPE p ADD z int; ALTER TYPE p RENAME x TO w", false),
    ] {
        assert_eq!(change_of_v(&run(&format!("{}; {script}", table(ty)))).is_some(), is_changed, "{ty}: {script}");
    }
    let after = |types: [&str; 3]| change_of_v(&run(&types.map(table).join(";")));
    assert_ne!(after(["int", "float", "float"]), after(["int", "float", "date"]));
}

/// Stored files and the IDs that clients hold depend on these hashes.
#[test]
fn the_bytes_and_hashes_never_change() {
    let found = run(&["p", "float"].map(table).join(";"));
    let bytes = encode(found.1.facts());
    assert_eq!((bytes.len(), found.1.digest()), (1 + 6 * 24, 6_757_042_885_500_701_199));
    assert_eq!(change_of_v(&found), Some(776_295_517_917_278_548));
}

#[test]
fn the_oldest_types_are_forgotten_unless_an_id_depends_on_them() {
    let found = run(&["int", "float"].map(table).join(";"));
    let full = found.1.merged((100..60_000).map(|at| ((at, 0), at)).collect(), &found.0).unwrap();
    assert_eq!((full.facts().len(), full.facts().keys().next()), (50_000, Some(&(10_001, 0))));
    assert_eq!(full.merged(found.1.facts().clone(), &found.0), None);
    assert_eq!(change_of_v(&found), change_of_v(&(found.0, full)));
}

#[tokio::test]
async fn a_node_that_skips_states_gets_the_types_from_its_peers() {
    let nodes = Nodes::new(&["a", "a"]);
    nodes.start().await;
    nodes.sites[1].crash(1).await;
    // More entries than a peer keeps.
    for entry in entries(&format!("{KEYSPACE}; {}{}", table("int"), "; DROP TABLE IF EXISTS t".repeat(70))) {
        propose(&nodes.sites[0].log(), entry).await;
    }
    nodes.sites[0].crash(1).await;
    nodes.start().await;
    let learned = async {
        while nodes.sites[1].log().retired_types().load().facts().len() != 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, learned).await.unwrap();
    nodes.stop().await;
}
