//! The error of a statement or a request, with the code and the fields that Cassandra sends for it.
//!
//! Some messages contain a phrase of Cassandra's, with its capitals, because applications match it. The differential
//! test lists these phrases in `phrases.py`.

use std::net::IpAddr;

use bytes::Bytes;
use trefoil_model::Class;

/// Longest message, in characters. Messages quote names and values, which can have any length.
const MESSAGE_MAX_CHARS: usize = 2_000;

/// The result of everything in this crate that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The error's kind, on which drivers act.
    pub kind: ErrorKind,
    /// The human-readable message: one line, without control characters.
    pub message: String,
}

/// Cassandra's error codes, each with the fields of its ERROR message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorKind {
    /// A bug or a fault of the server.
    Server,
    /// The client broke the protocol.
    Protocol,
    /// Authentication failed.
    BadCredentials,
    /// Too few replicas are alive. Nothing was applied.
    Unavailable {
        /// The consistency level, as the protocol numbers it.
        consistency: u16,
        /// Replicas that the level needs.
        required: u32,
        /// Replicas that are alive.
        alive: u32,
    },
    /// The node has no room for the request. Nothing was applied.
    Overloaded,
    /// The node does not serve requests yet.
    Bootstrapping,
    /// A TRUNCATE failed.
    Truncate,
    /// Too few replicas acknowledged in time. The write may have been applied.
    WriteTimeout {
        /// How many replicas answered.
        replies: Replies,
        /// The kind of write.
        write_type: WriteType,
    },
    /// A conditional write was proposed, and may have been applied. Protocol versions 3 and 4 report a timeout.
    CasWriteUnknown {
        /// How many replicas answered.
        replies: Replies,
    },
    /// Too few replicas answered in time.
    ReadTimeout {
        /// How many replicas answered.
        replies: Replies,
        /// Whether a replica sent data rather than a digest.
        data_present: bool,
    },
    /// Replicas failed to read.
    ReadFailure {
        /// How many replicas answered.
        replies: Replies,
        /// The replicas that failed, each with Cassandra's reason code.
        failures: Vec<(IpAddr, u16)>,
        /// Whether a replica sent data rather than a digest.
        data_present: bool,
    },
    /// A function or an operator failed on its arguments.
    FunctionFailure {
        /// The function's keyspace.
        keyspace: String,
        /// The function's name.
        function: String,
        /// The types of its arguments.
        arguments: Vec<String>,
    },
    /// Replicas failed to write. The write may have been applied.
    WriteFailure {
        /// How many replicas answered.
        replies: Replies,
        /// The replicas that failed, each with Cassandra's reason code.
        failures: Vec<(IpAddr, u16)>,
        /// The kind of write.
        write_type: WriteType,
    },
    /// The text is not CQL.
    Syntax,
    /// The role lacks a right.
    Unauthorized,
    /// The statement is CQL, but cannot be run.
    Invalid,
    /// An option of a keyspace or a table is wrong.
    Config,
    /// The keyspace or table to create exists.
    AlreadyExists {
        /// The keyspace.
        keyspace: String,
        /// The table; empty if the keyspace itself exists.
        table: String,
    },
    /// This node does not know the prepared statement.
    Unprepared {
        /// The ID that the client sent.
        id: Bytes,
    },
}

/// How many replicas answered a request that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replies {
    /// The consistency level, as the protocol numbers it.
    pub consistency: u16,
    /// Replicas that answered.
    pub received: u32,
    /// Replicas that the level needs.
    pub required: u32,
}

/// The kind of a failed write, by which drivers decide whether to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteType {
    /// One statement, not on counters.
    Simple,
    /// A logged batch.
    Batch,
    /// An unlogged batch.
    UnloggedBatch,
    /// A statement or batch on counters.
    Counter,
    /// A logged batch that was not logged.
    BatchLog,
    /// A conditional write.
    Cas,
}

impl WriteType {
    /// Its name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            WriteType::Simple => "SIMPLE",
            WriteType::Batch => "BATCH",
            WriteType::UnloggedBatch => "UNLOGGED_BATCH",
            WriteType::Counter => "COUNTER",
            WriteType::BatchLog => "BATCH_LOG",
            WriteType::Cas => "CAS",
        }
    }
}

impl Error {
    /// An error of any kind. Control characters in `message` are escaped, and a long one is cut.
    pub fn new(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        let mut chars = message.as_ref().chars();
        let mut message = String::new();
        for c in chars.by_ref().take(MESSAGE_MAX_CHARS) {
            if c.is_control() { message.extend(c.escape_debug()) } else { message.push(c) }
        }
        if chars.next().is_some() {
            message += "...";
        }
        Error { kind, message }
    }

    /// An [`ErrorKind::Invalid`].
    pub fn invalid(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Invalid, message)
    }

    /// An [`ErrorKind::Syntax`].
    pub fn syntax(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Syntax, message)
    }

    /// An [`ErrorKind::Protocol`].
    pub fn protocol(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Protocol, message)
    }

    /// An [`ErrorKind::Server`].
    pub fn server(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Server, message)
    }

    /// An [`ErrorKind::Unauthorized`].
    pub fn unauthorized(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Unauthorized, message)
    }

    /// An [`ErrorKind::Config`].
    pub fn config(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Config, message)
    }

    /// The code in the native protocol.
    pub fn code(&self) -> u32 {
        match self.kind {
            ErrorKind::Server => 0x0000,
            ErrorKind::Protocol => 0x000A,
            ErrorKind::BadCredentials => 0x0100,
            ErrorKind::Unavailable { .. } => 0x1000,
            ErrorKind::Overloaded => 0x1001,
            ErrorKind::Bootstrapping => 0x1002,
            ErrorKind::Truncate => 0x1003,
            ErrorKind::WriteTimeout { .. } => 0x1100,
            ErrorKind::ReadTimeout { .. } => 0x1200,
            ErrorKind::ReadFailure { .. } => 0x1300,
            ErrorKind::FunctionFailure { .. } => 0x1400,
            ErrorKind::WriteFailure { .. } => 0x1500,
            ErrorKind::CasWriteUnknown { .. } => 0x1700,
            ErrorKind::Syntax => 0x2000,
            ErrorKind::Unauthorized => 0x2100,
            ErrorKind::Invalid => 0x2200,
            ErrorKind::Config => 0x2300,
            ErrorKind::AlreadyExists { .. } => 0x2400,
            ErrorKind::Unprepared { .. } => 0x2500,
        }
    }
}

/// The core's refusal of a value or a key is the client's mistake; its other errors are the server's.
impl From<trefoil_model::Error> for Error {
    fn from(error: trefoil_model::Error) -> Error {
        let kind = if error.class() == Class::Invalid { ErrorKind::Invalid } else { ErrorKind::Server };
        Error::new(kind, error.to_string())
    }
}
