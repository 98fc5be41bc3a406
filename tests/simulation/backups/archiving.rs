//! Nodes archive their logs and upload their parts, and backups complete. The core decides; this file moves the bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use trefoil_backup::archive::{
    Completeness, End, Judgement, Mark, NextChunk, PendingStates, earliest_cut, judge, part_of, precedes,
};
use trefoil_backup::objects::gathering::Gathering;
use trefoil_backup::objects::{
    BackedUp, Chain, Holding, Incomplete, Listed, ListedChunk, ListedPart, LogChunkHead, Manifest, PARTIAL_TAG, Part,
    SCHEDULED_TAG, Scope, layout,
};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{Instant, NodeId, Result, Stamp, Vnode};
use trefoil_storage::snapshot::Cause;
use trefoil_storage::store::{SnapshotScope, backup_snapshot_name};
use uuid::Uuid;

use super::drain::Drain;
use super::{Backups, sharing};
use crate::cluster::Cluster;
use crate::event::Timer;
use crate::node::{DIRECTORY, Node, Process};
use crate::scheduler::{EPOCH_US, Sim};
use crate::shape::node_id;

/// How long a backup waits for a node's part, and for its log beyond the usual lag.
pub(super) const ABSENT_AFTER_US: u64 = 8_000_000;

/// The archive of a running node.
pub struct Archiver {
    states: PendingStates,
    /// `None` until the bucket has been asked.
    end: Option<End>,
    /// The latest backup from one zone, and the node's mark for it.
    pub(super) mark: Option<(Uuid, Mark)>,
    pub(super) drain: Drain,
}

/// The backup that is being taken.
pub struct Running {
    backup: Uuid,
    pub(super) began_us: u64,
    /// The time of each node's mark, if one zone uploads the SSTables.
    pub(super) marks: BTreeMap<NodeId, Stamp>,
    /// The cut, and when it was chosen.
    cut: Option<(Stamp, u64)>,
}

impl Backups {
    fn backed_up(&self, node: NodeId) -> &BackedUp {
        let none = if self.started == 0 { &BackedUp::Never } else { &BackedUp::Without(None) };
        self.backed_up.get(&node).unwrap_or(none)
    }

    /// The vnodes whose moves wait for a backup of this node.
    pub fn awaited(&self, node: NodeId, state: &ClusterState) -> BTreeSet<Vnode> {
        self.backed_up(node).awaited(node, state)
    }
}

impl Node {
    /// Opens the archive of a node that starts with the HLC timestamp `start`.
    pub fn open_archive(&self, sim: &Sim, start: Stamp) -> Result<Option<Archiver>> {
        if !sim.shape.is_archiving {
            return Ok(None);
        }
        let states = PendingStates::open(Arc::new(self.disk.clone()), Path::new(DIRECTORY), self.identity(sim))?;
        states.learn(&self.state, start, |_| Ok(()))?;
        Ok(Some(Archiver { states, end: None, mark: None, drain: Drain::default() }))
    }

    /// Persists metadata for the archive, before the node serves by it.
    pub fn archive_state(&mut self, sim: &Sim, state: &ClusterState) -> Result<()> {
        if !sim.shape.is_archiving {
            return Ok(());
        }
        let applied_at = self.stamp(sim);
        self.archiver().states.learn(state, applied_at, |_| Ok(()))
    }

    pub(super) fn archiver(&mut self) -> &mut Archiver {
        self.running().archiver.as_mut().unwrap()
    }

    pub(super) fn stamp(&mut self, sim: &Sim) -> Stamp {
        let (wall_us, stamper) = (self.wall_us(sim), &self.running().stamper);
        let next = stamper.next(Stamp::default(), || wall_us).map(|guard| guard.stamp);
        next.unwrap_or_else(|_| stamper.seen().max(Stamp(wall_us)))
    }

    pub fn archive(&mut self, sim: &mut Sim) {
        // The nodes take turns in a backup from one zone.
        let is_hurried = sim.backups.is_one_zone && sim.backups.running.is_some();
        let delay = sim.delay(300_000, if is_hurried { 1_000_000 } else { 4_000_000 });
        self.timer(sim, delay, Timer::Archive);
        if sim.backups.bucket.down_until_us.get(&self.at).is_some_and(|until_us| sim.now_us < *until_us) {
            return;
        }
        let shipped = self.ship(sim);
        self.on_background(sim, "archiving", shipped);
        if let Err(error) = self.make_part(sim) {
            sim.note(|| format!("n{} makes no part: {error}", self.at));
        }
    }

