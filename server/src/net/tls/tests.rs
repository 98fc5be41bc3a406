//! Handshakes between nodes in one process, certificates of other CAs, reloading, and the rules for warnings.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use trefoil_certs::{Authority, Directory, Validity, now_s, read_certificates};
use trefoil_model::NodeId;

use super::credentials::Files;
use super::refusal::{Reason, Refusals};
use super::reload::Reloader;
use super::{Tls, TlsConfig, expiry_warning};
use crate::net::connections::PEER;
use crate::net::remote::Subject;

const DAY_S: i64 = 86_400;

fn open(directory: &Path) -> Arc<Tls> {
    Tls::open(&TlsConfig::in_directory(directory), "prod").unwrap()
}

/// Dials the peer port of `server`, expecting `target`. Returns the caller as the server sees it, if both sides agree.
async fn handshake(client: &Tls, server: &Tls, target: Option<u32>) -> Option<Subject> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (accepted, address) = listener.accept().await.unwrap();
    let dial = async {
        let mut stream = client.connect(socket, target.map(NodeId)).await.ok()?;
        stream.write_all(b"x").await.ok().map(|()| stream)
    };
    let (dialled, accepted) = tokio::join!(dial, server.accept(&PEER, accepted, address));
    dialled.and(accepted)?.1.certificate
}

#[tokio::test]
async fn only_the_dialled_node_can_answer() {
    let temporary = tempfile::tempdir().unwrap();
    let hosts = ["*.prod".parse().unwrap()];
    let certs = Directory::init(temporary.path(), "prod", 2, &hosts, Validity::days(1)).unwrap();
    let (one, two) = (open(&certs.node_path(1)), open(&certs.node_path(2)));
    assert_eq!(handshake(&one, &two, Some(2)).await, Some(Subject::Node(NodeId(1))));
    assert_eq!(handshake(&two, &one, None).await, Some(Subject::Node(NodeId(2))));
    assert_eq!(handshake(&one, &two, Some(3)).await, None);
}

#[tokio::test]
async fn an_operators_ca_may_have_intermediates_and_other_keys() {
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let key = || KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
    let root = CertifiedIssuer::self_signed(authority("root"), key()).unwrap();
    let mut params = authority("issuing");
    params.not_after = time::OffsetDateTime::from_unix_timestamp(now_s() + DAY_S).unwrap();
    let until_s = params.not_after.unix_timestamp();
    let intermediate = CertifiedIssuer::signed_by(params, key(), &root).unwrap();
    let temporary = tempfile::tempdir().unwrap();
    let load = |names: &[&str], purposes: &[ExtendedKeyUsagePurpose], chain: &str| {
        let mut params =
            CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
        params.extended_key_usages = purposes.to_vec();
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let config = TlsConfig::in_directory(temporary.path());
        fs::write(&config.ca_file, root.pem()).unwrap();
        fs::write(&config.cert_file, params.signed_by(&key, &intermediate).unwrap().pem() + chain).unwrap();
        fs::write(&config.key_file, key.serialize_pem()).unwrap();
        Tls::open(&config, "prod").map_err(|error| error.to_string())
    };
    let (names, chain) = (["db.example.com", "NODE-7.Prod", "nodes.prod"], intermediate.pem());
    let tls = load(&names, &[], &chain).unwrap();
    assert_eq!(handshake(&tls, &tls, Some(7)).await, Some(Subject::Node(NodeId(7))));
    assert_eq!(tls.expires_s(), until_s);
    assert!(tls.expiry_alarm().unwrap().contains("the CA \"CN=issuing\" expires"));
    for (refused, expected) in [
        (load(&names, &[], ""), "lacks an intermediate CA"),
        (load(&names, &[ExtendedKeyUsagePurpose::ServerAuth], &chain), "does not allow client authentication"),
        (load(&["node-1.prod", "node-2.prod", "nodes.prod"], &[], &chain), "one name node-<id>.prod"),
        (load(&["*.prod"], &[], &chain), "needs the DNS name nodes.prod"),
    ] {
        let error = refused.err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_reload_takes_only_complete_files_of_the_same_node() {
    let temporary = tempfile::tempdir().unwrap();
    let certs = Directory::init(temporary.path(), "prod", 1, &[], Validity::days(1)).unwrap();
    let tls = open(&certs.node_path(1));
    let (mut reloader, before) = (Reloader::new(Files::read(&tls.config).unwrap()), tls.expires_s());
    let issue = |id| certs.authority().node(id, &[], Validity::days(2)).unwrap();
    let (own, other) = (issue(1), issue(2));
    let mut install = |certificate: &str, key: &str| {
        fs::write(&tls.config.cert_file, certificate).unwrap();
        fs::write(&tls.config.key_file, key).unwrap();
        (0..2).for_each(|_| reloader.poll(&tls));
        tls.reload_alarm()
    };
    for (certificate, key, expected) in [
        (&own.certificate[..300], own.key.as_str(), "incomplete"),
        ("", &own.key, "no certificate"),
        (&own.certificate, &own.key[..100], "no complete, unencrypted private key"),
        (&own.certificate, &other.key, "does not match"),
        (&other.certificate, &other.key, "of node 2, but this is node 1"),
    ] {
        let alarm = install(certificate, key).unwrap();
        assert!(alarm.contains(expected), "{alarm}");
        assert_eq!(tls.expires_s(), before);
    }
    assert_eq!(install(&own.certificate, &own.key), None);
    assert!(tls.expires_s() >= before + DAY_S);
}

#[test]
fn expiry_is_announced_30_days_ahead_or_in_the_last_quarter() {
    let pem = Authority::generate("prod", Validity::days(1)).unwrap().certificate().to_owned();
    let mut path = [read_certificates(pem.as_bytes()).unwrap().remove(0).1];
    for (lifetime_days, day, is_due) in [(365, 334, false), (365, 336, true), (8, 5, false), (8, 7, true), (8, 9, true)]
    {
        path[0].validity = Validity { from_s: 0, until_s: lifetime_days * DAY_S };
        assert_eq!(expiry_warning(&path, day * DAY_S).is_some(), is_due, "day {day} of {lifetime_days}");
    }
}

#[test]
fn one_reason_does_not_keep_another_out_of_the_log() {
    let (refusals, now) = (Refusals::default(), Instant::now());
    assert_eq!(refusals.admit("peer", Reason::Plaintext, now), Some(0));
    assert_eq!(refusals.admit("peer", Reason::Plaintext, now), None);
    assert_eq!(refusals.admit("peer", Reason::Expired, now), Some(0));
    assert_eq!(refusals.admit("client", Reason::Plaintext, now), Some(0));
    assert_eq!(refusals.admit("peer", Reason::Plaintext, now + Duration::from_secs(10)), Some(1));
}
