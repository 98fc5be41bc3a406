//! The contents of the system tables.

use std::collections::BTreeSet;

use trefoil_cql::system;
use uuid::Uuid;

use super::{Sight, World, address, line, show};

const SCHEMA: &str = r#"
    CREATE TYPE "Point" (x int, tags frozen<set<text>>);
    CREATE TYPE unused (x int);
    CREATE TABLE t (a int, b text, c timeuuid, s int STATIC, p frozen<"Point">, pair tuple<int, text>,
        "Map" map<text, frozen<list<int>>>, v vector<float, 3>, PRIMARY KEY ((a, b), c))
        WITH CLUSTERING ORDER BY (c DESC) AND gc_grace_seconds = 7200 AND bloom_filter_fp_chance = 0.1 AND cdc = true
        AND changes_kept_s = 60;
    CREATE INDEX ON t (KEYS("Map"));
    CREATE INDEX by_s ON t (s) USING 'sai';
    CREATE TABLE big (k int PRIMARY KEY, n counter)"#;

#[test]
fn every_system_table_describes_itself_and_can_be_read() {
    let world = World::with_schema(SCHEMA);
    let tables = world.rows("system_schema.tables").into_iter().chain(world.rows("system_virtual_schema.tables"));
    let names: Vec<String> =
        tables.map(|row| line(&row, &["keyspace_name", "table_name"]).replace(" | ", ".")).collect();
    let own: Vec<&String> = names.iter().filter(|name| !name.starts_with("ks.")).collect();
    assert_eq!(own.len(), 28);
    for name in own {
        let (keyspace, table) = name.split_once('.').unwrap();
        let table = &system::table(keyspace, table).unwrap().table;
        let key: Vec<&str> =
            table.partition_key().chain(table.clustering().map(|it| it.0)).map(|it| &*it.name).collect();
        let rows = world.rows(name);
        assert!(rows.iter().all(|row| key.iter().all(|column| row.contains_key(*column))), "{name} has a null key");
        assert_eq!(rows.iter().map(|row| line(row, &key)).collect::<BTreeSet<_>>().len(), rows.len(), "{name}");
    }
}

#[test]
fn the_schema_is_shown_in_cassandras_terms() {
    let world = World::with_schema(SCHEMA);
    assert_eq!(
        world.lines("system_schema.keyspaces", &["durable_writes", "replication"]),
        ["true | class: org.apache.cassandra.locator.SimpleStrategy, replication_factor: 3"]
    );
    assert_eq!(
        world.lines(
            "system_schema.tables",
            &["table_name", "flags", "gc_grace_seconds", "bloom_filter_fp_chance", "cdc"]
        ),
        ["big | compound, counter | 864000 | 0.01 | null", "t | compound | 7200 | 0.1 | true"]
    );
    let columns = ["table_name", "column_name", "kind", "position", "clustering_order", "type"];
    assert_eq!(
        world.lines("system_schema.columns", &columns)[2..],
        [
            "t | Map | regular | -1 | none | map<text, frozen<list<int>>>",
            "t | a | partition_key | 0 | none | int",
            "t | b | partition_key | 1 | none | text",
            "t | c | clustering | 0 | desc | timeuuid",
            "t | p | regular | -1 | none | frozen<\"Point\">",
            "t | pair | regular | -1 | none | frozen<tuple<int, text>>",
            "t | s | static | -1 | none | int",
            "t | v | regular | -1 | none | vector<float, 3>",
        ]
    );
    assert_eq!(
        world.lines("system_schema.types", &["type_name", "field_names", "field_types"]),
        ["Point | x, tags | int, frozen<set<text>>", "unused | x | int"]
    );
    assert_eq!(
        world.lines("system_schema.indexes", &["index_name", "kind", "options"]),
        ["by_s | CUSTOM | class_name: sai, target: s", "t_Map_idx | COMPOSITES | target: keys(\"Map\")",]
    );
}

#[test]
fn a_right_on_one_table_shows_only_that_table_and_its_types() {
    let mut world = World::with_schema(&format!("{SCHEMA}; CREATE KEYSPACE secret"));
    world.sight = Sight(Some("t"));
    assert_eq!(world.lines("system_schema.tables", &["table_name"]), ["t"]);
    assert_eq!(world.lines("system_schema.types", &["type_name"]), ["Point"]);
    assert!(world.rows("system_schema.keyspaces").iter().all(|row| show(&row["keyspace_name"]) != "secret"));
    assert_eq!(world.rows("system.size_estimates"), []);
}

#[test]
fn only_live_peers_that_lag_show_another_schema_version() {
    let world = World::with_schema("");
    let (mut members, version) = (world.members(), system::schema_version(&world.state));
    (members[1].is_up, members[2].lags) = (false, true);
    let rows = world.rows_on(1, &members, "system.peers_v2");
    let columns = ["native_address", "native_port", "peer_port", "rack", "schema_version"];
    assert_eq!(
        rows.iter().map(|row| line(row, &columns)).collect::<Vec<_>>(),
        [format!("10.0.0.2 | 9042 | 7000 | b | {version}"), format!("10.0.0.3 | 9042 | 7000 | c | {}", Uuid::nil())]
    );
}

#[test]
fn peers_that_a_driver_could_not_reach_are_left_out() {
    let world = World::with_schema("");
    let mut members = world.members();
    members.remove(1);
    members[1].cql = (address(1).ip(), 9043).into();
    let ports =
        |name| world.rows_on(1, &members, name).iter().map(|row| line(row, &["native_port"])).collect::<Vec<_>>();
    assert_eq!(ports("system.peers_v2"), ["9043"]);
    assert!(ports("system.peers").is_empty());
}

#[test]
fn nodes_behind_one_address_have_distinct_keys() {
    let world = World::with_schema("");
    let mut members = world.members();
    members.iter_mut().zip(9001..).for_each(|(member, port)| member.cql = (address(9).ip(), port).into());
    let peers = world.rows_on(1, &members, "system.peers_v2");
    let keys: Vec<String> = peers.iter().map(|row| line(row, &["peer", "peer_port"])).collect();
    assert_eq!(keys, ["10.0.0.9 | 9002", "10.0.0.9 | 9003"]);
    assert_eq!(line(&world.rows_on(2, &members, "system.local")[0], &["broadcast_address", "broadcast_port"]), keys[0]);
}

#[test]
fn the_estimates_of_all_nodes_cover_the_ring_once() {
    let world = World::with_schema(SCHEMA);
    let rows: Vec<_> =
        (1..=3).flat_map(|node| world.rows_on(node, &world.members(), "system.size_estimates")).collect();
    let sizes = ["table_name", "partitions_count", "mean_partition_size"];
    assert!(rows.iter().all(|row| line(row, &sizes) == "big | 10 | 100"));
    let token = |row: &super::Row, column: &str| show(&row[column]).parse::<i64>().unwrap();
    let mut ranges: Vec<_> = rows.iter().map(|row| (token(row, "range_start"), token(row, "range_end"))).collect();
    ranges.sort_unstable();
    assert_eq!((ranges[0].0, ranges[15].1), (i64::MIN, i64::MAX));
    assert!(ranges.windows(2).all(|pair| pair[0].1 == pair[1].0));
}
