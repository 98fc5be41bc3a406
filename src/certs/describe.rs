//! Reads certificates: whom they identify, and when they are valid. Nothing here verifies a signature.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::OffsetDateTime;
use x509_parser::extensions::GeneralName;

use super::authority::{BACKDATED_S, Validity};
use super::names::parse_node_name;

/// The start of the common name of the intermediate CA whose key is on the nodes.
pub(super) const NODE_ISSUER: &str = "Trefoil node issuer";

/// The start of the common name of a cluster's own CA.
pub(super) const ROOT: &str = "Trefoil CA";

/// The contents of a certificate. Its texts come from the certificate's author, so escape them for display.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The distinguished name of its holder.
    pub subject: String,
    /// The distinguished name of the CA that signed it.
    pub issuer: String,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// Its DNS names, in lower case, and its IP addresses.
    pub hosts: Vec<String>,
    /// The period in which the certificate is valid.
    pub validity: Validity,
    /// The party that it identifies.
    pub holder: Holder,
    /// The bits of its public key, without the algorithm.
    pub public_key: Vec<u8>,
    /// The SHA-256 hash of the certificate, in hexadecimal.
    pub fingerprint: String,
    /// The SHA-256 hash of its SubjectPublicKeyInfo, in hexadecimal.
    pub key_fingerprint: String,
    /// When it was issued. That is the start of its validity, unless this crate has issued and so backdated it.
    pub issued_s: i64,
}

/// The party that a certificate identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// A CA.
    Authority,
    /// A node: the certificate has the name `nodes.<domain>` and exactly one name `node-<id>.<domain>`.
    Node {
        /// The node's ID.
        id: u32,
        /// Its cluster, as [`domain`](super::domain) writes it.
        domain: String,
    },
    /// A client, by the common name of the subject.
    Client(String),
    /// No valid holder: the certificate names several nodes, has no single common name, or is a client's from the
    /// issuing CA of joining nodes.
    Nobody,
}

impl Description {
    /// Parses a certificate in DER; `None` if it is malformed.
    pub fn of(der: &[u8]) -> Option<Description> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let hosts: Vec<String> = names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect();
        let common_names: Vec<_> = certificate.subject().iter_common_name().map(|name| name.as_str().ok()).collect();
        let issuers: Vec<&str> =
            certificate.issuer().iter_common_name().filter_map(|name| name.as_str().ok()).collect();
        let is_for_nodes = issuers.iter().any(|name| name.starts_with(NODE_ISSUER));

        // Another tool may sign with the same CA. Its serial numbers hardly have this length.
        let is_backdated = certificate.raw_serial().len() == size_of::<u128>()
            && (is_for_nodes || issuers.iter().any(|name| name.starts_with(ROOT)));

        let holder = match (nodes(&hosts).as_slice(), common_names.as_slice()) {
            _ if certificate.is_ca() => Holder::Authority,
            ([(id, domain)], _) => Holder::Node { id: *id, domain: (*domain).to_owned() },
            ([], [Some(name)]) if !is_for_nodes => Holder::Client((*name).to_owned()),
            _ => Holder::Nobody,
        };

        let validity = certificate.validity();
        Some(Description {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            serial: hex::encode(certificate.raw_serial()),
            validity: Validity { from_s: validity.not_before.timestamp(), until_s: validity.not_after.timestamp() },
            public_key: certificate.public_key().subject_public_key.data.to_vec(),
            fingerprint: fingerprint(der),
            key_fingerprint: fingerprint(certificate.public_key().raw),
            issued_s: validity.not_before.timestamp() + if is_backdated { BACKDATED_S } else { 0 },
            hosts,
            holder,
        })
    }
}

/// The SHA-256 hash of a certificate or a SubjectPublicKeyInfo, in hexadecimal.
pub fn fingerprint(der: &[u8]) -> String {
    hex::encode(digest(&SHA256, der))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// The nodes that `hosts` name. A host such as `node-1.example.com` names a node only if `nodes.example.com` is there
/// too.
fn nodes(hosts: &[String]) -> Vec<(u32, &str)> {
    let is_cluster = |domain: &str| hosts.iter().any(|host| host.strip_prefix("nodes.") == Some(domain));
    let mut nodes: Vec<_> =
        hosts.iter().filter_map(|host| parse_node_name(host)).filter(|(_, domain)| is_cluster(domain)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// The certificates of a PEM file, at least one. The error says what is wrong, and quotes nothing of the file.
pub fn read_certificates(pem: &[u8]) -> Result<Vec<(CertificateDer<'static>, Description)>, &'static str> {
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(pem) {
        let der = der.map_err(|_| "it is not valid PEM, or is incomplete")?;
        let description = Description::of(&der).ok_or("it holds a malformed certificate")?;
        certificates.push((der, description));
    }
    if certificates.is_empty() { Err("it holds no certificate in PEM format") } else { Ok(certificates) }
}

/// Converts a certificate from DER to PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters.
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// The system's time in seconds since 1970, by which certificates are judged.
pub fn now_s() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}

/// Formats seconds since 1970 as in `2027-01-31T12:00:00Z`.
pub fn format_time(seconds: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return format!("{seconds} s after 1970") };
    let year = time.year();
    let month = u8::from(time.month());
    let day = time.day();
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", time.hour(), time.minute(), time.second())
}
