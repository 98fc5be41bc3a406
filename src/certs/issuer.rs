//! The intermediate CA with which a running cluster issues the certificates of joining nodes, and those nodes' keys.

use std::fmt;

use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};

use super::Error;
use super::authority::{Authority, Issued, Validity};
use super::describe::{Holder, read_certificates};

/// The file with an issuing CA: its certificate, any further intermediate CAs, and its key.
pub const ISSUER_FILE: &str = "issuer.pem";

const KEY_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const KEY_END: &str = "-----END PRIVATE KEY-----";

/// An intermediate CA with its private key.
#[derive(Debug)]
pub struct NodeIssuer {
    authority: Authority,
}

/// A node's private key.
pub struct NodeKey(KeyPair);

impl NodeIssuer {
    /// Reads the text of an [`ISSUER_FILE`] of `cluster`.
    pub fn from_pem(cluster: &str, pem: &str) -> Result<NodeIssuer, Error> {
        let invalid = |reason: &str| Error::Invalid(reason.to_owned());
        let parts = pem.split_once(KEY_BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(KEY_END)?)));
        let (before, (key, after)) = parts.ok_or_else(|| invalid("it holds no unencrypted PKCS #8 key in PEM"))?;
        let certificate = format!("{before}{after}").trim().to_owned() + "\n";

        let (_, own) = read_certificates(certificate.as_bytes()).map_err(invalid)?.swap_remove(0);
        if own.holder != Holder::Authority {
            return Err(invalid("its first certificate is not that of a CA"));
        }
        if own.issuer == own.subject {
            return Err(invalid("it is a root CA, whose key must stay off the nodes"));
        }

        let pem = Issued { certificate, key: format!("{KEY_BEGIN}{key}{KEY_END}\n") };
        Ok(NodeIssuer { authority: Authority::from_pem(cluster, &pem)? })
    }

    /// The text of its [`ISSUER_FILE`], which includes the key.
    pub fn to_pem(&self) -> String {
        self.authority.certificate().to_owned() + &self.authority.key()
    }

    /// Issues the certificate of node `id` for a SubjectPublicKeyInfo in DER. Returns the text of its certificate file.
    pub fn node(&self, id: u32, hosts: &[String], public_key: &[u8], validity: Validity) -> Result<String, Error> {
        let key = SubjectPublicKeyInfo::from_der(public_key)?;
        Ok(self.authority.node_with_key(id, hosts, &key, validity)? + self.authority.certificate())
    }
}

impl NodeKey {
    /// Generates an ECDSA key.
    pub fn generate() -> Result<NodeKey, Error> {
        Ok(NodeKey(KeyPair::generate()?))
    }

    /// Reads the text of a key file.
    pub fn from_pem(pem: &str) -> Result<NodeKey, Error> {
        KeyPair::from_pem(pem).map(NodeKey).map_err(|_| Error::Invalid("it is not a PKCS #8 key in PEM".to_owned()))
    }

    /// The text of its key file.
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Its SubjectPublicKeyInfo in DER.
    pub fn public_key(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKey").finish_non_exhaustive()
    }
}
