//! Decides whether a backup and the logs after it reach a point in time. Errors are the reasons for a refusal.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{NodeId, Stamp, TableId};

use super::borrowed::separate;
use super::log_tail::{LogTail, Undecodable, decoded, under_restore};
use super::origins::Loads;
use super::point_in_time::{Findings, Resolved, Source, last_number};
use super::reach_error::{ReachError, RegionOutage};
use crate::objects::{
    Chain, Coverage, Incomplete, KeyspaceReach, Manifest, RequiredRegions, Scope, check_regions, has_moved,
};

/// A time that is further ahead than this is not worth waiting for, in microseconds.
const SOON_US: i64 = 60_000_000;

/// A healthy cluster archives any time within this many microseconds, even with a node down.
const RECENT_US: i64 = 300_000_000;

/// A backup and the logs after it, read as far as a point in time needs them. They have not been judged yet.
pub struct Reached {
    at: Stamp,
    /// The backup.
    pub manifest: Manifest,
    /// The metadata at the point in time, as far as the logs record it.
    pub state: ClusterState,
    /// The data that is asked for; at first, all that the backup has.
    pub scope: Scope,
    state_chunk: Option<(NodeId, u64)>,
    pub(super) required: RequiredRegions,
    pub(super) coverage: Coverage,
    pub(super) loading: BTreeSet<TableId>,
    pub(super) loads: Loads,
    /// The log after each part.
    pub logs: Vec<LogTail>,
}

impl Reached {
    /// Combines the logs that were read for the time `at`.
    pub fn new(
        manifest: Manifest,
        at: Stamp,
        mut logs: Vec<LogTail>,
        required: RequiredRegions,
    ) -> Result<Reached, Undecodable> {
        // The latest state that any node had applied by then.
        let mut state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
        let mut loading = under_restore(&state);
        let mut state_chunk = None;
        let mut loads = Loads::default();
        loads.observe(&state);
        for LogTail { part, states, .. } in &mut logs {
            loads.merge(std::mem::take(&mut states.loads));
            loading.extend(states.loading());
            if let Some((newest, number)) = states.newest.take().filter(|(newest, _)| newest.epoch() > state.epoch()) {
                (state, state_chunk) = (newest, Some((part.node, number)));
            }
        }

        let coverage: Coverage = logs.iter().map(|log| log.holding.clone()).collect();
        let coverage = coverage.despite(required.down().clone());
        if loads.are_tracked() {
            loading = loads.settle(&state, &coverage);
        }
        Ok(Reached {
            at,
            scope: manifest.scope,
            state_chunk,
            required,
            coverage,
            manifest,
            state,
            loading,
            loads,
            logs,
        })
    }

    /// The time for which the logs were read.
    pub fn at(&self) -> Stamp {
        self.at
    }

    /// Checks logs that were read again, up to the `last` chunks of a plan. The plan has judged those very chunks, for
    /// its own keyspaces and regions, so only a difference needs a new judgement.
    pub fn check_planned(&self, last: &BTreeMap<NodeId, u64>) -> Result<(), ReachError> {
        if self.is_as_planned(last) { Ok(()) } else { self.check_complete() }
    }

    /// Whether every log that was read ends at its `last` chunk.
    pub fn is_as_planned(&self, last: &BTreeMap<NodeId, u64>) -> bool {
        self.logs.iter().all(|log| last.get(&log.part.node) == Some(&last_number(&log.chunks)))
    }

    /// The result, after every log has got the mutation IDs of its [straddling](LogTail::straddling) chunks.
    pub fn resolve(self) -> Resolved {
        let wanted = self.keyspaces(self.scope);
        let all = self.keyspaces(self.manifest.scope);
        let Reached { at, manifest, state, state_chunk, loading, loads, required, coverage, mut logs, .. } = self;

        let is_reached = |it: &KeyspaceReach| it.has_copy() && it.required(&required).all(|reach| reach >= Some(at));
        let unreached = all.iter().filter(|keyspace| !is_reached(keyspace)).map(|keyspace| keyspace.id).collect();

        let undone = logs.iter().flat_map(|log| &log.states.undone).copied().collect();
        let log_sizes = logs.iter().map(|log| (log.part.node, log.size)).collect_map();
        let lean_runs = logs.iter_mut().filter_map(|log| Some((log.part.node, log.lean_runs.take()?))).collect_map();

        let source = |LogTail { part, chunks, names, .. }| (part.node, Source { part, chunks, names });
        let mut sources = logs.into_iter().map(source).collect_map();
        let files_only = separate(&mut sources);

        let findings = Findings {
            coverage,
            loading,
            loads,
            undone,
            wanted,
            unreached,
            state_chunk,
            log_sizes,
            files_only,
            lean_runs,
        };
        Resolved { at, manifest, state, sources, findings }
    }

