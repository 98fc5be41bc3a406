//! The reasons for rejecting a metadata entry.

use bytes::Bytes;
use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_bytes};

/// The machine-readable kind of a [`Refusal`]. The numbers are sent between nodes and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Reason {
    /// No node has this ID.
    UnknownNode = 1,
    /// A keyspace or table with this name, or a table with this ID, already exists.
    Exists = 2,
    /// There is no keyspace of this name.
    UnknownKeyspace = 3,
    /// There is no table of this name.
    UnknownTable = 4,
    /// The replication names a region that has no nodes.
    UnknownRegion = 5,
    /// The replication factor is zero, or exceeds the number of zones in the region.
    BadCopies = 6,
    /// A name is empty, too long, or contains invalid characters.
    BadName = 7,
    /// The columns do not form a valid table: the partition key is missing, a key column is in the wrong place, or
    /// there is a static column but no clustering column.
    BadKey = 8,
    /// A column of the primary key has a type that cannot be ordered or hashed.
    KeyType = 9,
    /// Two columns share a name.
    DuplicateColumn = 10,
    /// An option has an invalid value.
    BadOption = 11,
    /// A limit on the number of objects is reached.
    TooMany = 12,
    /// The members of a new cluster contradict each other.
    BadMembers = 13,
    /// There is no column of this name in the table.
    UnknownColumn = 14,
    /// The table's version differs from the one that the change expects.
    OtherVersion = 15,
    /// The type is invalid, or not allowed for this column.
    BadType = 16,
    /// There is no user-defined type of this name.
    UnknownType = 17,
    /// The object is in use by another object or an operation.
    InUse = 18,
    /// The change needs a higher cluster level.
    Level = 19,
    /// There is no role of this name.
    UnknownRole = 20,
    /// There is no index of this name.
    UnknownIndex = 21,
}

impl Reason {
    const ALL: [Reason; 21] = [
        Reason::UnknownNode,
        Reason::Exists,
        Reason::UnknownKeyspace,
        Reason::UnknownTable,
        Reason::UnknownRegion,
        Reason::BadCopies,
        Reason::BadName,
        Reason::BadKey,
        Reason::KeyType,
        Reason::DuplicateColumn,
        Reason::BadOption,
        Reason::TooMany,
        Reason::BadMembers,
        Reason::UnknownColumn,
        Reason::OtherVersion,
        Reason::BadType,
        Reason::UnknownType,
        Reason::InUse,
        Reason::Level,
        Reason::UnknownRole,
        Reason::UnknownIndex,
    ];

    /// The number that represents this reason on the wire.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The reason with this number, if there is one.
    pub fn from_code(code: u8) -> Option<Reason> {
        Reason::ALL.into_iter().find(|reason| reason.code() == code)
    }
}

/// Why an entry was rejected. A rejected entry stays in the log, but has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {explanation}")]
pub struct Refusal {
    /// The kind of the refusal.
    pub reason: Reason,
    /// The name of the offending object, such as a keyspace, table, column or option.
    pub subject: String,
    /// What is wrong, and how to correct it.
    pub explanation: String,
}

impl Refusal {
    /// Creates a refusal.
    pub fn new(reason: Reason, subject: impl Into<String>, explanation: impl Into<String>) -> Refusal {
        Refusal { reason, subject: subject.into(), explanation: explanation.into() }
    }

    /// Encodes the refusal, for the leader of the log to send to the proposing node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.reason.code()];
        put_bytes(&mut out, self.subject.as_bytes());
        put_bytes(&mut out, self.explanation.as_bytes());
        out
    }

    /// Decodes the output of [`Refusal::encode`].
    pub fn decode(bytes: Bytes) -> Result<Refusal> {
        let mut reader = Reader::new("refusal", bytes);
        let code = reader.u8()?;
        let reason = Reason::from_code(code).ok_or_else(|| reader.corrupt(format!("unknown refusal reason {code}")))?;
        let refusal = Refusal { reason, subject: reader.text()?, explanation: reader.text()? };
        reader.end()?;
        Ok(refusal)
    }
}
