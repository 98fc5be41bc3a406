//! Internals that other crates of this workspace need. They may change in any release.

pub use crate::model::change_log::PartKey;
pub use crate::model::invariant::BROKEN_INVARIANT;
pub use crate::model::time::CLOCKS_APART_US;

/// The decisions of archiving and of backups.
pub mod archive {
    pub use crate::archive::{
        CHUNK_BYTES, Completeness, CutLog, DrainRound, DrainRounds, End, Judgement, Mark, NextChunk, PendingStates,
        Share, earliest_cut, judge, part_of, precedes,
    };
    pub use crate::backup::checkpoints::{
        CHECKPOINT_TAG, CheckpointSchedule, LogGrowth, checkpoint_id, is_checkpoint_id,
    };
    pub use crate::backup::empty::{EMPTY_BACKUP, empty_manifest, empty_part};
    pub use crate::backup::followed::ReachCache;
    pub use crate::backup::gap::{GAP_TAG, LogGap};
    pub use crate::backup::gathering::Gathering;
    pub use crate::backup::objects::batch_checkpoint::{BatchCheckpoint, BatchEntry};
    pub use crate::backup::objects::log_summary::{LogSummary, SUMMARIES, SUMMARY_CHUNKS, SummarizedChunk, SummaryKey};
    pub use crate::backup::objects::sections::PartSections;
    pub use crate::backup::objects::sharing::{Sharing, Watermarks};
    pub use crate::backup::writer::{REFUSED_WRITER, WriterRecord, claim_key};
}

/// The decisions of a rewind of single partitions.
pub mod partitions {
    pub use crate::restore::partitions::{
        Backdating, ColumnMatch, KeyedRow, Rewrite, RewriteClock, RewriteSize, RowChange, VisibleRows, WriteTimes,
        check_rewindable, compare, visible,
    };
}

/// The decisions of a revert.
pub mod revert {
    pub use crate::codec::tag::{Reversal, RevertedColumns};
    pub use crate::requests::write::compensation::Compensation;
    pub use crate::restore::revert::{
        Batches, Collector, Comparison, Interval, Mutations, Obstacle, PartitionHistory, PartitionLog, Place, RowFix,
        Survey, Touched,
    };
}

/// The changes that a load makes to old data, and how an undo decides on them.
pub mod adapt {
    pub use crate::restore::adapter::{Adaptation, Adapter};
    pub use crate::restore::overlap::{
        Claims, ListedRow, LiveBatch, LivePartition, OpenWrites, Overlap, PartitionOverlap, PurgeRisk, TimestampSurvey,
        Verdict, WITHHELD_BYTES_MAX,
    };
}

/// How well the zones are aligned.
pub mod copysets {
    pub use crate::ring::copysets::{copysets, partners_to_remove};
}

/// A declared size of the ring, and the decisions that keep it.
pub mod sizing {
    pub use crate::metadata::{DeclaredSize, SizeChange};
    pub use crate::topology::sizing::{Census, Delay, Obstacle, Situation, SizeStep, Sizer, ZoneCensus};
}

/// Sorting and collecting with little machine code.
pub mod cold {
    pub use crate::model::cold::{ColdSort, CollectMap};
}

/// Damaged objects in a bucket.
pub mod damage {
    pub use crate::backup::damage::{
        CLOSED, DAMAGE_TAG, RECORDS, check_object, is_backup_object, may_replace, newest_bases, object_of, record_of,
        replacement_id,
    };
    pub use crate::restore::precheck::{
        RewindObject, has_pin_expired, needs_pin, objects_to_read, pin_name, rewind_of_pin,
    };
}

/// The decisions of a restore drill.
pub mod drill {
    pub use crate::drill::{
        DrillLedger, Finding, Judge, Outcome, Plan, Reference, Sample, Scratch, Summary, TableRecord, Verdict, compare,
        has_reached, refusal,
    };
}

/// The events that record a TRUNCATE or DROP.
pub mod events {
    pub use crate::events::aftermath::Aftermath;
    pub use crate::events::removal::{Before, ListedEvent, Removal, Removed, WARNED_US};
}

/// The change stream.
pub mod feed {
    pub use crate::feed::{
        Action, FeedError, Gateway, Notices, Now, Outlook, PullTicket, ReadTicket, Subscription, cursor, pull, source,
    };
}

/// The errors of repair that the server tells apart.
pub mod repair {
    pub use crate::repair::stream::error::FillError;
}

