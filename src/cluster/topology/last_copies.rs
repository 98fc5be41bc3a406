//! Keeps a change from discarding the last live copy of a moving vnode.
//!
//! An abort, a restore, a loss of data and the removal of a node return moving vnodes to Pending, and the new replicas
//! then drop their copies. If no old replica of a keyspace is alive, those were the last ones. Such a change waits or is
//! refused, or the vnodes first advance to Done. They pass no barrier on that way, so it needs consent wherever a
//! replica that may have more writes would leave.
//!
//! The proposer decides this, because the decision depends on liveness, and because a released entry must keep its
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_meta::metadata::{ClusterState, Entry, ForcedRecovery, Reason, Refusal, TopologyChange, apply};
use trefoil_meta::ring::Phase;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Keyspace, NodeId, Stamp, Vnode};

use super::Observations;
use super::driver::distinct_keyspaces;

/// A message lists at most this many nodes or keyspaces.
const LISTED_MAX: usize = 4;

/// The old and the new replicas of a keyspace vnode.
type Sides = (BTreeSet<NodeId>, BTreeSet<NodeId>);

/// The moving vnodes whose last live copies an entry would discard.
#[derive(Debug)]
pub struct LastCopies<'a> {
    state: &'a ClusterState,
    /// The state after the entry.
    after: ClusterState,
    alive: &'a BTreeSet<NodeId>,
    vnodes: BTreeSet<Vnode>,
    /// The names of the keyspaces in which those vnodes have no live old replica.
    keyspaces: BTreeSet<&'a str>,
    /// The old replicas of those vnodes in those keyspaces.
    dead: BTreeSet<NodeId>,
}

/// The entries that must precede a change, so that it keeps the last copies.
#[derive(Debug, Clone)]
pub struct RollForward {
    /// The entries, in the order in which they must be applied.
    pub entries: Vec<Entry>,
    /// The state after the entries.
    pub state: ClusterState,
    /// Descriptions of the data that is lost even so.
    pub warnings: Vec<String>,
}

