//! Cuts a client's bytes into envelopes, and wraps responses for the wire.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::compression::Compression;
use super::envelope::{self, Envelope, HEADER_BYTES, ProtocolVersion, RESPONSE, flag};
use super::response;
use super::segment::{self, PAYLOAD_BYTES_MAX};
use crate::error::Error;

/// The largest body of a request, also after decompression.
pub const BODY_BYTES_MAX: usize = 20 << 20;

/// The largest body before a connection has started and logged in.
pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// How envelopes travel on a connection. STARTUP chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Framing {
    /// Envelopes follow each other without framing.
    #[default]
    Plain,
    /// As `Plain`, but each body may be compressed.
    Compressed(Compression),
    /// Envelopes are packed into checksummed segments.
    Segments {
        /// Whether segments may be compressed.
        is_lz4: bool,
    },
}

/// The state of the incoming side of a connection.
#[derive(Debug, Default)]
pub struct Decoder {
    framing: Framing,
    /// Set by the first envelope.
    version: Option<ProtocolVersion>,
    is_ready: bool,
    /// The payloads of segments that are not yet cut into envelopes.
    payloads: BytesMut,
    /// The bytes of an oversized body that are still to be discarded.
    discard: usize,
    /// The version, stream and body length of the envelope that is arriving.
    incomplete: Option<(ProtocolVersion, i16, usize)>,
}

/// The decoder's error for input that is not an acceptable envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The error for the client, as a response that is not yet framed.
    pub response: Bytes,
    /// Whether the connection must close, because the start of the next envelope is unknown.
    pub is_fatal: bool,
}

impl Framing {
    /// The framing after a STARTUP that asks for `compression`.
    pub fn negotiate(version: ProtocolVersion, compression: Option<&str>) -> Result<Framing, Error> {
        let find = |name: &str| {
            let known = Compression::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(name));
            known.ok_or_else(|| Error::protocol(format!("unknown compression {name:?}; choose lz4 or snappy")))
        };
        match (version, compression.map(find).transpose()?) {
            (ProtocolVersion::V3 | ProtocolVersion::V4, compression) => {
                Ok(compression.map_or(Framing::Plain, Framing::Compressed))
            }
            (ProtocolVersion::V5, Some(Compression::Snappy)) => {
                Err(Error::protocol("protocol version 5 has no snappy compression; choose lz4, or version 4"))
            }
            (ProtocolVersion::V5, compression) => Ok(Framing::Segments { is_lz4: compression.is_some() }),
        }
    }

    /// Turns whole envelopes into the bytes to send.
    pub fn wrap(self, envelopes: BytesMut) -> BytesMut {
        let mut out = BytesMut::new();
        match self {
            Framing::Plain => return envelopes,
            Framing::Compressed(compression) => {
                for envelope in each_envelope(&envelopes) {
                    put_compressed(&mut out, envelope, compression);
                }
            }
            Framing::Segments { is_lz4 } => put_segments(&mut out, &envelopes, is_lz4),
        }
        out
    }
}

fn each_envelope(mut envelopes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || envelopes.split_off(..HEADER_BYTES + envelope::body_length(envelopes)?))
}

fn put_compressed(out: &mut BytesMut, envelope: &[u8], compression: Compression) {
    let Some(body) = compression.compress(&envelope[HEADER_BYTES..]) else { return out.put_slice(envelope) };
    out.put_slice(&[envelope[0], envelope[1] | flag::COMPRESSED]);
    out.put_slice(&envelope[2..HEADER_BYTES - 4]);
    out.put_u32(body.len() as u32);
    out.put_slice(&body);
}

/// Small envelopes share a segment. One that is larger than a segment has its segments to itself.
fn put_segments(out: &mut BytesMut, mut envelopes: &[u8], is_lz4: bool) {
    out.reserve(envelopes.len() + 16);
    while let Some(first) = each_envelope(envelopes).next() {
        let ends = each_envelope(envelopes).scan(0, |end, envelope| {
            *end += envelope.len();
            Some(*end)
        });
        let fitting = ends.take_while(|end| *end <= PAYLOAD_BYTES_MAX).last();

        let (taken, rest) = envelopes.split_at(fitting.unwrap_or(first.len()));
        for payload in taken.chunks(PAYLOAD_BYTES_MAX) {
            segment::put(out, payload, is_lz4, fitting.is_some());
        }
        envelopes = rest;
    }
}

impl Decoder {
    /// Expects this framing from the next byte on.
    pub fn set_framing(&mut self, framing: Framing) {
        self.framing = framing;
    }