    /// How far the logs that were read reach for each keyspace of `scope`.
    pub fn keyspaces(&self, scope: Scope) -> Vec<KeyspaceReach> {
        let closed = self.closed();
        let reach = |keyspace| KeyspaceReach::covered(&self.state, keyspace, &closed, &self.coverage);
        scope.keyspaces(&self.state).map(reach).collect()
    }

    /// The latest time that each log is complete for.
    pub(super) fn closed(&self) -> BTreeMap<NodeId, Stamp> {
        self.logs.iter().filter_map(|log| Some((log.part.node, log.closed()?))).collect_map()
    }

    /// Whether the backup lacks a quorum, and vnodes may have moved to nodes that it has no copy from.
    pub fn is_outdated(&self) -> bool {
        has_moved(&self.state) && !self.has_required_quorums()
    }

    /// Whether the backup has a quorum in every required region, however far its logs reach.
    pub fn has_required_quorums(&self) -> bool {
        let keyspaces = self.keyspaces(self.scope);
        keyspaces.iter().flat_map(|keyspace| keyspace.required(&self.required)).all(|reach| reach.is_some())
    }

    /// Fails unless the backup reaches its cut. A partial backup must do so with every log that it has.
    pub fn check_cut(&self) -> Result<(), ReachError> {
        if !self.manifest.is_partial() {
            return self.check_complete();
        }
        let broken = self.logs.iter().find_map(|log| log.chain.as_ref().err());
        broken.map_or(Ok(()), |incomplete| Err(ReachError::BrokenLog(incomplete.clone())))
    }

    /// The names of the tables in scope whose data is missing, because a restore was loading them and no origin has it.
    pub fn unloaded_tables(&self) -> Vec<String> {
        let state = &self.state;
        let ids =
            self.loading.difference(&self.loads.recoverable).filter(|id| self.scope.covers(Scope::Table(**id), state));
        let tables = ids.filter_map(|id| state.schema().table(*id)).filter(|table| !table.is_staged());
        tables
            .filter_map(|table| Some(format!("{}.{}", state.schema().keyspace(table.keyspace)?.name, table.name)))
            .collect()
    }

    /// The latest time that every required quorum reaches; at least the cut.
    pub fn latest(&self) -> Stamp {
        let keyspaces = self.keyspaces(self.scope);
        let lowest = keyspaces.iter().flat_map(|keyspace| keyspace.required(&self.required)).min();
        let latest = lowest.unwrap_or_else(|| self.logs.iter().filter_map(LogTail::closed).max());
        latest.unwrap_or_default().max(self.manifest.cut)
    }

    /// An earlier time to try, if the logs do not reach the one that they were read for. [`Reached::latest`] judges by
    /// the newest metadata that was read, so it overlooks a keyspace that was dropped after the time that it returns.
    pub fn step_back(&self) -> Option<Stamp> {
        self.check_complete().is_err().then(|| self.latest()).filter(|latest| *latest < self.at)
    }

    /// Whether the logs record a DROP KEYSPACE, without which there is no need to [step back](Reached::step_back).
    pub fn has_dropped_keyspace(&self) -> bool {
        let at_backup = ClusterState::decode(self.manifest.state.clone());
        !at_backup.is_ok_and(|state| state.schema().dropped_keyspaces() == self.state.schema().dropped_keyspaces())
    }

    /// Fails unless the logs of a quorum of every vnode reach the point in time. The error says how far they do reach.
    pub fn check_complete(&self) -> Result<(), ReachError> {
        self.check_required_regions()?;
        let complete = self.logs.iter().filter_map(|log| Some((log.part.node, *log.chain.as_ref().ok()?)));
        let present: BTreeMap<NodeId, Chain> = complete.collect_map();
        let Err(no_quorum) = self.check_quorum(&present) else { return Ok(()) };

        let at = self.at;
        let latest = self.latest();
        let outage = self.region_outage();
        let (lagging, others): (Vec<&LogTail>, Vec<&LogTail>) = self.logs.iter().partition(|log| log.is_open());
        if self.may_become_complete() {
            let nodes = lagging.iter().map(|log| log.part.node).collect();
            return Err(ReachError::Lagging { at, latest, nodes, outage });
        }

        let mut causes = vec![no_quorum];
        causes.extend(others.iter().filter_map(|log| log.chain.as_ref().err()).cloned());
        Err(ReachError::NoQuorum { at, latest, causes, is_outdated: self.is_outdated(), outage })
    }

