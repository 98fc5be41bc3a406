//! The data model as plain values, and its encodings ([`codec`]). There are no files and no clock here.
//!
//! ```text
//! Keyspace ─► Table ─► Partition   key, token; Deletion?; static Row?
//!                        │
//!                        ├─► Row      ClusteringKey; Liveness? (the marker); Deletion?; Cells by column id;
//!                        │          Complex columns: Deletion?; Cells by path
//!                        └─► Range    Bound .. Bound; Deletion
//! ```
//!
//! [`reconcile`] merges two versions of any item. It is a pure function of the stored fields: commutative, associative,
//! idempotent, and independent of when a replica compacted or read its clock. [`Merge`] applies it to any number of
//! sorted streams. All values are in CQL's serialized form; [`Value`] is their typed representation.

// The tests of other crates include `arbitrary` and `naive` too.
#[cfg(test)]
extern crate self as trefoil_model;

#[cfg(test)]
pub(crate) mod arbitrary;
pub mod calendar;
pub mod catch_up;
pub(crate) mod cell;
pub mod change_log;
pub mod codec;
pub mod cold;
pub mod collection;
pub mod column_match;
pub(crate) mod compaction;
pub(crate) mod complex;
pub(crate) mod cost;
pub(crate) mod counter;
pub(crate) mod ddl;
pub mod decimal;
mod duration;
mod error;
pub(crate) mod fragment;
pub(crate) mod index;
pub mod inert;
mod invalid;
pub mod invariant;
pub(crate) mod key;
pub mod level;
pub mod list;
pub(crate) mod merge;
pub(crate) mod mutation;
#[cfg(test)]
#[allow(dead_code, reason = "each crate's tests use a part")]
pub(crate) mod naive;
pub(crate) mod name;
pub mod ordered;
pub mod pacing;
pub(crate) mod point_lookup;
pub mod purge;
pub(crate) mod query;
pub(crate) mod ranges;
pub mod reconcile;
pub(crate) mod row;
pub(crate) mod schema;
pub mod shell;
pub mod storage_options;
pub mod text;
pub mod tie;
pub(crate) mod time;
pub(crate) mod token;
pub(crate) mod types;
pub mod usertype;
pub mod value;
pub(crate) mod view;

pub use cell::{Cell, CellKind, Deletion, Liveness, LivenessKind};
pub use compaction::{CompactionOptions, SCALING_LEVELS_MAX, Scaling};
pub use complex::Complex;
pub use cost::ReadCost;
pub use counter::{Counter, Shard};
pub use ddl::{
    AlterTable, AlterType, ColumnDefinition, CreateKeyspace, CreateTable, CreateType, DdlStatement, DropKeyspace,
    DropTable, DropType, OptionChanges, TruncateTable,
};
pub use error::{Class, Corrupt, Error, Result};
pub use fragment::{Direction, Fragment, PartitionHeader};
pub use index::{CLASS_OPTION, CreateIndex, DropIndex, Index, IndexKind, IndexTarget, SASI_CLASS};
pub use inert::{InertOptions, InertValue};
pub use invalid::Invalid;
pub use key::{Bound, ClusteringKey, Edge, KEY_MAX_BYTES, PartitionKey, Slice};
pub use merge::{Merge, PASSED_MAX, Reconcile, Reserve, Step, Stream, TakeRow};
pub use mutation::{Mutation, MutationBuilder, RangeDeletion};
pub use name::{Identity, MutationId, NodeId};
pub use point_lookup::{PointLookup, SingleRow};
pub use purge::PurgeBy;
pub use query::{Page, PageEnd, PagePosition, ReadCommand, RowPosition, ScanRange, Target};
pub use ranges::Ranges;
pub use row::{Place, Row};
pub use schema::{
    Column, ColumnId, ColumnKind, Durability, InternalTable, Keyspace, KeyspaceId, LiveColumns, Order, Table, TableId,
    TableOptions, Timestamps,
};
pub use time::{CLOCKS_APART_US, COMMIT_WINDOW_US, DOUBT_US_MAX, EXPIRY_MAX_S, Instant, Stamp, TTL_MAX_S, Timestamp};
pub use token::{Token, TokenRange, Vnode, VnodeBits, fingerprint};
pub use types::{TYPE_DEPTH_MAX, TYPE_PARTS_MAX, Type, UnknownType, VECTOR_DIMENSION_MAX};
pub use usertype::{Field, UserType, UserTypes};
pub use value::Value;
pub use view::{View, ViewAction, ViewChange, ViewCondition};
