//! The decisions of `migrate roles`.

use serde_json::{Value as Json, json};

use crate::data::migrate::report::Level;
use crate::data::migrate::roles::RoleOptions;
use crate::data::migrate::roles::accounts::Accounts;
use crate::data::migrate::roles::plan::{Plan, Planner};
use crate::data::migrate::roles::read::from_rows;
use crate::data::migrate::source::catalog::Catalog;

fn hash(prefix: &str) -> String {
    format!("{prefix}{}", "e".repeat(53))
}

fn user(role: &str, groups: &[&str]) -> Json {
    json!({ "role": role, "can_login": true, "salted_hash": hash("$2a$10$"), "member_of": groups })
}

fn group(role: &str, is_superuser: bool) -> Json {
    json!({ "role": role, "is_superuser": is_superuser })
}

fn grant(role: &str, permissions: &str, resource: &str) -> Json {
    json!({ "role": role, "resource": resource, "permissions": Vec::from_iter(permissions.split(' ')) })
}

fn accounts(roles: &[Json], details: &[Json]) -> Accounts {
    from_rows(serde_json::from_value(json!(roles)).unwrap(), serde_json::from_value(json!(details)).unwrap())
}

#[derive(Default)]
struct Case {
    source: Accounts,
    target: Accounts,
    options: RoleOptions,
    drops_masks: bool,
    source_ignores_permissions: bool,
}

impl Case {
    fn new(roles: &[Json], details: &[Json]) -> Case {
        Case { source: accounts(roles, details), ..Case::default() }
    }

    /// Moves the keyspace `app`, whose table `cards` has a mask.
    fn plan(&self) -> Plan {
        let tables = ["cards", "t"].map(|table| json!({ "keyspace_name": "app", "table_name": table }));
        let catalog = json!({
            "keyspaces": [{ "keyspace_name": "app", "replication": {} }],
            "tables": tables,
            "masks": [{ "keyspace_name": "app", "table_name": "cards", "name": "number" }],
        });
        let catalog: Catalog = serde_json::from_value(catalog).unwrap();
        let Case { ref source, ref target, ref options, drops_masks, source_ignores_permissions } = *self;

        let plan =
            Planner { source, target, source_ignores_permissions, catalog: &catalog, options, drops_masks }.plan();
        assert!(!plan.findings.iter().any(|finding| finding.text.contains("eee")), "a hash is printed");
        plan
    }

    /// The statements that begin with `verb`.
    fn statements(&self, verb: &str) -> Vec<String> {
        let all = self.plan().changes.into_iter().flat_map(|change| change.statements());
        all.filter(|text| text.starts_with(verb)).map(|text| text.replace(&hash("$2a$10$"), "#")).collect()
    }

    /// Each finding of this level must contain its part.
    #[track_caller]
    fn assert_found(&self, level: Level, parts: &[&str]) {
        let found = self.plan().findings.into_iter().filter(|finding| finding.level == level);
        let found: Vec<String> = found.map(|finding| format!("{}: {}", finding.subject, finding.text)).collect();
        assert_eq!(found.len(), parts.len(), "{found:?}");
        assert!(found.iter().zip(parts).all(|(text, part)| text.contains(part)), "{found:?}");
    }
}

#[test]
fn ordinary_roles_are_copied_once_and_groups_first() {
    let roles = [user("ann", &["staff"]), group("staff", false), group("dba", true), user("stranger", &[])];
    let grants = [
        grant("ann", "SELECT MODIFY ALTER DROP AUTHORIZE UNMASK SELECT_MASKED", "data/app/t"),
        grant("ann", "EXECUTE", "functions/app"),
        grant("ann", "SELECT", "mbean"),
        grant("ann", "SELECT", "data/system_auth"),
        grant("dba", "SELECT AUTHORIZE", "data/app"),
        grant("staff", "MODIFY", "data/app/*"),
        grant("stranger", "SELECT", "data/other"),
    ];
    let mut case = Case::new(&roles, &grants);
    let expected = [
        "CREATE ROLE 'dba' WITH LOGIN = false AND SUPERUSER = true",
        "CREATE ROLE 'staff' WITH LOGIN = false AND SUPERUSER = false",
        "GRANT MODIFY ON KEYSPACE app TO 'staff'",
        "CREATE ROLE 'ann' WITH LOGIN = true AND SUPERUSER = false AND HASHED PASSWORD = '#'",
        "GRANT SELECT, MODIFY, ALTER, DROP ON TABLE app.t TO 'ann'",
        "GRANT 'staff' TO 'ann'",
    ];
    assert_eq!(case.statements(""), expected);
    case.assert_found(Level::Omitted, &[]);
    case.assert_found(Level::Warning, &["AUTHORIZE, permissions on MBeans, permissions on functions"]);
    case.assert_found(Level::Note, &["auth.cassandra_rights"]);

    case.target = accounts(&roles, &grants);
    assert!(case.statements("").is_empty());
    case.assert_found(Level::Omitted, &[]);
}

