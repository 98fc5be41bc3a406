//! What happens when a replica has less than it told: it greets, notices, withdraws, and is rebuilt from the others.

use trefoil_model::{Instant, NodeId};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::exchange::{Exchange, HandshakeReply};
use trefoil_storage::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};

use crate::disk::{Data, Manifest, Record};
use crate::node::{Context, Effects, Message, Node, SLICE};

impl Node {
    /// A peer starts: it is told what is known of it.
    pub fn answer_handshake(&mut self, from: NodeId) -> Vec<(NodeId, Message)> {
        let heard = self.disk.heard.get(&from).copied().unwrap_or_default();
        let Some(run) = &mut self.run else { return Vec::new() };
        let replied = match run.open {
            true => run.exchange.answer_handshake(from, heard, None),
            // Whether it has what it told is not known before it has greeted, and its new run, once heard of, would be taken for one
            // that the other's disk should know.
            false => HandshakeReply { clock: heard, ..HandshakeReply::default() },
        };
        vec![(from, Message::HandshakeReply(replied))]
    }

    /// A peer told what it knows of this node. Once all have, this one is open.
    pub fn on_handshake_reply(
        &mut self,
        from: NodeId,
        replied: HandshakeReply,
        context: &mut Context,
        effects: &mut Effects,
    ) {
        let instant = self.instant(context.now);
        let Some(run) = &mut self.run else { return };
        if run.open || !run.handshakes_due.remove(&from) {
            return;
        }
        let clock = replied.clock;
        let clock_bound = run.clock_bound_found;
        if !run.exchange.take_handshake_reply(from, replied, clock_bound, instant).is_empty() {
            self.withdraw(instant, effects);
        }
        // Whatever this node's clock was known to have reached, its next run is later.
        self.disk.clock_bound = self.disk.clock_bound.max(clock);
        let behind = clock > clock_bound;
        let run = self.run.as_mut().unwrap();
        if behind {
            run.begin_again = true;
        }
        if run.handshakes_due.is_empty() {
            run.open = true;
            if run.begin_again {
                self.start(context);
                self.run.as_mut().unwrap().open = true;
            }
        }
    }

    /// One edit: nothing is told any more, and what is here is set aside.
    pub fn withdraw(&mut self, now: Instant, effects: &mut Effects) {
        let manifest = &mut self.disk.manifest;
        let reconciled =
            Reconciled { through: manifest.reconciled.through, watermarks: IncarnationWatermarks::default() };
        let purged = manifest.purged;
        let replay_from = self.disk.log.len();
        self.disk.synced = replay_from;
        let data = Data::default();
        self.disk.manifest =
            Manifest { set: ReceivedSet::default(), reconciled, purged, replay_from, data, withdrawn: true };
        effects.withdrew = true;
        if let Some(run) = &mut self.run {
            run.memtable = Data::default();
            run.inserted = replay_from;
            run.own = ReceivedSet::default();
            run.pending.clear();
            run.waiters.clear();
            run.keeping = (0, Vec::new());
            run.exchange.withdraw(SLICE, now);
        }
    }
}

/// Rebuilds a withdrawn replica from all others, which have applied the entry and are whole: first they are made equal, then their
/// data is copied, and their sets are joined.
pub fn rebuild(nodes: &mut [Node], place: usize, placement: u64, now: i64) -> bool {
    let fits = |node: &Node| node.placement == placement && node.run.as_ref().is_some_and(|run| run.open);
    let sources = (0..nodes.len()).filter(|source| *source != place);
    let whole = |node: &Node| !node.disk.manifest.withdrawn;
    if !nodes.iter().all(fits) || !sources.clone().all(|source| whole(&nodes[source])) {
        return false;
    }
    // What any source has found to be reconciled held for all of them before they are read, whether the others know or not.
    let purged = sources.clone().map(|source| exchange(&nodes[source]).purged(SLICE)).max().unwrap();
    let mut all = Data::default();
    let mut reported = ReportedState::default();
    for source in sources.clone() {
        nodes[source].sync();
        let run = nodes[source].run.as_ref().unwrap();
        all.merge(&run.memtable);
        reported.join(&ReportedState::new(run.own.clone(), nodes[source].disk.manifest.reconciled.watermarks.clone()));
    }
    for source in sources {
        for (key, history) in &all.history {
            nodes[source].disk.log.push(Record::Nameless(*key, all.keys.get(key).copied(), history.clone()));
        }
        nodes[source].insert();
        nodes[source].sync();
    }
    let node = &mut nodes[place];
    let instant = node.instant(now);
    let through = node.disk.manifest.reconciled.through;
    let run = node.run.as_mut().unwrap();
    let manifest = &mut node.disk.manifest;
    manifest.set = reported.set().clone();
    manifest.reconciled = Reconciled { through, watermarks: reported.watermarks().clone() };
    manifest.purged = manifest.purged.max(purged);
    manifest.data = all.clone();
    manifest.withdrawn = false;
    run.memtable = all;
    run.own = reported.set().clone();
    run.exchange.rebuilt(SLICE, reported, manifest.purged, instant);
    true
}

fn exchange(node: &Node) -> &Exchange {
    &node.run.as_ref().unwrap().exchange
}
