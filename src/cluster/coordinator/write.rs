//! The state machine of one write, from the moment its replicas are known until its answer.
//!
//! The write is sent to every live replica regardless of the level, and continues after the answer. Acknowledgements
//! are kept as a *set* of replicas, so that none counts twice. Once the mutation has been passed to any replica, or to
//! the local log, every error means that the outcome is unknown. Only [`Unavailable`] means that nothing was started.

use super::consistency::{ReplicaMask, Requirement, bit};

/// The reason why a request to a replica failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FailureReason {
    /// The connection broke, or the node was detected as down, while the request was in flight.
    Disconnected,
    /// The replica had no capacity for the request.
    Overloaded,
    /// The replica's storage failed, for example on a failed sync or a corrupt file.
    Storage,
    /// The replica's disk is full.
    DiskFull,
    /// The request was made for another placement version of the vnode, or another version of the schema.
    Stale,
    /// The HLC timestamp is too far ahead of the replica's clock.
    Clock,
    /// The replica could not read the request.
    Malformed,
    /// The deadline had passed before the replica started the request.
    Expired,
    /// The answer does not fit in a message.
    TooLarge,
    /// The HLC timestamp is at or below the replica's closed timestamp, so the mutation cannot be accepted under its
    /// mutation ID.
    TooLate,
    /// The replica has stored the write, but its timestamp is not above a conditional write of the row. Its HLC
    /// timestamp is. Needs cluster level 7.
    Lagging,
    /// Like `Lagging`, but the write must not be repeated with its HLC timestamp.
    Overtaken,
}

impl FailureReason {
    /// The name of the reason in error details.
    pub fn name(self) -> &'static str {
        match self {
            FailureReason::Disconnected => "disconnected",
            FailureReason::Overloaded => "overloaded",
            FailureReason::Storage => "storage",
            FailureReason::DiskFull => "disk full",
            FailureReason::Stale => "stale",
            FailureReason::Clock => "clock",
            FailureReason::Malformed => "malformed",
            FailureReason::Expired => "expired",
            FailureReason::TooLarge => "too large",
            FailureReason::TooLate => "too late",
            FailureReason::Lagging => "lagging",
            FailureReason::Overtaken => "overtaken",
        }
    }
}

/// Too few live replicas; nothing was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unavailable {
    /// The number of acknowledgements that the level requires.
    pub required: u32,
    /// The number of live replicas that count for the level.
    pub alive: u32,
}

/// The reason why a started write was not acknowledged. It may still be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteError {
    /// The deadline passed.
    Timeout {
        /// The number of acknowledgements that the level requires.
        required: u32,
        /// The number of acknowledgements received.
        received: u32,
    },
    /// Too many replicas failed for the level to be met.
    Failed {
        /// The number of acknowledgements that the level requires.
        required: u32,
        /// The number of acknowledgements received.
        received: u32,
        /// The failed replicas, each with its reason.
        reasons: Vec<(usize, FailureReason)>,
    },
}

/// One write in progress.
#[derive(Debug)]
pub struct WriteOp {
    requirement: Requirement,
    targets: ReplicaMask,
    acknowledged: ReplicaMask,
    failures: Vec<(usize, FailureReason)>,
    answered: bool,
    expired: bool,
    /// The replicas that [`WriteOp::take_missed`] has already returned.
    hinted: ReplicaMask,
}

impl WriteOp {
    /// Starts a write, which the caller must send to all `alive` replicas. Fails if they cannot meet the level.
    pub fn start(requirement: Requirement, alive: ReplicaMask) -> Result<WriteOp, Unavailable> {
        if !requirement.met_by(alive) {
            let (required, alive) = requirement.shortfall(alive);
            return Err(Unavailable { required, alive });
        }

        Ok(WriteOp {
            requirement,
            targets: alive,
            acknowledged: 0,
            failures: Vec::new(),
            answered: false,
            expired: false,
            hinted: 0,
        })
    }

    /// The replicas to send the write to.
    pub fn targets(&self) -> ReplicaMask {
        self.targets
    }

    /// The replicas that have the mutation.
    pub(crate) fn acknowledged(&self) -> ReplicaMask {
        self.acknowledged
    }

    /// The targets that have neither acknowledged nor failed.
    pub fn outstanding(&self) -> ReplicaMask {
        self.failures.iter().fold(self.targets & !self.acknowledged, |mask, (replica, _)| mask & !bit(*replica))
    }

    /// Returns the replicas that need a hint, each only once. These are the replicas that the write was not sent to,
    /// that failed, or that had not acknowledged by the deadline, however early the level was met. Learners get no
    /// hint, nor do replicas that can never accept the mutation.
    pub fn take_missed(&mut self) -> ReplicaMask {
        let never = |reason: &FailureReason| matches!(reason, FailureReason::Malformed | FailureReason::TooLate);
        let failed = self.failures.iter().filter(|(_, reason)| !never(reason));
        let failed = failed.fold(0, |mask, (replica, _)| mask | bit(*replica));
        let silent = if self.expired { self.outstanding() } else { 0 };
        let not_sent = !self.targets;

        let missed = (not_sent | failed | silent) & self.requirement.replicas() & !self.acknowledged & !self.hinted;
        self.hinted |= missed;
        missed
    }

    /// Records that a replica has the mutation, as durably as its table requires. Returns the answer for the client if
    /// this decides it.
    pub fn acknowledge(&mut self, replica: usize) -> Option<Result<(), WriteError>> {
        self.acknowledged |= bit(replica) & self.targets;
        (!self.answered && self.requirement.met_by(self.acknowledged)).then(|| {
            self.answered = true;
            Ok(())
        })
    }

    /// Records that a replica rejected the mutation, or that its outcome is unknown. Returns the answer for the client
    /// if this decides it.
    pub fn fail(&mut self, replica: usize, reason: FailureReason) -> Option<Result<(), WriteError>> {
        if self.outstanding() & bit(replica) == 0 {
            return None;
        }

        self.failures.push((replica, reason));
        let possible = self.acknowledged | self.outstanding();
        let counted = self.requirement.replicas();
        (!self.answered && !self.requirement.met_by(possible)).then(|| {
            self.answered = true;
            let (required, received) = self.requirement.shortfall(self.acknowledged);
            Err(WriteError::Failed {
                required,
                received,
                reasons: self.failures.iter().copied().filter(|(replica, _)| counted & bit(*replica) != 0).collect(),
            })
        })
    }

    /// Records that the deadline has passed. Returns a timeout unless the client already has its answer.
    pub fn expire(&mut self) -> Option<Result<(), WriteError>> {
        self.expired = true;
        (!self.answered).then(|| {
            self.answered = true;
            let (required, received) = self.requirement.shortfall(self.acknowledged);
            Err(WriteError::Timeout { required, received })
        })
    }
}
