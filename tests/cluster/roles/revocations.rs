//! Revoked certificates of clients and nodes, and those of dropped roles.

use std::collections::BTreeSet;
use std::fs;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use trefoil_client::certs::{Description, Directory, ISSUER_FILE, Issued, NodeKey, Validity, read_certificates};
use trefoil_proto::v1::certificate_name::Name;
use trefoil_proto::v1::certificates_client::CertificatesClient;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::join_client::JoinClient;
use trefoil_proto::v1::{self, Consistency};

use super::changes::end;
use super::code;
use crate::cluster::Cluster;
use crate::console::{OWN, send_over};
use crate::door::{Door, statement};
use crate::identity::Identity;
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::tls::logs;
use crate::wait::{PATIENCE, until};

fn described(pem: &str) -> Description {
    read_certificates(pem.as_bytes()).unwrap().remove(0).1
}

fn holding(cluster: &Cluster, issued: &Issued) -> Identity {
    cluster.admin().presenting(Some(issued.clone()))
}

/// Waits until all nodes accept new connections with a certificate, or none does.
async fn works(cluster: &Cluster, issued: &Issued, expected: bool) {
    for id in cluster.ids() {
        until(&format!("node {id} accepts the certificate: {expected}"), async || {
            let found = Door::over(holding(cluster, issued).channel(cluster.node(id).place.client)).ring().await;
            if found.is_ok() == expected { Ok(()) } else { Err(format!("{:?}", found.map(drop))) }
        })
        .await;
    }
}

