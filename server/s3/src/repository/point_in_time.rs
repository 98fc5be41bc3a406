//! Resolves a point in time into a backup whose cut is not later, each node's log up to a closed timestamp at or after
//! that time, and the cluster state at that time.
//!
//! A time that the logs do not reach, or that lies after a gap in them, is rejected here, before any table data is
//! read. Only the keyspaces that are asked for are judged, and only in the required regions.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use trefoil::backup::{
    ArchivedWrites, Chain, Coverage, Covered, Incomplete, KeyspaceReach, Manifest, Part, PieceHead, RequiredRegions,
    Scope, check_regions, covering, has_moved,
};
use trefoil::commitlog::Logged;
use trefoil::metadata::ClusterState;
use trefoil::model::{KeyspaceId, NodeId, Stamp, TableId, VnodeBits};
use trefoil::received::{ReceivedSet, ReceivedSets, Slice};
use uuid::Uuid;

use super::log_tail::{LogTail, Span, under_restore};
use super::{Repository, decoded, layout};
use crate::{Class, Error, Result};

/// Raised with every change of how [`Moment::copies`] chooses: who has begun by one choice must not go on by another.
pub const CHOICE_VERSION: u32 = 1;

/// A time, and what a cluster is brought back from as of then.
pub struct Moment {
    /// Everything stamped so or before counts, and nothing later.
    pub at: Stamp,
    /// The backup that it begins with.
    pub manifest: Manifest,
    /// The cluster as it was.
    pub state: ClusterState,
    /// What there is of each node.
    pub sources: BTreeMap<NodeId, Source>,
    /// The vnodes of which each source is a copy.
    pub(super) coverage: Coverage,
    /// Tables that a restore was loading at some moment between the backup and the time.
    loading: BTreeSet<TableId>,
    /// The reach of the keyspaces that were asked for.
    wanted: Vec<KeyspaceReach>,
    /// Keyspaces of the backup that have no copy in it, or that a required region has not archived up to the time.
    unreached: BTreeSet<KeyspaceId>,
    /// The latest time up to `at` that every keyspace of the backup reaches in every region.
    common: Option<Stamp>,
    /// If the latest time was asked for: how far the archive goes.
    pub(super) ends: Option<ArchiveEnds>,
}

/// The ends of the archived logs.
pub(super) struct ArchiveEnds {
    pub(super) keyspaces: Vec<KeyspaceReach>,
    pub(super) writes: ArchivedWrites,
    /// Whether the operator has chosen regions, and so accepted a loss.
    pub(super) is_chosen: bool,
}

/// What there is of a node.
pub struct Source {
    /// Its files.
    pub part: Part,
    /// Its log from there on, as far as the time needs it, without a gap. Names and states of the pieces are left out.
    pub pieces: Vec<PieceHead>,
    /// The names that it has, of what is stamped at the time or before.
    pub names: ReceivedSets,
}

impl Source {
    /// Whether the node's files hold what a record of its log says: it stands before the part's position, or they were told
    /// of it otherwise.
    ///
    /// Such a record must not be read beside the files: a deletion may have been purged there together with what it deleted,
    /// which would come again without it. Names alone do not tell, since those that every replica had are forgotten.
    pub fn is_in_files(&self, logged: &Logged) -> bool {
        let Source { part, .. } = self;
        // What the part does not list it has no files of.
        if part.tables.binary_search_by_key(&logged.record.table(), |table| table.id).is_err() {
            return false;
        }
        let is_told = |(slice, name)| part.received.get(&slice).is_some_and(|set| set.contains(name));
        logged.end <= part.position || logged.record.name(part.vnode_bits).is_some_and(is_told)
    }

    /// Whether all that the node had by then is known. A piece holds whatever there was when it was made, unless it ended early: then
    /// it tells no more than the one before.
    fn is_known_at(&self, at: Stamp) -> bool {
        let is_whole = |pieces: &[PieceHead]| matches!(pieces, [.., before, last] if last.told > before.told);
        self.pieces.last().is_some_and(|head| head.told >= at || (head.made_at > at && is_whole(&self.pieces)))
    }
}

/// A backup and the logs behind it, as far as they are needed for a time: whether they suffice is not said yet.
pub(super) struct Reached {
    at: Stamp,
    pub(super) manifest: Manifest,
    /// The cluster at the time, as far as the logs tell.
    pub(super) state: ClusterState,
    /// The data that is asked for; at first, all that the backup has.
    pub(super) scope: Scope,
    required: RequiredRegions,
    coverage: Coverage,
    loading: BTreeSet<TableId>,
    pub(super) logs: Vec<LogTail>,
}

