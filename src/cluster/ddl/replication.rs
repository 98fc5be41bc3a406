//! Resolves Cassandra's replication strategies to a replication factor per region.

use std::collections::BTreeMap;

use trefoil_meta::cql::Replication;
use trefoil_meta::metadata::{Level, Reason, Refusal};
use trefoil_meta::ring::{Factors, Ring};
use trefoil_model::cold::CollectMap;
use trefoil_model::shell::shell_word;

/// The region that stands for each datacenter name. Names that are not listed stand for themselves.
pub type RegionMap = BTreeMap<String, String>;

/// Resolves the replication of one keyspace.
pub(super) struct Resolver<'a> {
    pub(super) keyspace: &'a str,
    pub(super) ring: &'a Ring,
    pub(super) regions: &'a RegionMap,
    pub(super) level: Level,
}

/// The replication that a statement gives a keyspace.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) factors: Factors,
    /// The higher factors that were asked for. The keyspace reaches them as zones are added.
    pub(super) unmet: Factors,
    /// How a strategy was translated.
    pub(super) notice: Option<String>,
}

impl Resolver<'_> {
    pub(super) fn resolve(&self, replication: &Replication) -> Result<Resolved, Refusal> {
        let (default, mut asked) = match replication {
            Replication::Exact(factors) if factors.is_empty() => return Ok(Resolved::default()),
            Replication::Exact(factors) => {
                return Ok(Resolved { factors: self.without_zeros(self.mapped(factors)?)?, ..Resolved::default() });
            }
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
            let notice = Some(format!("keyspace {} has one replica in every zone", self.keyspace));
            return Ok(Resolved { notice, ..Resolved::default() });
        }
        for region in self.ring.region_names() {
            asked.entry(region.to_owned()).or_insert(default.unwrap_or(0));
        }

        let asked = self.without_zeros(asked)?;
        let factors = asked.iter().map(|(region, factor)| Ok((region.clone(), self.possible(region, *factor)?)));
        let factors = factors.collect::<Result<Factors, Refusal>>()?;
        let notice = Some(self.notice(&asked, &factors));

        let mut unmet = asked;
        unmet.retain(|region, factor| self.level >= Level::SEVEN && factors[region] < *factor);
        Ok(Resolved { factors, unmet, notice })
    }

    fn without_zeros(&self, mut factors: Factors) -> Result<Factors, Refusal> {
        factors.retain(|_, factor| *factor > 0);
        if factors.is_empty() {
            return Err(self.refusal(Reason::BadCopies, "the replication factor is 0 in every region".to_owned()));
        }
        Ok(factors)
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
        let options: Vec<String> = unknown
            .iter()
            .map(|(name, _)| format!("--map-region {}", shell_word(&format!("{name}={example}"))))
            .collect();
        let explanation = format!(
            "this cluster has no region (datacenter) {}, only {}; edit the statement, or use `trefoil schema \
             apply {} FILE`",
            names.join(" or "),
            self.region_list(),
            options.join(" ")
        );
        Err(self.refusal(Reason::UnknownRegion, explanation))
    }

    fn possible(&self, region: &str, factor: u32) -> Result<u32, Refusal> {
        if let Some(attainable) = self.ring.attainable_factor(region, factor) {
            return Ok(attainable);
        }

        let zones = self.ring.zones_in(region);
        let nodes = self.ring.data_nodes().filter(|node| node.zone.region == region).count();
        let explanation = format!(
            "replication factor {factor} needs {factor} zones (racks), because each replica needs its own, but the \
             {nodes} nodes of region {region} are in {zones}; lower the factor"
        );
        Err(self.refusal(Reason::BadCopies, explanation))
    }

    fn notice(&self, asked: &Factors, factors: &Factors) -> String {
        let later = match self.level >= Level::SEVEN {
            true => "until there are more zones",
            false => "until you raise it with ALTER KEYSPACE",
        };
        let region = |((region, factor), asked): ((&String, &u32), &u32)| {
            let lowered = format!(" (lowered from {asked} {later})");
            format!("{factor} in region {region}{}", if factor < asked { lowered.as_str() } else { "" })
        };
        let regions: Vec<String> = factors.iter().zip(asked.values()).map(region).collect();
        let is_single = factors.values().sum::<u32>() == 1;
        let warning = if is_single { "; with a single replica, losing a node loses data" } else { "" };
        format!("keyspace {} has replication factor {}{warning}", self.keyspace, regions.join(" and "))
    }

    /// `factors` with every region spelled out.
    pub(super) fn explicit(&self, factors: &Factors) -> Factors {
        let all = self.ring.region_names().map(|region| (region.to_owned(), self.ring.zones_in(region)));
        if factors.is_empty() { all.filter(|(_, zones)| *zones > 0).collect_map() } else { factors.clone() }
    }

    /// Refuses a change that drops a region's replicas only by omitting the region.
    pub(super) fn check_names_all(&self, present: &Factors, asked: &Replication) -> Result<(), Refusal> {
        let named = match asked {
            Replication::Exact(named) | Replication::Topology { default: None, datacenters: named } => {
                self.mapped(named)?
            }
            Replication::Simple(_) | Replication::Topology { .. } => return Ok(()),
        };

        let omitted = self.explicit(present).into_iter().find(|(region, _)| !named.contains_key(region));
        let Some((region, factor)) = omitted.filter(|_| !named.is_empty()) else { return Ok(()) };
        let explanation = format!(
            "the new replication omits region {region}, which has replicas; add '{region}': {factor} to keep them, or \
             '{region}': 0 to remove them"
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
