//! Join tokens, and the admission of nodes to a running cluster.
//!
//! ```text
//!  entry 18     admit: token hash | key hash | time | region | zone | peer address | client address
//!  entry 19     create a token: token hash | record
//!  entry 26     revoke a token: token hash
//!  section 11   map of token hash to record | map of node to key hash
//! ```
//!
//! The state holds only hashes, because backups copy it. A joining node is recognized by the hash of its public key, so
//! a repeated request gets the same ID and uses its token once.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{NodeId, Result, Stamp, wire_enum, wire_struct};

use crate::metadata::{Applied, ClusterState, Level, Member, Reason, Refusal, Verdict, validate};
use crate::ring::{Ring, Zone};

mod token;

pub use token::{JoinToken, PinnedAuthority};

/// The maximum number of tokens that are valid at one time.
pub const JOIN_TOKENS_MAX: usize = 256;

/// The kinds of [`JoinChange`] among metadata entries.
pub(in crate::metadata) const KINDS: [u8; 3] = [18, 19, 26];

/// The number of leading bytes of a token's hash that form its ID.
const ID_BYTES: usize = 6;

/// A token for several nodes is standing if it is valid for longer than this, in microseconds.
const ORDINARY_LIFE_MAX_US: i64 = 7 * 86_400 * 1_000_000;

/// The SHA-256 hash of a token or of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint([u8; 32]);

/// The cluster's record of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// When the token was created.
    pub created: Stamp,
    /// The role that created it; empty without authentication.
    pub created_by: String,
    /// The token is refused from this time on.
    pub expires: Stamp,
    /// How many nodes the token admits.
    pub uses: u32,
    /// How many nodes the token has admitted.
    pub used: u32,
}

/// A change of the tokens, or the use of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinChange {
    /// Adds a spare, unless a node with this key was admitted before.
    Admit {
        /// The token that the node has presented.
        token: Fingerprint,
        /// The node's public key.
        key: Fingerprint,
        /// The proposer's time, against which the token's expiry is checked.
        now: Stamp,
        /// The node's zone and addresses.
        member: Member,
    },
    /// Adds a token, and forgets expired ones. From level 6, the newest standing one stays until it has a successor.
    CreateToken {
        /// The token.
        token: Fingerprint,
        /// The token's limits.
        record: TokenRecord,
    },
    /// Forgets a token. The nodes that it has admitted stay.
    RevokeToken {
        /// The token.
        token: Fingerprint,
    },
}

/// The part of the cluster state that is about joining.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Joins {
    tokens: BTreeMap<Fingerprint, TokenRecord>,
    /// The key with which each node has joined. Initial members are not listed.
    keys: BTreeMap<NodeId, Fingerprint>,
}

wire_struct!(TokenRecord { created, created_by, expires, uses, used });
wire_struct!(Joins { tokens, keys });
wire_enum!(JoinChange {
    18 => Admit { token, key, now, member },
    19 => CreateToken { token, record },
    26 => RevokeToken { token },
});

impl Wire for Fingerprint {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn read(reader: &mut Reader) -> Result<Fingerprint> {
        reader.array().map(Fingerprint)
    }
}

impl Wire for Member {
    fn put(&self, out: &mut Vec<u8>) {
        let Member { zone, peer_address, client_address } = self;
        for text in [&zone.region, &zone.name, peer_address, client_address] {
            text.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Member> {
        let zone = Zone { region: reader.text()?, name: reader.text()? };
        Ok(Member { zone, peer_address: reader.text()?, client_address: reader.text()? })
    }
}

impl Fingerprint {
    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::of(bytes))
    }

    /// The first 12 hexadecimal digits, by which operators name a token.
    pub fn id(&self) -> String {
        hex::encode(&self.0[..ID_BYTES])
    }
}

impl TokenRecord {
    /// Whether it is meant for nodes that join unattended. The metadata log depends on this, so it must not change.
    pub fn is_standing(&self) -> bool {
        self.uses > 1 && self.expires.0.saturating_sub(self.created.0) > ORDINARY_LIFE_MAX_US
    }
}

impl Joins {
    /// The tokens, including expired and used ones that have not been forgotten yet.
    pub fn tokens(&self) -> &BTreeMap<Fingerprint, TokenRecord> {
        &self.tokens
    }

