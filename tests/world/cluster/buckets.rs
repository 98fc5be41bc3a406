//! The buckets of a history: one for all nodes, or one for each region.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::bucket::{Bucket, BucketFault};
use super::network::Network;
use super::{Setup, Shape};
use crate::swarm::{Random, Switch};

pub struct Buckets {
    /// The keys of the objects that faults have damaged or deleted.
    pub damaged: Mutex<Vec<String>>,
    regions: &'static [&'static str],
    state: Mutex<State>,
}

struct State {
    /// The bucket of each region, in the order of the shape. All regions share the first unless `is_per_region`.
    homes: Vec<Arc<Bucket>>,
    /// An empty bucket, to replace a destroyed one.
    spare: Option<Arc<Bucket>>,
    destroyed: Vec<Arc<Bucket>>,
    is_per_region: bool,
}

impl Buckets {
    pub(super) fn serve(setup: &Setup, shape: &Shape, network: &Network) -> Buckets {
        let swarm = &setup.swarm;
        let has_several = swarm.can_use(Switch::RegionBuckets);

        // Otherwise only their endpoints tell the buckets apart.
        let has_own_prefixes = setup.s3.is_some() || swarm.random("prefixes of buckets").random();
        let serve = |number| Arc::new(Bucket::serve(setup, number, network.bucket(number), has_own_prefixes));
        let count = if has_several { shape.regions.len() } else { 1 };

        let state = State {
            homes: (0..count).map(serve).collect(),
            spare: has_several.then(|| serve(count)),
            destroyed: Vec::new(),
            is_per_region: has_several && !swarm.is_on(Switch::BucketChange),
        };
        Buckets { damaged: Mutex::default(), regions: shape.regions, state: Mutex::new(state) }
    }

    pub fn is_per_region(&self) -> bool {
        self.state.lock().is_per_region
    }

    /// The bucket that a node of this region gets when it is configured.
    pub fn of(&self, region: &str) -> Arc<Bucket> {
        let state = self.state.lock();
        let number = self.regions.iter().position(|it| *it == region).filter(|_| state.is_per_region);
        state.homes[number.unwrap_or(0)].clone()
    }

    /// That of the first region, which is the one that all regions may share.
    pub fn first(&self) -> Arc<Bucket> {
        self.of(self.regions[0])
    }

    /// Those that are neither spare nor destroyed.
    pub fn in_use(&self) -> Vec<Arc<Bucket>> {
        let state = self.state.lock();
        let homes = state.homes.iter().take(if state.is_per_region { self.regions.len() } else { 1 });
        homes.filter(|home| !state.destroyed.iter().any(|it| Arc::ptr_eq(it, home))).cloned().collect()
    }

    /// One of [`Buckets::in_use`]. It draws no number if there is no choice.
    pub fn choose(&self, random: &mut Random) -> Arc<Bucket> {
        match &self.in_use()[..] {
            [only] => only.clone(),
            several => several.choose(random).unwrap().clone(),
        }
    }

    /// From now on, nodes are configured with the bucket of their region.
    pub fn separate(&self) {
        self.state.lock().is_per_region = true;
    }

    /// The region's bucket never answers again.
    pub fn destroy(&self, region: &str) {
        let bucket = self.of(region);
        bucket.begin(BucketFault::ClosesConnections);
        self.state.lock().destroyed.push(bucket);
    }

    /// Gives the region an empty bucket at another endpoint. A history can do so once.
    pub fn replace(&self, region: &str) {
        let number = self.regions.iter().position(|it| *it == region).unwrap();
        let mut state = self.state.lock();
        state.homes[number] = state.spare.take().unwrap();
    }

    pub fn has_damaged_log(&self) -> bool {
        self.damaged.lock().iter().any(|key| key.contains("/log/"))
    }

    /// Whether a message has the last part of a damaged object's key.
    pub fn is_blamed_for_damage(&self, message: &str) -> bool {
        self.damaged.lock().iter().any(|key| message.contains(key.rsplit('/').next().unwrap()))
    }
}