#[test]
fn a_role_of_the_target_gets_rights_and_members_only_on_request() {
    let roles = [user("ann", &[]), user("bo", &["ops"]), group("dba", true), group("ops", false)];
    let mut case = Case::new(&roles, &[grant("ann", "MODIFY", "data/app")]);
    case.target = accounts(&[group("ann", false), group("dba", false), group("ops", true)], &[]);
    let [login, password, superuser] = ["login is off", "without a password", "superuser only in the source"];
    assert!(case.statements("GRANT").is_empty());
    case.assert_found(Level::Omitted, &[login, password, "--extend-roles to run GRANT", superuser, "its group ops"]);

    case.options.extend_roles = true;
    assert_eq!(case.statements("GRANT"), ["GRANT MODIFY ON KEYSPACE app TO 'ann'", "GRANT 'ops' TO 'bo'"]);
    assert_eq!(case.statements("").len(), 3);
    case.assert_found(Level::Omitted, &[login, password, superuser]);
}

#[test]
fn the_default_superuser_is_copied_only_on_request() {
    let mut case = Case::new(&[group("cassandra", true), user("ann", &["cassandra"])], &[]);
    assert!(!case.statements("").concat().contains("cassandra"));
    case.assert_found(Level::Omitted, &["ann: it loses the rights of cassandra"]);

    case.options.with_default_superuser = true;
    assert_eq!(case.statements("GRANT"), ["GRANT 'cassandra' TO 'ann'"]);
}

#[test]
fn a_restricted_login_is_turned_off() {
    let details = [
        json!({ "role": "a", "dcs": ["dc1"] }),
        json!({ "role": "b", "cidr_groups": ["office"] }),
        json!({ "role": "c", "dcs": [] }),
    ];
    let case = Case::new(&["a", "b", "c"].map(|role| user(role, &[])), &details);
    let logins: Vec<bool> = case.statements("CREATE").iter().map(|text| text.contains("LOGIN = true")).collect();
    assert_eq!(logins, [false, false, true]);
    case.assert_found(Level::Omitted, &["dc1", "office"]);
}

#[test]
fn no_grant_is_widened() {
    let grants = [
        grant("a", "SELECT", "data/app"),
        grant("b", "SELECT UNMASK", "data/app"),
        grant("b", "DROP", "data/app/*"),
        grant("b", "MODIFY", "data/app/t/rows/x"),
    ];
    let mut case = Case::new(&[user("a", &[]), user("b", &[])], &grants);
    assert_eq!(case.statements("GRANT"), ["GRANT SELECT ON TABLE app.t TO 'a'", "GRANT SELECT ON KEYSPACE app TO 'b'"]);
    case.assert_found(Level::Omitted, &["--drop-masks", "ALL TABLES"]);

    case.drops_masks = true;
    assert_eq!(case.statements("GRANT")[0], "GRANT SELECT ON KEYSPACE app TO 'a'");
}

#[test]
fn logins_that_do_not_carry_over_are_named() {
    let hashes = [("a", Some("$6$salt$")), ("b", Some("$2a$31$")), ("c", None), ("d", None), ("e f", None)];
    let roles =
        hashes.map(|(role, prefix)| json!({ "role": role, "can_login": true, "salted_hash": prefix.map(hash) }));
    let mut case = Case::new(&roles, &[json!({ "role": "d", "identity": "spiffe://d" })]);
    assert!(!case.statements("").concat().contains("PASSWORD"));
    case.assert_found(Level::Omitted, &["not bcrypt", "not bcrypt", "LDAP", "certificate", "e f: a name"]);

    case.options.skip_role = ["a", "b", "c", "D", "e f"].map(str::to_owned).into();
    case.assert_found(Level::Omitted, &["certificate"]);
    case.assert_found(Level::Problem, &["D: --skip-role"]);

    let of_trefoil = Case::new(&roles[2..3], &[]);
    of_trefoil.assert_found(Level::Warning, &["trefoil role password c", "if it is Trefoil"]);
}

#[test]
fn roles_need_grants_although_the_source_checks_none() {
    let case = Case { source_ignores_permissions: true, ..Case::new(&[user("ann", &[])], &[]) };
    case.assert_found(Level::Omitted, &["checks no permissions"]);
}

#[test]
fn the_roles_of_both_clusters_count_for_the_limit() {
    let roles: Vec<Json> = (0..1_000).map(|number| group(&format!("r{number}"), false)).collect();
    let mut case = Case::new(&roles, &[]);
    case.assert_found(Level::Problem, &[]);

    case.target = accounts(&[group("root", true)], &[]);
    case.assert_found(Level::Problem, &["1001 roles"]);
}
