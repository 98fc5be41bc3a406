//! Finds lost data and starts its rebuild (`streaming.rs`), and merges replicas after backdated writes, one keyspace
//! vnode at a time. This is the shell around [`trefoil_cluster::repair::Copying`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_cluster::coordinator::Digest;
use trefoil_cluster::repair::{Copying, Found, MergeTask, Merges, PageAnswer, PageRound, Step, to_renumber};
use trefoil_meta::metadata::Entry;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Durability, Instant, NodeId, ReadCommand, Stamp, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::store::Access;
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

use super::audit::Audit;
use super::event::{Event, Message, Timer};
use super::log::{Job, Ticket};
use super::merge_audit::lowest_purge_watermark;
use super::node::{Node, Process};
use super::scheduler::Sim;
use super::shape::place_of;

/// How often it is looked whether something was lost.
const LOOK_US: u64 = 1_000_000;

/// What is not done by then begins again.
const PATIENCE_US: u64 = 15_000_000;

/// How long a damaged file may go unnoticed, unless a read or a compaction comes upon it.
const SCRUB_US: u64 = 20_000_000;

const DATA_DIRECTORY: &str = "/node/data";

#[derive(Default)]
pub struct Copier {
    under_way: Option<UnderWay>,
    /// The last question that was asked; answers to earlier ones come too late.
    last: u64,
    /// The quarantined files whose vnodes were withdrawn.
    quarantined: BTreeSet<Uuid>,
    pub merges: Merges,
    /// The merge whose pages are being copied.
    merging: Option<MergeTask>,
}

impl Copier {
    pub fn is_idle(&self) -> bool {
        self.under_way.is_none()
    }
}

struct UnderWay {
    slice: Slice,
    until_us: u64,
    /// Who has not answered, or what was not written.
    waiting: BTreeSet<u64>,
    phase: Phase,
}

enum Phase {
    /// The other replicas report what they have.
    Asking {
        task: Box<MergeTask>,
        /// The end of the merge's suspension.
        until: Stamp,
        found: BTreeMap<NodeId, Result<Found, String>>,
    },
    Reading(Copying, PageRound, Arc<ReadCommand>),
    Writing(Copying),
}

impl Node {
    /// Withdraws what quarantined files held, and rebuilds what is withdrawn.
    pub fn look_after_losses(&mut self, sim: &mut Sim) {
        self.timer(sim, LOOK_US, Timer::Copy);
        self.scrub(sim);
        let now_us = sim.now_us;
        if self.running().copier.under_way.as_ref().is_some_and(|copy| copy.until_us > now_us) {
            return;
        }
        self.give_up_copying(sim, "it takes too long");
        if !self.running().streaming.is_idle() {
            return;
        }
        if let Err(error) = self.withdraw_quarantined(sim) {
            return sim.note(|| format!("n{} cannot withdraw: {error}", self.at));
        }
        let withdrawn = self.running().store.withdrawn();
        let mut unnumbered = to_renumber(self.state.ring(), &withdrawn);
        unnumbered.extend(self.state.unrecorded_losses(self.id(), withdrawn.keys()));
        if !unnumbered.is_empty() {
            return sim.propose(&Entry::Withdrawn { node: self.id(), vnodes: unnumbered });
        }
        let slices: Vec<Slice> = withdrawn.keys().copied().collect();
        // Newer metadata may show that an older disk lacks more.
        let is_current = self.state.epoch() == sim.metadata.latest().epoch() && self.state.ring().is_member(self.id());
        match slices.is_empty() {
            true if self.damaged.is_none() && sim.damaged == Some(self.at) && is_current => sim.damaged = None,
            true => self.merge_next(sim),
            false => {
                let quarantined = self.running().copier.quarantined.clone();
                self.start_stream(sim, &slices, quarantined);
            }
        }
    }

    /// Records the merges that count, and starts one that is due.
    fn merge_next(&mut self, sim: &mut Sim) {
        let (own, state) = (self.id(), self.state.clone());
        let Process { copier, exchange, .. } = self.running();
        copier.merges.confirmed(&state, exchange).iter().for_each(|entry| sim.record_merges(entry, exchange));
        let due = copier.merges.due(own, &state, exchange);
        if !due.is_empty() {
            let task = sim.random.pick(&due).clone();
            let until = state.suspensions().suspended(task.table()).unwrap().until;
            self.ask_what_they_have(sim, Box::new(task), until);
        }
    }