/// Predicates, and the commands that carry them to replicas.
pub mod index {
    pub use crate::index::{Analyzer, Like, Limit, NominateCommand, Predicate, Ranking, Similarity, Test};
    pub use crate::restore::index_coverage::{IndexCoverage, loaded_index_bytes};
}

/// The encoding of the lists in index files.
pub mod index_file {
    pub use crate::index::{put_addresses, read_addresses};
}

/// The values of keys.
pub mod keys {
    pub use crate::model::decimal::normal_form;
}

/// Changes that would discard the last copy of a moving vnode.
pub mod last_copies {
    pub use crate::topology::last_copies::{LastCopies, RollForward, check_recovery, unrecorded_before};
    pub use crate::topology::withdrawal::{Copies, Decision, Withdrawal};
}

/// Rate limits, backoff, and the pacing of background work.
pub mod pacing {
    pub use crate::model::pacing::{Rate, RateLimiter, backoff};
    pub use crate::pacer::{Delays, Pacer, WINDOW_US};
    pub use crate::repair::batch_size::BatchSize;
    pub use crate::vfs::burst::set_burst_bytes;
}

/// The decisions about half-working nodes.
pub mod probation {
    pub use crate::liveness::backlog::Backlogs;
    pub use crate::liveness::probation::{
        Candidacy, Fault, LinkWatch, LossWatch, OwnCondition, Probation, Report, Segments, Succession,
    };
}

/// The decisions of a prune.
pub mod prune {
    pub use crate::backup::needed::{FILE_PARTITIONS, Needed, Verdict};
    pub use crate::backup::objects::list_id::{ListId, Partition};
    pub use crate::backup::objects::maintenance::{
        HORIZON, JOB_SETTINGS, JobSettings, LastRun, MAINTENANCE, PRUNE_JOB, PRUNED, PruneRecord, RUNS, UNPRUNED_DAYS,
        mirror_job, needs_prune, seal, unseal,
    };
}

/// Merging the mutations of a partition in limited memory.
pub mod windows {
    pub use crate::memtable::window::{Window, WindowedRows};
}

/// The decisions of a restore.
pub mod restore {
    pub use crate::restore::differences::replication_differences;
    pub use crate::restore::outage_level::level_in_outage;
    pub use crate::restore::{
        Action, BASE_WINDOW_BYTES, BaseBucket, CHOICE_VERSION, CatchUpAction, CatchUpTask, Checkpoint, CheckpointFile,
        Driver, Extract, Findings, Forecast, Hydration, HydrationStep, IncompleteTable, LogTail, MergeError,
        NotUndoable, Owned, OwnedError, PointInTime, ReachError, Reached, Refusal, RegionMapping, RegionOutage,
        RemovalError, RemovalTimes, Replay, Resolved, Selection, Service, ServiceChanges, Source, Span, Step,
        TableCopies, TableLoad, TaskProgress, TaskState, Undecodable, UndoPlan, Wanted, attach_local, both,
        chunks_to_replay, has_records_through, newest_state, replicas_to_copy, resume, spanned_bytes, vnodes_in,
    };
}

/// The hazards of a point in time, and what each recovery command does about them.
pub mod hazards {
    pub use crate::restore::hazards::{
        Beyond, Consent, DoubtfulCell, Hazard, HazardKind, Recovery, Ruling, Subject, first_refused, ruling,
    };
}

/// The data that a restore loads beyond the mutations up to its point in time.
pub mod extras {
    pub use crate::requests::write::part::SalvageObstacle;
    pub use crate::restore::batches::{BatchParts, BatchSearch};
    pub use crate::restore::extra_load::ExtraLoad;
    pub use crate::restore::later_loads::{LaterLoad, SalvagedLoads};
    pub use crate::restore::salvage::{ChunkRun, Salvage, salvage_chunk, salvaged_records};
    pub use crate::restore::unsent::{Held, Unsent};
}

pub use crate::model::shell::shell_word;

/// The earlier loads whose data a backup lacks.
pub mod origins {
    pub use crate::backup::objects::origin::{HoldObject, LoadMarker, ORIGIN_TAG, running_loads};
    pub use crate::restore::holds_token;
    pub use crate::restore::origins::overlap;
}

/// The CQL lexer.
pub mod lexer {
    pub use crate::cql::constants::Constant;
    pub use crate::cql::lexer::{Dialect, Kind, Token, tokens, words};
}