    fn ship(&mut self, sim: &mut Sim) -> Result<()> {
        let (identity, made_at) = (self.identity(sim), Stamp(self.wall_us(sim)));
        let takes_checkpoint = !sim.backups.skips_checkpoints;
        let Process { store, log, archiver: Some(Archiver { states, end, drain, .. }), .. } = self.running() else {
            unreachable!()
        };
        let last = end.unwrap_or_else(|| match sim.backups.bucket.heads(identity.node, 1).next_back() {
            Some(head) => End { number: head.number, to: head.to, reported: head.reported },
            None => End { number: 0, to: store.log_first(), reported: Stamp::default() },
        });
        // A claim of the drained watermark syncs the log.
        let drained = if log.hangs_until_us > sim.now_us { Stamp::default() } else { drain.through };
        let mut chunk = NextChunk::read(store, states, last, drained)?;
        if chunk.end.reported == drained && drained > last.reported.max(store.closed_through()) {
            sim.backups.claimed.push(drained);
        }
        if takes_checkpoint {
            chunk.add_checkpoint(store, made_at);
        }
        chunk.is_after_gap.then(|| sim.count("gaps in archived logs"));
        let (next, archived_states) = (chunk.end, chunk.states.len());
        let log_chunk = chunk.into_chunk(identity, made_at);
        sim.note(|| {
            format!(
                "{} archives {next:?} from {:?}, stamps {:?}",
                identity.node, log_chunk.head.from, log_chunk.head.stamps
            )
        });
        sim.backups.bucket.create(log_chunk.head.key(), log_chunk.encode());
        // The answer may be lost.
        *end = (!sim.random.one_in(10)).then_some(next);
        if end.is_some() {
            states.reported(archived_states);
            store.replication_log().set_archived(Some(next.to))?;
        }
        Ok(())
    }

    fn make_part(&mut self, sim: &mut Sim) -> Result<()> {
        let (identity, state, wall_us) = (self.identity(sim), self.state.clone(), self.wall_us(sim));
        let Some(backup) = sim.backups.running.as_ref().map(|running| running.backup) else { return Ok(()) };
        let is_asked = sim.metadata.latest().ring().data_nodes().any(|node| node.id == identity.node);
        let (key, end) = (layout::part(backup, identity.node), self.archiver().end);
        if is_asked && sim.backups.is_one_zone && !self.is_turn_to_share(sim, backup) {
            return Ok(());
        }
        let process: &Process = self.running();
        let Process { store, log, .. } = process;
        // A snapshot would wait for the log thread.
        let is_due = is_asked && !log.is_syncing() && !sim.backups.bucket.objects.contains_key(&key);
        let Some(end) = end.filter(|_| is_due) else { return Ok(()) };
        for old in store.snapshots().whole.values().filter(|old| old.cause == Cause::Backup) {
            store.snapshotter().remove_snapshot(&old.name)?;
        }
        let required = Holding::of(identity.node, &state).slices().collect();
        let snapshot = store.snapshotter().create_backup_snapshot(backup, SnapshotScope::All, wall_us, Some(required));
        sim.synced(crate::shape::place_of(identity.node));
        let snapshot = snapshot?;
        let shared =
            sim.backups.is_one_zone.then(|| sharing::share(sim, process, (&*snapshot, &*state))).transpose()?;
        let snapshot = shared.as_ref().map_or(snapshot, |(share, _)| share.snapshot.clone());
        for meta in &snapshot.files {
            let Some(file) = store.open_sealed(meta.id)? else { return Ok(()) };
            let (mut bytes, mut hash) = (vec![0; meta.bytes as usize], Sha256::new());
            file.read_at(&mut bytes, 0)?;
            hash.update(&bytes);
            // The bucket rejects a damaged file.
            if hash.finish() != meta.hash {
                return Ok(());
            }
            sim.backups.bucket.create(layout::file(&meta.hash, None), bytes.into());
        }
        store.snapshotter().remove_snapshot(&backup_snapshot_name(backup))?;
        let heads = sim.backups.bucket.heads(identity.node, 1).rev().skip_while(|head| head.number > end.number);
        let first_chunk = heads
            .take_while(|head| !precedes(head, snapshot.position, Stamp(snapshot.made_at_us)))
            .last()
            .map_or(end.number + 1, |head| head.number);
        let mut part = part_of(identity, backup, &snapshot, &state, first_chunk, |_| None, self.stamp(sim));
        sim.note(|| format!("{} makes a part at {:?}, from chunk {first_chunk}", identity.node, part.position));
        if let Some((share, sections)) = shared {
            share.complete(&mut part);
            part.sections = sections;
        }
        sim.backups.bucket.create(key, part.encode());
        Ok(())
    }
}

impl Cluster {
    pub(super) fn drive_backup(&mut self) {
        let sim = &mut self.sim;
        if let Some(running) = sim.backups.running.take() {
            sim.backups.running = sim.advance_backup(running);
            return;
        }
        let is_for_move = sim.shape.is_moving && self.nodes.iter().any(|node| sim.starts_backup_for_move(node));
        if is_for_move || sim.now_us >= sim.backups.next_us {
            is_for_move.then(|| sim.count("backups for moves"));
            let next_us = sim.now_us + sim.delay(15_000_000, 70_000_000);
            // One is due soon after the last fault.
            let calm_us = sim.shape.turmoil_us + 20_000_000;
            sim.backups.next_us = if sim.now_us < calm_us { next_us.min(calm_us) } else { next_us };
            sim.backups.started += 1;
            sim.backups.gathering.clear();
            let backup = Uuid::from_u128(sim.backups.started);
            sim.backups.running = Some(Running { backup, began_us: sim.now_us, marks: BTreeMap::new(), cut: None });
        }
    }
}

