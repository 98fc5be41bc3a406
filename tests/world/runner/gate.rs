//! The histories that run when no seed is named. Each lasts until it has exercised the switches that it requires.

use crate::swarm::Swarm;

/// The required switches of each seed, and its other ones.
const SEEDS: [(&str, &str); 5] = [
    (
        "Counters,Ttls,Views,ConditionalWrites,Batches,Prepared,Changes,Undo,RewindTable,RewindPartitions,Kill",
        "Backups,TinyStore,Indexes,Collections,Deletes,Truncate,RewindUndo,CutNode",
    ),
    (
        "CqlDriver,Moves,Replication,Restore,Revert,ClusterLoss,Alter,PowerLoss",
        "Backups,Security,Factors,Keyspaces,Statics,UserTypes,Deletes,WeakLevels,Drop,Repair,SlowLinks",
    ),
    ("SilentDamage", "Deletes,AnyTimestamps"),
    ("SiteLoss", "Backups,TwoRegions,RegionBuckets,BucketChange,Deletes"),
    ("SkewedClients,ConditionalWrites,Counters,CqlDriver,Batches", "Deletes,Collections,Prepared"),
];

/// The last seed is one day of a month.
pub const SEED_COUNT: u64 = SEEDS.len() as u64 + 1;

/// Seeds count from 1.
pub fn swarm(seed: u64) -> Swarm {
    let Some((required, others)) = SEEDS.get(seed as usize - 1) else {
        return Swarm { on: "Deletes".parse().unwrap(), ..Swarm::draw(seed) }.unattended(1);
    };
    Swarm { seed, on: format!("{required},{others}").parse().unwrap(), meet: required.parse().unwrap(), days: 0 }
}

/// For the test of determinism: it uses every kind of thread and connection, but costs little.
pub fn short_swarm() -> Swarm {
    Swarm { on: "Backups,Security,CqlDriver,Changes,Restore,Kill".parse().unwrap(), ..Swarm::draw(1) }
}