async fn cql(cluster: &Cluster, text: &str) {
    let door = cluster.door(1);
    until(text, async || door.execute(statement(text, Consistency::One)).await.map_err(|error| error.message)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_shut_out_everywhere_and_for_good() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let certs = cluster.use_tls();
    fs::copy(certs.add_issuer().unwrap(), certs.node_path(1).join(ISSUER_FILE)).unwrap();
    for id in cluster.ids() {
        cluster.node(id).add_settings("[auth]\nrequired = true\nsuperusers = [\"admin\"]\n");
    }
    cluster.begin().await;
    cql(&cluster, "CREATE ROLE IF NOT EXISTS app").await;
    let directory = certs.add_client("app", Validity::days(1)).unwrap();
    let leaked = Identity::read(&directory).own.unwrap();
    let other = certs.authority().client("app", Validity::days(1)).unwrap();
    revoke_client(&cluster, &leaked).await;
    works(&cluster, &certs.authority().renew(&leaked, Validity::days(2)).unwrap(), false).await;
    works(&cluster, &other, true).await;
    check_join(&cluster, &leaked, &other).await;
    let newest = check_role(&cluster, &certs, &other).await;
    check_node(&cluster, &certs).await;

    cluster.kill_all();
    cluster.start_all().await;
    for (issued, expected) in [(&newest, true), (&leaked, false), (&other, false)] {
        works(&cluster, issued, expected).await;
    }
    cql(&cluster, "DROP ROLE IF EXISTS nobody").await;
    expect(&cluster, "certs reinstate --role app", 0, &["reinstated the certificates of client app"]).await;
    works(&cluster, &other, true).await;
    expect(&cluster, "certs reinstate --role app", 0, &["nothing to reinstate"]).await;
    works(&cluster, &leaked, false).await;
    expect(&cluster, &format!("certs reinstate {}", directory.display()), 0, &["reinstated the certificate"]).await;
    works(&cluster, &leaked, true).await;
}

/// Names the certificate without its file, while it has connections to other nodes.
async fn revoke_client(cluster: &Cluster, leaked: &Issued) {
    works(cluster, leaked, true).await;
    let (identity, description) = (holding(cluster, leaked), described(&leaked.certificate));
    let mut client = ClusterClient::new(identity.channel(cluster.node(2).place.client));
    let mut watch = client.watch(v1::WatchRequest {}).await.unwrap().into_inner();
    let mut http = identity.connect(cluster.node(3).place.http).await.unwrap();
    http.write_all(b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n").await.unwrap();
    http.read_exact(&mut [0; 8]).await.unwrap();

    let (serial, certs) = (&description.serial, cluster.certs());
    expect(cluster, "certs list --json", 0, &[serial, &description.fingerprint]).await;
    logs(cluster.node(2), &["first connection", serial]).await;
    expect(cluster, "certs revoke --serial 1234", 1, &["no node has seen the serial number 1234"]).await;
    expect(cluster, &format!("certs revoke {}", certs.join("ca").display()), 1, &["a CA cannot be revoked"]).await;
    for own in [format!("{} --force", certs.join("admin").display()), "--role admin".to_owned()] {
        expect(cluster, &format!("certs revoke {own}"), 1, &["this call uses that certificate"]).await;
    }
    let (words, began) = (format!("certs revoke --serial {serial}"), Instant::now());
    let closed = async {
        assert_ne!(end(&mut watch).await, Code::Ok);
        // It may end with an error, since the node does not close the TLS session first.
        drop(timeout(PATIENCE, http.read_to_end(&mut Vec::new())).await.expect("the HTTP connection is still open"));
        began.elapsed()
    };
    let ((), delay) = tokio::join!(expect(cluster, &words, 0, &["of client app"]), closed);
    println!("the open connections were closed {delay:?} after the start of `trefoil certs revoke`");
    works(cluster, leaked, false).await;
    logs(cluster.node(1), &["refused a connection", "revoked", serial]).await;

    let stream = cluster.admin().connect(cluster.node(1).place.http).await.unwrap();
    let list = send_over(stream, "GET /console/api/certificates", OWN, "").await.json();
    assert!(list["revoked"][0]["serial"] == **serial && list["revoked"][0]["revoked_by"] == "admin", "{list}");
}

async fn check_join(cluster: &Cluster, revoked: &Issued, valid: &Issued) {
    let token = cluster.token(600, 1).await;
    let mut join = JoinClient::new(cluster.admin().presenting(None).channel(cluster.node(1).place.client));
    for (issued, expected) in [(revoked, Code::PermissionDenied), (valid, Code::Ok)] {
        let public_key = NodeKey::from_pem(&issued.key).unwrap().public_key().into();
        let request = v1::JoinRequest {
            token: token.clone(),
            public_key,
            level_max: trefoil_meta::metadata::Level::NEWEST.0,
            ..v1::JoinRequest::default()
        };
        assert_eq!(code(join.join(request).await), expected);
    }
}

/// Returns a certificate that is newer than the drop of its role, and than the revocation of all its certificates.
async fn check_role(cluster: &Cluster, certs: &Directory, old: &Issued) -> Issued {
    let issue = || certs.authority().client("app", Validity::days(1)).unwrap();
    expect(cluster, "role login app off", 0, &[]).await;
    works(cluster, old, false).await;
    expect(cluster, "role drop app", 0, &[]).await;
    let newer = issue();
    let remedy = "`trefoil certs reinstate --role app`";
    expect(cluster, "role create app", 0, &["warning: role app refuses certificates", remedy]).await;
    works(cluster, &newer, true).await;
    let refused = Door::over(holding(cluster, old).channel(cluster.node(1).place.client)).ring().await.map(drop);
    assert!(format!("{refused:?}").contains(remedy), "{refused:?}");
    works(cluster, old, false).await;
    expect(cluster, "certs list", 0, &["dropped role"]).await;
    expect(cluster, "certs revoke --role app", 0, &["revoked the certificates of client app"]).await;
    let newest = issue();
    works(cluster, &newer, false).await;
    works(cluster, &newest, true).await;
    newest
}

async fn check_node(cluster: &Cluster, certs: &Directory) {
    let revoke = async |id: u32, force: bool| -> Result<(), Status> {
        let pem = fs::read_to_string(certs.node_path(id).join("tls.crt")).unwrap();
        let name = Some(v1::CertificateName { name: Some(Name::Fingerprint(described(&pem).fingerprint)) });
        let request = v1::RevokeCertificateRequest { name, force };
        CertificatesClient::new(cluster.door(1).channel()).revoke_certificate(request).await.map(drop)
    };
    // A node that is slow to answer counts as down, which makes the guard stricter.
    until("node 3 is not cut off by mistake", async || {
        let status = revoke(3, false).await.unwrap_err();
        if status.message().contains("would be cut off") { Ok(()) } else { Err(status) }
    })
    .await;
    until("the certificate of node 3 is revoked", async || revoke(3, true).await).await;
    for id in [1, 2] {
        cluster.sees_alive(id, &BTreeSet::from([1, 2])).await;
    }
    logs(cluster.node(1), &["port=\"peer\"", "revoked"]).await;
    assert!(revoke(2, true).await.unwrap_err().message().contains("would have no quorum"));

    let new = certs.authority().node(3, &[], Validity::days(90)).unwrap();
    install(certs, &new);
    cluster.settled().await;
    check_alarm(cluster, certs, &new).await;
}

/// Gives node 3 other files.
fn install(certs: &Directory, issued: &Issued) {
    fs::write(certs.node_path(3).join("tls.key"), &issued.key).unwrap();
    fs::write(certs.node_path(3).join("tls.crt"), &issued.certificate).unwrap();
}

/// The node learns of the revocation before it uses the certificate, so it cannot be cut off too early.
async fn check_alarm(cluster: &Cluster, certs: &Directory, valid: &Issued) {
    let spare = certs.authority().node(3, &[], Validity::days(90)).unwrap();
    let der = read_certificates(spare.certificate.as_bytes()).unwrap().remove(0).0;
    let name = Some(v1::CertificateName { name: Some(Name::Der(der.to_vec().into())) });
    let request = v1::RevokeCertificateRequest { name, force: false };
    until("all nodes know that the spare certificate is revoked", async || {
        let changed = CertificatesClient::new(cluster.door(1).channel()).revoke_certificate(request.clone()).await;
        let behind = changed.map_err(|status| status.to_string())?.into_inner().nodes_behind;
        if behind.is_empty() { Ok(()) } else { Err(format!("{behind:?} do not")) }
    })
    .await;
    for (issued, is_raised) in [(&spare, true), (valid, false)] {
        install(certs, issued);
        until(&format!("the alarm is raised: {is_raised}"), async || {
            let health = cluster.admin().get(cluster.node(3).place.http, "/healthz").await;
            let health = health.map_err(|error| error.to_string())?;
            if health.contains("alarm certificate_revoked") == is_raised { Ok(()) } else { Err(health) }
        })
        .await;
    }
}
