//! Every reason for which a failure or a doubt is accepted, and how often each has applied.
//!
//! An excuse can hide a fault. So a history that fails names the excuses that it has narrowly missed, and `plants.py`
//! has a fault for each excuse that must fail with that name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use parking_lot::Mutex;

macro_rules! excuses {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse {
            $($(#[$doc])* $name,)*
        }

        impl Excuse {
            const ALL: &[Excuse] = &[$(Excuse::$name,)*];
        }
    };
}

excuses! {
    // Why a request has failed.
    /// A command was changing its table.
    TableChanging,
    /// Its coordinator was faulty.
    Coordinator,
    /// Too few healthy replicas were left for its level, or too few voters for a backdated write.
    NoQuorum,
    /// A fault had just begun, and may not have been detected.
    Detection,
    /// A serial request met slow links or a move.
    Contention,
    /// A fault had delayed a write beyond its table's lateness.
    LateWrite,
    /// A plain write to a lock was a retry, was delayed, or overlapped another write.
    Overtaken,
    /// The CQL driver had not reconnected, or not discovered a node.
    Driver,
    /// The rows of a load may not have been on all replicas.
    UnfinishedLoad,
    /// Its coordinator may have missed a schema change. This also covers a result without a new column.
    StaleSchema,

    // Why a command has failed.
    /// A fault has interrupted it.
    Interrupted,
    /// The archive or a backup had yet to reach its time.
    ArchiveLags,
    /// Another load was running, or had just ended.
    Loading,
    PlanRuns,
    OldLevel,
    /// It has named an object that was damaged.
    DamagedObject,
    /// The archive has lost a log chunk or a replica.
    ArchiveGap,
    /// A fault has left writes in the archive that no quorum's logs confirm.
    StrandedWrites,
    CancelledUndo,
    /// The ledger shows that its arguments may be wrong, such as a time before the table existed.
    Arguments,

    // Why data may be missing. See `Excuse::is_about_data`.
    /// A fault had blocked the archive before the cluster was lost.
    ArchiveBlocked,
    SkippedRanges,
    PurgedDeletions,
    /// An only replica or a region was lost.
    LostCopies,
    /// A load was interrupted before it had listed the ranges or keys that it leaves out.
    UnlistedOmissions,
}

static APPLIED: Mutex<BTreeMap<Excuse, u64>> = Mutex::new(BTreeMap::new());

/// The excuses that a failure at this moment would lie just outside of.
static NEAR_MISSES: Mutex<BTreeSet<Excuse>> = Mutex::new(BTreeSet::new());

/// How an excuse fits one failure.
#[derive(Clone, Copy)]
pub struct Fit {
    excuse: Excuse,
    holds: bool,
    is_near: bool,
}

impl Excuse {
    pub fn holds_if(self, holds: bool) -> Fit {
        Fit { excuse: self, holds, is_near: false }
    }

    /// Counts one use.
    pub fn apply(self) {
        *APPLIED.lock().entry(self).or_default() += 1;

        if self.is_about_data() {
            self.miss_narrowly();
        } else {
            // The failure that has missed the others is explained.
            NEAR_MISSES.lock().retain(|excuse| excuse.is_about_data());
        }
    }

    /// Counts the first of the excuses that holds. If none does, it notes the near ones and returns false.
    pub fn apply_first(fits: &[Fit]) -> bool {
        let Some(fit) = fits.iter().find(|fit| fit.holds) else {
            NEAR_MISSES.lock().extend(fits.iter().filter(|fit| fit.is_near).map(|fit| fit.excuse));
            return false;
        };

        fit.excuse.apply();
        true
    }

    /// Notes that a wider form of this excuse would have applied.
    pub fn miss_narrowly(self) {
        NEAR_MISSES.lock().insert(self);
    }

    /// Such an excuse widens what the ledger accepts from then on, so any later violation is beyond its bounds.
    fn is_about_data(self) -> bool {
        self >= Excuse::ArchiveBlocked
    }
}

impl Fit {
    /// Whether the excuse would hold if it lasted longer, or if it needed only a part of its cause.
    pub fn near_if(self, is_near: bool) -> Fit {
        Fit { is_near, ..self }
    }
}

/// The last line of a failure, which `plants.py` reads. It is empty if no excuse was near.
pub fn near_misses() -> String {
    let names: Vec<String> = NEAR_MISSES.lock().iter().map(|excuse| format!("{excuse:?}")).collect();
    if names.is_empty() { String::new() } else { format!("\njust outside the excuses: {}", names.join(", ")) }
}

/// How often each excuse has applied. As text it is a list such as `NoQuorum 12, Driver 3`.
#[derive(Default)]
pub struct Tally(BTreeMap<Excuse, u64>);

impl Tally {
    pub fn of_this_process() -> Tally {
        Tally(APPLIED.lock().clone())
    }

    pub fn add(&mut self, other: &Tally) {
        other.0.iter().for_each(|(excuse, count)| *self.0.entry(*excuse).or_default() += count);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let counts = Excuse::ALL.iter().map(|excuse| format!("{excuse:?} {}", self.0.get(excuse).unwrap_or(&0)));
        formatter.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}

impl FromStr for Tally {
    type Err = std::num::ParseIntError;

    fn from_str(list: &str) -> Result<Tally, Self::Err> {
        let counts = list.split(", ").filter_map(|item| item.split_once(' ')).map(|(_, count)| count.parse());
        Excuse::ALL.iter().zip(counts).map(|(excuse, count)| Ok((*excuse, count?))).collect::<Result<_, _>>().map(Tally)
    }
}
