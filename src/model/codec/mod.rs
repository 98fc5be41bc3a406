//! The binary encodings of everything that is stored or sent.
//!
//! Mutations, rows and stream entries have one encoding each. The coordinator encodes a write once, and the same bytes
//! go to its commit log, every peer, the memtable and SSTables. Decoders are strict: they accept exactly the encoder's
//! output, so that equal rows have equal bytes, and return [`crate::Corrupt`] for anything else.
//!
//! Integers are little-endian unless they are part of a key or a CQL value. Varints are LEB128 in their shortest form;
//! signed ones are zigzag-encoded.
//!
//! | persisted kind | magic | format version | written by |
//! |---|---|---|---|
//! | log segment | `TRFLLOG1` | 1 | `trefoil_storage::commitlog` |
//! | SSTable | `TRFLSST1` | 4; 6 with zstd; reads 1 to 6 | `trefoil_storage::sstable` |
//! | manifest | `TRFLMAN1` | 1 | `trefoil_storage::store` |
//! | manifest of a snapshot | `TRFLSNP1` | 1 | `trefoil_storage::snapshot` |
//! | identity of a data directory | `TRFLIDT1` | 1 | `trefoil_storage::store` |
//! | metadata entry (without magic), cluster state | `TRFLMET1` | entry 1; state 1 to 6 | `trefoil_meta::metadata` |
//! | log of the metadata voters | `TRFLMLG1` | 1 | the server's `metadata_log` |
//! | objects of a backup | `TRFLBKP1` | 1 | `trefoil_backup::objects` |
//! | cursor of a change stream | `TRFLCUR1` | 1 | `feed` |
//! | persisted clock bound | `TRFLCLK1` | 1 | the server's `jobs::timekeeping` |
//! | checkpoint of a restore | `TRFLRST1` | 2; reads 1 and 2 | `restore` |

pub(crate) mod checked;
pub mod compress;
pub mod entry;
pub mod frame;
pub mod mutation;
pub mod position;
pub mod record;
pub mod row;
pub mod sha256;
pub mod sink;
pub mod skim;
pub(crate) mod tag;
pub mod types;
pub mod varint;
pub mod vnode_set;
pub mod wire;
mod wire_types;

pub use checked::CheckedRecord;
pub use record::{Record, RecordKind};
pub use row::EncodedRow;
pub use tag::{PaxosTag, Reversal, RevertedColumns};

#[cfg(test)]
mod tests;
