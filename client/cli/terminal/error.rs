//! Why a command failed.

use std::io;
use std::path::Path;

use tonic::Code;
use trefoil_driver::recipes::RecipeError;
use trefoil_proto::v1::Hazard;
#[cfg(feature = "backup")]
use trefoil_s3::Class;

use super::fault::{Fault, Stopped};
use super::wording::count;

/// The result of everything in a command that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster, or the client by itself, refused a request.
    #[error(transparent)]
    Client(#[from] trefoil_driver::Error),

    /// An operation on an object failed.
    #[error(transparent)]
    Recipe(#[from] RecipeError),

    /// The ring's target was replaced while a command waited for it.
    #[error("the ring's target was changed or withdrawn before it was reached; see `trefoil ring target`")]
    TargetChanged,

    /// An object does not exist.
    #[error("there is no object {name:?} in keyspace {keyspace}")]
    NoObject {
        /// The keyspace.
        keyspace: String,
        /// The object's name.
        name: String,
    },

    /// Every endpoint refused the connection.
    #[error(
        "no node is listening at {endpoints}; start one (`trefoild dev`), set --endpoint, or wait with --connect-wait"
    )]
    NotListening {
        /// The endpoints, separated by commas.
        endpoints: String,
    },

    /// The input does not match the table.
    #[error(transparent)]
    Input(#[from] Fault),

    /// A keyspace or table does not exist.
    #[error("{what} {name} does not exist; see `trefoil schema show`")]
    Missing {
        /// "keyspace" or "table".
        what: &'static str,
        /// The name of the keyspace or table.
        name: String,
    },

    /// A CQL file has a syntax error.
    #[error("{file}: {error}; no statement was applied")]
    Statements {
        /// The file.
        file: String,
        /// The position and the reason.
        error: trefoil_model::Error,
    },

    /// A CQL file has several mistakes, which have already been printed.
    #[error("{file}: found {}; no statement was applied", count(problems, "problem"))]
    Mistakes {
        /// The file.
        file: String,
        /// The number of mistakes.
        problems: usize,
    },

    /// The call that applies a CQL file ended without a result.
    #[error("{0}; some statements may have been applied, see `trefoil schema show`")]
    Interrupted(Box<trefoil_driver::Error>),

    /// A statement was refused; earlier ones were applied.
    #[error("statement {number} ({statement}): {error}; {} applied before it", count(number - 1, "statement"))]
    Statement {
        /// The statement's number, counted from 1.
        number: usize,
        /// The statement's title.
        statement: String,
        /// The reason for the refusal.
        error: Box<trefoil_driver::Error>,
    },

    /// A statement of `trefoil cql` or `trefoil shell` failed.
    #[error("{0}")]
    Cql(String),

    /// `trefoil changes` cannot use its cursor, or cannot deliver an event.
    #[error("{0}")]
    Changes(String),

    /// An operation on a file, or on the standard input or output, failed.
    #[error("cannot {operation} {what}: {source}")]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },

    /// Output cannot be written.
    #[error("cannot write to {what}: {source}")]
    Write {
        /// The file or stream.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },

    /// Conflicting or missing options.
    #[error("{0}")]
    Usage(&'static str),

    /// Like `Usage`, with a message that names a value.
    #[error("{0}")]
    Arguments(String),

    /// Reading a store's files without a cluster failed.
    #[error(transparent)]
    Store(#[from] trefoil_model::Error),

    /// A certificate cannot be issued or read.
    #[error(transparent)]
    Certificates(#[from] trefoil_driver::certs::Error),

    /// An object store request failed, or an object is damaged.
    #[cfg(feature = "backup")]
    #[error(transparent)]
    Bucket(#[from] trefoil_s3::Error),

    /// A hazard forbids reading a point in time from the bucket.
    #[cfg(feature = "backup")]
    #[error("{error}")]
    Hazardous {
        /// The hazard's code.
        hazard: Hazard,
        /// The refusal.
        error: Box<trefoil_s3::Error>,
    },

    /// The source of a mirror no longer grows.
    #[cfg(feature = "backup")]
    #[error(
        "cluster {cluster} has archived nothing since {last}; if it was restored, give the mirror and prune jobs the \
         new cluster's ID from `trefoil status`; if the source has stopped on purpose, pass --max-age-h 0"
    )]
    SourceStopped {
        /// The cluster's ID.
        cluster: uuid::Uuid,
        /// When its newest log chunk was made.
        last: trefoil_model::Stamp,
    },

    /// A directory contains no SSTables.
    #[error("there is no .sst file in {directory}")]
    NoSstables {
        /// The directory.
        directory: String,
    },

    /// No node has the snapshot.
    #[error("no node has a snapshot named {name:?}; see `trefoil snapshot list`")]
    NoSnapshot {
        /// The name that was given.
        name: String,
    },

    /// A backup did not complete.
    #[error("backup {backup}: {reason}")]
    Backup {
        /// The backup's ID.
        backup: uuid::Uuid,
        /// The backup's state.
        reason: String,
    },

    /// A directory is not a snapshot.
    #[error("{directory} is not a snapshot (no SNAPSHOT file); use store/snapshots/ID in a node's data directory")]
    NotASnapshot {
        /// The directory.
        directory: String,
    },

    /// The snapshot of a table that was removed while it was loading.
    #[error(
        "the snapshot in {directory} was taken while its table was being restored, so it may lack rows and have deleted \
         ones; restore the table from a backup, or pass --accept-incomplete"
    )]
    PartialSnapshot {
        /// The directory.
        directory: String,
    },

    /// A snapshot does not contain the table.
    #[error("the snapshot in {directory} does not contain table {table}")]
    NotInSnapshot {
        /// The table.
        table: String,
        /// The directory.
        directory: String,
    },

    /// The snapshots contain different tables of the same name.
    #[error(
        "the snapshots contain two different tables named {table} (IDs {} and {}); export them separately",
        ids[0],
        ids[1]
    )]
    TwoTables {
        /// Their name.
        table: String,
        /// Their IDs.
        ids: [String; 2],
    },

    /// A check found problems, which have already been printed.
    #[error("found {}", count(.0, "problem"))]
    Faults(usize),

    /// An import stopped; everything up to a line is in the table.
    #[error(transparent)]
    Import(#[from] Stopped),

    /// A step of a migration failed, or found problems or differences.
    #[cfg(feature = "migrate")]
    #[error("{0}")]
    Migration(String),

    /// A migration cannot read some rows, although it may be able to read others.
    #[cfg(feature = "migrate")]
    #[error("{0}")]
    Unreadable(String),

    /// Some nodes failed; their errors have already been printed.
    #[error("the command failed on {failed} of {}", count(asked, "node"))]
    Nodes {
        /// The number of nodes that failed.
        failed: usize,
        /// The number of nodes that were asked.
        asked: usize,
    },

    /// A repair job has not proven everything equal.
    #[error("repair job {job}: {reason}")]
    Repair {
        /// The job's ID.
        job: u64,
        /// The job's state.
        reason: String,
    },

    /// A node fails a health check, or cannot be asked.
    #[error("{0}")]
    Health(String),

    /// A new region lacks nodes. The text says how to start them.
    #[error("{0}")]
    Region(String),

    /// A ring plan has not reached its goal.
    #[error("plan {plan} {reason}; see `trefoil node list`")]
    Plan {
        /// The plan's ID.
        plan: String,
        /// How the plan ended.
        reason: &'static str,
    },

    /// Replicas differ.
    #[error("replicas differ in {}", count(partitions, "partition"))]
    Differing {
        /// The number of partitions that differ.
        partitions: u64,
    },

    /// Some vnodes could not be compared.
    #[error("{vnodes} of {} could not be compared on all replicas", count(all, "vnode"))]
    NotCompared {
        /// The number of vnodes that were not compared.
        vnodes: u32,
        /// The total number of vnodes.
        all: u32,
    },

    /// A benchmark could not write its initial rows.
    #[error("cannot write {errors} of {} before the benchmark; last error: {last}", count(keys, "key"))]
    Fill {
        /// The number of failed writes.
        errors: u64,
        /// The total number of keys.
        keys: u64,
        /// The last error.
        last: String,
    },

    /// A benchmark read wrong rows.
    #[error("verification failed for {}; the first: {first}", count(violations, "read"))]
    Verification {
        /// The number of wrong reads.
        violations: u64,
        /// The first row, and what was wrong with it.
        first: String,
    },

    /// A fault could not be caused or healed, or the demo failed.
    #[error("{0}")]
    Chaos(String),

    /// No operation of a benchmark succeeded.
    #[error("no operation succeeded ({errors} attempted); last error: {last}")]
    Bench {
        /// The number of failed operations.
        errors: u64,
        /// The last error.
        last: String,
    },
}

