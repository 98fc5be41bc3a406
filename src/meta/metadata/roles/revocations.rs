//! Revoked certificates.
//!
//! ```text
//!  entry 156    revoke: target | revocation
//!  entry 157    reinstate: target
//!  entry 158    drop a role: role | if exists | time
//!  entry 159    outdate the certificates of a role: role | time
//!  section 34   map of target to revocation | map of dropped role to time | option (time)
//! ```
//!
//! A revocation names a key, which covers renewed certificates too; or else a serial number, or all certificates of a
//! client up to a time. It never names the hash of a certificate, because the holder of an ECDSA certificate can change
//! that hash without the CA.
//!
//! Dropping a role *outdates* its certificates: they do not identify a later role of that name, which inherits the time
//! of the drop. Times are seconds since 1970.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Result, wire_enum, wire_struct};

use super::RoleEditor;
use crate::metadata::apply::check_room_for_one;
use crate::metadata::{Applied, ClusterState, Level, Reason, Refusal, RoleAction, RoleChange, Verdict, validate};

/// The kinds of [`CertificateChange`] among metadata entries.
pub(in crate::metadata) const KINDS: [u8; 4] = [156, 157, 158, 159];

/// The maximum number of revocations per cluster.
const REVOCATIONS_MAX: usize = 2_000;

/// The maximum number of dropped roles that are remembered by name.
const DROPPED_MAX: usize = 2_000;

/// The maximum length of a text in a revocation, in bytes.
const TEXT_BYTES_MAX: usize = 128;

/// The certificates that a revocation covers. Hexadecimal digits are in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RevocationTarget {
    /// All certificates with one key.
    Key {
        /// The SHA-256 hash of its SubjectPublicKeyInfo, in hexadecimal.
        key: String,
    },
    /// All certificates with one serial number.
    Serial {
        /// In hexadecimal, without leading zeros.
        serial: String,
    },
    /// All certificates of one client that were issued up to the time of the revocation.
    Client {
        /// Their common name.
        name: String,
    },
}

/// The record of a revocation. Its texts are empty where they are not known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revocation {
    /// When the revocation was made.
    pub at_s: i64,
    /// After this time its certificates have expired, and it may be forgotten.
    pub until_s: i64,
    /// The role that made it.
    pub by: String,
    /// The serial number of the certificate that was named.
    pub serial: String,
    /// The SHA-256 hash of that certificate.
    pub fingerprint: String,
    /// The client that it identifies.
    pub client: String,
    /// The node that it identifies.
    pub node: Option<NodeId>,
}

/// The properties of a certificate that decide whether it is revoked, written as in [`RevocationTarget`].
#[derive(Debug, Clone, Copy)]
pub struct CertificateFacts<'a> {
    /// The hash of its key.
    pub key: &'a str,
    /// Its serial number.
    pub serial: &'a str,
    /// The client that it identifies; empty if it identifies none.
    pub client: &'a str,
    /// When the certificate was issued.
    pub issued_s: i64,
}

/// A change of the revoked certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateChange {
    /// Adds or extends a revocation, and forgets those that have expired.
    Revoke {
        /// The certificates.
        target: RevocationTarget,
        /// The record.
        revocation: Revocation,
    },
    /// Removes a revocation. For a client, its outdated certificates become valid too.
    Reinstate {
        /// The certificates.
        target: RevocationTarget,
    },
    /// Drops a role and outdates its certificates.
    DropRole {
        /// The role's name.
        role: String,
        /// Whether a missing role is accepted.
        if_exists: bool,
        /// The time of the drop.
        at_s: i64,
    },
    /// Outdates the certificates of a role, which need not exist. For one that exists, it replaces the time. Restores
    /// use this.
    Outdate {
        /// The role's name.
        role: String,
        /// The time up to which they were issued; 0 if none are outdated.
        at_s: i64,
    },
}

/// The part of the cluster state that is about revoked certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revocations {
    revoked: BTreeMap<RevocationTarget, Revocation>,
    /// The time of the drop, for each dropped role that has not been created again.
    dropped: BTreeMap<String, i64>,
    /// The time of the latest drop that was evicted from `dropped`. Any new role may have had that name, so it inherits
    /// this time.
    forgotten_s: Option<i64>,
}

