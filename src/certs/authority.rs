//! Issues certificates in memory, with ECDSA keys and the extensions that strict verifiers demand.

use std::fmt;
use std::net::IpAddr;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose, PublicKeyData,
    SerialNumber,
};
use rustls::pki_types::{CertificateDer, DnsName};
use time::OffsetDateTime;

use super::Error;
use super::describe::{Description, Holder, NODE_ISSUER, ROOT, format_time, now_s, read_certificates};
use super::names::{domain, node_name, nodes_name, parse_node_name};
use super::signer::Signer;

const DAY_S: i64 = 24 * 3_600;

/// A new certificate is valid from this long ago, so that hosts with slow clocks accept it.
pub(super) const BACKDATED_S: i64 = 3_600;

/// The longest common name that X.509 allows, and the longest name of a cluster.
const NAME_CHARS_MAX: usize = 64;

/// The period in which a certificate is valid, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub from_s: i64,
    /// The last second.
    pub until_s: i64,
}

/// A CA with its private key.
pub struct Authority {
    cluster: String,
    certificate: String,
    description: Description,
    signer: Signer,
}

/// A certificate and its private key, both in PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl Validity {
    /// A period that ends in `days` days. Its start is backdated by an hour, for hosts with slow clocks.
    pub fn days(days: u32) -> Validity {
        let now_s = now_s();
        Validity { from_s: now_s - BACKDATED_S, until_s: now_s + i64::from(days) * DAY_S }
    }
}

impl Authority {
    /// Creates a self-signed CA for `cluster`.
    pub fn generate(cluster: &str, validity: Validity) -> Result<Authority, Error> {
        check_name("cluster", cluster, &['-', '_', '.'])?;

        // Verifiers look a CA up by its name, so the two CAs of a rotation must have different ones.
        let mut params = params(cluster, &format!("{ROOT} {:08x}", rand::random::<u32>()), Vec::new(), validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?.pem();
        Authority::from_pem(cluster, &Issued { certificate, key: key.serialize_pem() })
    }

    /// The CA of `cluster` with this certificate and key.
    pub(super) fn from_pem(cluster: &str, pem: &Issued) -> Result<Authority, Error> {
        let (der, description, key) = parse(pem)?;
        let signer = Signer::new(&der, key)?;
        Ok(Authority { cluster: cluster.to_owned(), certificate: pem.certificate.clone(), description, signer })
    }

    /// The name of its cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Its certificate in PEM, which nodes and clients trust.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    pub(super) fn key(&self) -> String {
        self.signer.key().serialize_pem()
    }

    /// Issues the certificate of node `id`, which is also valid for `hosts`: DNS names and IP addresses.
    pub fn node(&self, id: u32, hosts: &[String], validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate()?;
        Ok(Issued { certificate: self.node_with_key(id, hosts, &key, validity)?, key: key.serialize_pem() })
    }

