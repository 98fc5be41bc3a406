//! What can happen, and what nodes and clients say to each other.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::{Consistency, Digest, FailureReason, Unseen};
use trefoil_cluster::repair::{Found, PageAnswer};
use trefoil_cluster::requests::{Reply, WriteRequest};
use trefoil_meta::metadata::Entry;
use trefoil_model::{Direction, NodeId, ReadCommand, Stamp};
use trefoil_storage::received::{ReceivedSet, ReceivedSets, Slice};

use super::audit::Audit;
use super::backups::BackupEvent;
use super::faults::Fault;
use super::operator::Operation;
use super::serial::SerialEvent;

/// Something that happens to the whole, a node or a client. `run` is the life of a process: what was meant for an
/// earlier one is forgotten.
#[derive(Debug)]
pub enum Event {
    Backup(BackupEvent),
    Deliver {
        from: usize,
        to: usize,
        generation: u64,
        message: Message,
    },
    /// The other process closed the connection.
    Hangup {
        node: usize,
        peer: usize,
    },
    /// An attempt to connect.
    Connect {
        node: usize,
        peer: usize,
    },
    Start {
        node: usize,
    },
    /// A node that starts asks the others what they know of it.
    Handshake {
        node: usize,
    },
    /// It has been told.
    Begin {
        node: usize,
    },
    /// A node learns of the latest metadata.
    Learn {
        node: usize,
    },
    Timer {
        node: usize,
        run: u64,
        timer: Timer,
    },
    /// A request reaches a node.
    Request {
        node: usize,
        call: u64,
        request: Request,
    },
    /// An answer reaches a client.
    Answer {
        call: u64,
        answer: Answer,
    },
    /// A client waits no longer.
    GiveUp {
        call: u64,
    },
    /// A client wants something.
    Want {
        client: usize,
    },
    /// A burst of counter increments.
    Increment,
    /// Clients of conditional writes and logged batches act, or a fault hits them.
    Serial(SerialEvent),
    /// A schema change.
    AddColumn,
    /// The operator changes the ring.
    Operate(Operation),
    /// An entry of the driver reaches the metadata log.
    Propose(Box<Entry>),
    /// The replicas of vnodes that have lost data are compared.
    Compare,
    /// A node stops for good.
    Retire {
        node: usize,
    },
    /// Time to look whether plans and replacements have finished.
    AwaitRest,
    /// Clients begin to backdate their writes to a table.
    Burst,
    /// The options by which a table is purged change.
    Alter {
        table: usize,
    },
    /// A node compacts a whole table.
    Purge {
        node: usize,
        table: usize,
    },
    /// The replicas of a table with backdated writes are checked.
    Audit(Audit),
    /// Something goes wrong.
    Trouble,
    /// What goes wrong, or comes right again.
    Fault(Fault),
    /// The disk of a node becomes what it was.
    PutBack {
        node: usize,
    },
    /// Nothing goes wrong any more.
    Calm,
    /// Time to look whether all is as it must be.
    Inspect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// Upload a log chunk, and a part if a backup waits for one.
    Archive,
    /// The log thread takes what is queued.
    Append,
    /// A sync of the log is done.
    Synced,
    /// Records of periodic tables are synced.
    SyncPeriodic,
    /// The deadlines of requests are checked.
    Sweep,
    /// A disk read, a sync for a read, or deferred work runs.
    Pending,
    Ping,
    ClockBound,
    Flush,
    Compact,
    /// Peers are told what is here.
    Report,
    /// What is reconciled is saved.
    Save,
    /// Hints go out.
    Hints,
    /// It is looked whether something was lost.
    Copy,
    /// The topology driver takes a step.
    Drive,
    /// Vnodes that have moved away are marked as foreign.
    LetGo,
    /// The receiver of a stream has slept.
    StreamStep,
    /// A source answers a call.
    StreamAnswer(u64),
    StreamTimeout(u64),
    /// Open logged batches are replayed.
    ReplayBatches,
    StartAudit,
    /// An audit, or the answer to one of its calls, continues.
    AuditStep(u64),
    AuditTimeout(u64),
}

/// What nodes send each other.
#[derive(Debug, Clone)]
pub enum Message {
    Request {
        to: Return,
        placement: u64,
        timeout_us: u64,
        work: Work,
    },
    Reply {
        to: Return,
        reply: Reply,
    },
    /// `unheard_us`: how long ago the last one came the other way.
    Ping {
        unheard_us: u64,
    },
    Report {
        report: Bytes,
    },
    Fetch {
        id: u64,
        wanted: ReceivedSets,
    },
    Records {
        id: u64,
        records: Vec<Bytes>,
    },
    /// Are you fetching from the other region?
    AskImports {
        id: u64,
    },
    Imports {
        id: u64,
        imports: u64,
    },
    /// What do you have of a slice?
    AskFound {
        id: u64,
        slice: Slice,
    },
    Found {
        id: u64,
        found: Box<Found>,
    },
    /// A page of data that is to be copied.
    AskPage {
        id: u64,
        command: Arc<ReadCommand>,
        suspensions: u32,
        known: Vec<Digest>,
    },
    CopyPage {
        id: u64,
        answer: PageAnswer,
    },
    /// Here is what you lack.
    Give {
        id: u64,
        /// The placement version, and the table's suspension count.
        version: (u64, u32),
        record: Bytes,
    },
    StreamCall {
        id: u64,
        body: Bytes,
    },
    StreamAnswer {
        id: u64,
        answer: Result<Bytes, String>,
    },
    Observe,
    Observed {
        observation: Bytes,
    },
    AuditCall {
        id: u64,
        body: Bytes,
    },
    AuditAnswer {
        id: u64,
        answer: Result<Bytes, String>,
    },
    Given {
        id: u64,
        outcome: Result<(), FailureReason>,
    },
}