impl Reached {
    /// How far the logs that were read reach for each keyspace of `scope`.
    pub(super) fn keyspaces(&self, scope: Scope) -> Vec<KeyspaceReach> {
        let closed = self.logs.iter().filter_map(|log| Some((log.part.node, log.closed()?))).collect();
        let reach = |keyspace| KeyspaceReach::covered(&self.state, keyspace, &closed, &self.coverage);
        scope.keyspaces(&self.state).map(reach).collect()
    }

    /// Whether the backup lacks a quorum, and vnodes may have moved to nodes that it has no copy from.
    pub(super) fn is_outdated(&self) -> bool {
        has_moved(&self.state) && !self.has_required_quorums()
    }

    /// Whether the backup has a quorum in every required region, however far its logs reach.
    pub(super) fn has_required_quorums(&self) -> bool {
        let keyspaces = self.keyspaces(self.scope);
        keyspaces.iter().flat_map(|keyspace| keyspace.required(&self.required)).all(|reach| reach.is_some())
    }

    /// Fails unless the backup reaches its cut. A partial backup must do so with every log that it has.
    pub(super) fn check_cut(&self) -> Result<()> {
        if !self.manifest.is_partial() {
            return self.check_complete();
        }
        let broken = self.logs.iter().find_map(|log| log.chain.as_ref().err());
        broken.map_or(Ok(()), |incomplete| Err(refused(self.manifest.backup, incomplete.to_string())))
    }

    /// The names of the tables in scope whose data is missing, because a restore was loading them.
    pub(super) fn unloaded_tables(&self) -> Vec<String> {
        let state = &self.state;
        let ids = self.loading.iter().filter(|id| self.scope.covers(Scope::Table(**id), state));
        let tables = ids.filter_map(|id| state.table(*id));
        tables.filter_map(|table| Some(format!("{}.{}", state.keyspace(table.keyspace)?.name, table.name))).collect()
    }

    /// The latest time that every required quorum reaches; at least the cut.
    pub(super) fn latest(&self) -> Stamp {
        let keyspaces = self.keyspaces(self.scope);
        let lowest = keyspaces.iter().flat_map(|keyspace| keyspace.required(&self.required)).min();
        let latest = lowest.unwrap_or_else(|| self.logs.iter().filter_map(LogTail::closed).max());
        latest.unwrap_or_default().max(self.manifest.cut)
    }

    /// Fails unless the logs of a quorum of every vnode reach the point in time. The error says how far they do reach.
    pub(super) fn check_complete(&self) -> Result<()> {
        self.check_required_regions()?;
        let complete = self.logs.iter().filter_map(|log| Some((log.part.node, *log.chain.as_ref().ok()?)));
        let mut present: BTreeMap<NodeId, Chain> = complete.collect();
        let Err(no_quorum) = self.check_quorum(&present) else { return Ok(()) };
        let (at, latest) = (self.at, self.latest());
        // A backup that has lost log chunks does not even reach its own cut.
        let reach = if latest < at { format!("reaches {latest}, not") } else { "does not reach".to_owned() };
        // Would waiting help? Count the logs that only lag as if they had arrived.
        let (lagging, others): (Vec<&LogTail>, Vec<&LogTail>) = self.logs.iter().partition(|log| log.is_open());
        present.extend(lagging.iter().map(|log| (log.part.node, Chain { pieces: log.pieces.len() })));
        let reason = if self.check_quorum(&present).is_ok() {
            let nodes: Vec<String> = lagging.iter().map(|log| log.part.node.to_string()).collect();
            let advice = "choose an earlier time or, if the cluster is running, try again in a minute";
            format!("the archive {reach} {at} (waiting for {}); {advice}", nodes.join(", "))
        } else {
            let gaps = others.iter().filter_map(|log| log.chain.as_ref().err());
            let mut causes: Vec<String> = [&no_quorum].into_iter().chain(gaps).map(Incomplete::to_string).collect();
            if self.is_outdated() {
                causes.push("replicas that received a vnode after the backup was taken do not count".to_owned());
            }
            format!("the archive {reach} {at}: {}; choose an earlier time or another backup", causes.join("; "))
        };
        Err(refused(self.manifest.backup, reason))
    }

    fn check_quorum(&self, present: &BTreeMap<NodeId, Chain>) -> Result<(), Incomplete> {
        check_regions(&self.state, self.scope.keyspaces(&self.state), (present, &self.coverage), &self.required)
    }

    /// Fails if a region that was named does not exist, or if none of them has any of the data.
    fn check_required_regions(&self) -> Result<()> {
        let (named, ring) = (self.required.named(), self.state.ring());
        let refuse = |reason| Err(refused(self.manifest.backup, reason));
        if let Some(unknown) = named.iter().find(|name| ring.region(name).is_none()) {
            let known: Vec<&str> = ring.region_names().collect();
            return refuse(format!("the cluster had no region {unknown:?}; its regions were {}", known.join(", ")));
        }
        let used: BTreeSet<String> =
            self.keyspaces(self.scope).into_iter().flat_map(|it| it.regions.into_keys()).collect();
        if !used.is_empty() && !used.iter().any(|region| self.required.includes(region)) {
            let used = Vec::from_iter(used).join(", ");
            return refuse(format!("the requested data has no replicas in the chosen regions, only in {used}"));
        }
        Ok(())
    }
}

