//! `--source-tls-pin`: trusts the nodes that present one of the given certificates and prove that they have its key.
//!
//! rustls parses only X.509 version 3, even to verify a handshake, so it gets the bare key.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, ServerName, UnixTime};
use rustls::sign::public_key_to_spki;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use trefoil_driver::certs::{Description, fingerprint, read_certificates};

/// The certificates of the source's nodes.
#[derive(Debug)]
pub struct Pins {
    pins: Vec<Pin>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Pin {
    certificate: CertificateDer<'static>,
    key_type: AlgorithmIdentifier,
    key: Vec<u8>,
}

impl Pins {
    /// Reads a PEM file with at least one certificate.
    pub fn read(file: &Path, algorithms: WebPkiSupportedAlgorithms) -> Result<Pins, String> {
        let pem = std::fs::read(file).map_err(|error| format!("cannot read it: {error}"))?;
        let (pem, ..) = encoding_rs::UTF_8.decode(&pem);

        let mut pins = Vec::new();
        for (certificate, description) in read_certificates(pem.as_bytes())? {
            let Description { subject, public_key: key, key_fingerprint, .. } = description;
            let mut key_types = algorithms.all.iter().map(|algorithm| algorithm.public_key_alg_id());
            let key_type = key_types
                .find(|key_type| fingerprint(&public_key_to_spki(key_type, &key)) == key_fingerprint)
                .ok_or_else(|| format!("the key of {subject} must be of type RSA, P-256, P-384 or Ed25519"))?;
            pins.push(Pin { certificate, key_type, key });
        }
        Ok(Pins { pins, algorithms })
    }

    fn find(&self, certificate: &[u8]) -> Result<&Pin, Error> {
        self.pins.iter().find(|pin| *pin.certificate == *certificate).ok_or_else(|| {
            Error::General(format!("--source-tls-pin lacks the certificate with SHA-256 {}", fingerprint(certificate)))
        })
    }
}

impl ServerCertVerifier for Pins {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.find(certificate).map(|_| ServerCertVerified::assertion())
    }

    /// In TLS 1.2 a scheme does not fix the curve, so it may stand for several algorithms.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let pin = self.find(certificate)?;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let is_valid = of_scheme
            .flat_map(|(_, algorithms)| algorithms.iter())
            .filter(|algorithm| algorithm.public_key_alg_id() == pin.key_type)
            .any(|algorithm| algorithm.verify_signature(&pin.key, message, signature.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let pin = self.find(certificate)?;
        let key = public_key_to_spki(&pin.key_type, &pin.key);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
