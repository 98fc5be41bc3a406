//! The credentials of joining nodes, tokens and the issuing CA, give no lasting or further rights.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, Issuer, KeyPair};
use tonic::Code;
use trefoil_client::certs::{Directory, ISSUER_FILE, Issued, Validity};
use trefoil_client::{Client, Right, Tls};
use trefoil_proto::v1::JoinRequest;
use trefoil_proto::v1::join_client::JoinClient;

use super::{code, edit_settings, on_everything};
use crate::cluster::Cluster;
use crate::door::Door;
use crate::process::Settings;
use crate::restore_refusals::expect;
use crate::wait::until;

type Ca = CertifiedIssuer<'static, KeyPair>;

/// One node with TLS, and with the superusers `admin` and `former`.
async fn secured() -> (Cluster, Directory) {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let certs = cluster.use_tls();
    cluster.node(1).add_settings("[auth]\nrequired = true\nsuperusers = [\"admin\", \"former\"]\n");
    cluster.start_all().await;
    (cluster, certs)
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// An operator's own intermediate CA below the cluster's.
fn intermediate(cluster: &Cluster, mut params: CertificateParams) -> Ca {
    let read = |name: &str| fs::read_to_string(cluster.certs().join("ca").join(name)).unwrap();
    let root = Issuer::from_ca_cert_pem(&read("ca.crt"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap()
}

/// Waits until a node answers with `expected` to a certificate for `admin` from `ca`, followed by `chain`.
async fn admin_from(cluster: &Cluster, node: u32, ca: &Ca, chain: &str, expected: Code) {
    let key = KeyPair::generate().unwrap();
    let own =
        Issued { certificate: named("admin").signed_by(&key, ca).unwrap().pem() + chain, key: key.serialize_pem() };
    let door = Door::over(cluster.admin().presenting(Some(own)).channel(cluster.node(node).place.client));
    until(&format!("node {node} answers {expected:?}"), async || match door.ring().await {
        Ok(_) if expected == Code::Ok => Ok(()),
        Err(error) if error.status_code() == expected && error.message.contains(ISSUER_FILE) => Ok(()),
        other => Err(format!("{:?}", other.map(drop))),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_recognize_an_operators_issuer_by_its_key_also_after_it_is_replaced() {
    let (mut cluster, certs) = secured().await;
    let file = certs.node_path(1).join(ISSUER_FILE);
    let install = |ca: &Ca| fs::write(&file, ca.pem() + &ca.key().serialize_pem()).unwrap();
    let mut params = named("Join CA");
    // The name has two OU parts.
    params.distinguished_name.push(DnType::OrganizationalUnitName, "Databases");
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "Platform");
    let [first, second, namesake] = [params, named("Join CA"), named("Join CA")].map(|it| intermediate(&cluster, it));
    install(&first);
    cluster.join("a").await;
    install(&second);
    for node in [1, 2] {
        for (ca, expected) in [(&first, Code::Unauthenticated), (&second, Code::Unauthenticated), (&namesake, Code::Ok)]
        {
            admin_from(&cluster, node, ca, &ca.pem(), expected).await;
        }
    }

    // No node has an issuer any more. One is trusted directly, so a client need not present it.
    cluster.kill_all();
    fs::remove_file(&file).unwrap();
    fs::write(certs.node_path(1).join("ca.crt"), first.pem() + certs.authority().certificate()).unwrap();
    fs::write(cluster.node(2).data_directory().join("tls/issuer-keys"), b"\xffdamaged").unwrap();
    cluster.start_all().await;
    admin_from(&cluster, 1, &first, "", Code::Unauthenticated).await;
    admin_from(&cluster, 2, &second, &second.pem(), Code::Unauthenticated).await;
}

async fn check_token(cluster: &Cluster, token: &str) -> Code {
    let mut join = JoinClient::new(cluster.admin().presenting(None).channel(cluster.node(1).place.client));
    code(
        join.join(JoinRequest {
            token: token.to_owned(),
            level_max: trefoil_meta::metadata::Level::NEWEST.0,
            ..JoinRequest::default()
        })
        .await,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_with_its_creators_admin_right_and_superusers_are_listed_but_not_dropped() {
    let (mut cluster, certs) = secured().await;
    fs::copy(certs.add_issuer().unwrap(), certs.node_path(1).join(ISSUER_FILE)).unwrap();
    let (kept, root, admin) = (cluster.token(600, 1).await, cluster.client().await, [on_everything(Right::Admin)]);
    let promote = async |role: &str| {
        until("the role exists", async || root.create_role(role, None, true).await).await;
        root.grant(role, &admin).await.unwrap();
    };
    promote("dropped").await;
    promote("demoted").await;
    let mut tokens = Vec::new();
    for name in ["dropped", "demoted", "former"] {
        let tls = Tls::from_directory(certs.add_client(name, Validity::days(1)).unwrap()).unwrap();
        let client = Client::builder(cluster.endpoints()).tls(tls).connect().await.unwrap();
        let token = client.create_join_token(600, 1).await.unwrap().token;
        assert_eq!(check_token(&cluster, &token).await, Code::Ok);
        tokens.push((name, token, client));
    }
    root.drop_role("dropped", false).await.unwrap();
    root.revoke("demoted", &admin).await.unwrap();
    assert_eq!(root.join_tokens().await.unwrap().len(), 2);

    assert!(tokens[1].2.roles_and_superusers().await.unwrap().superusers.is_empty());
    expect(&cluster, "role list", 0, &["former", "all (auth.superusers)"]).await;
    expect(&cluster, "role list --json", 0, &["\"superuser\":true"]).await;
    expect(&cluster, "role create admin", 0, &["the certificate admin has all rights"]).await;
    for words in ["role drop admin", "role drop former --if-exists", "role login admin off"] {
        expect(&cluster, words, 1, &["remove the name from auth.superusers"]).await;
    }
    let (_, _, former) = &tokens[2];
    for option in ["LOGIN", "SUPERUSER"] {
        let error = former.query(format!("ALTER ROLE admin WITH {option} = false")).all().await.unwrap_err();
        assert!(error.to_string().contains("auth.superusers names it"), "{error}");
    }

    cluster.kill(1);
    edit_settings(cluster.node(1), |text| text.replace(", \"former\"", ""));
    cluster.start_one(1).await;
    expect(&cluster, "token list", 0, &["orphaned"]).await;
    for (name, token, _) in &tokens {
        assert_eq!(check_token(&cluster, token).await, Code::PermissionDenied, "{name}");
        promote(name).await;
        assert_eq!(check_token(&cluster, token).await, Code::PermissionDenied, "{name}, an administrator again");
    }
    assert_eq!(check_token(&cluster, &kept).await, Code::Ok);
}