    /// The regions that reach the point in time and those that do not, if the latter have nodes that are down.
    pub(super) fn region_outage(&self) -> Option<RegionOutage> {
        let keyspaces = self.keyspaces(self.scope);
        let behind: BTreeSet<&str> =
            keyspaces.iter().flat_map(|it| it.regions_before(self.at)).map(|it| it.0).collect();
        let regions = keyspaces.iter().flat_map(|it| it.regions.keys()).map(String::as_str);
        let others: BTreeSet<&str> = regions.filter(|region| !behind.contains(region)).collect();

        let mut down = self.required.down().iter().filter_map(|node| self.state.ring().node(*node));
        if others.is_empty() || !down.any(|node| behind.contains(node.zone.region.as_str())) {
            return None;
        }
        let names = |regions: BTreeSet<&str>| regions.into_iter().map(str::to_owned).collect();
        Some(RegionOutage { behind: names(behind), others: names(others) })
    }

    /// A time to try if the logs do not reach the one that they were read for, because replicas were lost before it.
    pub fn before_loss(&self) -> Option<Stamp> {
        // Once the lost replicas are replaced, the backup has no quorum. Their logs end at a time when it still had.
        let last_end = || self.closed().into_values().filter(|end| *end < self.at).max();
        if self.has_required_quorums() { Some(self.latest()).filter(|latest| *latest < self.at) } else { last_end() }
    }

    /// Whether there would be a quorum if the logs that only lag had arrived.
    pub fn may_become_complete(&self) -> bool {
        self.may_become_complete_without(&[])
    }

    /// Whether the time is so recent that the archive of a running cluster may simply not have reached it yet.
    pub fn is_too_recent(&self, now: Stamp) -> bool {
        now.0.saturating_sub(self.at.0) < RECENT_US && self.may_become_complete() && self.region_outage().is_none()
    }

    /// Fails if a quorum needs more log from nodes that a `later` state shows as removed, so that waiting is futile.
    pub fn check_awaited(&self, later: &ClusterState) -> Result<(), ReachError> {
        let awaited = self.logs.iter().filter(|log| log.is_open()).map(|log| log.part.node);
        let removed: Vec<NodeId> = awaited.filter(|node| later.is_expelled(*node)).collect();
        if removed.is_empty() || self.may_become_complete_without(&removed) {
            return Ok(());
        }
        Err(ReachError::RemovedNodes { nodes: removed })
    }

    fn may_become_complete_without(&self, removed: &[NodeId]) -> bool {
        let mut present = BTreeMap::new();
        for log in self.logs.iter().filter(|log| !removed.contains(&log.part.node)) {
            let awaited = log.is_open().then_some(Chain { chunks: log.chunks.len() });
            present.extend(awaited.or(log.chain.as_ref().ok().copied()).map(|chain| (log.part.node, chain)));
        }
        self.check_quorum(&present).is_ok()
    }

    /// Fails if the point in time is well after `now`. If the cluster's clocks ran ahead, its logs say what now is.
    pub fn check_not_future(&self, now: Stamp) -> Result<(), ReachError> {
        let present = self.logs.iter().filter_map(LogTail::closed).fold(now, Ord::max);
        if self.at.0.saturating_sub(present.0) <= SOON_US || self.check_complete().is_ok() {
            return Ok(());
        }
        Err(ReachError::Future { at: self.at, now, latest: self.latest() })
    }

    /// Fails if the logs show no keyspace, but end before the point in time. No quorum would notice that.
    pub fn check_known_empty(&self) -> Result<(), ReachError> {
        if self.scope.keyspaces(&self.state).next().is_some() || self.latest() >= self.at {
            return Ok(());
        }
        Err(ReachError::EndsEarly { at: self.at, latest: self.latest() })
    }

    fn check_quorum(&self, present: &BTreeMap<NodeId, Chain>) -> Result<(), Incomplete> {
        check_regions(&self.state, self.scope.keyspaces(&self.state), present, &self.coverage, &self.required)
    }

    /// Fails if a region that was named does not exist, or if none of them has any of the data.
    pub(super) fn check_required_regions(&self) -> Result<(), ReachError> {
        let named = self.required.named();
        let ring = self.state.ring();
        if let Some(unknown) = named.iter().find(|name| ring.region(name).is_none()) {
            let known = ring.region_names().map(str::to_owned).collect();
            return Err(ReachError::UnknownRegion { region: unknown.clone(), known });
        }

        let used: BTreeSet<String> =
            self.keyspaces(self.scope).into_iter().flat_map(|it| it.regions.into_keys()).collect();
        if !used.is_empty() && !used.iter().any(|region| self.required.includes(region)) {
            return Err(ReachError::NoReplicas { used: Vec::from_iter(used) });
        }
        Ok(())
    }
}