wire_struct!(Revocation { at_s, until_s, by, serial, fingerprint, client, node });
wire_struct!(Revocations { revoked, dropped, forgotten_s });
wire_enum!(RevocationTarget { 1 => Key { key }, 2 => Serial { serial }, 3 => Client { name } });
wire_enum!(CertificateChange {
    156 => Revoke { target, revocation },
    157 => Reinstate { target },
    158 => DropRole { role, if_exists, at_s },
    159 => Outdate { role, at_s },
});

impl RevocationTarget {
    /// Whether a revocation of this target at the time `at_s` covers a certificate.
    pub fn covers(&self, at_s: i64, certificate: CertificateFacts<'_>) -> bool {
        match self {
            RevocationTarget::Key { key } => key == certificate.key,
            RevocationTarget::Serial { serial } => serial == certificate.serial,
            RevocationTarget::Client { name } => name == certificate.client && certificate.issued_s <= at_s,
        }
    }

    fn check(&self, revocation: &Revocation) -> Result<(), Refusal> {
        let own = match self {
            RevocationTarget::Key { key: text }
            | RevocationTarget::Serial { serial: text }
            | RevocationTarget::Client { name: text } => text,
        };
        let texts = [own, &revocation.by, &revocation.serial, &revocation.fingerprint, &revocation.client];
        if own.is_empty() || texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            let explanation = format!("its name and serial number must have 1 to {TEXT_BYTES_MAX} bytes");
            return Err(Refusal::new(Reason::BadOption, "certificate", explanation));
        }
        Ok(())
    }
}

impl fmt::Display for RevocationTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RevocationTarget::Key { key } => write!(f, "key {}", key.escape_debug()),
            RevocationTarget::Serial { serial } => write!(f, "serial number {}", serial.escape_debug()),
            RevocationTarget::Client { name } => write!(f, "the certificates of {}", name.escape_debug()),
        }
    }
}

impl Revocations {
    /// All revocations.
    pub fn all(&self) -> &BTreeMap<RevocationTarget, Revocation> {
        &self.revoked
    }

    /// Whether a certificate is revoked.
    pub fn covers(&self, certificate: CertificateFacts<'_>) -> bool {
        let targets = [
            RevocationTarget::Key { key: certificate.key.to_owned() },
            RevocationTarget::Serial { serial: certificate.serial.to_owned() },
            RevocationTarget::Client { name: certificate.client.to_owned() },
        ];
        targets.iter().any(|target| self.revoked.get(target).is_some_and(|it| target.covers(it.at_s, certificate)))
    }

    /// Whether the key with this hash is revoked.
    pub fn has_key(&self, key: String) -> bool {
        self.revoked.contains_key(&RevocationTarget::Key { key })
    }
}

impl Revocations {
    /// The time up to which the certificates of a new role with this name would be outdated.
    pub fn time_of_drop(&self, role: &str) -> Option<i64> {
        self.dropped.get(role).copied().or(self.forgotten_s)
    }
}