    /// Damages a file, so that nobody knows yet.
    pub fn damage_file(&mut self, sim: &mut Sim) -> bool {
        let files = self.memory.list(Path::new(DATA_DIRECTORY)).unwrap_or_default();
        let ids: Vec<Uuid> = files.iter().filter_map(|name| name.strip_suffix(".sst")?.parse().ok()).collect();
        if ids.is_empty() || self.process.is_none() {
            return false;
        }
        let id = *sim.random.pick(&ids);
        let flipped = self.memory.open(&Path::new(DATA_DIRECTORY).join(format!("{id}.sst"))).and_then(|file| {
            // A file that was just created is empty, and the read fails.
            let at = sim.random.below(file.len()?.max(1));
            let mut byte = [0];
            file.read_at(&mut byte, at)?;
            file.write_at(&[!byte[0]], at)?;
            file.sync()
        });
        self.damaged = flipped.ok().map(|()| (id, sim.now_us + sim.random.below(SCRUB_US)));
        self.damaged.is_some()
    }

    /// Comes upon the damaged file at last.
    fn scrub(&mut self, sim: &mut Sim) {
        let Some((id, at_us)) = self.damaged.filter(|(_, at_us)| *at_us <= sim.now_us) else { return };
        match self.running().store.scrubber().scrub_file(id) {
            // A quarantine that has not reached the disk ends with the process.
            Ok(_) if self.running().store.quarantines().quarantined().iter().any(|file| file.id == id) => {}
            Ok(_) => self.damaged = None,
            Err(error) => sim.note(|| format!("n{} cannot read {id}, due at {at_us}: {error}", self.at)),
        }
    }

    fn withdraw_quarantined(&mut self, sim: &mut Sim) -> trefoil_model::Result<()> {
        let (own, state, now) = (self.id(), self.state.clone(), Instant(sim.now_us));
        let process = self.running();
        let withdrawn = process.store.withdrawn();
        // The disk may not know yet of what was withdrawn before.
        process.store.ownership().withdraw(&withdrawn)?;
        let mut lost: BTreeMap<Slice, u64> = BTreeMap::new();
        let quarantined = process.store.quarantines().quarantined();
        process.copier.quarantined = quarantined.iter().map(|file| file.id).collect();
        for file in quarantined {
            let Some(table) = state.schema().table(file.table) else { continue };
            let keyspace = state.schema().keyspace(table.keyspace).unwrap();
            for vnode in file.vnodes.iter().flat_map(|(first, last)| (first.0..=last.0).map(Vnode)) {
                let replicas = state.ring().holders_of(keyspace, vnode).replicas;
                if replicas.contains(own) && !withdrawn.contains_key(&(keyspace.id, vnode)) {
                    lost.insert((keyspace.id, vnode), replicas.placement);
                }
            }
        }
        if !lost.is_empty() {
            lost.keys().for_each(|slice| process.exchange.withdraw(*slice, now));
            let done = process.store.ownership().withdraw(&lost);
            sim.note(|| format!("{own} withdraws {lost:?}"));
            sim.count("damaged files");
            sim.withdrew(place_of(own), lost.keys());
            // What it took in between the damage and now goes, too.
            sim.history.disk_lost(sim.now_us);
            done?;
        }
        Ok(())
    }

    /// A number for the next question.
    pub fn question(&mut self) -> u64 {
        let run = self.run;
        let copier = &mut self.running().copier;
        copier.last += 1;
        run << 32 | copier.last
    }

    fn ask_what_they_have(&mut self, sim: &mut Sim, task: Box<MergeTask>, until: Stamp) {
        let slice = task.slice();
        let (mut waiting, mut found) = (BTreeSet::new(), BTreeMap::new());
        for node in task.others() {
            let id = self.question();
            match self.send(sim, place_of(node), Message::AskFound { id, slice }) {
                Ok(()) => drop(waiting.insert(id)),
                Err(_) => drop(found.insert(node, Err("it is not linked".to_owned()))),
            }
        }
        let until_us = sim.now_us + PATIENCE_US;
        let under_way = UnderWay { slice, until_us, waiting, phase: Phase::Asking { task, until, found } };
        let copier = &mut self.running().copier;
        (copier.under_way, copier.merging) = (Some(under_way), None);
        self.have_all_answered(sim);
    }

    /// Tells what is here of a slice, before its data is read.
    pub fn on_ask_found(&mut self, sim: &mut Sim, from: usize, id: u64, slice: Slice) {
        let placement = self.state.ring().placement(slice.1);
        let process = self.running();
        let known_through = process.exchange.reconciled(slice);
        let names = process.store.received_of(slice);
        let found = Found::of(&process.exchange, slice, names, placement, known_through);
        let _ = self.send(sim, from, Message::Found { id, found: Box::new(found) });
    }