    /// The node that has joined with this public key.
    pub fn joined_with(&self, key: &Fingerprint) -> Option<NodeId> {
        self.keys.iter().find(|(_, known)| *known == key).map(|(node, _)| *node)
    }

    /// Whether `node` has joined the running cluster, unlike an initial member.
    pub fn has_joined(&self, node: NodeId) -> bool {
        self.keys.contains_key(&node)
    }

    /// Refuses a token that admits no node at the time `now`.
    pub fn check_token(&self, token: &Fingerprint, now: Stamp) -> Result<(), Refusal> {
        let problem = match self.tokens.get(token) {
            None => "the cluster does not know it, so it was revoked or has expired".to_owned(),
            Some(record) if record.used >= record.uses => format!("it is used up (uses: {})", record.uses),
            Some(record) if record.expires <= now => "it has expired".to_owned(),
            Some(_) => return Ok(()),
        };
        let explanation = format!("{problem}; create another with `trefoil token create`");
        Err(Refusal::new(Reason::BadMembers, format!("join token {}", token.id()), explanation))
    }

    fn create_token(self: &mut Arc<Self>, token: &Fingerprint, record: &TokenRecord, level: Level) -> Verdict {
        let mut tokens = self.tokens.clone();
        if tokens.contains_key(token) {
            return Ok(Applied::AlreadySo);
        }

        // Forgetting the newest standing token would end the alarm about its expiry.
        let standing = self.tokens.iter().filter(|(_, other)| other.is_standing());
        let newest = standing.max_by_key(|(_, other)| other.created).map(|(hash, _)| hash);
        let watched = newest.filter(|_| level >= Level::SIX && !record.is_standing());

        tokens.retain(|hash, other| other.expires > record.created || Some(hash) == watched);
        if tokens.len() >= JOIN_TOKENS_MAX {
            tokens.retain(|_, other| other.expires > record.created && other.used < other.uses);
        }
        if tokens.len() >= JOIN_TOKENS_MAX {
            let explanation = format!(
                "{JOIN_TOKENS_MAX} are valid, which is the limit; revoke some of those in `trefoil token list`"
            );
            return Err(Refusal::new(Reason::TooMany, "join tokens", explanation));
        }

        tokens.insert(*token, record.clone());
        Arc::make_mut(self).tokens = tokens;
        Ok(Applied::Changed)
    }
}

impl ClusterState {
    pub(in crate::metadata) fn change_joins(&mut self, change: &JoinChange) -> Verdict {
        match change {
            JoinChange::Admit { token, key, now, member } => self.admit_node(token, key, *now, member),
            JoinChange::CreateToken { token, record } => {
                let level = self.level();
                self.joins.create_token(token, record, level)
            }
            JoinChange::RevokeToken { token } => match Arc::make_mut(&mut self.joins).tokens.remove(token) {
                Some(_) => Ok(Applied::Changed),
                None => Ok(Applied::AlreadySo),
            },
        }
    }

    fn admit_node(&mut self, token: &Fingerprint, key: &Fingerprint, now: Stamp, member: &Member) -> Verdict {
        if self.joins().joined_with(key).is_some() {
            return Ok(Applied::AlreadySo);
        }
        self.joins().check_token(token, now)?;
        check_new_member(&self.ring, member)?;

        let Member { zone, peer_address, client_address } = member.clone();
        let node = self.add_node(zone, peer_address, client_address);
        let joins = Arc::make_mut(&mut self.joins);
        joins.keys.insert(node, *key);
        joins.tokens.entry(*token).and_modify(|record| record.used += 1);
        Ok(Applied::Changed)
    }
}

fn check_new_member(ring: &Ring, member: &Member) -> Result<(), Refusal> {
    validate::member(member)?;
    if ring.members().count() >= validate::MEMBERS_MAX {
        let explanation = format!("a cluster has at most {} members", validate::MEMBERS_MAX);
        return Err(Refusal::new(Reason::TooMany, "the new node", explanation));
    }
    Ok(())
}

/// Reads the entry of one of the [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<JoinChange> {
    JoinChange::from_wire("metadata entry", [&[kind][..], &reader.rest()].concat().into())
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.joins != Joins::default() {
        state.joins.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let joins = Joins::read(reader)?;
    if let Some(node) = joins.keys.keys().find(|node| state.ring.node(**node).is_none()) {
        return Err(reader.corrupt(format!("node {node} is recorded as joined but does not exist")).into());
    }
    state.joins = Arc::new(joins);
    Ok(())
}
