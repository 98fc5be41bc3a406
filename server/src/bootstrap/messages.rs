//! The messages of bootstrap: a new node's settings, and a member's answer.

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_meta::ring::Zone;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{NodeId, Result};

use super::InitialMember;

const VERSION_PLAIN: u8 = 1;
/// Ends with the ID of the witness.
const VERSION_WITH_WITNESS: u8 = 2;

/// The settings of a node with an empty data directory.
///
/// `version u8 | cluster | vnode bits u8 | peer address | client address | count varint | (address, region, zone) ...
/// | in version 2: witness varint`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) cluster: String,
    pub(super) vnode_bits: u8,
    pub(super) peer_address: String,
    pub(super) client_address: String,
    pub(super) members: Vec<InitialMember>,
    pub(super) witness: Option<NodeId>,
}

impl Hello {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![if self.witness.is_some() { VERSION_WITH_WITNESS } else { VERSION_PLAIN }];
        put_bytes(&mut out, self.cluster.as_bytes());
        out.push(self.vnode_bits);
        put_bytes(&mut out, self.peer_address.as_bytes());
        put_bytes(&mut out, self.client_address.as_bytes());

        put_varint(&mut out, self.members.len() as u64);
        for InitialMember { address, zone } in &self.members {
            put_bytes(&mut out, address.as_bytes());
            put_bytes(&mut out, zone.region.as_bytes());
            put_bytes(&mut out, zone.name.as_bytes());
        }

        if let Some(witness) = self.witness {
            put_varint(&mut out, u64::from(witness.0));
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Hello> {
        let mut reader = Reader::new("bootstrap request", bytes);
        let version = reader.u8()?;
        if !(VERSION_PLAIN..=VERSION_WITH_WITNESS).contains(&version) {
            return Err(reader
                .corrupt(format!("unsupported version {version}; this build reads up to {VERSION_WITH_WITNESS}"))
                .into());
        }

        let cluster = reader.text()?;
        let vnode_bits = reader.u8()?;
        let peer_address = reader.text()?;
        let client_address = reader.text()?;

        let count = reader.varint()?;
        if count > reader.remaining() as u64 {
            return Err(reader.corrupt(format!("{count} members in {} bytes", reader.remaining())).into());
        }
        let member = |reader: &mut Reader| {
            let address = reader.text()?;
            Ok(InitialMember { address, zone: Zone { region: reader.text()?, name: reader.text()? } })
        };
        let members = (0..count).map(|_| member(&mut reader)).collect::<Result<_>>()?;

        let witness = (version == VERSION_WITH_WITNESS).then(|| reader.varint_u32()).transpose()?.map(NodeId);
        let hello = Hello { cluster, vnode_bits, peer_address, client_address, members, witness };
        reader.end()?;
        Ok(hello)
    }

    /// The first setting in which `other` differs.
    pub(super) fn difference(&self, other: &Hello) -> Option<String> {
        if self.cluster != other.cluster {
            return Some(format!("cluster.name is {} there, {} here", other.cluster, self.cluster));
        }
        if self.vnode_bits != other.vnode_bits {
            return Some(format!("cluster.vnodes is 2^{} there, 2^{} here", other.vnode_bits, self.vnode_bits));
        }
        first_difference(&self.members, &other.members).or_else(|| witness_difference(self.witness, other.witness))
    }
}

/// The answer to a [`Hello`]: `1`, hello | `2`, state | `3`, text
pub(super) enum Introduction {
    Empty(Hello),
    Bootstrapped(Box<ClusterState>),
    Refused(String),
}

impl Introduction {
    pub(super) fn encode(&self) -> Bytes {
        let (kind, body) = match self {
            Introduction::Empty(hello) => (1, hello.encode()),
            Introduction::Bootstrapped(state) => (2, state.encode().into()),
            Introduction::Refused(reason) => (3, Bytes::copy_from_slice(reason.as_bytes())),
        };
        [&[kind][..], &body].concat().into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Introduction> {
        let mut reader = Reader::new("bootstrap response", bytes);
        Ok(match reader.u8()? {
            1 => Introduction::Empty(Hello::decode(reader.rest())?),
            2 => Introduction::Bootstrapped(Box::new(ClusterState::decode(reader.rest())?)),
            3 => Introduction::Refused(String::from_utf8_lossy(&reader.rest()).into_owned()),
            other => return Err(reader.corrupt(format!("unknown response kind {other}")).into()),
        })
    }
}

/// The first difference between two lists of initial members.
pub(super) fn first_difference(here: &[InitialMember], there: &[InitialMember]) -> Option<String> {
    let shown = |member: Option<&InitialMember>| {
        member.map_or("missing".into(), |member| format!("{} in {}", member.address, member.zone))
    };
    (0..here.len().max(there.len())).find_map(|at| {
        let here = here.get(at);
        let there = there.get(at);
        let place = at + 1;
        (here != there).then(|| format!("initial member {place} is {} there, {} here", shown(there), shown(here)))
    })
}

/// How two nodes' settings differ about the witness.
pub(super) fn witness_difference(here: Option<NodeId>, there: Option<NodeId>) -> Option<String> {
    (here != there).then(|| format!("the witness is {} there, {} here", witness_name(there), witness_name(here)))
}

/// The witness, as messages about settings name it.
pub(super) fn witness_name(witness: Option<NodeId>) -> String {
    witness.map_or("none".into(), |id| format!("initial member {}", id.0))
}
