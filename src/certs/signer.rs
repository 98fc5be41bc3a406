//! Signs certificates under the exact name of a CA.
//!
//! Verifiers compare names byte by byte, but rcgen keeps one value per attribute, so it cannot write a name such as
//! `DC=com, DC=example`. It therefore writes a draft, whose issuer is replaced here.

use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SigningKey};
use x509_parser::der_parser::asn1_rs::{Any, FromDer};
use x509_parser::extensions::ParsedExtension;

use super::Error;
use super::describe::certificate_pem;

const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;

/// The issuer's place in a TBSCertificate: after the version, the serial number and the algorithm (RFC 5280).
const ISSUER_FIELD: usize = 3;

/// A CA's name and private key.
pub(super) struct Signer {
    /// The CA's subject name, in DER.
    name: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    /// `certificate` is the CA's, in DER.
    pub(super) fn new(certificate: &[u8], key: KeyPair) -> Result<Signer, Error> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).map_err(|_| malformed())?;
        let mut params = CertificateParams::default();
        for extension in certificate.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        Ok(Signer { name: certificate.subject().as_raw().to_vec(), issuer: Issuer::new(params, key) })
    }

    pub(super) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }

    /// Returns the certificate of `key` in PEM.
    pub(super) fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<String, Error> {
        let draft = params.signed_by(key, &self.issuer)?;
        let [body, algorithm, _] = fields(draft.der())?[..] else { return Err(malformed()) };

        let mut body = fields(body)?;
        *body.get_mut(ISSUER_FIELD).ok_or_else(malformed)? = &self.name[..];
        let body = encode(SEQUENCE, &body);

        // The first byte counts the unused bits.
        let signature = encode(BIT_STRING, &[&[0][..], &self.key().sign(&body)?[..]]);
        Ok(certificate_pem(&encode(SEQUENCE, &[&body[..], algorithm, &signature[..]])))
    }
}

/// The encoded fields of a DER sequence.
fn fields(sequence: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut rest = Any::from_der(sequence).map_err(|_| malformed())?.1.data;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).map_err(|_| malformed())?;
        fields.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(fields)
}

/// A DER value that consists of `parts`.
fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut out = vec![tag];
    if content.len() < 0x80 {
        out.push(content.len() as u8);
    } else {
        let length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
        out.push(0x80 | length.len() as u8);
        out.extend(length);
    }
    out.extend(content);
    out
}

fn malformed() -> Error {
    rcgen::Error::CouldNotParseCertificate.into()
}
