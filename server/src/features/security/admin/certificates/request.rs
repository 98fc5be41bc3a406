//! Turns the name of a certificate in a request into a revocation.

use std::fmt;

use tonic::Status;
use trefoil_certs::{Description, Holder};
use trefoil_meta::metadata::{Revocation, RevocationTarget};
use trefoil_model::NodeId;
use trefoil_proto::v1::certificate_name::Name;
use trefoil_proto::v1::{self, SeenCertificate};

use super::{not_found, refused};
use crate::net::tls::leases::{serial_number, summary};

/// The largest certificate in a request, in bytes.
const DER_BYTES_MAX: usize = 64 << 10;

/// The longest serial number, fingerprint or name in a request, in bytes.
const TEXT_BYTES_MAX: usize = 100;

/// The number of hexadecimal digits in a SHA-256 hash.
const FINGERPRINT_DIGITS: usize = 64;

/// A revocation is kept this much longer than its certificates last, in seconds, because clocks differ.
const MARGIN_S: i64 = 7 * 86_400;

/// The certificates that a request names, in canonical form.
#[derive(Debug)]
pub(super) enum Named {
    Certificate(Box<SeenCertificate>),
    Serial(String),
    Fingerprint(String),
    Role(String),
}

impl Named {
    pub(super) fn read(name: Option<v1::CertificateName>) -> Result<Named, Status> {
        match name.and_then(|name| name.name) {
            Some(Name::Der(der)) => match (der.len() <= DER_BYTES_MAX).then(|| Description::of(&der)).flatten() {
                Some(description) if description.holder == Holder::Authority => {
                    Err(invalid("a CA cannot be revoked; rotate it, as docs/security.md describes"))
                }
                Some(description) => Ok(Named::Certificate(Box::new(summary(&description)))),
                None => Err(invalid("the request holds no certificate in DER")),
            },
            Some(Name::Serial(text)) => {
                let digits = hexadecimal(&text).ok_or_else(|| invalid("a serial number must be hexadecimal"))?;
                Ok(Named::Serial(serial_number(&digits).to_owned()))
            }
            Some(Name::Fingerprint(text)) => {
                let digits = hexadecimal(&text).filter(|digits| digits.len() == FINGERPRINT_DIGITS);
                digits.map(Named::Fingerprint).ok_or_else(|| invalid("a fingerprint must be SHA-256, in hexadecimal"))
            }
            Some(Name::Role(name)) if (1..=TEXT_BYTES_MAX).contains(&name.len()) => Ok(Named::Role(name)),
            Some(Name::Role(_)) => Err(invalid("the name of the role is empty or too long")),
            None => Err(invalid("the request must name a certificate, a serial number, a fingerprint or a role")),
        }
    }

    /// The revocation to make at the time `at_s`, given the certificates that the nodes have `seen`. No certificate is
    /// expected to outlast `latest_s`.
    pub(super) fn resolve(
        &self,
        seen: &[SeenCertificate],
        is_role: impl Fn(&str) -> bool,
        force: bool,
        (at_s, latest_s): (i64, i64),
    ) -> Result<(RevocationTarget, Revocation), Status> {
        let found: Vec<&SeenCertificate> = match self {
            Named::Certificate(certificate) => vec![&**certificate],
            Named::Serial(serial) => seen.iter().filter(|it| it.serial == *serial).collect(),
            Named::Fingerprint(fingerprint) => seen.iter().filter(|it| it.fingerprint == *fingerprint).collect(),
            Named::Role(name) => seen.iter().filter(|it| it.role == *name).collect(),
        };

        let open = Revocation { at_s, until_s: latest_s.max(at_s).saturating_add(MARGIN_S), ..Revocation::default() };
        match (self, found.first()) {
            (Named::Role(name), first) if first.is_some() || is_role(name) || force => {
                Ok((RevocationTarget::Client { name: name.clone() }, Revocation { client: name.clone(), ..open }))
            }
            (_, Some(first)) if found.iter().all(|other| other.key == first.key) => Ok(of_key(first, seen, at_s)),
            (_, Some(_)) => Err(refused(format!("several certificates have {self}; name one by its fingerprint"))),
            (Named::Serial(serial), None) if force => {
                Ok((RevocationTarget::Serial { serial: serial.clone() }, Revocation { serial: serial.clone(), ..open }))
            }
            (Named::Fingerprint(_), None) => Err(not_found(format!(
                "no node has seen {self} since it started; name the certificate by its file, serial number or role"
            ))),
            (_, None) => Err(not_found(format!(
                "no node has seen {self} since it started; check it in `trefoil certs list`, or pass --force"
            ))),
        }
    }