    /// As [`Authority::node`], for an existing key. Returns the certificate in PEM.
    pub(super) fn node_with_key(
        &self,
        id: u32,
        hosts: &[String],
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<String, Error> {
        let mut names = vec![node_name(&self.cluster, id), nodes_name(&self.cluster)];
        for host in hosts {
            let host = self.check_host(id, host)?;
            if !names.contains(&host) {
                names.push(host);
            }
        }
        self.certify(&format!("node-{id}"), names, key, validity)
    }

    /// Issues an intermediate CA that lasts as long as this one. Nodes accept no client certificate from it.
    pub(super) fn node_issuer(&self) -> Result<Issued, Error> {
        let validity = Validity { from_s: now_s() - BACKDATED_S, ..self.description.validity };
        let name = format!("{NODE_ISSUER} {:08x}", rand::random::<u32>());
        let mut params = params(&self.cluster, &name, Vec::new(), validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Issued { certificate: self.signer.sign(&params, &key)?, key: key.serialize_pem() })
    }

    /// Issues the certificate of a client that acts as the role `name`.
    pub fn client(&self, name: &str, validity: Validity) -> Result<Issued, Error> {
        check_name("client", name, &['-', '_', '.', '@'])?;
        self.sign(name, Vec::new(), &KeyPair::generate()?, validity)
    }

    /// Issues a certificate of this CA again, with the same names and key.
    pub fn renew(&self, old: &Issued, validity: Validity) -> Result<Issued, Error> {
        let (_, description, key) = parse(old)?;
        match description.holder {
            _ if description.issuer != self.description.subject => {
                Err(Error::Invalid(format!("it was issued by another CA, {:?}", description.issuer)))
            }
            Holder::Node { id, .. } => self.sign(&format!("node-{id}"), description.hosts, &key, validity),
            Holder::Client(name) => self.sign(&name, Vec::new(), &key, validity),
            Holder::Authority | Holder::Nobody => Err(Error::Invalid("it is neither a node's nor a client's".into())),
        }
    }

    fn sign(&self, common_name: &str, names: Vec<String>, key: &KeyPair, validity: Validity) -> Result<Issued, Error> {
        Ok(Issued { certificate: self.certify(common_name, names, key, validity)?, key: key.serialize_pem() })
    }

    /// Signs a certificate for `key`. Only one with `names` may be used by a server, and none outlives the CA.
    fn certify(
        &self,
        common_name: &str,
        names: Vec<String>,
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<String, Error> {
        let ca_until_s = self.description.validity.until_s;
        if ca_until_s < now_s() {
            let expired = format_time(ca_until_s);
            return Err(Error::Invalid(format!(
                "the CA expired at {expired}; create another with `trefoil certs init`"
            )));
        }

        let purposes = if names.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
        let validity = Validity { until_s: validity.until_s.min(ca_until_s), ..validity };

        let mut params = params(&self.cluster, common_name, names, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes;
        params.use_authority_key_identifier_extension = true;
        self.signer.sign(&params, key)
    }

    /// Returns `host` as it is written in a certificate.
    fn check_host(&self, id: u32, host: &str) -> Result<String, Error> {
        if let Ok(address) = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            return Ok(address.to_string());
        }
        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        if DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)).is_err() {
            return Err(Error::Invalid(format!(
                "the host {host:?} must be a DNS name or an IP address, without a port"
            )));
        }
        match parse_node_name(&name) {
            Some((other, of)) if other != id && of == domain(&self.cluster) => Err(Error::Invalid(format!(
                "the host {name} identifies node {other}, so the certificate of node {id} cannot have it; leave it out"
            ))),
            _ => Ok(name),
        }
    }
}

fn params(
    cluster: &str,
    common_name: &str,
    names: Vec<String>,
    validity: Validity,
) -> Result<CertificateParams, Error> {
    let time = |seconds| {
        OffsetDateTime::from_unix_timestamp(seconds)
            .map_err(|_| Error::Invalid("a certificate cannot be valid beyond the year 9999".to_owned()))
    };

    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (time(validity.from_s)?, time(validity.until_s)?);

    // Positive, and without leading zeros. The default depends only on the key, which a renewal keeps.
    let serial = (rand::random::<u128>() >> 2) | (1 << 126);
    params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
    Ok(params)
}

fn parse(pem: &Issued) -> Result<(CertificateDer<'static>, Description, KeyPair), Error> {
    let certificates = read_certificates(pem.certificate.as_bytes());
    let (der, description) = certificates.map_err(|reason| Error::Invalid(reason.to_owned()))?.swap_remove(0);
    let key = KeyPair::from_pem(&pem.key).map_err(|_| Error::Invalid("its key is not PKCS #8 in PEM".to_owned()))?;
    if description.public_key == key.der_bytes() {
        Ok((der, description, key))
    } else {
        Err(Error::Invalid("it does not match its key".to_owned()))
    }
}

fn check_name(what: &str, name: &str, punctuation: &[char]) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(&c);
    if (1..=NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let punctuation: String = punctuation.iter().collect();
    Err(Error::Invalid(format!(
        "the {what} name {name:?} must have 1 to {NAME_CHARS_MAX} letters, digits and characters of \"{punctuation}\""
    )))
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("subject", &self.description.subject).finish_non_exhaustive()
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}
