//! Certificates and logins. The operator has a superuser's certificate, and the application a role with a password.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use trefoil_client::certs::{Directory, Issued, Validity};

use super::{NAME, Node};

pub const ROLE: &str = "application";
pub const PASSWORD: &str = "correct horse";

const VALID_DAYS: u32 = 365;

/// One certificate authority for all generations.
pub struct Security {
    certificates: Directory,
    issuer: PathBuf,
    /// The operator's TLS directory.
    pub(super) admin: PathBuf,
}

impl Security {
    pub(super) fn create(directory: &Path) -> Security {
        let path = directory.join("certs");
        let certificates = Directory::init(&path, NAME, 0, &[], Validity::days(VALID_DAYS)).unwrap();
        Security { issuer: certificates.add_issuer().unwrap(), admin: path.join("admin"), certificates }
    }

    pub(super) fn authority(&self) -> &str {
        self.certificates.authority().certificate()
    }

    pub(super) fn issue(&self, node: &Node) -> Issued {
        let hosts = [node.place.host.to_string()];
        self.certificates.authority().node(node.id, &hosts, Validity::days(VALID_DAYS)).unwrap()
    }

    pub(super) fn operator(&self) -> Issued {
        let read = |name| fs::read_to_string(self.admin.join(name)).unwrap();
        Issued { certificate: read("tls.crt"), key: read("tls.key") }
    }

    /// Gives a founder its files, and returns the settings that name them.
    pub(super) fn install(&self, node: &Node) -> String {
        let Issued { certificate, key } = self.issue(node);
        fs::write(node.directory.join("ca.crt"), self.authority()).unwrap();
        fs::write(node.directory.join("tls.crt"), certificate).unwrap();
        fs::write(node.directory.join("tls.key"), key).unwrap();
        fs::hard_link(&self.issuer, node.directory.join("issuer.pem")).unwrap();

        r#"
        [tls]
        ca_file = "ca.crt"
        cert_file = "tls.crt"
        key_file = "tls.key"
        [auth]
        required = true
        superusers = ["admin"]
        cql_requires_password = true
        "#
        .to_owned()
    }

    pub(super) fn client_config(&self, identity: Option<Issued>) -> Arc<ClientConfig> {
        let parse = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(parse(self.authority()));

        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        Arc::new(match identity {
            Some(Issued { certificate, key }) => {
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(parse(&certificate), key).unwrap()
            }
            None => builder.with_no_client_auth(),
        })
    }
}
