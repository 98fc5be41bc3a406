//! A join token as its holder has it: a secret, and the means to verify the cluster before revealing that secret.
//!
//! ```text
//!  frame: version u8 | cluster ID | cluster name text | secret | with TLS: CA subject bytes | CA public key bytes
//! ```
//!
//! The frame's checksum keeps a truncated token from passing for one without TLS.

use std::fmt;

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::{Corrupt, Result};
use uuid::Uuid;

use super::Fingerprint;

const FORMAT_VERSION: u8 = 1;
const SALT: u64 = u64::from_le_bytes(*b"jointokn");

/// The permission to add nodes to one cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster's ID.
    pub cluster: Uuid,
    /// The cluster's name, which its nodes' certificates bear.
    pub cluster_name: String,
    /// Random bytes.
    pub secret: [u8; 20],
    /// The CA of the cluster's nodes; `None` without TLS.
    pub authority: Option<PinnedAuthority>,
}

/// A CA as a TLS trust anchor. Both fields are the contents of DER sequences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinnedAuthority {
    /// Its distinguished name.
    pub subject: Bytes,
    /// The CA's SubjectPublicKeyInfo.
    pub public_key: Bytes,
}

impl JoinToken {
    /// The hash by which the cluster knows it.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.encode())
    }

    /// The token's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = vec![FORMAT_VERSION];
        payload.extend_from_slice(self.cluster.as_bytes());
        put_bytes(&mut payload, self.cluster_name.as_bytes());
        payload.extend_from_slice(&self.secret);
        if let Some(PinnedAuthority { subject, public_key }) = &self.authority {
            put_bytes(&mut payload, subject);
            put_bytes(&mut payload, public_key);
        }

        let mut out = Vec::new();
        put_frame(&mut out, SALT, &payload);
        out
    }

    /// Reads the result of [`JoinToken::encode`]. Errors quote nothing of the token.
    pub fn decode(bytes: Bytes) -> Result<JoinToken> {
        let mut reader = match read_frame(&bytes, SALT) {
            Framed::Whole(payload, length) if length == bytes.len() => Reader::new("join token", payload),
            _ => return Err(Corrupt::new("join token", "it is incomplete or was changed").into()),
        };

        let version = reader.u8()?;
        if version != FORMAT_VERSION {
            let reason = format!("format version {version} is not supported; this build reads {FORMAT_VERSION}");
            return Err(reader.corrupt(reason).into());
        }

        let cluster = Uuid::from_bytes(reader.array()?);
        let cluster_name = reader.text()?;
        let secret = reader.array()?;
        let authority = match reader.remaining() {
            0 => None,
            _ => Some(PinnedAuthority { subject: reader.bytes()?, public_key: reader.bytes()? }),
        };
        reader.end()?;
        Ok(JoinToken { cluster, cluster_name, secret, authority })
    }
}

/// Leaves out the secret.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.fingerprint().id()).finish_non_exhaustive()
    }
}