    /// Whether this name refers to the given revocation.
    pub(super) fn matches(&self, target: &RevocationTarget, revocation: &Revocation) -> bool {
        match (self, target) {
            (Named::Certificate(certificate), RevocationTarget::Key { key }) => certificate.key == *key,
            (Named::Certificate(certificate), _) => certificate.serial == revocation.serial,
            (Named::Serial(serial), _) => *serial == revocation.serial,
            (Named::Fingerprint(fingerprint), _) => *fingerprint == revocation.fingerprint,
            (Named::Role(role), RevocationTarget::Client { name }) => role == name,
            (Named::Role(_), _) => false,
        }
    }
}

/// Builds the revocation of a certificate's key. A renewal keeps the key, so the revocation lasts as long as any known
/// certificate with that key, or one that was renewed just now.
fn of_key(certificate: &SeenCertificate, seen: &[SeenCertificate], at_s: i64) -> (RevocationTarget, Revocation) {
    let SeenCertificate { key, serial, fingerprint, role, node, issued_s, expires_s, .. } = certificate.clone();
    let renewed_s = at_s.saturating_add(expires_s.saturating_sub(issued_s)).max(expires_s).max(at_s);
    let last_s = seen.iter().filter(|it| it.key == key).map(|it| it.expires_s).fold(renewed_s, i64::max);
    let revocation = Revocation {
        at_s,
        until_s: last_s.saturating_add(MARGIN_S),
        by: String::new(),
        serial,
        fingerprint,
        client: role,
        node: (node != 0).then_some(NodeId(node)),
    };
    (RevocationTarget::Key { key }, revocation)
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Named::Certificate(certificate) => write!(f, "the certificate {}", certificate.serial),
            Named::Serial(serial) => write!(f, "the serial number {serial}"),
            Named::Fingerprint(fingerprint) => write!(f, "the fingerprint {fingerprint}"),
            Named::Role(name) => write!(f, "the certificates of {}", name.escape_debug()),
        }
    }
}

/// The digits in lower case, without the colons that openssl prints.
fn hexadecimal(text: &str) -> Option<String> {
    let digits = (text.len() <= TEXT_BYTES_MAX).then(|| text.replace(':', "").to_ascii_lowercase())?;
    (!digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(digits)
}

fn invalid(reason: &str) -> Status {
    v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tonic::Code;

    use super::*;

    fn resolve(name: Name, seen: &[SeenCertificate], force: bool) -> Result<(RevocationTarget, i64), Code> {
        let named = Named::read(Some(v1::CertificateName { name: Some(name) })).map_err(|status| status.code())?;
        let resolved = named.resolve(seen, |name| name == "app", force, (1_000, 9_000));
        let (target, revocation) = resolved.map_err(|status| status.code())?;
        assert!(named.matches(&target, &revocation));
        Ok((target, revocation.until_s - MARGIN_S))
    }

    #[test]
    fn a_name_leads_to_the_key_if_it_can_and_a_typo_to_an_error() {
        let certificate = |serial: &str, key: &str, expires_s| SeenCertificate {
            serial: serial.to_owned(),
            fingerprint: key.repeat(FINGERPRINT_DIGITS),
            key: key.to_owned(),
            issued_s: 100,
            expires_s,
            ..SeenCertificate::default()
        };
        let seen = [certificate("ab1", "a", 600), certificate("2", "b", 600), certificate("2", "c", 600)];
        let key = |key: &str| RevocationTarget::Key { key: key.to_owned() };
        let serial = |text: &str| Name::Serial(text.to_owned());
        assert_eq!(resolve(serial("0A:B1"), &seen, false), Ok((key("a"), 1_500)));
        let renewed = [certificate("ab1", "a", 600), certificate("3", "a", 4_000)];
        assert_eq!(resolve(serial("ab1"), &renewed, false), Ok((key("a"), 4_000)));
        assert_eq!(resolve(Name::Fingerprint("C".repeat(64)), &seen, false), Ok((key("c"), 1_500)));
        assert_eq!(resolve(serial("7"), &seen, true), Ok((RevocationTarget::Serial { serial: "7".into() }, 9_000)));
        let app = RevocationTarget::Client { name: "app".into() };
        assert_eq!(resolve(Name::Role("app".into()), &seen, false), Ok((app, 9_000)));
        for (name, force, code) in [
            (serial("2"), true, Code::FailedPrecondition),
            (serial("7"), false, Code::NotFound),
            (Name::Role("typo".into()), false, Code::NotFound),
            (Name::Fingerprint("d".repeat(64)), true, Code::NotFound),
            (Name::Fingerprint("ab".into()), true, Code::InvalidArgument),
            (serial("0x7"), true, Code::InvalidArgument),
            (serial(":"), true, Code::InvalidArgument),
            (Name::Role(String::new()), true, Code::InvalidArgument),
            (Name::Der(vec![0x30, 0x82].into()), true, Code::InvalidArgument),
        ] {
            assert_eq!(resolve(name, &seen, force), Err(code));
        }
    }
}
