//! Memberships, disabled logins and the parts of the schema right, in CQL and on the command line.

use tonic::{Code, Status};
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::join_client::JoinClient;
use trefoil_proto::v1::{self, Consistency, ExecuteResponse};

use super::changes::end;
use super::{Caller, Secured, code, password, read, without_login};
use crate::door::{statement, timed};

pub(super) async fn run(caller: &Caller, text: &str) -> Result<ExecuteResponse, Status> {
    let request = timed(statement(text, Consistency::One));
    CqlClient::new(caller.clone()).execute(request).await.map(tonic::Response::into_inner)
}

pub(super) async fn must(caller: &Caller, texts: &str) {
    for text in texts.split(';') {
        run(caller, text).await.unwrap_or_else(|status| panic!("{text}: {status}"));
    }
}

pub(super) async fn denied(caller: &Caller, texts: &str) {
    for text in texts.split(';') {
        assert_eq!(code(run(caller, text).await), Code::PermissionDenied, "{text}");
    }
}

async fn command(secured: &Secured, words: &str, exit_code: i32, expected: &str) {
    let (found, printed) = secured.trefoil("root", words, "").await;
    assert!(found == exit_code && printed.contains(expected), "{words}: exit {found}: {printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_inherit_rights_and_every_change_reaches_open_connections() {
    let secured = Secured::one_node().await;
    secured.create("ann", &[]).await;
    let (root, ann) = (secured.caller("root"), secured.caller("ann"));
    check_inheritance(&secured, &root, &ann).await;
    check_parts(&secured, &root, &ann).await;
    check_superuser(&secured, &root, &ann).await;
    check_login(&secured, &root, &ann).await;
}

async fn check_inheritance(secured: &Secured, root: &Caller, ann: &Caller) {
    must(root, "CREATE ROLE readers; CREATE ROLE staff; GRANT SELECT ON app.kv TO readers; GRANT readers TO staff")
        .await;
    assert_eq!(code(read(ann).await), Code::PermissionDenied);
    denied(ann, "GRANT staff TO ann; LIST ROLES OF staff").await;
    command(secured, "role add-member staff ann", 0, "its rights: those of role staff").await;
    command(secured, "role add-member ann readers", 1, "ann is a member of readers").await;
    command(secured, "role list --json", 0, r#""member_of":["readers"]"#).await;
    for (text, rows) in [
        ("LIST ROLES", 3),
        ("LIST ROLES OF ann NORECURSIVE", 2),
        ("LIST ROLES OF readers", 1),
        ("LIST ALL PERMISSIONS OF ann", 1),
        ("SELECT * FROM system_auth.role_members", 2),
        ("SELECT * FROM system_schema.tables WHERE keyspace_name = 'app'", 1),
    ] {
        assert_eq!(run(ann, text).await.unwrap().rows.len(), rows, "{text}");
    }
    let roles = "SELECT role, salted_hash FROM system_auth.roles";
    assert!(run(ann, roles).await.unwrap().warnings[0].contains("no password hashes"));
    assert!(run(root, roles).await.unwrap().warnings.is_empty());

    let mut cql = CqlClient::new(ann.clone());
    let prepare = v1::PrepareRequest { text: "SELECT * FROM app.kv".to_owned(), ..Default::default() };
    let prepared_id = cql.prepare(prepare).await.unwrap().into_inner().id;
    let request = v1::ExecuteRequest { prepared_id, ..statement("", Consistency::One) };
    for (texts, expected) in [
        ("REVOKE readers FROM staff", Code::PermissionDenied),
        ("GRANT readers TO staff", Code::Ok),
        ("DROP ROLE staff; CREATE ROLE staff; GRANT readers TO staff", Code::PermissionDenied),
        ("GRANT staff TO ann", Code::Ok),
    ] {
        must(root, texts).await;
        assert_eq!([code(cql.execute(request.clone()).await), code(read(ann).await)], [expected; 2], "{texts}");
    }
}

async fn check_parts(secured: &Secured, root: &Caller, ann: &Caller) {
    let (create, drop) = ("CREATE TABLE app.t (k int PRIMARY KEY, v int)", "TRUNCATE app.t; DROP TABLE app.t");
    let alter = "ALTER TABLE app.t ADD w int; CREATE INDEX by_v ON app.t (v); DROP INDEX app.by_v";
    must(root, "GRANT CREATE ON KEYSPACE app TO staff").await;
    must(ann, create).await;
    denied(ann, &format!("{alter}; {drop}; DROP KEYSPACE app")).await;
    denied(ann, "CREATE KEYSPACE other WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}").await;
    command(secured, "role grant ann alter --on app.t", 0, "alter on app.t").await;
    must(ann, alter).await;
    denied(ann, drop).await;
    must(root, "GRANT ALL ON KEYSPACE app TO staff").await;
    for text in ["REVOKE MODIFY ON app.t FROM staff", "REVOKE MODIFY ON KEYSPACE app FROM ann"] {
        let error = run(root, text).await.unwrap_err();
        assert!(error.to_string().contains("by a wider grant or through another role"), "{text}: {error}");
    }
    let revoked = run(root, "REVOKE CREATE ON KEYSPACE app FROM staff").await.unwrap();
    assert_eq!(revoked.warnings, ["role staff keeps alter on keyspace app", "role staff keeps drop on keyspace app"]);
    must(ann, drop).await;
    denied(ann, create).await;
    must(root, "REVOKE ALL ON KEYSPACE app FROM staff").await;
    denied(ann, "DROP TABLE app.kv").await;
}

/// The join tokens of an administrator end with the membership that made it one.
async fn check_superuser(secured: &Secured, root: &Caller, ann: &Caller) {
    must(root, "ALTER ROLE readers WITH SUPERUSER = true").await;
    denied(ann, "ALTER ROLE readers WITH SUPERUSER = false").await;
    let token = secured.client("ann").await.create_join_token(600, 1).await.unwrap().token;
    let request = v1::JoinRequest { token, level_max: trefoil_meta::metadata::Level::NEWEST.0, ..Default::default() };
    let mut join = JoinClient::new(without_login(secured.channel(1)));
    assert_eq!(code(join.join(request.clone()).await), Code::Ok);
    must(root, "REVOKE readers FROM staff").await;
    denied(ann, "CREATE ROLE other").await;
    must(root, "GRANT readers TO staff").await;
    assert_eq!(code(join.join(request).await), Code::PermissionDenied);
}

async fn check_login(secured: &Secured, root: &Caller, ann: &Caller) {
    let mut watch = ClusterClient::new(ann.clone()).watch(v1::WatchRequest {}).await.unwrap().into_inner();
    must(root, "ALTER ROLE ann WITH LOGIN = false").await;
    assert_eq!(end(&mut watch).await, Code::Unauthenticated);
    assert!(read(ann).await.unwrap_err().message().contains("not permitted to log in"));
    command(secured, "role login root off", 1, "cannot disable its own login").await;
    command(secured, "role login ann on", 0, "enabled the login of role ann").await;
    read(ann).await.unwrap();
    must(root, &format!("CREATE ROLE bob WITH PASSWORD = '{}'; GRANT readers TO bob", password("bob"))).await;
    assert_eq!(code(read(&secured.caller("bob")).await), Code::Unauthenticated);
    command(secured, "role list --json", 0, r#""login":false"#).await;
}