impl Sim {
    fn starts_backup_for_move(&mut self, node: &Node) -> bool {
        let backed_up = self.backups.backed_up(node.id()).clone();
        if node.process.is_none() || !backed_up.is_outdated(node.id(), &node.state) {
            self.backups.gathering.remove(&node.id());
            return false;
        }

        let now = Instant(self.now_us);
        let gathering = self.backups.gathering.entry(node.id()).or_insert_with(|| Gathering::begin(&node.state, now));
        let waits = self.backups.is_one_zone && gathering.continues(node.id(), &backed_up, &node.state, now);
        waits.then(|| self.count("backups that wait for further vnodes"));
        !waits
    }

    /// Returns the backup unless it has completed or failed.
    fn advance_backup(&mut self, mut running: Running) -> Option<Running> {
        let bucket = &self.backups.bucket;
        let parts: Vec<Part> =
            (0..self.shape.nodes()).filter_map(|at| bucket.part(running.backup, node_id(at))).collect();
        let has_all =
            self.metadata.latest().ring().data_nodes().all(|node| parts.iter().any(|part| part.node == node.id));
        let patience_us = if self.backups.is_one_zone { sharing::PARTS_US } else { ABSENT_AFTER_US };
        if !has_all && self.now_us < running.began_us + patience_us {
            return Some(running);
        }
        let earliest = earliest_cut(parts.iter())?;
        let (cut, since_us) = running.cut.filter(|(cut, _)| *cut >= earliest).unwrap_or((earliest, self.now_us));
        running.cut = Some((cut, since_us));
        let heads: Vec<Vec<LogChunkHead>> =
            parts.iter().map(|part| bucket.heads(part.node, part.first_chunk).collect()).collect();
        let logs: Vec<(&Part, &[LogChunkHead])> = parts.iter().zip(heads.iter().map(Vec::as_slice)).collect();
        let lag_us = self.shape.settling.closed_behind_us as u64 + self.shape.report_us;
        let mut chains = BTreeMap::new();
        for (part, heads) in &logs {
            match Chain::of(part, heads, cut) {
                Ok(chain) => drop(chains.insert(part.node, chain)),
                Err(Incomplete::NotClosed { .. }) if self.now_us < since_us + lag_us + ABSENT_AFTER_US => {
                    return Some(running);
                }
                Err(_) => {}
            }
        }
        let began_at = Stamp(EPOCH_US + running.began_us as i64);
        let Judgement { state, completeness, .. } =
            judge(&logs, &mut chains, Scope::All, SCHEDULED_TAG, began_at, cut).unwrap()?;
        self.note(|| format!("BACKUP cut {} by {:?}: {completeness:?}", cut.0, chains.keys()));
        let tag = match completeness {
            Completeness::Full => SCHEDULED_TAG,
            Completeness::Partial(_) => PARTIAL_TAG,
            Completeness::Short(_) => {
                self.count("backups without a quorum");
                self.backups.next_us = 0;
                return None;
            }
        };
        let parts: Vec<&Part> = parts.iter().filter(|part| chains.contains_key(&part.node)).collect();
        let listed = |part: &&Part| {
            let (object, files) = (Listed::of(&part.encode()), part.files.len() as u64);
            ListedPart { node: part.node, object, files, file_bytes: part.bytes() }
        };
        let chunks = parts.iter().flat_map(|part| {
            (part.first_chunk..).take(chains[&part.node].chunks).map(|number| {
                let object = Listed::of(&self.backups.bucket.objects[&layout::chunk(part.node, number)]);
                ListedChunk { node: part.node, number, object }
            })
        });
        let manifest = Manifest {
            cluster: state.cluster(),
            backup: running.backup,
            name: String::new(),
            tag: tag.to_owned(),
            scope: Scope::All,
            began_at,
            cut,
            state: state.encode().into(),
            parts: parts.iter().map(listed).collect(),
            chunks: chunks.collect(),
            absent: Vec::new(),
        };
        self.complete_backup(manifest, &parts, &state);
        None
    }

    fn complete_backup(&mut self, manifest: Manifest, parts: &[&Part], at_cut: &ClusterState) {
        self.count(if parts.len() < at_cut.ring().data_nodes().count() {
            "backups without some node"
        } else {
            "backups"
        });
        for node in (0..self.shape.nodes()).map(node_id).filter(|_| !manifest.is_partial()) {
            let backed_up = match parts.iter().find(|part| part.node == node) {
                Some(part) => BackedUp::With(Holding::of(node, &ClusterState::decode(part.state.clone()).unwrap())),
                None => BackedUp::Without(Some(Holding::of(node, at_cut))),
            };
            self.backups.backed_up.insert(node, backed_up);
        }
        self.backups.complete.push(manifest);
    }
}