impl Error {
    /// A failed operation on a file or a stream.
    pub fn io(operation: &'static str, what: impl Into<String>, source: io::Error) -> Error {
        Error::Io { operation, what: what.into(), source }
    }

    /// A failed operation on the file at `path`.
    pub fn file(operation: &'static str, path: &Path, source: io::Error) -> Error {
        Error::io(operation, path.display().to_string(), source)
    }

    /// A failure to write to a file or a stream.
    pub fn write(what: impl ToString, source: io::Error) -> Error {
        Error::Write { what: what.to_string(), source }
    }

    /// A failure to write to the standard output.
    pub fn stdout(source: io::Error) -> Error {
        Error::write("the standard output", source)
    }

    /// Whether the reader of the output has closed the pipe.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Error::Write { source, .. } if source.kind() == io::ErrorKind::BrokenPipe)
    }

    /// The gRPC status of the failure, if a single request or a name has caused it.
    fn code(&self) -> Option<Code> {
        match self {
            Error::Client(error) => Some(error.code()),
            Error::Interrupted(error) | Error::Statement { error, .. } => Some(error.code()),
            Error::NotListening { .. } => Some(Code::Unavailable),
            Error::Missing { .. } | Error::NoObject { .. } | Error::NoSnapshot { .. } => Some(Code::NotFound),
            #[cfg(feature = "backup")]
            Error::Bucket(error) => Some(bucket_code(error)),
            #[cfg(feature = "backup")]
            Error::Hazardous { error, .. } => Some(bucket_code(error)),
            _ => None,
        }
    }

    /// The name that gRPC gives to that status, such as `NOT_FOUND`.
    pub fn code_name(&self) -> Option<String> {
        let mut name = String::new();
        for letter in format!("{:?}", self.code()?).chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_uppercase());
        }
        Some(name)
    }

    /// The code of the hazard for which a recovery was refused, such as `CONFLICT`.
    pub fn hazard_name(&self) -> Option<&'static str> {
        let hazard = match self {
            Error::Client(trefoil_driver::Error::Refused { error, .. }) => error.detail.as_ref()?.hazard(),
            #[cfg(feature = "backup")]
            Error::Hazardous { hazard, .. } => *hazard,
            _ => Hazard::Unspecified,
        };
        if hazard == Hazard::Unspecified {
            return None;
        }
        hazard.as_str_name().strip_prefix("HAZARD_")
    }

    /// The exit code: 2 for a usage error, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        if matches!(self, Error::Usage(_) | Error::Arguments(_) | Error::Recipe(RecipeError::Invalid(_))) {
            2
        } else {
            1
        }
    }
}

#[cfg(feature = "backup")]
fn bucket_code(error: &trefoil_s3::Error) -> Code {
    match error.class {
        Class::Retry => Code::Unavailable,
        Class::NotFound => Code::NotFound,
        Class::Denied => Code::PermissionDenied,
        Class::Damaged if !error.is_archived() => Code::DataLoss,
        Class::Damaged | Class::Conflict | Class::Invalid => Code::FailedPrecondition,
    }
}
