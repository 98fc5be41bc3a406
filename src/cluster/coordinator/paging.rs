//! The paging state that a client sends back for the next page. It is opaque to the client, bound to its request, and
//! validated when it returns.
//!
//! ```text
//! state   version u8 (1) | fingerprint u64 of the request | rows left varint (0: no limit) | target varint |
//!         start | crc32 u32 over all before
//! start   0 beginning  ·  1 after a token i64  ·  2 rows shown of the partition varint, position (codec/position.rs)
//! ```

use bytes::Bytes;
use trefoil_model::codec::position::{put_position, read_position};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Corrupt, Error, PagePosition, Result, Token};

const VERSION: u8 = 1;

/// The point at which a page ended, with everything that the next page needs to know about earlier ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// The position at which the page ended.
    pub position: PagePosition,
    /// The number of visible rows already returned from that partition. It enforces limits per partition, and keeps the
    /// static row from being returned on its own after regular rows.
    pub rows_in_partition: u32,
}

/// Where a page begins within its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// At the beginning of the target.
    Beginning,
    /// In a scan, after every partition with a token up to this one.
    Behind(Token),
    /// Where the previous page ended.
    Resume(Resume),
}

impl Start {
    /// The resume point, if this start is one.
    pub fn resume(&self) -> Option<&Resume> {
        match self {
            Start::Resume(resume) => Some(resume),
            Start::Beginning | Start::Behind(_) => None,
        }
    }
}

/// A paging state, decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PagingState {
    /// The index of the request's next target.
    pub target: u32,
    /// Where to continue within that target.
    pub start: Start,
    /// The rows that remain of the request's limit, or `None` without a limit.
    pub rows_left: Option<u64>,
}

impl PagingState {
    /// Encodes the state for the client. `fingerprint` identifies the request, apart from its limits and position.
    pub fn encode(&self, fingerprint: u64) -> Bytes {
        let mut out = vec![VERSION];
        out.extend_from_slice(&fingerprint.to_le_bytes());
        put_varint(&mut out, self.rows_left.unwrap_or(0));
        put_varint(&mut out, u64::from(self.target));

        match &self.start {
            Start::Beginning => out.push(0),
            Start::Behind(token) => {
                out.push(1);
                out.extend_from_slice(&token.0.to_le_bytes());
            }
            Start::Resume(resume) => {
                out.push(2);
                put_varint(&mut out, u64::from(resume.rows_in_partition));
                put_position(&mut out, &resume.position);
            }
        }

        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        Bytes::from(out)
    }

    /// Decodes a state that a client has sent back. Rejects one that is damaged or belongs to another request.
    pub fn decode(state: &Bytes, fingerprint: u64) -> Result<PagingState> {
        let refuse = |reason: &str| Error::invalid("paging_state", reason);
        let (body, crc) = state.split_last_chunk::<4>().ok_or_else(|| refuse("too short to be a paging state"))?;
        if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
            return Err(refuse("damaged; pass the previous page's paging state unchanged"));
        }

        let mut reader = Reader::new("paging state", state.slice(..body.len()));
        let decoded = PagingState::decode_body(&mut reader, fingerprint);
        decoded.map_err(|error| match error {
            Error::Corrupt(Corrupt { reason, .. }) => refuse(&reason),
            other => other,
        })
    }

    fn decode_body(reader: &mut Reader, fingerprint: u64) -> Result<PagingState> {
        let version = reader.u8()?;
        if version != VERSION {
            return Err(reader
                .corrupt(format!("version {version}, this node knows {VERSION}; restart the read"))
                .into());
        }
        if reader.u64()? != fingerprint {
            return Err(reader
                .corrupt("belongs to another request; all pages of a read must use the same request")
                .into());
        }

        let rows_left = Some(reader.varint()?).filter(|rows| *rows != 0);
        let target = reader.varint_u32()?;
        let start = match reader.u8()? {
            0 => Start::Beginning,
            1 => Start::Behind(Token(reader.i64()?)),
            2 => {
                let rows_in_partition = reader.varint_u32()?;
                Start::Resume(Resume { position: read_position(reader)?, rows_in_partition })
            }
            other => return Err(reader.corrupt(format!("unknown start kind {other}")).into()),
        };

        reader.end()?;
        Ok(PagingState { target, start, rows_left })
    }
}
