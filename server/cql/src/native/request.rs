//! The messages of clients.

use bytes::Bytes;
use trefoil_model::Timestamp;

use super::consistency;
use super::envelope::{Envelope, ProtocolVersion, flag};
use super::event::EventKind;
use super::notation::Reader;
use crate::error::{Error, Result};
use crate::execution::BoundValue;
use crate::syntax::BatchKind;

/// The maximum number of bound values of all statements of a batch. In memory a value takes ten times its smallest size
/// on the wire.
pub const BATCH_VALUES_MAX: usize = 1_000_000;

/// The flags of the parameters of QUERY, EXECUTE and BATCH.
mod has {
    pub const VALUES: u32 = 0x01;
    pub const SKIP_METADATA: u32 = 0x02;
    pub const PAGE_SIZE: u32 = 0x04;
    pub const PAGING_STATE: u32 = 0x08;
    pub const SERIAL_CONSISTENCY: u32 = 0x10;
    pub const TIMESTAMP: u32 = 0x20;
    pub const NAMES: u32 = 0x40;
    pub const KEYSPACE: u32 = 0x80;
    pub const NOW: u32 = 0x100;
}

/// A request. It borrows from its [`Envelope`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request<'a> {
    /// Asks which options STARTUP may have.
    Options,
    /// Starts the connection.
    Startup(Startup<'a>),
    /// The credentials, as a SASL response.
    AuthResponse(Bytes),
    /// Subscribes to events.
    Register(Vec<EventKind>),
    /// Runs a statement.
    Query {
        /// The statement.
        text: &'a str,
        /// How to run it.
        parameters: Parameters<'a>,
    },
    /// Prepares a statement.
    Prepare {
        /// The statement.
        text: &'a str,
        /// Replaces the keyspace of the connection.
        keyspace: Option<&'a str>,
    },
    /// Runs a prepared statement.
    Execute {
        /// The prepared statement's ID.
        id: &'a [u8],
        /// In version 5, the ID of the result metadata that the client has.
        metadata_id: Option<&'a [u8]>,
        /// How to run it.
        parameters: Parameters<'a>,
    },
    /// Runs several writes.
    Batch(Batch<'a>),
}

/// The options of STARTUP that the server uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Startup<'a> {
    /// The name of a compression algorithm.
    pub compression: Option<&'a str>,
}

/// How a statement or a batch is to run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parameters<'a> {
    /// The number of the consistency level.
    pub consistency: u16,
    /// The number of the level of conditions; SERIAL if absent.
    pub serial_consistency: Option<u16>,
    /// The bound values.
    pub values: Vec<BoundValue>,
    /// The name of each value; empty if the values are positional.
    pub names: Vec<&'a str>,
    /// Whether the client has the columns of the result from PREPARE.
    pub skips_metadata: bool,
    /// Rows per page; `None` for the whole result.
    pub page_size: Option<u32>,
    /// Where the previous page ended.
    pub paging_state: Option<Bytes>,
    /// The timestamp of writes that have none.
    pub timestamp: Option<Timestamp>,
    /// Replaces the keyspace of the connection.
    pub keyspace: Option<&'a str>,
}

/// A BATCH message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The kind of batch.
    pub kind: BatchKind,
    /// Its statements, each with its values.
    pub statements: Vec<(BatchQuery<'a>, Vec<BoundValue>)>,
    /// How to run them.
    pub parameters: Parameters<'a>,
}

