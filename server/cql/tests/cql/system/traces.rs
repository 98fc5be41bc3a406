//! The name `system_traces`, which releases left to users.

use trefoil_cql::ErrorKind;
use trefoil_cql::statement::{Plan, Statement, prepare};
use trefoil_cql::system::schema_changes;
use trefoil_meta::metadata::Entry;
use trefoil_model::CreateKeyspace;

use super::{World, line};

const SELECT: &str = "SELECT * FROM system_traces.sessions";
const DELETE: &str = "DELETE FROM system_traces.sessions WHERE k = 1";

fn is_system(statement: &Statement) -> bool {
    matches!(&statement.plan, Plan::Select(select) if select.system_table().is_some())
}

fn listed(world: &World) -> Vec<String> {
    let tables = world.rows("system_schema.tables").into_iter();
    let own = tables.filter(|row| line(row, &["keyspace_name"]) == "system_traces");
    own.map(|row| line(&row, &["table_name"])).collect()
}

#[test]
fn a_stored_keyspace_of_that_name_works_until_it_is_dropped() {
    let mut world = World::with_schema("");
    let computed = prepare(&world.state, None, SELECT).unwrap();
    assert!(is_system(&computed) && computed.is_current(&world.state));
    assert_eq!(prepare(&world.state, None, DELETE).unwrap_err().kind, ErrorKind::Unauthorized);
    assert_eq!(world.execute("CREATE KEYSPACE system_traces").unwrap_err().kind, ErrorKind::Unauthorized);

    let keyspace = CreateKeyspace { name: "system_traces".into(), replication: [].into(), if_not_exists: false };
    world.apply(&Entry::from(keyspace)).unwrap();
    let before = world.state.clone();
    world.run("CREATE KEYSPACE IF NOT EXISTS system_traces; CREATE TABLE system_traces.sessions (k int PRIMARY KEY)");
    assert_eq!(schema_changes(&before, &world.state).len(), 1);
    assert_eq!(listed(&world), ["sessions"]);
    let stored = prepare(&world.state, None, SELECT).unwrap();
    assert!(!is_system(&stored) && !computed.is_current(&world.state));
    prepare(&world.state, None, DELETE).unwrap();
    assert_eq!(prepare(&world.state, None, "SELECT * FROM system_traces.events").unwrap_err().kind, ErrorKind::Invalid);

    world.run("DROP KEYSPACE system_traces");
    assert_eq!(listed(&world), ["events", "sessions"]);
    assert!(computed.is_current(&world.state) && !stored.is_current(&world.state));
}
