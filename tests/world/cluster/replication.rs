//! The replication of each keyspace, as far as the operator knows it.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::shape::{Factors, Shape};

pub struct Replication(Mutex<BTreeMap<&'static str, Versions>>);

/// Oldest first. A backup can bring any of them back.
struct Versions {
    all: Vec<Factors>,
    /// Those from this one on may be in effect.
    first_possible: usize,
    /// Whether the last one must be in effect once no plan runs.
    is_pursued: bool,
}

impl Replication {
    pub(super) fn new(shape: &Shape) -> Replication {
        let versions =
            |factors: &Factors| Versions { all: vec![factors.clone()], first_possible: 0, is_pursued: false };
        Replication(Mutex::new(shape.keyspaces.iter().map(|(name, factors)| (*name, versions(factors))).collect()))
    }

    pub fn possible(&self, keyspace: &str) -> Vec<Factors> {
        let versions = &self.0.lock()[keyspace];
        versions.all[versions.first_possible..].to_vec()
    }

    pub fn latest(&self, keyspace: &str) -> Factors {
        self.possible(keyspace).pop().unwrap()
    }

    pub fn regions(&self, keyspace: &str) -> Vec<&'static str> {
        self.latest(keyspace).into_keys().collect()
    }

    pub fn begin_change(&self, keyspace: &str, factors: Factors) {
        let mut keyspaces = self.0.lock();
        let versions = keyspaces.get_mut(keyspace).unwrap();
        versions.all.push(factors);
        versions.is_pursued = true;
    }

    /// Its plan may be aborted.
    pub fn doubt_change(&self, keyspace: &str) {
        self.0.lock().get_mut(keyspace).unwrap().is_pursued = false;
    }

    /// No plan runs, and the cluster has reported these factors.
    pub fn confirm(&self, keyspace: &str, factors: Factors) {
        let mut keyspaces = self.0.lock();
        let versions = keyspaces.get_mut(keyspace).unwrap();
        let expected =
            &versions.all[if versions.is_pursued { versions.all.len() - 1 } else { versions.first_possible }..];
        assert!(expected.contains(&factors), "broken promise `schema`: {keyspace} has {factors:?}, not {expected:?}");

        versions.first_possible = versions.all.len();
        versions.all.push(factors);
    }

    /// The keyspace is gone, and may come back from any backup.
    pub fn forget(&self, keyspace: &str) {
        self.doubt_change(keyspace);
        self.0.lock().get_mut(keyspace).unwrap().first_possible = 0;
    }

    /// A keyspace that has no other region moves to `heir`.
    pub fn remove_region(&self, region: &str, heir: &'static str) {
        for factors in self.0.lock().values_mut().flat_map(|versions| &mut versions.all) {
            if let Some(factor) = factors.remove(region).filter(|_| factors.is_empty()) {
                factors.insert(heir, factor);
            }
        }
    }
}
