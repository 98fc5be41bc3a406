//! The decisions of a restore. The server and the simulation fetch the objects, make the calls and pass in the time.
//!
//! ```text
//!   log_tail, reached   do a backup and its logs reach the time? ─► point_in_time: the sources, and whose copies to read
//!   reach_error         why they do not
//!   borrowed            copies whose SSTables are those of another replica
//!   final_contents      where the logs record a TRUNCATE, a DROP or a rewind's swap
//!   origins             the earlier loads whose data the backup lacks
//!   hazards             what may be wrong with that time, and what each command does about it
//!   plan                the keyspaces and tables to create ─► RestoreBegun in the metadata
//!   differences         how the resulting schema differs from the backup's
//!   forecast            the predicted times to open and to finish
//!   service             the roles and settings to bring back with them
//!   driver              starts a task on every node, and opens the tables ─► Restored
//!   task, copies        one node's steps: SSTables to copy or merge, and log chunks for replay ─► checkpoint
//!   precheck            the objects that are read before a rewind begins
//!   undoable            whether a backup could undo a rewind that is about to begin
//!   batches, salvage    logged batches that were open at the time, and later writes ─► extra_load
//!   hydration           an instant restore: the base under each table, and the order of the steps ─► open_files
//!   catch_up            a node that was down loads the open tables
//!   undo                merges what a TRUNCATE or DROP removed into the live tables ─► UndoBegun in the metadata
//!   overlap             the live rows that an undo must not change ─► adapter, which also renumbers columns
//!   revert              removes the effect of a window of writes from a live table, and keeps all others
//!   partitions          rewinds single partitions
//!   unsent              the writes that a lost region has archived, but never sent to a surviving replica
//! ```
//!
//! **Invariant:** a restored table holds the merge of the chosen copies and of their log records up to the point in
//! time, tombstones included, however often its tasks are interrupted.

pub mod adapter;
pub mod batches;
mod borrowed;
mod catch_up;
mod checkpoint;
mod copies;
pub mod differences;
mod driver;
pub mod extra_load;
mod final_contents;
mod forecast;
pub mod hazards;
mod hydration;
pub mod index_coverage;
pub mod later_loads;
mod log_tail;
mod open_files;
pub mod origins;
pub mod outage_level;
pub mod overlap;
pub mod partitions;
mod plan;
mod point_in_time;
pub mod precheck;
mod reach_error;
mod reached;
mod replay;
pub mod revert;
pub mod salvage;
mod service;
mod task;
mod undo;
mod undoable;
pub mod unsent;

pub use catch_up::{CatchUpAction, CatchUpTask, replicas_to_copy};
pub use checkpoint::{Checkpoint, CheckpointFile, resume};
pub use copies::{Extract, TableCopies, both, holds_token, vnodes_in};
pub use driver::{Action, Driver, TaskProgress, TaskState};
pub use final_contents::RemovalTimes;
pub use forecast::{Forecast, spanned_bytes};
pub use hydration::{Hydration, HydrationStep, attach_local};
pub use log_tail::{LogTail, Span, Undecodable, newest_state};
pub use open_files::{BASE_WINDOW_BYTES, BaseBucket};
pub use plan::{Refusal, RegionMapping, Selection, Wanted};
pub use point_in_time::{CHOICE_VERSION, Findings, IncompleteTable, PointInTime, Resolved, Source};
pub use reach_error::{ReachError, RegionOutage, RemovalError};
pub use reached::Reached;
pub use replay::{Replay, has_records_through};
pub use service::{Service, ServiceChanges};
pub use task::{Owned, OwnedError, Step, TableLoad, chunks_to_replay};
pub use undo::{MergeError, UndoPlan};
pub use undoable::NotUndoable;
