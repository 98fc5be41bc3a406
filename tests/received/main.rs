//! Received sets against an oracle: a few replicas of one vnode run the exchange of the core over a toy of a store, while
//! messages are lost, doubled and late beyond every bound, threads stop between any two steps, nodes lose their power and
//! come back with another clock. The oracle sees all disks at once and holds every word to what is there.
//!
//! In half of the histories, files are quarantined and directories revert to older copies. This happens to one disk at
//! a time, because losing two of three needs an operator by design. After every step the oracle checks that:
//!
//! - no two mutations have the same ID;
//! - a reported mutation is durable and stays reported;
//! - a mutation below a reconciled watermark is on every disk, or is in no set and is never accepted later;
//! - a tombstone is purged only together with everything that it covers;
//! - once the faults end, all replicas hold the same data and know it.
//!
//! Bugs planted one at a time were all found within 82 seeds, most within 17. Not established: whether the histories
//! find an old report accepted after a newer one, a new `closed_through` sent with old sets, or a closed timestamp
//! that is missing, lost in a restart, checked only on arrival, or reported ahead of records that are only logged.
//!
//! A seed determines a history. `.ci/run soak received` runs more seeds.
#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(clippy::print_stdout, reason = "a soak tells how far it is")]

use settings::Settings;
use world::World;

mod disk;
mod loss;
mod node;
mod settings;
#[path = "../soak/mod.rs"]
mod soak;
mod world;

/// Histories in the ordinary suite.
const SEEDS: u64 = 40;

#[test]
fn random_histories_satisfy_the_oracle() {
    let seeds = soak::seeds(SEEDS);
    let (first, count) = (seeds.start, seeds.end - seeds.start);
    let (mut purges, mut rebuilt) = (0, 0);
    for seed in seeds {
        let world = World::run(Settings::of(seed))
            .unwrap_or_else(|fault| panic!("seed {seed}: {fault}\nreplay with: .ci/run soak received seed={seed}"));
        purges += world.purges;
        rebuilt += world.rebuilt;
    }
    println!("{count} histories from seed {first}, {purges} deletions purged, {rebuilt} disks rebuilt");
    // A single replayed history need not purge anything.
    assert!(count == 1 || purges as u64 > count / 4, "only {purges} deletions were purged: this shows nothing");
}

/// What its data still shows the others have deleted, purged and forgotten: nobody tells of it any more.
#[test]
fn a_disk_that_is_an_hour_old_brings_nothing_back() {
    for seed in 1..=4 {
        let world = World::run(Settings::an_hour_back(seed)).unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
        assert!(
            world.rebuilt > 0 && world.purges > 0,
            "seed {seed}: {} rebuilt, {} purged",
            world.rebuilt,
            world.purges
        );
    }
}
