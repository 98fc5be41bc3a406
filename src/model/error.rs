//! The error type of the core.
//!
//! The whole crate uses one type. Each variant carries the facts, and its message says what to check. [`Error::class`]
//! tells the caller how to react: retry, report unavailability, quarantine a file, or reject the request as invalid.
//! Bytes from a disk or a peer are never asserted on; bad ones yield [`Error::Corrupt`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The Unix error number for a device failure. The standard library has no `ErrorKind` for it.
const EIO: i32 = 5;

/// The Unix error numbers for too many open files, in the process and in the system. They have no `ErrorKind` either.
const EMFILE: i32 = 24;
const ENFILE: i32 = 23;

/// The result of everything in the core that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// How a caller should react to an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The condition is temporary: the same call may succeed soon.
    Retry,
    /// A resource is unavailable, for example a full disk, or a directory that another process holds.
    Unavailable,
    /// Bytes differ from what was written. The file that they came from must not be trusted.
    Corrupt,
    /// The request is invalid, and can never succeed.
    Invalid,
}

/// A description of corrupt bytes, and where they were found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} is corrupt{}: {reason}", self.place())]
pub struct Corrupt {
    /// The kind of thing that was being decoded, as named in `docs/formats.md`: "row", "log record", ...
    pub what: &'static str,
    /// What was expected and what was found.
    pub reason: String,
    /// The file, if it is known. A decoder that sees only bytes leaves it out, and its caller adds it.
    pub file: Option<PathBuf>,
    /// Offset in bytes: within the file if `file` is known, else within the decoded bytes.
    pub offset: Option<u64>,
}

impl Corrupt {
    /// Describes a corruption without a location.
    pub fn new(what: &'static str, reason: impl Into<String>) -> Corrupt {
        Corrupt { what, reason: reason.into(), file: None, offset: None }
    }

    /// Sets the file and the offset.
    pub fn at(mut self, file: &Path, offset: u64) -> Corrupt {
        self.file = Some(file.to_owned());
        self.offset = Some(offset);
        self
    }

    fn place(&self) -> String {
        match (&self.file, self.offset) {
            (Some(file), Some(offset)) => format!(" in {} at byte {offset}", file.display()),
            (Some(file), None) => format!(" in {}", file.display()),
            (None, Some(offset)) => format!(" at byte {offset}"),
            (None, None) => String::new(),
        }
    }
}

/// Why something in the core failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Bytes from a disk or a peer are corrupt.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),

    /// A file was written by a newer Trefoil, or by something else.
    #[error("{} has {what} format version {found}; this build reads versions {oldest} to {newest}", file.display())]
    Version {
        /// The kind of file, as in the table of `codec`.
        what: &'static str,
        /// The file.
        file: PathBuf,
        /// The version it carries.
        found: u32,
        /// The oldest version this build reads.
        oldest: u32,
        /// The newest version this build reads.
        newest: u32,
    },

    /// The operating system refused a file operation.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb: "read", "append to", "sync".
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },

    /// The memtables have reached their budget, and the write was not started. Retry after a flush.
    #[error(
        "memtables are full ({held_bytes} of {budget_bytes} bytes); the write was not applied, retry when a flush has \
         finished"
    )]
    Busy {
        /// Bytes held by all memtables.
        held_bytes: u64,
        /// The configured limit.
        budget_bytes: u64,
    },

    /// Background work was asked to stop, and has had no effect.
    #[error("the operation was stopped before it finished")]
    Stopped,

    /// A block is not in the cache, and the caller has asked not to read from disk.
    #[error("the read needs a block that is not cached")]
    NotCached,

    /// The commit log has failed. After a failed fsync the contents on disk are unknown until a restart replays them.
    #[error("the commit log accepts no more writes ({cause}); check the disk, then restart the node")]
    LogFailed {
        /// The first failure.
        cause: String,
    },

    /// The request names a table that this store does not have.
    #[error("table {table} is not known to this node")]
    UnknownTable {
        /// The table's ID.
        table: crate::TableId,
    },

    /// A corrupt file may hold data that the read needs. Another replica can answer.
    #[error(
        "{} of table {table} is quarantined ({reason}); read its vnodes from another replica", file.display()
    )]
    Quarantined {
        /// The table.
        table: crate::TableId,
        /// The file.
        file: PathBuf,
        /// The damage that was found in the file.
        reason: String,
    },

    /// This node has lost data that the read needs, and is being rebuilt from the other replicas. One of them can
    /// answer.
    #[error("vnode {} of table {table} is being rebuilt on this node; read it from another replica", vnode.0)]
    Withdrawn {
        /// The table.
        table: crate::TableId,
        /// The first requested vnode that cannot be read.
        vnode: crate::Vnode,
    },

    /// An instant restore has not loaded the vnode on this node, and the read cannot fetch it from the bucket.
    #[error("vnode {} of table {table} is not restored on this node yet; see `trefoil restore status`", vnode.0)]
    NotLoaded {
        /// The table.
        table: crate::TableId,
        /// The first such vnode of the read.
        vnode: crate::Vnode,
    },

    /// The data directory belongs to another node or cluster.
    #[error("{} belongs to {found}, but this is {expected}; check `data_dir`", directory.display())]
    WrongDirectory {
        /// The directory.
        directory: PathBuf,
        /// The identity that the directory records.
        found: String,
        /// The identity of the node that tried to open it.
        expected: String,
    },

    /// The data directory is in use by a running process.
    #[error("{} is in use by another process; stop it first", directory.display())]
    Locked {
        /// The directory.
        directory: PathBuf,
    },

    /// A request, a schema change or a value that can never be accepted.
    #[error("{subject}: {reason}")]
    Invalid {
        /// The name of the invalid column, table, setting or key.
        subject: String,
        /// Why it is invalid, and what would be valid.
        reason: String,
    },
}

