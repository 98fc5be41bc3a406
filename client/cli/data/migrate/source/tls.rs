//! The TLS settings for the source.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use trefoil_driver::certs::{Description, fingerprint};

use super::pins::Pins;

/// The settings, if TLS is asked for. The certificates in the file `pins` are trusted, or else the directory's
/// `ca.crt`. The directory may also have `tls.crt` and `tls.key`.
pub fn config(
    directory: Option<&Path>,
    pins: Option<&Path>,
    accepts_any_name: bool,
) -> Result<Option<Arc<ClientConfig>>, String> {
    // The driver enables a second provider, so there is no default.
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let invalid = |directory: &Path, reason: String| format!("--source-tls-dir {}: {reason}", directory.display());

    let verifier: Arc<dyn ServerCertVerifier> = match (pins, directory) {
        (Some(file), _) => {
            let pins = Pins::read(file, provider.signature_verification_algorithms);
            let pins = pins.map_err(|reason| format!("--source-tls-pin {}: {reason}", file.display()))?;
            Arc::new(pins)
        }
        (None, Some(directory)) => {
            authority(directory, provider.clone(), accepts_any_name).map_err(|reason| invalid(directory, reason))?
        }
        (None, None) => return Ok(None),
    };
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous().with_custom_certificate_verifier(verifier);

    let Some(directory) = directory.filter(|it| it.join("tls.crt").exists() || it.join("tls.key").exists()) else {
        return Ok(Some(Arc::new(builder.with_no_client_auth())));
    };
    let identity = identity(directory, &provider).map_err(|reason| invalid(directory, reason))?;
    Ok(Some(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))))
}

/// Trusts the certificates that `ca.crt` has issued.
fn authority(
    directory: &Path,
    provider: Arc<CryptoProvider>,
    accepts_any_name: bool,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(directory, "ca.crt")? {
        roots.add(certificate).map_err(|error| format!("ca.crt is invalid: {error}"))?;
    }

    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    let verifier = verifier.map_err(|error| error.to_string())?;
    if accepts_any_name { Ok(Arc::new(AnyName(verifier))) } else { Ok(verifier) }
}

/// The client's certificate and key. They are matched here, because rustls cannot read X.509 version 1.
fn identity(directory: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    // The parser's error may quote the key.
    let key = PrivateKeyDer::from_pem_slice(&read(directory, "tls.key")?);
    let key = key.map_err(|_| "tls.key is not an unencrypted key in PEM form")?;
    let key = provider.key_provider.load_private_key(key).map_err(|error| format!("tls.key is invalid: {error}"))?;

    let chain = certificates(directory, "tls.crt")?;
    let own = chain.first().and_then(|first| Description::of(first)).ok_or("tls.crt is malformed")?;
    if key.public_key().is_some_and(|public| fingerprint(&public) != own.key_fingerprint) {
        return Err("tls.key does not fit tls.crt".to_owned());
    }
    Ok(CertifiedKey::new(chain, key))
}

fn read(directory: &Path, name: &str) -> Result<Vec<u8>, String> {
    std::fs::read(directory.join(name)).map_err(|error| format!("cannot read {name}: {error}"))
}

fn certificates(directory: &Path, name: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read(directory, name)?;
    let parsed = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().ok();
    parsed.filter(|all| !all.is_empty()).ok_or_else(|| format!("{name} is not in PEM form (BEGIN CERTIFICATE)"))
}

/// Verifies everything but the name. The driver expects a node's IP address, which few Cassandra certificates have.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.0.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            // The name is checked last, after the chain.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
