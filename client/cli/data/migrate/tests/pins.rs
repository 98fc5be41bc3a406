//! TLS handshakes in memory with certificates of X.509 version 1.

use std::fs;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use trefoil_driver::certs::{NodeKey, certificate_pem};

use crate::data::migrate::source::tls::config;

/// The output of OpenSSL 3.0's `x509 -req` for a P-384 key.
const TEMPLATE: &str = "-----BEGIN CERTIFICATE-----
MIIBVjCB3AIUdnWmXGjdGjeE+F/Z9H4k1537K8owCgYIKoZIzj0EAwIwDzENMAsG
A1UEAwwEbm9kZTAeFw0yNjEyMzExNzU0MDNaFw0yNzAxMzAxNzU0MDNaMA8xDTAL
BgNVBAMMBG5vZGUwdjAQBgcqhkjOPQIBBgUrgQQAIgNiAARCFmrL8wKN8j3W8GxS
cQqfrxoI1BVPCh1xlnFsZRRi0kzfi9WZGQIDO7qghTaBGKnqnnwAfOe6h3GuEgCJ
7YV3IW3PKxu3Xm/XCkcEazNquRIdWETjqkmUDuWSN58TWhkwCgYIKoZIzj0EAwID
aQAwZgIxAMHodQWk9l2ixxjYUtRBqq4zwvloiE0BfuucnW+k7BiC3YC665GwbnZs
ubaJD7r+gQIxANZWmZBqinqnGILHljk9zTJDyxXq+sKJIwkRZgaDfeGZ7lYpplKU
9ZBHM4cFwaIoCg==
-----END CERTIFICATE-----
";
/// The bytes that all P-384 keys begin with in a certificate.
const KEY_HEADER_BYTES: usize = 23;

/// The template with this key. A pin does not depend on the issuer's signature.
fn certificate(key: &NodeKey) -> CertificateDer<'static> {
    let mut der = CertificateDer::from_pem_slice(TEMPLATE.as_bytes()).unwrap().to_vec();
    let public = key.public_key();
    let at = der.windows(KEY_HEADER_BYTES).position(|window| public.starts_with(window)).unwrap();
    der[at..at + public.len()].copy_from_slice(&public);
    der.into()
}

/// Connects to a server that presents the certificate of `shown`, and signs with `held`.
async fn connect(
    client: &Arc<ClientConfig>,
    version: &'static SupportedProtocolVersion,
    shown: &NodeKey,
    held: &NodeKey,
) -> Result<(), String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = PrivateKeyDer::from_pem_slice(held.to_pem().as_bytes()).unwrap();
    let key = CertifiedKey::new(vec![certificate(shown)], provider.key_provider.load_private_key(key).unwrap());
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let server = server.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));

    let (near, far) = tokio::io::duplex(1 << 16);
    let accept = TlsAcceptor::from(Arc::new(server)).accept(far);
    let connect = TlsConnector::from(client.clone()).connect(ServerName::try_from("localhost").unwrap(), near);
    let (connected, _) = tokio::join!(connect, accept);
    connected.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_node_needs_a_pinned_certificate_and_its_key() {
    let [first, second, other] = [(); 3].map(|()| NodeKey::generate().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.crt");
    fs::write(&file, [&first, &second].map(|key| certificate_pem(&certificate(key))).join("\n")).unwrap();
    let pinned = config(None, Some(&file), false).unwrap().unwrap();
    let with_ca = config(Some(directory.path()), None, true).unwrap().unwrap();

    for version in [&TLS12, &TLS13] {
        connect(&pinned, version, &second, &second).await.unwrap();
        for (client, shown, held, reason) in [
            (&pinned, &second, &first, "BadSignature"),
            (&pinned, &other, &other, "--source-tls-pin lacks"),
            (&with_ca, &first, &first, "UnsupportedCertVersion"),
        ] {
            let error = connect(client, version, shown, held).await.unwrap_err();
            assert!(error.contains(reason), "{version:?}: {error}");
        }
    }
}

#[test]
fn a_client_certificate_may_have_version_1_but_must_fit_its_key() {
    let [own, other] = [(); 2].map(|()| NodeKey::generate().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tls.crt");
    fs::write(&file, certificate_pem(&certificate(&own))).unwrap();
    let with_key = |key: &NodeKey| {
        fs::write(directory.path().join("tls.key"), key.to_pem()).unwrap();
        config(Some(directory.path()), Some(&file), false)
    };

    assert!(with_key(&own).unwrap().unwrap().client_auth_cert_resolver.has_certs());
    assert!(with_key(&other).unwrap_err().ends_with("tls.key does not fit tls.crt"));
}