impl Error {
    /// How the caller should react to this error.
    pub fn class(&self) -> Class {
        match self {
            Error::Corrupt(_) | Error::Version { .. } => Class::Corrupt,
            Error::Busy { .. } | Error::Stopped | Error::NotCached => Class::Retry,
            Error::Io { .. }
            | Error::LogFailed { .. }
            | Error::Locked { .. }
            | Error::Quarantined { .. }
            | Error::NotLoaded { .. }
            | Error::Withdrawn { .. } => Class::Unavailable,
            Error::UnknownTable { .. } | Error::WrongDirectory { .. } | Error::Invalid { .. } => Class::Invalid,
        }
    }

    /// Whether the disk or a disk quota is full. Freeing space resolves the error.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }

    /// Whether the system ran short of a resource that can come back without a restart: disk space, open files or
    /// memory. The same call may succeed soon.
    pub fn is_shortage(&self) -> bool {
        let Error::Io { source, .. } = self else { return false };
        self.is_disk_full()
            || source.kind() == io::ErrorKind::OutOfMemory
            || matches!(source.raw_os_error(), Some(EMFILE | ENFILE))
    }

    /// Describes the damage, if this error shows that a file cannot be read back as it was written: corrupt bytes, a
    /// device error (`EIO`), or a truncated file. Returns `None` for other errors.
    pub fn damage(&self) -> Option<Corrupt> {
        match self {
            Error::Corrupt(corrupt) => Some(corrupt.clone()),
            Error::Io { operation, path, source } => {
                let is_damage = source.raw_os_error() == Some(EIO) || source.kind() == io::ErrorKind::UnexpectedEof;
                let reason = format!("cannot {operation} the file: {source}");
                is_damage.then(|| Corrupt { file: Some(path.clone()), ..Corrupt::new("file", reason) })
            }
            _ => None,
        }
    }

    /// An [`Error::Io`] for `operation` on `path`.
    pub fn io(operation: &'static str, path: &Path, source: io::Error) -> Error {
        Error::Io { operation, path: path.to_owned(), source: Arc::new(source) }
    }

    /// An [`Error::Invalid`].
    pub fn invalid(subject: impl Into<String>, reason: impl Into<String>) -> Error {
        Error::Invalid { subject: subject.into(), reason: reason.into() }
    }

    /// Adds a file and an offset to a corruption that has no file yet. Other errors are returned unchanged.
    pub fn in_file(self, file: &Path, offset: u64) -> Error {
        match self {
            Error::Corrupt(corrupt) if corrupt.file.is_none() => Error::Corrupt(corrupt.at(file, offset)),
            other => other,
        }
    }
}