impl RoleEditor<'_> {
    /// Like `time_of_drop`, and removes the record, because the role that is being created keeps the time from then on.
    pub(super) fn take_time_of_drop(&mut self, role: &str) -> Option<i64> {
        let at_s = self.revocations.time_of_drop(role);
        if self.revocations.dropped.contains_key(role) {
            Arc::make_mut(self.revocations).dropped.remove(role);
        }
        at_s
    }

    pub(in crate::metadata) fn change_certificates(&mut self, change: &CertificateChange) -> Verdict {
        match change {
            CertificateChange::Revoke { target, revocation } => self.revoke_certificates(target, revocation),
            CertificateChange::Reinstate { target } => Ok(self.reinstate_certificates(target)),
            CertificateChange::DropRole { role, if_exists, at_s } => {
                let action = RoleAction::Drop { if_exists: *if_exists };
                let applied = self.change_role(&RoleChange { role: role.clone(), action })?;
                if applied == Applied::Changed {
                    self.outdate_certificates(role, *at_s);
                }
                Ok(applied)
            }
            CertificateChange::Outdate { role, at_s } => {
                validate::role_name(role)?;
                let next = (*at_s != 0).then_some(*at_s);
                let Some(present) = Arc::make_mut(&mut self.roles.by_name).get_mut(role) else {
                    return Ok(next.map_or(Applied::AlreadySo, |at_s| self.outdate_certificates(role, at_s)));
                };
                let is_changed = std::mem::replace(&mut present.outdated_s, next) != next;
                Ok(if is_changed { Applied::Changed } else { Applied::AlreadySo })
            }
        }
    }

    fn revoke_certificates(&mut self, target: &RevocationTarget, revocation: &Revocation) -> Verdict {
        target.check(revocation)?;

        let mut revoked = self.revocations.revoked.clone();
        revoked.retain(|_, other| other.until_s >= revocation.at_s);
        let mut next = revocation.clone();
        match revoked.get(target) {
            Some(old) if old.at_s >= next.at_s && old.until_s >= next.until_s => return Ok(Applied::AlreadySo),
            Some(old) => (next.at_s, next.until_s) = (next.at_s.max(old.at_s), next.until_s.max(old.until_s)),
            None => {
                let things = "revocations; rotate the CA, and remove them with `trefoil certs reinstate`";
                check_room_for_one(revoked.len(), REVOCATIONS_MAX, things, target.to_string())?;
            }
        }

        revoked.insert(target.clone(), next);
        Arc::make_mut(self.revocations).revoked = revoked;
        Ok(Applied::Changed)
    }

    fn reinstate_certificates(&mut self, target: &RevocationTarget) -> Applied {
        let revocations = Arc::make_mut(self.revocations);
        let mut is_changed = revocations.revoked.remove(target).is_some();
        if let RevocationTarget::Client { name } = target {
            is_changed |= revocations.dropped.remove(name).is_some();
            is_changed |=
                Arc::make_mut(&mut self.roles.by_name).get_mut(name).and_then(|role| role.outdated_s.take()).is_some();
        }
        if is_changed { Applied::Changed } else { Applied::AlreadySo }
    }

    pub(super) fn outdate_certificates(&mut self, name: &str, at_s: i64) -> Applied {
        let known =
            self.roles.get(name).map_or_else(|| self.revocations.dropped.get(name).copied(), |role| role.outdated_s);
        if known >= Some(at_s) {
            return Applied::AlreadySo;
        }

        if let Some(role) = Arc::make_mut(&mut self.roles.by_name).get_mut(name) {
            role.outdated_s = Some(at_s);
            return Applied::Changed;
        }

        let Revocations { dropped, forgotten_s, .. } = Arc::make_mut(self.revocations);
        dropped.insert(name.to_owned(), at_s);
        if dropped.len() > DROPPED_MAX
            && let Some(oldest) = dropped.iter().min_by_key(|(_, at_s)| **at_s).map(|(name, _)| name.clone())
        {
            *forgotten_s = dropped.remove(&oldest).max(*forgotten_s);
        }
        Applied::Changed
    }
}

impl ClusterState {
    /// The revoked certificates.
    pub fn revocations(&self) -> &Arc<Revocations> {
        &self.revocations
    }

    /// The present and the dropped roles with outdated certificates, each with the time up to which those were issued.
    pub fn outdated_certificates(&self) -> BTreeMap<&str, i64> {
        let present = self.roles().iter().filter_map(|(name, role)| Some((name, role.outdated_s?)));
        present.chain(self.revocations.dropped.iter().map(|(name, at_s)| (name.as_str(), *at_s))).collect_map()
    }
}

/// Reads the entry of one of the [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<CertificateChange> {
    CertificateChange::from_wire("metadata entry", [&[kind][..], &reader.rest()].concat().into())
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.revocations != Revocations::default() {
        state.revocations.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let revocations = Revocations::read(reader)?;
    let is_valid = state.level >= Level::THREE
        && revocations.revoked.iter().all(|(target, revocation)| target.check(revocation).is_ok())
        && revocations
            .dropped
            .keys()
            .all(|name| validate::role_name(name).is_ok() && state.roles().get(name).is_none());

    if !is_valid {
        return Err(reader.corrupt("the revoked certificates are invalid").into());
    }

    state.revocations = Arc::new(revocations);
    Ok(())
}
