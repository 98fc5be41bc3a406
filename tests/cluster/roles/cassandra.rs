//! What an application brings from Cassandra: bcrypt hashes, and the rules of `auth.cassandra_rights`.

use std::net::{Ipv4Addr, SocketAddr};

use scylla::client::session_builder::SessionBuilder;
use serde_json::json;
use tonic::Code;
use trefoil_client::{Client, Right, SnapshotOf, parse_cql};
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::restore_request::When;
use trefoil_proto::v1::{ApplySchemaRequest, RestoreRequest, WatchRequest};

use super::changes::end;
use super::members::{denied, must, run};
use super::{Secured, basic, code, edit_settings, get_as, login, on_everything, on_table, read};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::process::{Settings, free_run};
use crate::wait::until;

/// jBCrypt's test vector for "abc".
pub(super) const ABC: &str = "$2a$06$If6bvum7DFjUnE9p2uDeDu0YHzrHM6tf.iqN8.yx.jNN1ILEf7h0i";

/// The hash of "app" with the same salt.
const APP: &str = "$2a$06$If6bvum7DFjUnE9p2uDeDurcQOzJGi6rsvopdkeYZNlfCgan/nh3G";

fn import(hash: &str) -> String {
    format!("ALTER ROLE old WITH HASHED PASSWORD = '{hash}'")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_hash_logs_in_on_every_port_after_a_restore_and_a_restart() {
    let bucket = Bucket::serve().await;
    let cluster = Cluster::prepare_in(&["a"], bucket.settings());
    let cql = SocketAddr::from((Ipv4Addr::LOCALHOST, free_run(1)));
    edit_settings(cluster.node(1), |text| text.replacen("[node]\n", &format!("[node]\ncql_address = \"{cql}\"\n"), 1));
    let mut secured = Secured::start(cluster).await;
    must(&secured.caller("root"), &format!("CREATE ROLE old WITH HASHED PASSWORD = '{ABC}' AND LOGIN = true")).await;
    secured.root.grant("old", &[on_everything(Right::Read), on_everything(Right::Monitor)]).await.unwrap();

    secured.root.create_backup("", "", SnapshotOf::All).await.unwrap();
    until("it is complete", async || secured.root.backups_complete().await.unwrap().pop().ok_or("no backup")).await;
    secured.root.drop_role("old", false).await.unwrap();
    let request = RestoreRequest { with_roles: true, when: Some(When::Cut(true)), ..RestoreRequest::default() };
    secured.root.run_restore(request).await.unwrap();

    secured.cluster.kill(1);
    secured.cluster.node_mut(1).start();
    secured.cluster.node_mut(1).ready().await;
    until("the metadata log has a leader", async || secured.root.drop_role("nobody", true).await).await;

    let client = Client::builder(secured.cluster.endpoints()).password("old", "abc").connect().await.unwrap();
    assert!(client.roles().await.unwrap()[0].has_password);
    let metrics = get_as(secured.cluster.node(1).place.http, "/metrics", &basic("old", "abc")).await;
    assert!(metrics.starts_with("HTTP/1.1 200"), "{metrics}");
    let driver = SessionBuilder::new().known_node_addr(cql).user("old", "abc").fetch_schema_metadata(false);
    let session = until("the driver logs in", async || Box::pin(driver.build()).await).await;
    session.query_unpaged("SELECT v FROM app.kv WHERE k = 1", ()).await.unwrap();
    drop((client, session));

    check_changes(&secured).await;
}

async fn check_changes(secured: &Secured) {
    let root = secured.caller("root");
    let old = |password: &str| login(secured.channel(1), "old", password);
    denied(&old("abc"), &import(APP)).await;
    assert_eq!(code(read(&old("app")).await), Code::Unauthenticated);

    // Although the salt stays, neither a stream nor a cached verdict outlives the hash.
    let mut watch = ClusterClient::new(old("abc")).watch(WatchRequest {}).await.unwrap().into_inner();
    must(&root, &import(APP)).await;
    assert_eq!(end(&mut watch).await, Code::Unauthenticated);
    assert_eq!(code(read(&old("abc")).await), Code::Unauthenticated);

    must(&old("app"), "ALTER ROLE old WITH PASSWORD = 'a longer one'").await;
    read(&old("a longer one")).await.unwrap();
    assert_eq!(code(read(&old("app")).await), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creator_gets_revocable_rights_and_a_writer_may_truncate() {
    let cluster = Cluster::prepare_in(&["a"], Settings::default());
    let secured = Secured::start_with(cluster, "cassandra_rights = true\n").await;
    secured.create("ann", &[on_table(Right::Write, "kv")]).await;
    let root = secured.caller("root");
    let ann = secured.caller("ann");
    let client = secured.client("ann").await;
    let apply = async |text: &str| client.apply(&parse_cql(text).unwrap()[0]).await;
    let script = async |text: &str| {
        client.apply_cql(ApplySchemaRequest { text: text.to_owned(), ..ApplySchemaRequest::default() }).await
    };

    must(&root, "CREATE TABLE app.theirs (k int PRIMARY KEY, v int)").await;
    must(&ann, "TRUNCATE app.kv").await;
    secured.audited("admin", json!({"role": "ann", "operation": "Cql/Schema", "result": "OK"})).await;
    apply("TRUNCATE app.kv").await.unwrap();
    denied(&ann, "TRUNCATE app.theirs; DROP TABLE app.kv; CREATE TABLE app.a (k int PRIMARY KEY)").await;

    must(&root, "GRANT CREATE ON ALL KEYSPACES TO ann").await;
    must(&ann, "CREATE TABLE app.a (k int PRIMARY KEY); ALTER TABLE app.a ADD v int; SELECT v FROM app.a").await;
    apply("CREATE KEYSPACE own").await.unwrap();
    let own = "CREATE TABLE app.b (k int PRIMARY KEY, v int); CREATE INDEX ON app.b (v); DROP INDEX app.b_v_idx; \
               CREATE MATERIALIZED VIEW app.m AS SELECT * FROM app.b WHERE k IS NOT NULL PRIMARY KEY (k); \
               ALTER MATERIALIZED VIEW app.m WITH comment = 'own'; DROP MATERIALIZED VIEW app.m";
    let applied = script(own).await.unwrap();
    assert_eq!(applied.results.len(), 6, "{applied:?}");
    must(&ann, "DROP TABLE app.b; DROP KEYSPACE own").await;
    must(&root, "REVOKE ALL ON app.a FROM ann").await;
    denied(&ann, "SELECT v FROM app.a; TRUNCATE app.a; DROP TABLE app.a").await;

    let again = "CREATE TABLE IF NOT EXISTS app.theirs (k int PRIMARY KEY)";
    must(&ann, again).await;
    assert!(!apply(again).await.unwrap().applied);
    assert_eq!(script(&format!("{again}; DROP TABLE app.theirs")).await.unwrap_err().code(), Code::PermissionDenied);

    let view = "CREATE MATERIALIZED VIEW app.by_v AS SELECT * FROM app.theirs WHERE v IS NOT NULL AND k IS NOT NULL \
                PRIMARY KEY (v, k)";
    must(&root, view).await;
    let foreign = "CREATE TABLE app.c (k int PRIMARY KEY); DROP MATERIALIZED VIEW app.by_v";
    assert_eq!(script(foreign).await.unwrap_err().code(), Code::PermissionDenied);
    let error = run(&root, "GRANT SELECT ON app.by_v TO ann").await.unwrap_err();
    assert!(error.to_string().contains("grant them on app.theirs"), "{error}");
    denied(&ann, "SELECT v FROM app.theirs; SELECT k FROM app.by_v WHERE v = 1").await;

    must(&root, "REVOKE SELECT ON app.by_v FROM ann; GRANT SELECT ON app.theirs TO ann").await;
    must(&root, "GRANT SELECT ON app.by_v TO ann").await;
    for (text, words) in [
        ("REVOKE SELECT ON app.by_v FROM ann", "revoke them on app.theirs"),
        ("GRANT SELECT ON system_auth.roles TO ann", "no grant lets a role see other roles"),
    ] {
        let error = run(&root, text).await.unwrap_err();
        assert!(error.to_string().contains(words), "{text}: {error}");
    }
    must(&ann, "SELECT v FROM app.theirs").await;
}
