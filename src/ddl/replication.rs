//! Resolves Cassandra's replication strategies to a replication factor per region.

use std::collections::{BTreeMap, BTreeSet};

use crate::cql::Replication;
use crate::metadata::{Reason, Refusal};
use crate::ring::Ring;

/// The region that stands for each datacenter name. Names that are not listed stand for themselves.
pub type RegionMap = BTreeMap<String, String>;

/// Replication factors by region, as in [`crate::model::Keyspace::replication`].
pub(super) type Factors = BTreeMap<String, u32>;

/// Resolves the replication of one keyspace.
pub(super) struct Resolver<'a> {
    pub(super) keyspace: &'a str,
    pub(super) ring: &'a Ring,
    pub(super) regions: &'a RegionMap,
}

impl Resolver<'_> {
    /// The factors, and a notice if a strategy was translated.
    pub(super) fn resolve(&self, replication: &Replication) -> Result<(Factors, Option<String>), Refusal> {
        let (default, mut asked) = match replication {
            Replication::Exact(factors) => return Ok((self.mapped(factors)?, None)),
            Replication::Simple(_) if self.ring.region_names().count() > 1 => {
                let explanation = format!(
                    "SimpleStrategy needs a cluster with one region, but this one has {}; use NetworkTopologyStrategy",
                    self.region_list()
                );
                return Err(self.refusal(Reason::BadCopies, explanation));
            }
            Replication::Simple(factor) => (*factor, Factors::new()),
            Replication::Topology { default, datacenters } => (*default, self.mapped(datacenters)?),
        };
        if default.is_none() && asked.is_empty() {
            return Ok((asked, Some(format!("keyspace {} has one replica in every zone", self.keyspace))));
        }
        for region in self.ring.region_names() {
            asked.entry(region.to_owned()).or_insert(default.unwrap_or(0));
        }
        asked.retain(|_, factor| *factor > 0);
        if asked.is_empty() {
            return Err(self.refusal(Reason::BadCopies, "the replication factor is 0 in every region".to_owned()));
        }
        let factors = asked.iter().map(|(region, factor)| Ok((region.clone(), self.possible(region, *factor)?)));
        let factors = factors.collect::<Result<Factors, Refusal>>()?;
        let notice = self.notice(&asked, &factors);
        Ok((factors, Some(notice)))
    }

    /// The factors under the names of regions. Of datacenters that share a region, the highest factor counts.
    fn mapped(&self, datacenters: &Factors) -> Result<Factors, Refusal> {
        let mut factors = Factors::new();
        let mut unknown = Vec::new();
        for (datacenter, factor) in datacenters {
            let region = self.regions.get(datacenter).unwrap_or(datacenter);
            if *factor > 0 && self.ring.zones_in(region) == 0 {
                unknown.push((datacenter, region));
            }
            let highest = factors.entry(region.clone()).or_default();
            *highest = (*highest).max(*factor);
        }
        if unknown.is_empty() {
            return Ok(factors);
        }
        let example = self.ring.region_names().next().unwrap_or_default();
        let names: Vec<String> = unknown.iter().map(|(_, region)| format!("'{region}'")).collect();
        let options: Vec<String> = unknown.iter().map(|(name, _)| format!("--map-region {name}={example}")).collect();
        let explanation = format!(
            "this cluster has no region (datacenter) {}, only {}; edit the statement, or use `trefoil schema apply {}`",
            names.join(" or "),
            self.region_list(),
            options.join(" ")
        );
        Err(self.refusal(Reason::UnknownRegion, explanation))
    }

    /// Lowers a factor to the number of zones, but only where that puts a replica on every node. Three nodes in one
    /// zone must not silently hold a single copy.
    fn possible(&self, region: &str, factor: u32) -> Result<u32, Refusal> {
        let zones = self.ring.zones_in(region);
        let nodes = self.ring.nodes().filter(|node| node.zone.region == region).count();
        if factor <= zones || nodes == zones as usize {
            return Ok(factor.min(zones));
        }
        let explanation = format!(
            "replication factor {factor} needs {factor} zones (racks), because each replica needs its own, but the \
             {nodes} nodes of region {region} are in {zones}; lower the factor"
        );
        Err(self.refusal(Reason::BadCopies, explanation))
    }

    fn notice(&self, asked: &Factors, factors: &Factors) -> String {
        let region = |((region, factor), asked): ((&String, &u32), &u32)| {
            let lowered = format!(" (lowered from {asked}, to one per node)");
            format!("{factor} in region {region}{}", if factor < asked { lowered.as_str() } else { "" })
        };
        let regions: Vec<String> = factors.iter().zip(asked.values()).map(region).collect();
        let is_single = factors.values().sum::<u32>() == 1;
        let warning = if is_single { "; with a single replica, losing a node loses data" } else { "" };
        format!("keyspace {} has replication factor {}{warning}", self.keyspace, regions.join(" and "))
    }

    /// Refuses `new` unless it places every replica where `old` does.
    pub(super) fn check_unchanged(&self, old: &Factors, new: &Factors) -> Result<(), Refusal> {
        let placed = |factors: &Factors| -> BTreeSet<String> {
            let all = self.ring.region_names().map(|region| (region.to_owned(), self.ring.zones_in(region)));
            let factors = if factors.is_empty() { all.collect() } else { factors.clone() };
            factors.iter().map(|(region, factor)| format!("'{region}': {factor}")).collect()
        };
        let [old, new] = [old, new].map(|factors| Vec::from_iter(placed(factors)).join(", "));
        if old == new {
            return Ok(());
        }
        let explanation = format!(
            "changing the replication from {{{old}}} to {{{new}}} would move data, which is not supported; create \
             another keyspace, and copy the tables with `trefoil export` and `trefoil import`"
        );
        Err(self.refusal(Reason::BadCopies, explanation))
    }

    fn region_list(&self) -> String {
        self.ring.region_names().collect::<Vec<_>>().join(", ")
    }

    fn refusal(&self, reason: Reason, explanation: String) -> Refusal {
        Refusal::new(reason, format!("keyspace {}", self.keyspace), explanation)
    }
}