impl Repository {
    /// What the cluster at the time `at` is brought back from, beginning with `backup`.
    pub async fn moment(&self, at: Stamp, backup: Uuid) -> Result<Moment> {
        self.complete_moment(self.reach(backup, Some(at)).await?).await
    }

    /// The same moment again, by its [logs](Moment::logs). Pieces that came since may close the log of another node,
    /// whose copies would be chosen then: whoever goes on with something, or does a part of it, must not see them.
    pub async fn moment_again(&self, at: Stamp, backup: Uuid, logs: &BTreeMap<NodeId, u64>) -> Result<Moment> {
        let reached = self.reach_by(backup, Some(at), Some(logs)).await?;
        // The plan has judged these very chunks, for its own keyspaces and regions.
        let is_as_planned = |log: &LogTail| logs.get(&log.part.node) == Some(&last_number(&log.pieces));
        if !reached.logs.iter().all(is_as_planned) {
            reached.check_complete()?;
        }
        self.load_moment(reached).await
    }

    /// The names of the tables that cannot be read from a backup, because a restore was loading them meanwhile.
    #[doc(hidden)]
    pub async fn unloaded_tables(&self, manifest: &Manifest) -> Result<Vec<String>> {
        Ok(self.follow_logs(manifest.clone(), manifest.cut, None).await?.unloaded_tables())
    }

    /// The logs behind a backup up to a time, or else up to its cut.
    pub(super) async fn reach(&self, backup: Uuid, at: Option<Stamp>) -> Result<Reached> {
        self.reach_by(backup, at, None).await
    }

    /// The same by no other pieces than up to the `last` ones, if these are known.
    async fn reach_by(&self, backup: Uuid, at: Option<Stamp>, last: Option<&BTreeMap<NodeId, u64>>) -> Result<Reached> {
        let manifest = self.manifest(backup).await?;
        let at = at.unwrap_or(manifest.cut);
        if manifest.cut > at {
            return Err(refused(
                backup,
                format!(
                    "this backup is from {}, which is after {at}; choose an older backup or a later time",
                    manifest.cut
                ),
            ));
        }
        self.follow_logs(manifest, at, last).await
    }

    /// Reads the parts of a manifest, and the log after each.
    pub(super) async fn follow_logs(
        &self,
        manifest: Manifest,
        at: Stamp,
        last: Option<&BTreeMap<NodeId, u64>>,
    ) -> Result<Reached> {
        let (parts, span) = (self.parts(&manifest).await?, Span::new(&manifest, at));
        let logs = parts.into_iter().map(|part| async move {
            let Some(last) = last else { return self.log_tail(part, span).await };
            let last = last.get(&part.node).copied().unwrap_or(0);
            self.log_tail_up_to(part, last, span).await
        });
        let mut logs = try_join_all(logs).await?;
        // The latest state that any node had applied by then.
        let mut state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
        let mut loading = under_restore(&state);
        for LogTail { states, .. } in &mut logs {
            loading.extend(states.loading());
            if let Some(newest) = states.newest.take().filter(|newest| newest.epoch() > state.epoch()) {
                state = newest;
            }
        }
        let (required, coverage) = (self.required.clone(), logs.iter().map(|log| log.holding.clone()).collect());
        Ok(Reached { at, scope: manifest.scope, required, coverage, manifest, state, loading, logs })
    }

    /// The moment that was reached, if there is enough of it.
    pub(super) async fn complete_moment(&self, reached: Reached) -> Result<Moment> {
        reached.check_complete()?;
        self.load_moment(reached).await
    }

    pub(super) async fn load_moment(&self, reached: Reached) -> Result<Moment> {
        let (wanted, all) = (reached.keyspaces(reached.scope), reached.keyspaces(reached.manifest.scope));
        let Reached { at, manifest, state, loading, required, coverage, mut logs, .. } = reached;
        let common = all.iter().map(KeyspaceReach::through).fold(Some(at), Ord::min);
        let is_reached = |it: &KeyspaceReach| it.has_copy() && it.required(&required).all(|reach| reach >= Some(at));
        let unreached = all.iter().filter(|keyspace| !is_reached(keyspace)).map(|keyspace| keyspace.id).collect();
        try_join_all(logs.iter_mut().map(|log| self.all_names(log, at))).await?;
        let source = |LogTail { part, pieces, names, .. }| (part.node, Source { part, pieces, names });
        let sources = logs.into_iter().map(source).collect();
        Ok(Moment { at, manifest, state, sources, coverage, loading, wanted, unreached, common, ends: None })
    }
}