    pub fn on_found(&mut self, sim: &mut Sim, from: NodeId, id: u64, found: Found) {
        let Some(copy) = &mut self.running().copier.under_way else { return };
        if let Phase::Asking { found: answers, .. } = &mut copy.phase
            && copy.waiting.remove(&id)
        {
            answers.insert(from, Ok(found));
            self.have_all_answered(sim);
        }
    }

    fn have_all_answered(&mut self, sim: &mut Sim) {
        let Some(copy) = self.running().copier.under_way.take_if(|copy| copy.waiting.is_empty()) else { return };
        let UnderWay { slice, phase: Phase::Asking { task, until, found }, .. } = copy else { return };

        let lowest_watermark = lowest_purge_watermark(self.running().exchange.purged(slice), &found);
        let copying = task.start(found.into_iter().collect());
        if matches!(copying, Ok(Some(_))) {
            match task.until().is_none() {
                true => sim.count("merges within moves"),
                false => sim.audit_merge_start(&task, until, lowest_watermark),
            }
        }

        self.running().copier.merging = Some(*task);
        match copying {
            Ok(Some(copying)) => self.go_on_copying(sim, slice, copying),
            Ok(None) => self.running().exchange.unpin(slice),
            Err(obstacle) => {
                self.running().exchange.unpin(slice);
                sim.note(|| format!("n{} cannot copy {slice:?}: {obstacle}", self.at));
            }
        }
    }

    fn go_on_copying(&mut self, sim: &mut Sim, slice: Slice, mut copying: Copying) {
        copying.observe_reconciled(self.running().exchange.reconciled(slice));
        let Step::Read(nodes, command) = copying.next() else { return self.on_copied(sim) };
        let round = copying.page_round(&nodes);
        self.go_on_reading(sim, slice, copying, round, Arc::new(command));
    }

    /// Asks the next replicas for their pages, or writes what the pages show to be missing.
    fn go_on_reading(
        &mut self,
        sim: &mut Sim,
        slice: Slice,
        mut copying: Copying,
        mut round: PageRound,
        command: Arc<ReadCommand>,
    ) {
        let until_us = sim.now_us + PATIENCE_US;
        while let Some((nodes, known)) = round.next_requests() {
            let Some(waiting) = self.ask_pages(sim, &mut round, &nodes, &command, &known) else {
                return self.running().exchange.unpin(slice);
            };
            if !waiting.is_empty() {
                let phase = Phase::Reading(copying, round, command);
                self.running().copier.under_way = Some(UnderWay { slice, until_us, waiting, phase });
                return;
            }
        }
        match copying.read(round.into_pages()) {
            Ok(Step::Write(lacking)) if !lacking.is_empty() => match self.write_copied(sim, slice, &copying, lacking) {
                Some(waiting) => {
                    let phase = Phase::Writing(copying);
                    self.running().copier.under_way = Some(UnderWay { slice, until_us, waiting, phase });
                }
                None => self.running().exchange.unpin(slice),
            },
            Ok(_) => self.go_on_copying(sim, slice, copying),
            Err(obstacle) => sim.fail(format!("n{} cannot copy {slice:?}: {obstacle}", self.at)),
        }
    }

    /// Returns the numbers of the requests that were sent.
    fn ask_pages(
        &mut self,
        sim: &mut Sim,
        round: &mut PageRound,
        nodes: &[NodeId],
        command: &Arc<ReadCommand>,
        known: &[Digest],
    ) -> Option<BTreeSet<u64>> {
        let mut waiting = BTreeSet::new();
        for node in nodes {
            if *node == self.id() {
                round.take(*node, PageAnswer::Page(self.running().store.read(command, Access::Disk).ok()?)).ok()?;
                self.running().store.sync().ok()?;
                sim.synced(self.at);
            } else {
                let (id, suspensions) = (self.question(), self.state.suspensions().suspension_count(command.table));
                let ask = Message::AskPage { id, command: command.clone(), suspensions, known: known.to_vec() };
                self.send(sim, place_of(*node), ask).ok()?;
                waiting.insert(id);
            }
        }
        Some(waiting)
    }

    /// The page's content is made durable first, because this may be the last copy.
    pub fn on_ask_page(
        &mut self,
        sim: &mut Sim,
        (from, id): (usize, u64),
        command: &ReadCommand,
        suspensions: u32,
        known: &[Digest],
    ) {
        if self.state.suspensions().suspension_count(command.table) != suspensions {
            return;
        }
        let store = &self.running().store;
        let page = store.read(command, Access::Disk).and_then(|page| store.sync().map(|_| page));
        if let Ok(page) = page {
            sim.synced(self.at);
            let _ = self.send(sim, from, Message::CopyPage { id, answer: PageAnswer::of(page, known) });
        }
    }

