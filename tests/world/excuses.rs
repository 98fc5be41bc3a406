//! Every reason for which a failure or a doubt is accepted, and how often each has applied.
//!
//! An excuse can hide a fault. So each names a fault of `plants.py` that lies just outside it, and must still be found.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use parking_lot::Mutex;

macro_rules! excuses {
    ($($(#[$doc:meta])* $name:ident $plant:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse {
            $($(#[$doc])* $name,)*
        }

        impl Excuse {
            const ALL: &[Excuse] = &[$(Excuse::$name,)*];

            #[cfg(test)]
            fn planted_fault(self) -> u32 {
                match self {
                    $(Excuse::$name => $plant,)*
                }
            }
        }
    };
}

excuses! {
    // Why a request has failed.
    /// A command was changing its table.
    TableChanging 13,
    /// Its coordinator was faulty.
    Coordinator 13,
    /// Too few healthy replicas were left for its level.
    NoQuorum 13,
    /// A fault had just begun, and may not have been detected.
    Detection 13,
    /// A serial request met slow links, a move, or a fault.
    Contention 13,
    /// A fault had delayed a write beyond its table's lateness.
    LateWrite 13,
    /// The CQL driver had not reconnected, or not discovered a node.
    Driver 13,
    /// The rows of a load may not have been on all replicas.
    UnfinishedLoad 13,
    /// Its coordinator may have missed a schema change. This also covers a result without a new column.
    StaleSchema 19,

    // Why a command has failed.
    /// A fault has interrupted it.
    Interrupted 18,
    /// The archive or a backup had yet to reach its time.
    ArchiveLags 14,
    /// Another load was running, or had just ended.
    Loading 25,
    PlanRuns 25,
    OldLevel 25,
    /// It has named an object that was damaged.
    DamagedObject 9,
    /// The archive has lost a log chunk or a replica.
    ArchiveGap 17,
    /// A fault has left writes in the archive that no quorum's logs confirm.
    StrandedWrites 14,
    CancelledUndo 24,
    /// The ledger shows that its arguments may be wrong, such as a time before the table existed.
    Arguments 17,

    // Why data may be missing.
    /// A fault had blocked the archive before the cluster was lost.
    ArchiveBlocked 14,
    SkippedRanges 16,
    PurgedDeletions 15,
    /// An only replica or a region was lost.
    LostCopies 23,
    /// A load was interrupted before it had listed the ranges or keys that it leaves out.
    UnlistedOmissions 20,
}

static APPLIED: Mutex<BTreeMap<Excuse, u64>> = Mutex::new(BTreeMap::new());

impl Excuse {
    /// Counts one use.
    pub fn apply(self) {
        *APPLIED.lock().entry(self).or_default() += 1;
    }

    /// Counts the first of the excuses that holds. Returns false if none does.
    pub fn apply_first(excuses: &[(Excuse, bool)]) -> bool {
        excuses.iter().find(|(_, holds)| *holds).inspect(|(excuse, _)| excuse.apply()).is_some()
    }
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

#[test]
fn every_excuse_has_a_planted_fault() {
    for excuse in Excuse::ALL {
        assert!(include_str!("plants.py").contains(&format!("fault({}, ", excuse.planted_fault())), "{excuse:?}");
    }
}
