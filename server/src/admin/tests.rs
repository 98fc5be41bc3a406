//! Tests of the admin operations that need no other node.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use trefoil_cluster::ddl::RegionMap;
use trefoil_meta::cql::{Script, Settings};
use trefoil_meta::metadata::{
    BootstrapRecord, BucketPath, ClusterState, Entry, Epoch, Grant, Level, Member, Right, RoleAction, RoleChange,
    Scope, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, VnodeBits};
use trefoil_proto::v1;
use uuid::Uuid;

use crate::config::GuardrailsConfig;
use crate::features::schema::admin::creator::CreatorRun;
use crate::features::{restore, routing, schema};
use crate::metadata_log::ENTRY_BYTES_MAX;

fn state() -> ClusterState {
    let member = |number: u16| Member {
        zone: Zone { region: "r".to_owned(), name: format!("z{number}") },
        peer_address: format!("127.0.0.1:{}", 9_001 + 10 * number),
        client_address: format!("127.0.0.1:{}", 9_000 + 10 * number),
    };
    let seed = BootstrapRecord {
        cluster: Uuid::from_bytes([7; 16]),
        name: "c".to_owned(),
        vnode_bits: VnodeBits::new(2).unwrap(),
        members: (0..3).map(member).collect(),
    };
    let bootstrap = initial_state(&seed, Level::ONE);
    let statements = "CREATE KEYSPACE b; CREATE KEYSPACE a; CREATE TABLE b.t (k int PRIMARY KEY); \
                      CREATE TABLE b.s (k int PRIMARY KEY);";
    let mut state = bootstrap.unwrap();
    for (index, statement) in trefoil_meta::cql::parse(statements).unwrap().into_iter().enumerate() {
        let epoch = Epoch { generation: 0, index: 2 + index as u64 };
        let entry: Entry = schema::admin::entry(statement);
        let (next, verdict) = apply(&state, epoch, &entry);
        verdict.unwrap();
        state = next;
    }
    state
}

#[test]
fn the_topology_says_who_owns_what_and_who_is_alive() {
    let topology = routing::admin::topology(&state(), &BTreeSet::from([NodeId(1), NodeId(3)]), NodeId(3), Clone::clone);
    assert_eq!(topology.epoch, Some(v1::Epoch { generation: 0, index: 5 }));
    assert_eq!((topology.vnode_bits, topology.answered_by), (2, 3));
    let nodes: Vec<_> = topology.nodes.iter().map(|node| (node.id, node.zone.as_str(), node.alive)).collect();
    assert_eq!(nodes, [(1, "z0", true), (2, "z1", false), (3, "z2", true)]);
    assert_eq!(topology.nodes[1].client_address, "127.0.0.1:9010");
    let owners: Vec<_> = topology.zones.iter().map(|zone| zone.owners.as_slice()).collect();
    assert_eq!(owners, [[1; 4], [2; 4], [3; 4]]);
    let keyspaces: Vec<_> = topology.keyspaces.iter().map(|keyspace| keyspace.name.as_str()).collect();
    assert_eq!(keyspaces, ["a", "b"]);
}

#[test]
fn what_is_described_is_what_was_asked_for() {
    let state = state();
    let describe = |keyspace: &str, table: &str| {
        let request = v1::DescribeRequest { keyspace: keyspace.to_owned(), table: table.to_owned() };
        let described = schema::admin::describe(&state, &request);
        described.map_err(|error| error.message).map(|found| {
            let keyspaces: Vec<_> = found.keyspaces.into_iter().map(|keyspace| keyspace.name).collect();
            let tables: Vec<_> = found.tables.into_iter().map(|table| table.name).collect();
            (keyspaces.join(" "), tables.join(" "))
        })
    };
    let ok = |keyspaces: &str, tables: &str| Ok((keyspaces.to_owned(), tables.to_owned()));
    assert_eq!(describe("", ""), ok("a b", "s t"));
    assert_eq!(describe("a", ""), ok("a", ""));
    assert_eq!(describe("b", "t"), ok("b", "t"));
    assert_eq!(describe("x", ""), Err("x: there is no such keyspace".to_owned()));
    assert_eq!(describe("b", "x"), Err("b.x: there is no such table".to_owned()));
    assert_eq!(describe("", "t"), Err("a table name needs a keyspace".to_owned()));
}

/// Its timestamps are older than the coordinator's clock by their way there: a client could write nothing to such a
/// table.
#[test]
fn a_table_without_any_lateness_is_not_made() {
    let (guardrails, state) = (GuardrailsConfig::default().of_requests(), state());
    let check = |statement: &str| {
        let statement = trefoil_meta::cql::parse(statement).unwrap().remove(0);
        guardrails.check_schema(&statement, &state).map_err(|detail| detail.to_string())
    };
    let refused = check("CREATE TABLE a.t (k int PRIMARY KEY) WITH lateness = 0").unwrap_err();
    assert!(refused.starts_with("a.t: ") && refused.contains("at least 1"), "{refused}");
    assert_eq!(check("CREATE TABLE a.t (k int PRIMARY KEY) WITH lateness = 1"), Ok(()));
    assert!(check("ALTER TABLE b.t WITH lateness = 0").unwrap_err().contains("at least 1"));
    let again = check("CREATE TABLE IF NOT EXISTS b.t (k int PRIMARY KEY) WITH lateness = 0");
    assert_eq!(again, Ok(()), "one that is there is as good as it was");
}

/// A plan that the metadata log did not take was one all the same.
#[test]
fn a_restore_of_more_tables_than_an_entry_holds_says_how_to_go_on() {
    assert!(restore::admin::check_size(ENTRY_BYTES_MAX, 9_000).is_ok());
    let refused = restore::admin::check_size(ENTRY_BYTES_MAX + 1, 9_000).unwrap_err().message;
    assert!(refused.contains("9000 tables") && refused.contains("keyspace by keyspace"), "{refused}");
}

fn role_change(action: RoleAction) -> Entry {
    Entry::Role(RoleChange { role: "app".to_owned(), action })
}

/// A state in which the role `app` has room for the grants on one new table.
fn with_role() -> ClusterState {
    let on_bucket = |number: u32| Grant {
        right: Right::Restore,
        scope: Scope::Bucket(BucketPath::new("", "backups", &number.to_string())),
    };
    let entries = [
        Entry::LevelRaised(Level::RELEASED),
        role_change(RoleAction::Create { password: None, if_not_exists: false, login: None }),
        role_change(RoleAction::Grant((0..9_997).map(on_bucket).map(Into::into).collect())),
    ];
    entries.iter().fold(state(), |state, entry| apply(&state, state.epoch(), entry).0)
}

#[test]
fn a_dry_run_finds_the_first_creation_whose_grants_fail() {
    let text = "CREATE TABLE IF NOT EXISTS b.t (k int PRIMARY KEY); DROP TABLE b.s;
                CREATE TABLE b.first (k int PRIMARY KEY);
                CREATE TABLE b.second (k int PRIMARY KEY)";
    let script = Script::parse(text, &Settings::default());
    let problem = CreatorRun::new(&"app".into(), &script, &with_role(), &RegionMap::new()).problem.unwrap();
    assert!(problem.place.line == 3 && problem.message.contains("revoke unused grants"), "{problem:?}");
}
