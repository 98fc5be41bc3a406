//! The calls of a job's driver to the other nodes, and their answers.

use bytes::Bytes;
use trefoil_meta::metadata::{Epoch, RepairState, RepairSummary};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{KeyspaceId, NodeId, Result, Stamp, TableId, wire_enum, wire_struct};

use super::ledger::{put_extents, read_extents};
use super::{Ledger, VnodeSet};

/// A call about one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The caller's metadata version. The receiver answers once it has reached it.
    pub epoch: Epoch,
    /// The job.
    pub job: u64,
    /// The request.
    pub request: Request,
}

/// The request of a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Asks for the node's ledger of an audit. The answer is [`Answer::Audited`].
    Collect,
    /// Runs one batch of an audit, for as long as the call lasts. The answer is [`Answer::Audited`].
    Audit {
        /// The caller. A worker obeys only the node that it regards as the driver.
        driver: NodeId,
        /// The batch.
        batch: Batch,
    },
    /// Asks whether the node's writes are on all other replicas. The answer is [`Answer::Reconciled`].
    Reconcile,
    /// Asks the driver for the results so far. The answer is [`Answer::Progress`].
    Progress,
}

/// Vnodes with the same replicas, and the tables to audit in them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnodes.
    pub vnodes: VnodeSet,
    /// The tables.
    pub tables: Vec<TableId>,
}

/// Vnodes of a keyspace that a node could not prove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnodes.
    pub vnodes: VnodeSet,
    /// The reason why they could not be proven.
    pub reason: String,
    /// Whether a retry would be in vain.
    pub is_final: bool,
}

/// The answer to a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// A worker's results.
    Audited {
        /// The results of all its batches of this job.
        ledger: Ledger,
        /// The failures of the batch that it has just run.
        gaps: Vec<Gap>,
    },
    /// The writes that the node held after the job's start are on all replicas, except in the gaps.
    Reconciled {
        /// Identifies the placement versions under which this holds.
        placement_sum: u64,
        /// The exceptions.
        gaps: Vec<Gap>,
    },
    /// The state of an open job, as its driver sees it.
    Progress {
        /// The job's progress.
        progress: Progress,
    },
}

/// An open job as its driver sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The results so far.
    pub summary: RepairSummary,
    /// The nodes that are running a batch.
    pub workers: Vec<NodeId>,
    /// The end of a job that has failed to prove something, if the metadata log is unable to record it.
    pub unrecorded_end: Option<(Stamp, RepairState)>,
}

wire_struct!(Call { epoch, job, request });
wire_enum!(Request { 1 => Collect {}, 2 => Audit { driver, batch }, 3 => Reconcile {}, 4 => Progress {} });
wire_struct!(Batch { keyspace, vnodes, tables });
wire_struct!(Gap { keyspace, vnodes, reason, is_final });
wire_enum!(Answer { 1 => Audited { ledger, gaps }, 2 => Reconciled { placement_sum, gaps }, 3 => Progress { progress } });
wire_struct!(Progress { summary, workers, unrecorded_end });

impl Call {
    /// The call's bytes.
    pub fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    /// Reads the output of [`Call::encode`].
    pub fn decode(bytes: Bytes) -> Result<Call> {
        Call::from_wire("repair job call", bytes)
    }
}

impl Answer {
    /// The answer's bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = self.to_wire();
        if let Answer::Audited { ledger, .. } = self {
            put_extents(&mut out, &[ledger]);
        }
        out.into()
    }

    /// Reads the output of [`Answer::encode`].
    pub fn decode(bytes: Bytes) -> Result<Answer> {
        let mut reader = Reader::new("repair job answer", bytes);
        let mut answer = Answer::read(&mut reader)?;
        if let Answer::Audited { ledger, .. } = &mut answer {
            read_extents(&mut reader, vec![ledger])?;
        }
        reader.end()?;
        Ok(answer)
    }
}
