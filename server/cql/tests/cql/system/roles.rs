//! The translation of permissions.

use trefoil_cql::syntax::{self, RoleStatement, Statement};
use trefoil_cql::{Result, roles};
use trefoil_meta::metadata::{Entry, Permit, RoleAction, RoleChange};

use super::{Sight, World, line};

fn parse(text: &str) -> RoleStatement {
    let Statement::Role(statement) = syntax::parse(text).unwrap().statement else { panic!("{text}") };
    statement
}

fn grants(text: &str) -> Result<Vec<Permit>> {
    match parse(text) {
        RoleStatement::Grant(grant) => roles::permits_to_grant(&grant, Some("ks")),
        RoleStatement::Revoke(grant) => roles::permits_to_revoke(&grant, Some("ks")),
        other => panic!("{other:?}"),
    }
}

#[test]
fn permissions_become_rights() {
    for (text, expected) in [
        ("GRANT SELECT ON ALL KEYSPACES TO r", "read on the cluster"),
        ("GRANT MODIFY ON ALL TABLES IN KEYSPACE k TO r", "write on keyspace k"),
        ("GRANT ALL ON t TO r", "read on table ks.t, write on table ks.t, schema on table ks.t"),
        ("GRANT CREATE, ALTER, DROP ON KEYSPACE k TO r", "schema on keyspace k"),
        ("GRANT ALTER, DROP ON TABLE k.t TO r", "schema on table k.t"),
        ("GRANT SELECT, CREATE ON KEYSPACE k TO r", "read on keyspace k, create on keyspace k"),
        ("GRANT CREATE, ALTER ON k.t TO r", "alter on table k.t"),
        ("REVOKE DROP ON KEYSPACE k FROM r", "drop on keyspace k"),
        ("REVOKE CREATE ON k.t FROM r", "schema on table k.t"),
    ] {
        assert_eq!(grants(text).unwrap().iter().map(Permit::to_string).collect::<Vec<_>>().join(", "), expected);
    }
}

#[test]
fn a_grant_that_would_give_more_than_in_cassandra_is_refused() {
    for (text, words) in [
        ("GRANT CREATE ON k.t TO r", "ON KEYSPACE"),
        ("GRANT ALL ON ALL TABLES IN KEYSPACE k TO r", "ON KEYSPACE"),
        ("GRANT AUTHORIZE ON KEYSPACE k TO r", "AUTHORIZE is not supported"),
        ("GRANT ALTER ON ALL ROLES TO r", "only a superuser"),
    ] {
        let message = grants(text).unwrap_err().message;
        assert!(message.contains(words), "{text}: {message}");
    }
}

#[test]
fn rights_are_listed_as_permissions() {
    let mut world = World::with_schema("CREATE TABLE t (k int PRIMARY KEY)");
    let granted = ["GRANT SELECT ON KEYSPACE ks TO r", "GRANT ALTER, DROP ON t TO r"].map(|text| grants(text).unwrap());
    for action in
        [RoleAction::Create { password: None, if_not_exists: false, login: None }, RoleAction::Grant(granted.concat())]
    {
        world.apply(&Entry::Role(RoleChange { role: "r".into(), action })).unwrap();
    }
    let list = |text: &str| {
        let RoleStatement::ListPermissions { permissions, resource, recursive, .. } = parse(text) else { panic!() };
        let all: Vec<_> = world.state.roles().iter().collect();
        let rows = roles::list_permissions(&all, &permissions, resource.as_ref(), recursive, Some("ks")).unwrap();
        let text = |value: &Option<bytes::Bytes>| String::from_utf8(value.as_ref().unwrap().to_vec()).unwrap();
        rows.iter().map(|row| format!("{} {}", text(&row[2]), text(&row[3]))).collect::<Vec<_>>()
    };
    assert_eq!(list("LIST ALL ON t"), ["<keyspace ks> SELECT", "<table ks.t> ALTER", "<table ks.t> DROP"]);
    assert_eq!(list("LIST ALL ON t NORECURSIVE"), ["<table ks.t> ALTER", "<table ks.t> DROP"]);
    assert_eq!(list("LIST ALL ON KEYSPACE ks"), ["<keyspace ks> SELECT"]);
    assert_eq!(list("LIST DROP"), ["<table ks.t> DROP"]);
    let rows = world.rows("system_auth.role_permissions");
    let lines: Vec<String> = rows.iter().map(|row| line(row, &["role", "resource", "permissions"])).collect();
    assert_eq!(lines, ["r | data/ks | SELECT", "r | data/ks/t | ALTER, DROP"]);
    world.sight = Sight(Some("t"));
    assert_eq!((world.rows("system_auth.roles"), world.rows("system_auth.role_permissions")), (Vec::new(), Vec::new()));
}

#[test]
fn system_auth_shows_memberships_logins_and_parts() {
    let mut world = World::with_schema("");
    let create = |login| RoleAction::Create { password: None, if_not_exists: false, login: Some(login) };
    for (role, action) in [
        ("ann", create(true)),
        ("team", create(false)),
        ("ann", RoleAction::GrantRole("team".into())),
        ("team", RoleAction::Grant(grants("GRANT CREATE, ALTER ON KEYSPACE ks TO team").unwrap())),
    ] {
        world.apply(&Entry::Role(RoleChange { role: role.into(), action })).unwrap();
    }
    let lines = |table: &str, columns: &[&str]| -> Vec<String> {
        world.rows(&format!("system_auth.{table}")).iter().map(|row| line(row, columns)).collect()
    };
    assert_eq!(lines("roles", &["role", "can_login", "member_of"]), ["ann | true | team", "team | false | null"]);
    assert_eq!(lines("role_members", &["role", "member"]), ["team | ann"]);
    assert_eq!(lines("role_permissions", &["role", "permissions"]), ["team | ALTER, CREATE"]);
}
