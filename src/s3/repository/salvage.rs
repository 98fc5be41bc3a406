//! Finds all log chunks and loads beyond the latest consistent time, for a restore that salvages them.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use trefoil_backup::restore::later_loads::SalvagedLoads;
use trefoil_backup::restore::salvage::Salvage;
use trefoil_backup::restore::{Reached, Wanted};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp, TableId};
use trefoil_proto::v1;
use uuid::Uuid;

use super::logs::tail::undecodable;
use super::origins::damage::OriginError;
use super::origins::markers::Markers;
use super::origins::plan::OriginPlan;
use super::point_in_time::refused;
use super::{AT_ONCE, Moment, Repository, When};
use crate::{Class, Result};

/// The limit on the total size of the plans that one salvage follows. They share a metadata entry of 1 MiB with the
/// tables' definitions.
const FOLLOWED_BYTES_MAX: usize = 768 << 10;

const TOO_LARGE: &str = "the plans of all later loads do not fit into one restore; salvage fewer tables at a time, or \
    restore those rows separately with --at";

impl Repository {
    /// The latest consistent time of `wanted`, however much is stranded after it, with its [`Moment::salvage`]. The
    /// result's `state` is the newest in the archive, so it suits only a plan: **no table can be read from it.**
    pub async fn salvage(&self, wanted: &Wanted, backup: Option<Uuid>) -> Result<Moment> {
        let repository = self.summarizing();
        let base = repository.base(wanted, When::Latest, backup).await?;
        if backup.is_some() && self.thinned_before().await?.is_some_and(|horizon| base.latest() < horizon) {
            let reason = "prune has thinned the history after this backup; salvage without --backup";
            return Err(refused(base.manifest.backup, reason));
        }

        // The ID may not have existed yet at the consistent time. All of its data is then salvaged.
        let backup = base.manifest.backup;
        let mut at = base.latest();
        let scope = base.scope;
        drop(base);
        let reached = loop {
            let mut reached = repository.reach(backup, Some(at)).await?;
            reached.scope = scope;
            let Some(earlier) = reached.step_back() else { break reached };
            at = earlier;
        };
        repository.salvage_after(reached, wanted, None).await
    }

    /// The same for a keyspace that was dropped with its lost region, and is complete up to `at`. Only that region's
    /// later logs are read: the others lack its writes, and record the drop.
    pub async fn salvage_lost(&self, wanted: &Wanted, at: Stamp) -> Result<Moment> {
        let repository = self.summarizing();
        let reached = repository.base(wanted, When::At(at), None).await?;
        let keyspace = match wanted {
            Wanted::Keyspace(name) | Wanted::Table(name, _) => reached.state.schema().keyspace_named(name),
            Wanted::All => None,
        };
        let regions = keyspace.map(|keyspace| keyspace.replication.keys().cloned().collect());
        repository.salvage_after(reached, wanted, regions).await
    }

    /// Adds the later chunks of all logs, or of those in `regions`.
    async fn salvage_after(&self, reached: Reached, wanted: &Wanted, regions: Option<Vec<String>>) -> Result<Moment> {
        let is_read = |state: &ClusterState, node: NodeId| match (&regions, state.ring().node(node)) {
            (Some(regions), Some(node)) => regions.contains(&node.zone.region),
            (Some(_), None) => false,
            (None, _) => true,
        };

        let mut starts = Vec::new();
        for log in reached.logs.iter().filter(|log| is_read(&reached.state, log.part.node)) {
            starts.push((
                log.part.node,
                log.first_later(),
                log.chunks.last().map_or(log.part.position, |head| head.to),
            ));
        }

        let mut moment = self.complete_moment(reached).await?;
        let mut salvage = Salvage::new(moment.point());
        let mut surveyed = BTreeSet::new();
        for (node, first, end) in starts {
            self.survey(&mut salvage, node, first, None).await?;
            salvage.add_end(node, end);
            surveyed.insert(node);
        }

        // The log of a node without a part may show newer metadata, and so further nodes.
        while let Some(node) = unsurveyed(&salvage.newest_state, &surveyed) {
            if is_read(&salvage.newest_state, node) {
                self.survey(&mut salvage, node, 1, Some(moment.manifest.cut)).await?;
            }
            surveyed.insert(node);
        }
        for marker in Markers::of(self).all().await? {
            salvage.add_marker(marker);
        }

        salvage.loads = self.find_later_origins(&salvage, wanted, &mut moment).await?;
        moment.state = salvage.newest_state.clone();
        moment.salvage = Some(Box::new(salvage));
        Ok(moment)
    }

