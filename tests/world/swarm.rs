//! What a seed switches on, and its random numbers.
//!
//! Each switch and each stream of numbers depends only on the seed and its own name. Turning one switch off therefore
//! leaves the other choices as they were, which lets a failing seed shrink.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};

pub type Random = StdRng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A property of the cluster, a table or a request.
    Feature,
    /// Something that the operator does.
    Operation,
    Fault,
}

macro_rules! switches {
    ($($kind:ident { $($(#[$doc:meta])* $name:ident $percent:literal,)* })*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Switch {
            $($($(#[$doc])* $name,)*)*
        }

        impl Switch {
            pub const ALL: &[Switch] = &[$($(Switch::$name,)*)*];

            pub fn kind(self) -> Kind {
                match self {
                    $($(Switch::$name)|* => Kind::$kind,)*
                }
            }

            fn percent(self) -> u32 {
                match self {
                    $($(Switch::$name => $percent,)*)*
                }
            }
        }
    };
}

// Each number is the percentage of seeds that have the switch on.
switches! {
    Feature {
        TwoRegions 28,
        ThreeRegions 20,
        /// 24 nodes.
        ManyNodes 2,
        /// One to five replicas in a region, instead of three.
        Factors 55,
        /// Two keyspaces, each with its own regions and factors.
        Keyspaces 40,
        /// Memtables, log segments and blocks fill with a few rows.
        TinyStore 50,
        /// TLS, roles and passwords.
        Security 20,
        /// Nodes upload to a bucket.
        Backups 85,
        /// Each region has a bucket of its own.
        RegionBuckets 50,

        Collections 50,
        Statics 50,
        UserTypes 50,
        Counters 50,
        Ttls 50,
        TimeWindows 50,
        Indexes 50,
        Views 50,
        AnyTimestamps 50,
        ClientTimestamps 50,
        /// The clients' clocks are off, and they release by plain writes the locks that they take by conditional ones.
        SkewedClients 40,
        /// Tombstones are purged within seconds.
        Purging 50,
        PurgeByDeletionTime 50,
        ShortLateness 50,

        CqlDriver 50,
        /// Statements are prepared, and failed writes are sent again where that is safe.
        Prepared 50,
        ConditionalWrites 50,
        Batches 50,
        Deletes 75,
        /// Consistency levels below a quorum.
        WeakLevels 50,
        /// Tables have change streams, and consumers mirror them.
        Changes 75,
    }
    Operation {
        Alter 50,
        Truncate 50,
        Drop 50,
        Moves 40,
        Replacement 30,
        /// A declared size, a platform that follows it, changes of mind, and machines that die.
        Target 25,
        /// ALTER KEYSPACE.
        Replication 40,
        /// A restore while a node or a region stays down.
        Outage 30,
        /// The only replica of a keyspace dies, or starts from an old directory.
        LastCopy 70,
        /// Counters are incremented around a rollback of a disk that no running node can notice.
        HiddenRollback 40,
        /// Copies of all disks run where they reach the bucket, but not the nodes.
        Clones 20,
        /// A region is lost for good.
        RegionLoss 40,
        /// The regions share one bucket at first, and get their own while they run.
        BucketChange 40,
        /// One region's bucket is unreachable for two days.
        BucketAbsence 25,
        /// A region is lost with its bucket, and later all other nodes.
        SiteLoss 40,
        Repair 50,
        Compaction 50,
        /// The first cluster is founded at the level of the last release.
        LevelRise 20,
        FullBackup 50,
        Checkpoints 50,
        Prune 50,
        /// Two days pass, after which prune removes objects of the running cluster.
        Days 20,
        Mirror 40,
        Drills 50,
        Restore 50,
        InstantRestore 50,
        Salvage 50,
        Undo 50,
        RewindTable 50,
        RewindPartitions 50,
        RewindUndo 50,
        Revert 50,
        ClusterLoss 30,
        /// An undo with another `--merge` than the default.
        UndoMerges 30,
        /// Commands are killed, loads cancelled and plans aborted.
        Interruptions 40,
    }
    Fault {
        Kill 50,
        Restart 30,
        Pause 30,
        PowerLoss 30,
        /// All nodes are down for longer than a short lateness.
        Blackout 15,
        CutNode 30,
        CutPair 30,
        CutOneWay 30,
        CutRegion 70,
        BrokenConnections 30,
        FlappingLinks 30,
        SlowLinks 50,
        SlowDisk 30,
        HungDisk 30,
        FullDisk 30,
        DamagedFile 30,
        RevertedDisk 20,
        ClockSkew 20,
        ClockStep 20,
        BucketOutage 30,
        BucketSlowDown 30,
        SlowBucket 30,
        DamagedObject 30,
        /// One replica has another value than the others under the same timestamp.
        OddReplica 20,
        /// One replica lacks deletions and rows, or has them in another form, under valid checksums.
        SilentDamage 20,
    }
}

impl Switch {
    /// The switches that give this one its occasions.
    pub fn prerequisites(self) -> &'static [Switch] {
        use Switch::*;

        match self {
            Purging => &[ShortLateness, Deletes],
            Undo => &[Backups, Truncate],
            UndoMerges => &[Backups, Truncate, Undo],
            RewindUndo | InstantRestore | Interruptions => &[Backups, RewindTable],
            FullBackup | Checkpoints | Prune | Drills | Restore | Salvage | RewindTable | RewindPartitions => {
                &[Backups]
            }
            ClusterLoss | BucketOutage | BucketSlowDown | SlowBucket | DamagedObject => &[Backups],
            Outage | Days | Mirror | Revert | Clones => &[Backups],
            LastCopy => &[Backups, Factors],
            HiddenRollback => &[Counters],
            Replication => &[Factors],
            CutRegion | ThreeRegions | RegionLoss => &[TwoRegions],
            RegionBuckets => &[Backups, TwoRegions],
            BucketChange | BucketAbsence | SiteLoss => &[Backups, TwoRegions, RegionBuckets],
            _ => &[],
        }
    }
}

impl fmt::Display for Switch {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.pad(&format!("{self:?}"))
    }
}

/// A set of switches. As text it is a list with commas, in which `Feature`, `Operation` and `Fault` stand for a kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Switches(pub BTreeSet<Switch>);

impl FromStr for Switches {
    type Err = String;

    fn from_str(list: &str) -> Result<Switches, String> {
        let mut switches = BTreeSet::new();
        for name in list.split(',').filter(|name| !name.is_empty()) {
            let is_named = |switch: &&Switch| switch.to_string() == name || format!("{:?}", switch.kind()) == name;
            let named: Vec<_> = Switch::ALL.iter().filter(is_named).collect();
            if named.is_empty() {
                return Err(format!("there is no switch {name}; choose from {:?}", Switch::ALL));
            }
            switches.extend(named);
        }
        Ok(Switches(switches))
    }
}

impl fmt::Display for Switches {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(&self.0.iter().map(Switch::to_string).collect::<Vec<_>>().join(","))
    }
}

/// Two switches in ascending order.
pub type Pair = (Switch, Switch);

/// As text it is a list such as `Undo+Kill,Views+Moves`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pairs(pub BTreeSet<Pair>);

impl FromStr for Pairs {
    type Err = String;

    fn from_str(list: &str) -> Result<Pairs, String> {
        let parse = |pair: &str| {
            let Switches(both) = pair.replace('+', ",").parse()?;
            both.first().copied().zip(both.last().copied()).ok_or(format!("{pair} is not a pair of switches"))
        };
        list.split(',').filter(|pair| !pair.is_empty()).map(parse).collect::<Result<_, _>>().map(Pairs)
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(&self.0.iter().map(|(one, other)| format!("{one}+{other}")).collect::<Vec<_>>().join(","))
    }
}

/// Everything that determines a history.
#[derive(Debug, Clone)]
pub struct Swarm {
    pub seed: u64,
    pub on: Switches,
    /// Faults and commands are timed so that these pairs meet.
    pub meet: Pairs,
    /// If it is not 0, so many days pass in which the operator only sets the target.
    pub days: u32,
}

impl Swarm {
    pub fn draw(seed: u64) -> Swarm {
        let is_drawn = |switch: &Switch| stream(seed, &format!("switch {switch}")).random_ratio(switch.percent(), 100);
        let on = Switches(Switch::ALL.iter().copied().filter(is_drawn).collect());
        Swarm { seed, on, meet: Pairs::default(), days: 0 }
    }

    /// Keeps only the features, and of those none that changes the shape: three zones with a replica each.
    pub fn unattended(mut self, days: u32) -> Swarm {
        use Switch::*;

        let shapes = [TwoRegions, ThreeRegions, ManyNodes, Factors, RegionBuckets];
        self.on.0.retain(|switch| switch.kind() == Kind::Feature && !shapes.contains(switch));
        self.on.0.extend([Backups, Target]);
        Swarm { days, ..self }
    }

    pub fn is_on(&self, switch: Switch) -> bool {
        self.on.0.contains(&switch)
    }

    /// Whether it is on, and so are all its prerequisites.
    pub fn can_use(&self, switch: Switch) -> bool {
        self.is_on(switch) && switch.prerequisites().iter().all(|other| self.is_on(*other))
    }

    /// Whether the clocks jump by days beside a running cluster.
    pub fn passes_days(&self) -> bool {
        let has_days = self.days > 0 || self.is_on(Switch::Days);
        has_days || self.can_use(Switch::BucketAbsence) || self.can_use(Switch::SiteLoss)
    }

    /// The stream of random numbers with this name, from its start.
    pub fn random(&self, name: &str) -> Random {
        stream(self.seed, name)
    }
}

/// The soak keys that repeat the history.
impl fmt::Display for Swarm {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "seed={} only={}", self.seed, self.on)?;
        if self.days > 0 {
            write!(formatter, " days={}", self.days)?;
        }
        if self.meet.0.is_empty() { Ok(()) } else { write!(formatter, " meet={}", self.meet) }
    }
}

fn stream(seed: u64, name: &str) -> Random {
    Random::from_seed(Sha256::digest(format!("{seed} {name}")).into())
}