/// The operation that a reply belongs to. Ids restart with each run, and a stray message can outlive its run.
#[derive(Debug, Clone, Copy)]
pub struct Return {
    pub run: u64,
    pub id: u64,
}

/// An owned [`trefoil_cluster::requests::ToPeer`].
#[derive(Debug, Clone)]
pub enum Work {
    Write(Bytes),
    Relay { record: Bytes, others: Vec<NodeId>, is_awaited: bool },
    Hint(Bytes),
    Read(Arc<ReadCommand>, Option<Unseen>),
    Sync,
    Forward(Box<WriteRequest>),
    Serial(Bytes),
}

/// What a client asks.
#[derive(Debug, Clone)]
pub enum Request {
    Write { write: u64, level: Consistency, observed: Stamp },
    Read { read: Read, level: Consistency, observed: Stamp, state: Bytes },
}

/// What rows a client wants, and in what portions.
#[derive(Debug, Clone)]
pub struct Read {
    pub table: usize,
    pub target: ReadTarget,
    pub direction: Direction,
    pub page_rows: u32,
    pub page_bytes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadTarget {
    Row(u8, u8),
    Partition(u8),
    Scan,
}

/// What a client is told.
#[derive(Debug, Clone)]
pub enum Answer {
    Written {
        stamp: Stamp,
    },
    /// The write that each row is of, the second as of which it was read, and where the next page begins.
    Page {
        rows: Vec<(u8, u8, u64)>,
        now_s: i64,
        next: Bytes,
        stamp: Stamp,
    },
    NotApplied,
    Unknown,
}

impl Work {
    pub fn name(&self) -> &'static str {
        match self {
            Work::Write(_) => "write",
            Work::Relay { .. } => "relay",
            Work::Hint(_) => "hint",
            Work::Read(..) => "read",
            Work::Sync => "sync",
            Work::Forward(_) => "forward",
            Work::Serial(_) => "serial",
        }
    }
}

impl Message {
    /// What of it becomes part of the hash of a run.
    pub fn digest(&self) -> u64 {
        match self {
            Message::Request { to, work: Work::Write(record) | Work::Hint(record), .. } => {
                to.id << 8 ^ 1 ^ u64::from(crc32fast::hash(record)) << 32
            }
            Message::Request { to, .. } => to.id << 8 | 2,
            Message::Reply { to, reply } => {
                let content = match reply {
                    Reply::Page(page, ..) => crc32fast::hash(&page.entries),
                    Reply::Digest(digest, _) => crc32fast::hash(&digest.0),
                    Reply::Failed(reason, _) => 1 + *reason as u32,
                    _ => 0,
                };
                to.id << 8 ^ 3 ^ u64::from(content) << 32
            }
            Message::Ping { .. } => 6,
            Message::Report { report } => 7 | u64::from(crc32fast::hash(report)) << 8,
            Message::Fetch { wanted, .. } => 8 | wanted.values().map(ReceivedSet::count).sum::<u64>() << 8,
            Message::AskImports { id } => id << 8 | 10,
            Message::Imports { imports, .. } => imports << 8 | 11,
            Message::Records { records, .. } => 9 | (records.len() as u64) << 8,
            Message::AskFound { id, .. } => id << 8 | 13,
            Message::Found { id, found } => id << 8 | 14 | found.placement << 40,
            Message::AskPage { id, .. } => id << 8 | 15,
            Message::CopyPage { id, answer: PageAnswer::Page(page) } => {
                id << 8 | 16 | u64::from(crc32fast::hash(&page.entries)) << 32
            }
            Message::CopyPage { id, .. } => id << 8 | 12,
            Message::Give { id, record, .. } => id << 8 | 17 | (record.len() as u64) << 40,
            Message::StreamCall { id, .. } => id << 8 | 21,
            Message::StreamAnswer { id, answer } => id << 8 | 22 | u64::from(answer.is_ok()) << 48,
            Message::Observe => 19,
            Message::Observed { observation } => 20 | u64::from(crc32fast::hash(observation)) << 8,
            Message::AuditCall { id, body } => id << 8 | 31 | (body.len() as u64) << 48,
            Message::AuditAnswer { id, answer } => id << 8 | 32 | u64::from(answer.is_ok()) << 48,
            Message::Given { id, outcome } => id << 8 | 18 | u64::from(outcome.is_ok()) << 40,
        }
    }
}