    /// Adds to `moment` the later loads into the `wanted` tables whose origins can be read.
    async fn find_later_origins(
        &self,
        salvage: &Salvage,
        wanted: &Wanted,
        moment: &mut Moment,
    ) -> Result<SalvagedLoads> {
        let Moment { findings, blocking_chunk, .. } = moment;
        let state = &salvage.newest_state;
        let is_wanted = |id: &TableId| state.schema().table(*id).is_some_and(|table| wanted.includes(table, state));
        let mut loads = SalvagedLoads { cancelled: findings.accept_cancelled_undos(), ..SalvagedLoads::default() };
        loads.cancelled.retain(is_wanted);

        // Each origin is tried by itself, so that one that is lost does not cost the others.
        let mut readable = std::mem::take(&mut findings.loads.origins);
        for (restore, load) in &salvage.later_loads {
            let mut tables = loaded_tables(*restore, &load.plan)?;
            tables.retain(is_wanted);
            if load.is_cancelled || tables.is_empty() {
                loads.cancelled.extend(tables);
                continue;
            }

            if loads.followed.values().map(Bytes::len).sum::<usize>() + load.plan.len() > FOLLOWED_BYTES_MAX {
                loads.unreadable.extend(tables.into_iter().map(|table| (table, TOO_LARGE.to_owned())));
                continue;
            }

            findings.add_later_load(*restore, load.plan.clone(), &tables);
            match self.try_origins(findings, &tables).await {
                Ok(_) => {
                    loads.followed.insert(*restore, load.plan.clone());
                    readable.append(&mut findings.loads.origins);
                }
                Err(OriginError { error, .. }) if error.class == Class::Retry => return Err(error),
                Err(OriginError { error, skippable }) => {
                    *blocking_chunk = blocking_chunk.take().or(skippable);
                    loads.unreadable.extend(tables.into_iter().map(|table| (table, error.to_string())));
                    findings.loads.origins.clear();
                }
            }
        }
        findings.loads.origins = readable;
        Ok(loads)
    }

    /// Adds a node's chunks from the last one back to `first`, or to the last one before `cut`.
    async fn survey(&self, salvage: &mut Salvage, node: NodeId, first: u64, cut: Option<Stamp>) -> Result<()> {
        let mut numbers = self.chunks(node, first).await?;
        while !numbers.is_empty() {
            let mut reads = Vec::new();
            for number in numbers.split_off(numbers.len().saturating_sub(AT_ONCE)) {
                reads.push(self.head(node, number));
            }
            for head in join_all(reads).await.into_iter().rev() {
                let head = head?;
                if cut.is_some_and(|cut| Salvage::precedes(&head, cut)) {
                    return Ok(());
                }
                salvage.add(head).map_err(undecodable)?;
            }
        }
        Ok(())
    }
}

fn loaded_tables(restore: Uuid, plan: &Bytes) -> Result<BTreeSet<TableId>> {
    Ok(OriginPlan::decode(restore, plan)?.sources.into_keys().collect())
}

fn unsurveyed(state: &ClusterState, surveyed: &BTreeSet<NodeId>) -> Option<NodeId> {
    state.ring().nodes().map(|node| node.id).find(|node| !surveyed.contains(node))
}

impl Moment {
    /// Gives the consistent time of a salvage, read again, the origins that its plan has found.
    pub fn add_salvaged_loads(&mut self, loads: &[v1::SalvagedLoad]) -> Result<()> {
        self.findings.accept_cancelled_undos();
        for load in loads {
            let restore = Uuid::from_slice(&load.restore).unwrap_or_default();
            self.findings.add_later_load(restore, load.plan.clone(), &loaded_tables(restore, &load.plan)?);
        }
        Ok(())
    }

    /// The log chunks and loads beyond the point in time, if this is the result of [`Repository::salvage`].
    pub fn salvage(&self) -> Option<&Salvage> {
        self.salvage.as_deref()
    }

    /// The metadata at the time, also in the result of [`Repository::salvage`].
    pub fn consistent_state(&self) -> &ClusterState {
        self.salvage().map_or(&self.state, |salvage| &salvage.consistent_state)
    }
}
