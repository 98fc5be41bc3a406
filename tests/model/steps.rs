//! What happens in a history: drawn from a seed before anything is run, each step complete in itself, so that a history
//! from which steps were taken out is a history too.

use super::naive::{Columns, Range, Write};

/// Partitions that are written; one more is only read.
pub const PARTITIONS: u8 = 4;
/// Regular columns with one value.
pub const SIMPLE: [u32; 3] = [1, 2, 3];
/// Regular columns with one value that a table has once they were added, in this order.
pub const LATE: [u32; 2] = [5, 6];
/// The one column of the second table where that is one of counters.
pub const COUNTER: u32 = 20;
pub const COUNTING_TABLE: usize = 1;
/// What is looked for in a row of any table.
pub const COLUMNS: Columns = Columns { simple: &[1, 2, 3, LATE[0], LATE[1], COUNTER], complex: &[4] };
pub const STATIC_COLUMNS: Columns = Columns { simple: &[8, 9], complex: &[10] };

#[derive(Debug, Clone)]
pub enum Step {
    /// Writes in one group: table and write each.
    Write(Vec<(usize, Write)>, Mode),
    Sync,
    /// The memtable that frees most.
    FlushNext,
    /// One table.
    Flush(usize),
    FlushAll,
    /// What is most urgent, in this second.
    Compact(i64),
    /// As few files of a table as there can be.
    CompactTable(usize, i64),
    /// All that was named up to this stamp is known to be everywhere: deletions that lie further back may be purged.
    Reconciled(i64),
    /// The process ends and begins again.
    Reopen(Ending),
    /// Power is lost after so many calls of the file system in the steps, or behind them. The seed decides what is left.
    PowerLoss {
        during: Vec<Step>,
        calls: u64,
        seed: u64,
        interrupted: Option<(u64, u64)>,
    },
    /// The next of [`LATE`] comes to a table.
    AddColumn(usize),
    /// A column of a table goes, with all that was written to it.
    DropColumn(usize, u32),
    /// A table goes, and another takes its place.
    Drop(usize),
    /// What is there now is kept by itself, and looked at in the end.
    Snapshot,
    FillDisk,
    MakeRoom,
    /// What one replica answers.
    Read(Read),
    /// What a client is shown.
    Select(Select),
}

impl Step {
    /// The clock of a step that looks at it.
    pub fn now_s(&self) -> Option<i64> {
        match self {
            Step::Read(read) => Some(read.now_s),
            Step::Select(select) => Some(select.now_s),
            Step::Compact(now_s) | Step::CompactTable(_, now_s) => Some(*now_s),
            Step::PowerLoss { during, .. } => during.iter().filter_map(Step::now_s).max(),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Visible once durable.
    Commit,
    /// Visible at once, durable directly afterwards.
    Periodic,
    /// Visible at once, durable some time.
    Lazy,
    /// Visible once durable, and no name bears witness of it: as what a read repair writes back.
    Repair,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Closed,
    Killed,
}

#[derive(Debug, Clone)]
pub enum Target {
    Partition(u8),
    /// Tokens behind that of the one partition, up to that of the other.
    Tokens(Option<u8>, Option<u8>),
}

#[derive(Debug, Clone)]
pub struct Read {
    pub table: usize,
    pub target: Target,
    /// Ascending, not overlapping; `None`: all rows, by saying nothing.
    pub slices: Option<Vec<Range>>,
    pub is_reverse: bool,
    pub now_s: i64,
    pub limit_rows: u32,
    pub limit_bytes: u32,
}

#[derive(Debug, Clone)]
pub struct Select {
    pub table: usize,
    pub targets: Vec<(Target, Vec<Range>)>,
    pub is_reverse: bool,
    pub now_s: i64,
    pub page_rows: u32,
    pub page_bytes: Option<u64>,
    pub rows_per_partition: Option<u32>,
    pub limit: Option<u64>,
    /// Bytes after which the replica ends an answer.
    pub answer_bytes: Option<u32>,
    /// Commands after which a page ends that is not full.
    pub commands: Option<u32>,
}

/// How much there is in a history at one time.
#[derive(Debug, Clone, Copy)]
pub struct Width {
    /// Values of the first clustering column that are written, from 0; one less and one more are only read.
    pub numbers: i32,
    /// Memory for memtables. Where there is little, writes meet its limit.
    pub memtables_bytes: u64,
    pub segment_bytes: u64,
    /// A write has up to so many operations.
    pub operations: u64,
    /// One value in so many is as long as a file's block is wide, or a good part of it.
    pub long_values_one_in: u64,
    /// Whether the second table is one of counters.
    pub counts: bool,
    /// How far behind its stamp a timestamp may be.
    pub lateness_s: i64,
    /// One of the ways in which files are compacted.
    pub compaction: usize,
    /// Whether new files have tiny blocks. Every third run of the process writes the other size, so both are merged.
    pub has_tiny_blocks: bool,
}

/// One history.
#[derive(Debug, Clone)]
pub struct History {
    pub width: Width,
    pub steps: Vec<Step>,
}