    pub fn on_copy_page(&mut self, sim: &mut Sim, from: NodeId, id: u64, answer: PageAnswer) {
        let Some(copy) = &mut self.running().copier.under_way else { return };
        let Phase::Reading(_, round, _) = &mut copy.phase else { return };
        if !copy.waiting.remove(&id) {
            return;
        }
        if matches!(answer, PageAnswer::Known(_)) {
            sim.count("pages known by digest");
        }
        if let Err(obstacle) = round.take(from, answer) {
            return sim.fail(format!("a page of {from} is refused: {obstacle}"));
        }
        self.count_import(sim, place_of(from));
        let Some(copy) = self.running().copier.under_way.take_if(|copy| copy.waiting.is_empty()) else { return };
        if let Phase::Reading(copying, round, command) = copy.phase {
            self.go_on_reading(sim, copy.slice, copying, round, command);
        }
    }

    /// Logs here what is missing here, and gives others what they lack.
    fn write_copied(
        &mut self,
        sim: &mut Sim,
        slice: Slice,
        copying: &Copying,
        lacking: Vec<(NodeId, Vec<trefoil_model::Mutation>)>,
    ) -> Option<BTreeSet<u64>> {
        let kind = RecordKind::Nameless { composer: self.id(), known_through: copying.known_through() };
        let made_at = Stamp(self.wall_us(sim));
        let mut waiting = BTreeSet::new();
        if let Some((node, _)) = lacking.last() {
            sim.aim_rollback(place_of(*node));
        }
        for (node, mutation) in lacking.iter().flat_map(|(node, all)| all.iter().map(move |one| (*node, one))) {
            let id = self.question();
            let record = CheckedRecord::encode(kind, slice.0, made_at, mutation);
            waiting.insert(id);
            sim.count("rows copied by merges");
            if node == self.id() {
                self.log_copied(sim, record, Ticket::Copied(id));
            } else {
                let version = (copying.placement(), self.state.suspensions().suspension_count(record.table()));
                self.send(sim, place_of(node), Message::Give { id, version, record: record.bytes().clone() }).ok()?;
            }
        }
        Some(waiting)
    }

    fn log_copied(&mut self, sim: &mut Sim, record: CheckedRecord, ticket: Ticket) {
        let deadline_us = sim.now_us + PATIENCE_US;
        // Durable in periodic tables, too, since names are taken over that speak of it.
        self.submit(sim, Job { record, durability: Durability::Commit, deadline_us, ticket });
    }

    /// Another replica gives this one what it lacks.
    pub fn on_given(&mut self, sim: &mut Sim, from: usize, id: u64, version: (u64, u32), record: Bytes) {
        let Ok((record, _)) = CheckedRecord::check(record) else { return };
        let slice = (record.keyspace(), self.state.ring().vnode_bits().vnode(record.token()));
        let own = (self.state.ring().placement(slice.1), self.state.suspensions().suspension_count(record.table()));
        if own == version && self.running().exchange.is_whole(slice) {
            self.log_copied(sim, record, Ticket::Given { peer: from, id });
        }
    }

    /// Something that was copied is durable and visible, here or where it was given; or it is not.
    pub fn on_written(&mut self, sim: &mut Sim, id: u64, outcome: Result<(), String>) {
        let Some(copy) = &mut self.running().copier.under_way else { return };
        if !matches!(copy.phase, Phase::Writing(_)) || !copy.waiting.remove(&id) {
            return;
        }
        if let Err(reason) = outcome {
            return self.give_up_copying(sim, &reason);
        }
        let Some(copy) = self.running().copier.under_way.take_if(|copy| copy.waiting.is_empty()) else { return };
        if let Phase::Writing(copying) = copy.phase {
            self.go_on_copying(sim, copy.slice, copying);
        }
    }

    fn on_copied(&mut self, sim: &mut Sim) {
        let now = Stamp(self.wall_us(sim));
        let Process { copier, exchange, .. } = self.running();
        let task = copier.merging.take().expect("only merges copy pages");
        sim.note(|| format!("has merged {task:?}"));
        sim.after(0, Event::Audit(Audit::Copied(Box::new(task.clone()))));
        copier.merges.finish(task, exchange, now);
    }

    fn give_up_copying(&mut self, sim: &mut Sim, reason: &str) {
        if let Some(copy) = self.running().copier.under_way.take() {
            self.running().exchange.unpin(copy.slice);
            sim.note(|| format!("n{} gives up copying {:?}: {reason}", self.at, copy.slice));
        }
    }
}
