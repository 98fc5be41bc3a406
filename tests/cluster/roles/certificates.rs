//! Client certificates as identities.

use serde_json::json;
use tonic::Code;
use trefoil_client::certs::Validity;
use trefoil_client::{Client, Right, Tls};
use trefoil_proto::v1::WatchRequest;
use trefoil_proto::v1::cluster_client::ClusterClient;

use super::audit::check_records;
use super::changes::end;
use super::matrix::{check_cells, roles};
use super::{Secured, code, login, on_keyspace, on_table, password, read, without_login};
use crate::cluster::Cluster;
use crate::process::Settings;

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_has_the_rights_of_the_role_that_it_names() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let certs = cluster.use_tls();
    cluster.node(1).add_settings("[auth]\nrequired = true\nsuperusers = [\"admin\"]\n");
    cluster.begin().await;
    let tls = Tls::from_directory(cluster.certs().join("admin")).unwrap();
    let root = Client::builder(cluster.endpoints()).tls(tls).connect().await.unwrap();
    let (admin, place) = (cluster.admin(), cluster.node(1).place.clone());
    let secured = Secured { cluster, root };
    let holder = |name: &str| admin.presenting(Some(certs.authority().client(name, Validity::days(1)).unwrap()));
    let caller = |name: &str| without_login(holder(name).channel(place.client));
    let node = admin.presenting(Some(certs.authority().node(1, &[], Validity::days(1)).unwrap()));

    secured.apply("CREATE KEYSPACE other").await;
    secured.create("node-1", &[on_table(Right::Read, "kv")]).await;
    check_cells(&caller("admin"), Some("root")).await;
    for anonymous in [admin.presenting(None), holder("stranger"), node.clone()] {
        check_cells(&without_login(anonymous.channel(place.client)), None).await;
    }
    for (role, grants) in roles() {
        secured.root.create_role(role, None, false).await.unwrap();
        for grant in grants {
            secured.root.grant(role, &[grant]).await.unwrap();
        }
        check_cells(&caller(role), Some(role)).await;
    }
    for (identity, status) in
        [(holder("monitor"), 200), (holder("read"), 403), (node, 401), (admin.presenting(None), 401)]
    {
        let response = identity.get(place.http, "/metrics").await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }

    // A password takes precedence, and a superuser's name gives a password no rights.
    secured.create("admin", &[]).await;
    let over_admin = |role, password: &str| login(admin.channel(place.client), role, password);
    assert_eq!(code(read(&over_admin("admin", &password("admin"))).await), Code::PermissionDenied);
    assert_eq!(code(read(&over_admin("read", "")).await), Code::Unauthenticated);

    secured.create("app", &[on_table(Right::Read, "kv"), on_keyspace(Right::Schema, "app")]).await;
    check_records(&secured, caller("app"), "app", "certificate").await;
    secured.audited("denied", json!({ "role": "stranger", "method": "certificate" })).await;
    let tls = Tls::from_directory(certs.add_client("app", Validity::days(1)).unwrap()).unwrap();
    let app = Client::builder(secured.cluster.endpoints()).tls(tls).connect().await.unwrap();
    assert!(app.select("app.kv").key("k", 404_i64).one().await.unwrap().is_none());
    assert_eq!(app.set_password("app", Some("a way around expiry")).await.unwrap_err().code(), Code::PermissionDenied);

    let mut watch = ClusterClient::new(caller("app")).watch(WatchRequest {}).await.unwrap().into_inner();
    secured.root.drop_role("app", false).await.unwrap();
    assert_eq!(end(&mut watch).await, Code::Unauthenticated);
}