    /// Raises the limit from [`HANDSHAKE_BYTES_MAX`] to [`BODY_BYTES_MAX`].
    pub fn end_handshake(&mut self) {
        self.is_ready = true;
    }

    /// Takes the next envelope from `input`; `None` if more bytes are needed.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Envelope>, Fault> {
        let Framing::Segments { is_lz4 } = self.framing else { return self.cut(input) };

        let mut payloads = std::mem::take(&mut self.payloads);
        let next = loop {
            match self.cut(&mut payloads) {
                Ok(None) => {}
                next => break next,
            }
            match segment::take(input, is_lz4, &mut payloads) {
                Ok(true) => {}
                Ok(false) => break Ok(None),
                Err(reason) => break Err(Fault::new(ProtocolVersion::V5, 0, &Error::protocol(reason), true)),
            }
        };

        // An idle connection keeps no buffer.
        if !payloads.is_empty() {
            self.payloads = payloads;
        }
        next
    }

    /// The length of the body that is arriving; 0 if there is none.
    pub fn incomplete_bytes(&self) -> usize {
        self.incomplete.map_or(0, |(_, _, length)| length)
    }

    /// Discards the envelope that is arriving, and returns its response.
    pub fn refuse_incomplete(&mut self, error: &Error) -> Option<Fault> {
        let (version, stream, length) = self.incomplete.take()?;
        self.discard = HEADER_BYTES + length;
        Some(Fault::new(version, stream, error, false))
    }

    fn cut(&mut self, input: &mut BytesMut) -> Result<Option<Envelope>, Fault> {
        self.incomplete = None;
        let discarded = self.discard.min(input.len());
        input.advance(discarded);
        self.discard -= discarded;

        let Some(&[first, flags, high, low, opcode]) = input.first_chunk() else { return Ok(None) };
        let stream = i16::from_be_bytes([high, low]);
        let version = self.check_version(first, stream)?;

        let Some(length) = envelope::body_length(input) else { return Ok(None) };
        if let Err(error) = self.check_length(length) {
            self.discard = HEADER_BYTES.saturating_add(length);
            return Err(Fault::new(version, stream, &error, !self.is_ready));
        }
        if input.len() < HEADER_BYTES + length {
            self.incomplete = Some((version, stream, length));
            return Ok(None);
        }

        input.advance(HEADER_BYTES);
        let mut body = input.split_to(length).freeze();
        // Version 5 ignores the flag. Some drivers set it on empty bodies, which they do not compress.
        if flags & flag::COMPRESSED != 0 && version < ProtocolVersion::V5 && !body.is_empty() {
            body = self.decompress(&body).map_err(|error| Fault::new(version, stream, &error, false))?;
        }
        Ok(Some(Envelope { version, stream, flags, opcode, body }))
    }

    fn check_version(&mut self, first: u8, stream: i16) -> Result<ProtocolVersion, Fault> {
        let number = first & !RESPONSE;
        let Some(version) = self.version.or(ProtocolVersion::from_number(number)) else {
            return Err(Fault { response: response::unsupported_version(number, stream), is_fatal: true });
        };
        self.version = Some(version);
        if first == version as u8 {
            return Ok(version);
        }

        let text = format!("expected a request of protocol version {}, but it starts with {first:#04x}", version as u8);
        Err(Fault::new(version, stream, &Error::protocol(text), true))
    }

    fn check_length(&self, length: usize) -> Result<(), Error> {
        match self.is_ready {
            true if length > BODY_BYTES_MAX => Err(Error::invalid(format!(
                "a request of {length} bytes exceeds the limit of {BODY_BYTES_MAX}; send smaller values or batches"
            ))),
            false if length > HANDSHAKE_BYTES_MAX => Err(Error::protocol(format!(
                "a message of {length} bytes exceeds the limit of {HANDSHAKE_BYTES_MAX} during the handshake"
            ))),
            _ => Ok(()),
        }
    }

    fn decompress(&self, body: &[u8]) -> Result<Bytes, Error> {
        let Framing::Compressed(compression) = self.framing else {
            return Err(Error::protocol("the request is compressed, but STARTUP has not chosen a compression"));
        };

        let damaged = |reason| Error::protocol(format!("the request is not valid {}: {reason}", compression.name()));
        let length = compression.claimed_length(body).map_err(damaged)?;
        self.check_length(length)?;
        compression.decompress(body, length).map_err(damaged)
    }
}

impl Fault {
    fn new(version: ProtocolVersion, stream: i16, error: &Error, is_fatal: bool) -> Fault {
        let mut out = BytesMut::new();
        response::Response::Error(error).encode(version, stream, &[], &mut out);
        Fault { response: out.freeze(), is_fatal }
    }
}
