//! The tables that show how far materialized views are built.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_cql::select::Part;
use trefoil_cql::statement::prepare;
use trefoil_cql::system::{self, Facts, ViewBuilds};
use trefoil_model::NodeId;
use uuid::Uuid;

use super::{Sight, World};

fn column(parts: &[Part<'_>], at: usize) -> Vec<String> {
    let rows = parts.iter().flat_map(|part| (part.rows)().unwrap());
    rows.map(|row| String::from_utf8_lossy(row[at].as_ref().unwrap()).into_owned()).collect()
}

#[test]
fn each_node_has_its_own_state_of_the_visible_views() {
    let mut world = World::with_schema("CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE u (k int PRIMARY KEY)");
    for (view, table) in [("done", "t"), ("pending", "t"), ("hidden_done", "u"), ("hidden_pending", "u")] {
        let select = format!("SELECT * FROM {table} WHERE k IS NOT NULL");
        world.run(&format!("CREATE MATERIALIZED VIEW {view} AS {select} PRIMARY KEY (k)"));
    }
    let id = |table: &str| world.state.schema().table_named("ks", table).unwrap().id;
    let built = || BTreeSet::from([(id("t"), "done".to_owned()), (id("u"), "hidden_done".to_owned())]);
    let facts = Facts {
        state: &world.state,
        schema_version: Uuid::nil(),
        own: NodeId(1),
        members: &[],
        viewer: &Sight(Some("t")),
        estimates: &|_| BTreeMap::new(),
    };

    for (table, view) in [("built_views", "done"), ("view_builds_in_progress", "pending")] {
        let parts = system::table("system", table).unwrap().parts(&facts, &built).unwrap();
        assert_eq!(column(&parts, 1), [view]);
    }

    let mut builds = ViewBuilds::default();
    builds.add(NodeId(1), built());
    builds.add(NodeId(2), []);
    let parts = builds.parts(system::table("system_distributed", "view_build_status").unwrap(), &facts).unwrap();
    assert_eq!(column(&parts, 3), ["SUCCESS", "STARTED", "UNKNOWN", "STARTED", "STARTED", "UNKNOWN"]);
}

#[test]
fn a_stored_keyspace_named_system_distributed_takes_precedence() {
    let mut world = World::with_schema("");
    let computed = prepare(&world.state, None, "SELECT * FROM system_distributed.view_build_status").unwrap();

    assert!(world.execute("DROP TABLE IF EXISTS system_distributed.view_build_status").is_err());
    world.run("DROP KEYSPACE IF EXISTS system_distributed");
    world.run("CREATE KEYSPACE system_distributed");
    world.run("CREATE TABLE system_distributed.view_build_status (k int PRIMARY KEY)");
    assert!(!computed.is_current(&world.state));
    prepare(&world.state, None, "SELECT k FROM system_distributed.view_build_status").unwrap();
}