impl<'a> LastCopies<'a> {
    /// Finds the last copies that `entry` would discard; `None` if there are none. The `observations` show which live
    /// nodes have lost their own copies.
    pub fn discarded_by(
        state: &'a ClusterState,
        entry: &Entry,
        alive: &'a BTreeSet<NodeId>,
        observations: &Observations,
    ) -> Option<LastCopies<'a>> {
        state.topology().plan()?;
        let after = apply(state, state.epoch(), entry).0;
        LastCopies::entering(&[Phase::Pending, Phase::Done], state, after, alive, observations)
    }

    /// The moving vnodes that are in one of `phases` afterwards, and of which only new replicas have copies.
    fn entering(
        phases: &[Phase],
        state: &'a ClusterState,
        after: ClusterState,
        alive: &'a BTreeSet<NodeId>,
        observations: &Observations,
    ) -> Option<LastCopies<'a>> {
        let ring = state.ring();
        let enters = |vnode: &Vnode| ring.phase(*vnode).is_moving() && phases.contains(&after.ring().phase(*vnode));
        let entered: Vec<Vnode> = ring.vnodes().filter(enters).collect();

        let mut last = LastCopies {
            state,
            after,
            alive,
            vnodes: BTreeSet::new(),
            keyspaces: BTreeSet::new(),
            dead: BTreeSet::new(),
        };
        for keyspace in state.schema().keyspaces() {
            for vnode in &entered {
                last.note(keyspace, *vnode, observations);
            }
        }
        (!last.vnodes.is_empty()).then_some(last)
    }

    /// Records the vnode if only its new replicas have a copy in `keyspace`. A new replica that is down counts too,
    /// because it may return.
    fn note(&mut self, keyspace: &'a Keyspace, vnode: Vnode, observations: &Observations) {
        let (old, new) = self.replicas(keyspace, vnode);
        let has_old_copy = old.intersection(self.alive).any(|node| !has_lost(observations, *node, vnode));
        if !has_old_copy && new.difference(&old).any(|node| !self.is_lost(*node)) {
            self.vnodes.insert(vnode);
            self.keyspaces.insert(&keyspace.name);
            self.dead.extend(old);
        }
    }

    /// The refusal of a change that cannot roll forward.
    pub fn refusal(&self, subject: &str) -> Refusal {
        let advice = "start the old replica, or declare it lost with `trefoil node replace`, which keeps those \
                      copies; if it has lost data, see `trefoil rebuild`";
        Refusal::new(Reason::InUse, subject, format!("{}; {advice}", self.danger()))
    }

    /// Plans the way to Done. With `accepts_loss`, a vnode that has no safe way takes the one that keeps more data.
    pub fn roll_forward(&self, observations: &Observations, accepts_loss: bool) -> Result<RollForward, Refusal> {
        let keyspaces = distinct_keyspaces(self.state);
        let mut forward = BTreeSet::new();
        let mut back = 0;
        let mut is_unproven = false;
        for vnode in &self.vnodes {
            if self.is_safe(&keyspaces, *vnode, observations) {
                forward.insert(*vnode);
            } else if !accepts_loss {
                let advice = "its move cannot be shown to be complete, so start the nodes that are down, or pass \
                              --accept-loss and review the warnings of that plan";
                return Err(Refusal::new(Reason::InUse, "plan", format!("{}; {advice}", self.danger())));
            } else if self.is_caught_up(&keyspaces, *vnode, observations) {
                forward.insert(*vnode);
                is_unproven = true;
            } else {
                back += 1;
            }
        }

        let (keyspaces, dead) = self.names();
        let mut warnings = Vec::new();
        if !forward.is_empty() {
            warnings.push(format!(
                "{} moving vnodes switch to their new replicas now, which have the last copies of keyspace \
                 {keyspaces}; writes that reached only node {dead} are lost",
                forward.len()
            ));
        }
        if is_unproven {
            warnings.push("in any keyspace, a write that has reached only the old replicas is lost".to_owned());
        }
        if back > 0 {
            warnings.push(format!(
                "{back} moving vnodes are not copied completely and return to their old replicas; their copies of \
                 keyspace {keyspaces} on the new ones are discarded"
            ));
        }

        let (entries, state) = advance_to_done(self.state, &forward);
        Ok(RollForward { entries, state, warnings })
    }

    /// Whether only lost nodes are old replicas wherever the replicas change, and a new one can fill the others.
    fn is_safe(&self, keyspaces: &[&Keyspace], vnode: Vnode, observations: &Observations) -> bool {
        self.changes(keyspaces, vnode).iter().all(|(old, new)| {
            let remaining = new.iter().filter(|node| !self.is_lost(**node));
            let copies: Vec<Option<bool>> = remaining.map(|node| self.has_copy(*node, vnode, observations)).collect();

            // A learner that does not know of the move has not withdrawn its leftovers.
            let is_usable = copies.is_empty() || (copies.contains(&Some(true)) && !copies.contains(&None));
            old.iter().all(|node| self.is_lost(*node)) && is_usable
        })
    }

    /// Whether the new replicas were complete, and still replace every live old one.
    fn is_caught_up(&self, keyspaces: &[&Keyspace], vnode: Vnode, observations: &Observations) -> bool {
        let has_live_copies = |(old, new): &Sides| {
            let mut live = new.intersection(self.alive);
            (old.is_disjoint(self.alive) || !new.is_disjoint(self.alive))
                && live.all(|node| self.has_copy(*node, vnode, observations) == Some(true))
        };
        self.state.ring().phase(vnode) == Phase::Joint && self.changes(keyspaces, vnode).iter().all(has_live_copies)
    }

    /// Whether a new replica has copied the vnode; `None` if that is unknown. In Joint, each has done so once.
    fn has_copy(&self, node: NodeId, vnode: Vnode, observations: &Observations) -> Option<bool> {
        let ring = self.state.ring();
        let progress = observations.get(&node).and_then(|seen| seen.vnodes.get(&vnode));
        match progress.filter(|progress| progress.placement == ring.placement(vnode)) {
            // A write that only the dead node has keeps the replica from being filled. A replica without a copy has no
            // watermark.
            Some(progress) => Some(progress.is_filled || progress.reconciled > Stamp::default()),
            None => (ring.phase(vnode) == Phase::Joint).then_some(true),
        }
    }

    /// The replicas in those `keyspaces` in which they change.
    fn changes(&self, keyspaces: &[&Keyspace], vnode: Vnode) -> Vec<Sides> {
        keyspaces.iter().map(|keyspace| self.replicas(keyspace, vnode)).filter(|(old, new)| old != new).collect()
    }

    fn is_lost(&self, node: NodeId) -> bool {
        !self.after.ring().is_member(node)
    }

    fn replicas(&self, keyspace: &Keyspace, vnode: Vnode) -> Sides {
        let ring = self.state.ring();
        let sides = [ring.old_replicas_of(keyspace, vnode), ring.new_replicas_of(keyspace, vnode)];
        sides.map(|side| side.nodes.iter().map(|replica| replica.node).collect::<BTreeSet<_>>()).into()
    }

    fn danger(&self) -> String {
        let (keyspaces, dead) = self.names();
        format!(
            "node {dead} is down or has lost data, so the new replicas of {} moving vnodes have the last copies of \
             keyspace {keyspaces}, which this would discard",
            self.vnodes.len()
        )
    }

    /// The keyspaces and the dead nodes, for a message.
    fn names(&self) -> (String, String) {
        let keyspaces = self.keyspaces.iter().map(|name| (*name).to_owned()).collect();
        (listed(keyspaces), listed(self.dead.iter().map(|node| node.0.to_string()).collect()))
    }
}