/// A statement of a BATCH message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchQuery<'a> {
    /// The text of a statement.
    Text(&'a str),
    /// The ID of a prepared statement.
    Prepared(&'a [u8]),
}

impl<'a> Request<'a> {
    /// Parses the body of an envelope. As in Cassandra, bytes after the last field are ignored.
    pub fn decode(envelope: &'a Envelope) -> Result<Request<'a>> {
        let version = envelope.version;
        let reader = &mut Reader::new(&envelope.body);
        if envelope.flags & flag::CUSTOM_PAYLOAD != 0 && version == ProtocolVersion::V3 {
            return Err(Error::protocol("protocol version 3 has no custom payloads; use version 4 or 5"));
        }
        skip_custom_payload(reader, envelope)?;

        Ok(match envelope.opcode {
            0x01 => Request::Startup(startup(reader)?),
            0x05 => Request::Options,
            0x07 => Request::Query { text: reader.long_string()?, parameters: parameters(reader, version)? },
            0x09 => {
                let text = reader.long_string()?;
                let has_keyspace = version >= ProtocolVersion::V5 && reader.int()? & 1 != 0;
                Request::Prepare { text, keyspace: has_keyspace.then(|| reader.string()).transpose()? }
            }
            0x0A => Request::Execute {
                id: reader.short_bytes()?,
                metadata_id: (version >= ProtocolVersion::V5).then(|| reader.short_bytes()).transpose()?,
                parameters: parameters(reader, version)?,
            },
            0x0B => {
                let kinds = (0..reader.short()?).map(|_| EventKind::named(reader.string()?));
                Request::Register(kinds.collect::<Result<_>>()?)
            }
            0x0D => Request::Batch(batch(reader, version)?),
            0x0F => Request::AuthResponse(reader.bytes()?.unwrap_or_default()),
            opcode => return Err(Error::protocol(format!("{opcode:#04x} is not the opcode of a request"))),
        })
    }
}

fn skip_custom_payload(reader: &mut Reader<'_>, envelope: &Envelope) -> Result<()> {
    if envelope.flags & flag::CUSTOM_PAYLOAD != 0 {
        for _ in 0..reader.short()? {
            reader.string()?;
            reader.bytes()?;
        }
    }
    Ok(())
}

/// The name and version of the driver that has sent this STARTUP, if it gives them.
pub fn driver_of(envelope: &Envelope) -> Result<String> {
    let mut reader = Reader::new(&envelope.body);
    let mut name = "";
    let mut version = "";
    skip_custom_payload(&mut reader, envelope)?;
    for _ in 0..reader.short()? {
        match (reader.string()?, reader.string()?) {
            ("DRIVER_NAME", value) => name = value,
            ("DRIVER_VERSION", value) => version = value,
            _ => {}
        }
    }
    Ok(format!("{name} {version}").trim().to_owned())
}

fn startup<'a>(reader: &mut Reader<'a>) -> Result<Startup<'a>> {
    let mut cql_version = None;
    let mut compression = None;
    for _ in 0..reader.short()? {
        let key = reader.string()?;
        let value = reader.string()?;
        if key.eq_ignore_ascii_case("CQL_VERSION") {
            cql_version = Some(value);
        } else if key.eq_ignore_ascii_case("COMPRESSION") {
            compression = Some(value);
        }
    }

    let cql_version = cql_version.ok_or_else(|| Error::protocol("STARTUP lacks the option CQL_VERSION"))?;
    match cql_version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
        Some(3..) => Ok(Startup { compression }),
        _ => Err(Error::protocol(format!("CQL version {cql_version:?} is not supported; ask for 3.0.0 or later"))),
    }
}

fn parameters<'a>(reader: &mut Reader<'a>, version: ProtocolVersion) -> Result<Parameters<'a>> {
    let mut parameters = Parameters { consistency: consistency::check(reader.short()?)?, ..Parameters::default() };
    let flags =
        if version >= ProtocolVersion::V5 { reader.int()? as u32 } else { u32::from(reader.byte()?) & !has::KEYSPACE };
    let has = |flag: u32| flags & flag != 0;

    if has(has::VALUES) {
        parameters.values = values(reader, version, has(has::NAMES).then_some(&mut parameters.names))?;
    }
    parameters.skips_metadata = has(has::SKIP_METADATA);
    if has(has::PAGE_SIZE) {
        parameters.page_size = u32::try_from(reader.int()?).ok().filter(|rows| *rows > 0);
    }
    if has(has::PAGING_STATE) {
        parameters.paging_state = reader.bytes()?.filter(|state| !state.is_empty());
    }
    if has(has::SERIAL_CONSISTENCY) {
        parameters.serial_consistency = Some(consistency::check(reader.short()?)?);
    }
    if has(has::TIMESTAMP) {
        parameters.timestamp = match reader.long()? {
            i64::MIN => return Err(Error::protocol(format!("the default timestamp must be above {}", i64::MIN))),
            micros => Some(Timestamp(micros)),
        };
    }

    parameters.keyspace = has(has::KEYSPACE).then(|| reader.string()).transpose()?;
    if has(has::NOW) {
        return Err(Error::invalid("now_in_seconds is not supported: expiry follows the clocks of the nodes"));
    }
    Ok(parameters)
}

fn values<'a>(
    reader: &mut Reader<'a>,
    version: ProtocolVersion,
    mut names: Option<&mut Vec<&'a str>>,
) -> Result<Vec<BoundValue>> {
    let count = reader.short()?;
    let mut values = Vec::with_capacity(reader.capacity(count, 4));
    for _ in 0..count {
        if let Some(names) = &mut names {
            names.push(reader.string()?);
        }
        values.push(reader.value(version)?);
    }
    Ok(values)
}

fn batch<'a>(reader: &mut Reader<'a>, version: ProtocolVersion) -> Result<Batch<'a>> {
    let kind = match reader.byte()? {
        0 => BatchKind::Logged,
        1 => BatchKind::Unlogged,
        2 => BatchKind::Counter,
        other => return Err(Error::protocol(format!("{other} is not a type of batch"))),
    };

    let count = reader.short()?;
    let mut statements = Vec::with_capacity(reader.capacity(count, 5));
    let mut total = 0;
    for _ in 0..count {
        let query = match reader.byte()? {
            0 => BatchQuery::Text(reader.long_string()?),
            1 => BatchQuery::Prepared(reader.short_bytes()?),
            other => return Err(Error::protocol(format!("{other} is not a kind of statement in a batch"))),
        };

        let values = values(reader, version, None)?;
        total += values.len();
        if total > BATCH_VALUES_MAX {
            return Err(Error::invalid(format!("a batch may have {BATCH_VALUES_MAX} bound values; split it")));
        }
        statements.push((query, values));
    }

    Ok(Batch { kind, statements, parameters: parameters(reader, version)? })
}