impl Moment {
    /// Refuses a table that cannot be read at this time: its keyspace lacks a quorum, or a restore was loading it after
    /// the backup began. Restored data is in no log.
    pub fn check_whole(&self, table: TableId) -> Result<()> {
        let known = self.state.table(table);
        let text = if known.is_some_and(|table| !self.reaches(table.keyspace)) {
            "lacks a quorum of replicas in this backup and its logs; use another backup or an earlier time"
        } else if self.loading.contains(&table) {
            "was restored after this backup was taken, so the backup lacks the restored data; use a later backup"
        } else {
            return Ok(());
        };
        let name = known.map_or_else(|| table.to_string(), |table| table.name.clone());
        Err(refused(self.manifest.backup, format!("table {name} {text}")))
    }

    /// Whether the backup has a copy of the keyspace, and its required regions have archived up to the time.
    pub fn reaches(&self, keyspace: KeyspaceId) -> bool {
        !self.unreached.contains(&keyspace)
    }

    /// Whether the keyspace was asked for. The warnings cover no others.
    pub fn is_about(&self, keyspace: KeyspaceId) -> bool {
        self.wanted.iter().any(|wanted| wanted.id == keyspace)
    }

    /// The latest time up to this one that every keyspace of the backup reaches in every region, whether it was asked
    /// for or not. Nodes of the first release load no later time.
    pub fn common_time(&self) -> Option<Stamp> {
        self.common
    }

    /// A warning for each keyspace and region whose archive ends before the time.
    pub fn missing(&self) -> Vec<String> {
        self.wanted.iter().flat_map(|keyspace| keyspace.missing(self.at)).collect()
    }

    /// If the latest time was asked for: a warning about archived writes that are later than `at`. Fails if they are
    /// stranded by an outage and no regions were chosen.
    pub fn left_out(&self, at: Stamp) -> Result<Option<String>> {
        let Some(ends) = &self.ends else { return Ok(None) };
        match ends.writes.left_out(&ends.keyspaces, at) {
            Some(left) if left.is_stranded && !ends.is_chosen => Err(refused(self.manifest.backup, left.refusal())),
            left => Ok(left.map(|left| left.warning())),
        }
    }

    /// The number of the cluster's vnodes.
    pub fn vnode_bits(&self) -> VnodeBits {
        self.state.ring().vnode_bits()
    }

    /// The last piece of each log that is read, or 0: by these the same moment is found
    /// [again](Repository::moment_again).
    pub fn logs(&self) -> BTreeMap<NodeId, u64> {
        self.sources.iter().map(|(node, source)| (*node, last_number(&source.pieces))).collect()
    }

    /// Whose copies of a slice amount to all of them: one node's if that is known to have every name, else those of all
    /// replicas. A former holder's leftovers, and a part from before its node got the slice, are never read.
    ///
    /// All are read too where names do not tell: where a replica has lost something and they were not compared since
    /// ([`ClusterState::names_tell`]), and where it is not known of each replica what it had. One that was gone by then
    /// may have handed out before, without its name, what had reached nobody else. And all are read where purging is
    /// suspended: a tombstone that hides a backdated write may be left on one replica only.
    pub fn copies(&self, slice: Slice) -> Vec<NodeId> {
        let Some(keyspace) = self.state.keyspace(slice.0) else { return Vec::new() };
        let replicas = self.coverage.replicas(&self.state, keyspace, slice.1);
        let copy = |(node, is_copy): &(NodeId, bool)| self.sources.get(node).filter(|_| *is_copy);
        let set = |source: &Source| (source.part.node, source.names.get(&slice).cloned().unwrap_or_default());
        let mut sets: Vec<(NodeId, ReceivedSet)> = replicas.iter().filter_map(copy).map(set).collect();
        // All of a zone's nodes together have one whole copy.
        sets.sort_by_key(|(node, _)| (self.state.ring().node(*node).map(|node| &node.zone), *node));
        let are_known = replicas.iter().all(|replica| copy(replica).is_some_and(|source| source.is_known_at(self.at)));
        let mut suspended = self.state.suspended_tables().filter_map(|suspended| self.state.table(suspended.table));
        let is_suspended = suspended.any(|table| table.keyspace == slice.0);
        match covering(&sets) {
            Covered::ByOne(node) if are_known && !is_suspended && self.state.names_tell(slice) => vec![node],
            Covered::ByOne(_) | Covered::ByAll => sets.into_iter().map(|(node, _)| node).collect(),
        }
    }
}

fn last_number(pieces: &[PieceHead]) -> u64 {
    pieces.last().map_or(0, |head| head.number)
}

pub(super) fn refused(backup: Uuid, reason: String) -> Error {
    Error::new(Class::Invalid, "read", layout::backup(backup), reason)
}