/// The entries that complete a roll-forward for `entry`, if an earlier attempt ended before it had recorded the loss.
/// Such vnodes look like those whose move ended before their old replicas died, so those are compared too.
pub fn unrecorded_before(state: &ClusterState, entry: &Entry, alive: &BTreeSet<NodeId>) -> Vec<Entry> {
    if !matches!(entry, Entry::Topology(TopologyChange::Remove { .. })) {
        return Vec::new();
    }

    let ring = state.ring();
    let after = apply(state, state.epoch(), entry).0;
    let keyspaces = distinct_keyspaces(state);
    let has_left_dead_nodes = |keyspace: &Keyspace, vnode: Vnode| {
        let old = ring.old_replicas_of(keyspace, vnode);
        old != ring.new_replicas_of(keyspace, vnode) && old.nodes.iter().all(|replica| !alive.contains(&replica.node))
    };
    let uncompared = ring.vnodes().filter(|vnode| ring.phase(*vnode) == Phase::Done && after.may_move(*vnode));
    let vnodes: BTreeSet<Vnode> =
        uncompared.filter(|vnode| keyspaces.iter().any(|keyspace| has_left_dead_nodes(keyspace, *vnode))).collect();
    advance_to_done(state, &vnodes).0
}

/// The warnings of a `recovery` that continues from `latest`. It is refused if it may discard last copies, unless the
/// operator `accepts_loss`.
pub fn check_recovery(
    latest: &ClusterState,
    recovery: &ForcedRecovery,
    accepts_loss: bool,
) -> trefoil_model::Result<Vec<String>> {
    let survivors = recovery.survivors();
    let observations = Observations::new();
    let mut warnings = Vec::new();
    if let Some(last) = LastCopies::entering(&[Phase::Done], latest, recovery.state().clone(), survivors, &observations)
    {
        warnings.push(format!(
            "{} moving vnodes switch to their new replicas, which have the last copies of keyspace {}; in any \
             keyspace, a write that has reached only the old replicas is lost",
            last.vnodes.len(),
            last.names().0
        ));
    }

    if let Some(last) =
        LastCopies::entering(&[Phase::Pending], latest, recovery.state().clone(), survivors, &observations)
    {
        let (keyspaces, dead) = last.names();
        let loss = format!(
            "{} moving vnodes return to node {dead}, which is lost, and the survivors discard what they have copied of \
             keyspace {keyspaces}; only a backup then has that data",
            last.vnodes.len()
        );
        if !accepts_loss {
            let advice = "add that node as a survivor if a copy of its directory exists; otherwise keep copies of the \
                          survivors' directories, and repeat this as `trefoild recover --accept-loss plan`";
            return Err(trefoil_model::Error::invalid("forced recovery", format!("{loss}; {advice}")));
        }
        warnings.push(loss);
    }
    Ok(warnings)
}

/// Whether `node` answers, but awaits a rebuild of a moving vnode.
pub(super) fn has_lost(observations: &Observations, node: NodeId, vnode: Vnode) -> bool {
    let progress = observations.get(&node).filter(|seen| seen.withdrawn > 0).and_then(|seen| seen.vnodes.get(&vnode));
    progress.is_some_and(|progress| !progress.is_filled && progress.reconciled == Stamp::default())
}

/// Advances `vnodes` to Done and records their loss. Returns these entries, and the state after them.
pub(super) fn advance_to_done(state: &ClusterState, vnodes: &BTreeSet<Vnode>) -> (Vec<Entry>, ClusterState) {
    let mut entries = Vec::new();
    let mut state = state.clone();
    for (from, phase) in [(Phase::Learn, Phase::Joint), (Phase::Joint, Phase::Done)] {
        let due = vnodes.iter().filter(|vnode| state.ring().phase(**vnode) == from);
        let vnodes = due.map(|vnode| (*vnode, state.ring().placement(*vnode))).collect_map();
        if !vnodes.is_empty() {
            let entry = Entry::Topology(TopologyChange::Advance { phase, vnodes });
            state = apply(&state, state.epoch(), &entry).0;
            entries.push(entry);
        }
    }

    // The replicas are then compared, and change streams reset. The entry has the same effect for each owner.
    let mut by_owner: BTreeMap<NodeId, BTreeMap<Vnode, u64>> = BTreeMap::new();
    for vnode in vnodes {
        if let Some(owner) = state.ring().members().find(|node| state.ring().owns(node.id, *vnode)) {
            by_owner.entry(owner.id).or_default().insert(*vnode, state.ring().placement(*vnode));
        }
    }
    for (node, vnodes) in by_owner {
        let entry = Entry::Withdrawn { node, vnodes };
        state = apply(&state, state.epoch(), &entry).0;
        entries.push(entry);
    }
    (entries, state)
}

fn listed(names: Vec<String>) -> String {
    let (named, others) = names.split_at(names.len().min(LISTED_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    format!("{}{more}", named.join(", "))
}
