//! Simulates dependent writes and backup cuts. If a client issues a write after another was acknowledged, and passes on
//! the timestamp it observed, then a backup contains both, only the first, or neither, but never only the second.
//!
//! There are three nodes with clocks up to 400 ms apart. Messages are delayed, duplicated or lost, nodes restart, and
//! archiving pauses. The clock, mutation IDs, log chains and completeness check are the real code; the closed timestamp
//! trails the clock by 2 s instead of 60 s.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use super::{Chain, Part, PieceHead, check};
use crate::commitlog::Position;
use crate::metadata::{Birth, ClusterState, Entry, Epoch, Member, apply, birth};
use crate::model::{CreateKeyspace, Keyspace, KeyspaceId, MutationName, NodeId, Stamp, Vnode, VnodeBits};
use crate::received::ReceivedSets;
use crate::received::namer::{HybridClock, Namer, Tick};
use crate::ring::Zone;

const NODES: usize = 3;
const STEP_US: i64 = 20_000;
const STEPS: i64 = 700;
const BEHIND_US: i64 = 2_000_000;
const APART_US: i64 = 400_000;
/// Messages come at last after this long; then nobody waits for them.
const LATE_US: u64 = 1_500_000;
const TRIALS: u64 = 1_000;

/// What is done wrong on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    /// The end of a piece is where the log ended a while before the promise.
    EndBeforePromise,
    /// The promise is told as of the clock, not behind it.
    NoDistance,
}

/// Steele and Vigna's splitmix64.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    stamp: Stamp,
    name: MutationName,
    vnode: u32,
}

struct Node {
    offset_us: i64,
    clock: HybridClock,
    namer: Namer,
    log: Vec<Write>,
    has: BTreeSet<Write>,
    /// It accepts nothing stamped so or before that no other node has.
    closed: Stamp,
    up_at: i64,
    /// The archive waits until then.
    paused_until: i64,
    pieces: Vec<PieceHead>,
    /// Where the log ended at each step.
    ends: Vec<usize>,
    part: Option<Part>,
}

/// A client's write on its way.
struct Pending {
    write: Write,
    acks: BTreeSet<usize>,
    /// The write that it depends on.
    after: Option<Write>,
}

struct World {
    random: Random,
    mistake: Mistake,
    now: i64,
    nodes: Vec<Node>,
    /// By when they come: to whom, and which client's write.
    messages: BTreeSet<(i64, usize, Write)>,
    clients: Vec<Option<Pending>>,
    /// Each write, and the one that was acknowledged before it was issued.
    depends: Vec<(Write, Write)>,
}

fn state() -> ClusterState {
    let member = |zone: &str| Member {
        zone: Zone { region: "eu".to_owned(), name: zone.to_owned() },
        peer_address: format!("{zone}:1"),
        client_address: format!("{zone}:2"),
    };
    let members = ["a", "b", "c"].map(member).into();
    let vnode_bits = VnodeBits::new(3).unwrap();
    let state = birth(&Birth { cluster: Uuid::from_u128(1), name: "s".to_owned(), vnode_bits, members }).unwrap();
    let replication = BTreeMap::from([("eu".to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false };
    apply(&state, Epoch { generation: 0, index: 1 }, &Entry::CreateKeyspace(keyspace)).0
}

impl World {
    fn new(seed: u64, mistake: Mistake) -> World {
        let mut random = Random(seed);
        let now = 1_000_000_000;
        let behind = if mistake == Mistake::NoDistance { 0 } else { BEHIND_US };
        let nodes = (0..NODES).map(|at| Node {
            offset_us: random.below(APART_US as u64) as i64 - APART_US / 2,
            clock: HybridClock::new(Stamp(0), Stamp(0)).closing_behind(behind),
            namer: Namer::new(NodeId(at as u32 + 1), Stamp(now)).unwrap(),
            log: Vec::new(),
            has: BTreeSet::new(),
            closed: Stamp(0),
            up_at: 0,
            paused_until: 0,
            pieces: Vec::new(),
            ends: Vec::new(),
            part: None,
        });
        let nodes = nodes.collect();
        let clients = (0..6).map(|_| None).collect();
        World { random, mistake, now, nodes, messages: BTreeSet::new(), clients, depends: Vec::new() }
    }

    fn is_up(&self, node: usize) -> bool {
        self.nodes[node].up_at <= self.now
    }

    fn wall(&self, node: usize) -> i64 {
        self.now + self.nodes[node].offset_us
    }

    /// A write is named, stamped and sent to all; the coordinator has it at once.
    fn issue(&mut self, client: usize, coordinator: usize, after: Option<Write>) {
        let wall = self.wall(coordinator);
        let vnode = self.random.below(8) as u32;
        let node = &mut self.nodes[coordinator];
        if after.is_some_and(|seen| node.clock.observe(seen.stamp, wall).is_err()) {
            return;
        }
        let stamp = loop {
            match node.clock.next(wall) {
                Tick::Stamp(stamp) => break stamp,
                Tick::Raise(to) => node.clock.raised(to),
                Tick::Ahead(_) => return,
            }
        };
        let write = Write { stamp, name: node.namer.name(KeyspaceId(1), Vnode(vnode)), vnode };
        self.depends.extend(after.map(|first| (write, first)));
        self.clients[client] = Some(Pending { write, acks: BTreeSet::new(), after });
        for to in 0..NODES {
            let copies = [1, 1, 1, 0, 2][self.random.below(5) as usize];
            for _ in 0..copies {
                let late = if self.random.below(4) == 0 { LATE_US } else { 60_000 };
                let delay = if to == coordinator { 0 } else { self.random.below(late) as i64 };
                self.messages.insert((self.now + delay, to, write));
            }
        }
        self.messages.insert((self.now, coordinator, write));
    }

    fn deliver(&mut self, to: usize, write: Write) {
        let wall = self.wall(to);
        let others = (0..NODES).any(|other| other != to && self.nodes[other].has.contains(&write));
        let node = &mut self.nodes[to];
        let is_own = write.name.origin == NodeId(to as u32 + 1);
        if node.clock.observe(write.stamp, wall).is_err() || (write.stamp <= node.closed && !others && !is_own) {
            return;
        }
        if node.has.insert(write) {
            node.log.push(write);
        }
        for pending in self.clients.iter_mut().flatten().filter(|pending| pending.write == write) {
            pending.acks.insert(to);
        }
    }

    fn client(&mut self, client: usize) {
        let coordinator = self.random.below(NODES as u64) as usize;
        if !self.is_up(coordinator) {
            return;
        }
        match &self.clients[client] {
            None => self.issue(client, coordinator, None),
            Some(pending) if pending.acks.len() * 2 > NODES => {
                let first = pending.write;
                self.issue(client, coordinator, Some(first));
            }
            Some(pending) if self.now - pending.write.stamp.0 > LATE_US as i64 => {
                // Nobody knows: the next write follows from the one before.
                self.clients[client] =
                    pending.after.map(|write| Pending { write, acks: (0..NODES).collect(), after: None });
            }
            Some(_) => {}
        }
    }

    /// Ships what the log has grown by, and says up to where it is closed.
    fn archive(&mut self, at: usize) {
        let wall = self.wall(at);
        let behind = self.nodes[at].ends.len().saturating_sub(100);
        let node = &mut self.nodes[at];
        let early = node.ends.get(behind).copied().unwrap_or(0);
        let from = node.pieces.last().map_or(0, |piece| piece.to.offset);
        // The promise first: from now on nothing so old is accepted. Then the end of the log.
        if let Some(ceiling) = node.clock.wants_ceiling(wall) {
            node.clock.raised(ceiling);
        }
        node.closed = node.closed.max(node.clock.closable(wall));
        let end = if self.mistake == Mistake::EndBeforePromise { early as u64 } else { node.log.len() as u64 };
        let place = |offset| Position { segment: 1, offset };
        node.pieces.push(PieceHead {
            cluster: Uuid::from_u128(1),
            node: NodeId(at as u32 + 1),
            number: node.pieces.len() as u64 + 1,
            from: place(from),
            to: place(end.max(from)),
            told: node.closed,
            made_at: Stamp(wall),
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: Vec::new(),
        });
    }

    fn make_part(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.part = Some(Part {
            cluster: Uuid::from_u128(1),
            backup: Uuid::from_u128(2),
            node: NodeId(at as u32 + 1),
            vnode_bits: VnodeBits::new(3).unwrap(),
            made_at: Stamp(self.now),
            position: Position { segment: 1, offset: node.log.len() as u64 },
            first_piece: node.pieces.len().max(1) as u64,
            highest: node.log.iter().map(|write| write.stamp).max().unwrap_or(Stamp(1)),
            tables: Vec::new(),
            files: Vec::new(),
            received: ReceivedSets::new(),
            state: Bytes::new(),
        });
    }

    fn step(&mut self, number: i64) {
        self.now += STEP_US;
        let due: Vec<_> = self.messages.iter().take_while(|(at, ..)| *at <= self.now).copied().collect();
        for message in due {
            self.messages.remove(&message);
            if self.is_up(message.1) {
                self.deliver(message.1, message.2);
            }
        }
        (0..self.clients.len()).for_each(|client| self.client(client));
        for at in 0..NODES {
            let end = self.nodes[at].log.len();
            self.nodes[at].ends.push(end);
            if self.random.below(400) == 0 && (0..NODES).all(|node| self.is_up(node)) {
                self.stop(at);
            }
            if self.random.below(200) == 0 {
                self.nodes[at].paused_until = self.now + self.random.below(3_000_000) as i64;
            }
            if self.is_up(at) && self.nodes[at].paused_until <= self.now && self.random.below(15) == 0 {
                self.archive(at);
            }
            if self.is_up(at) && number > 200 && self.nodes[at].part.is_none() && self.random.below(30) == 0 {
                self.make_part(at);
            }
        }
    }

    /// A node stops; what it begins again with is its log, its promise, and the ceiling of its clock.
    fn stop(&mut self, at: usize) {
        let up_at = self.now + self.random.below(2_500_000) as i64;
        let behind = if self.mistake == Mistake::NoDistance { 0 } else { BEHIND_US };
        let node = &mut self.nodes[at];
        node.up_at = up_at;
        let seen = node.log.iter().map(|write| write.stamp).max().unwrap_or(Stamp(0));
        node.clock = HybridClock::new(node.clock.ceiling(), seen).closing_behind(behind);
        node.namer = Namer::new(NodeId(at as u32 + 1), Stamp(up_at)).unwrap();
    }

    /// Whether a backup became complete, and what its cut has of a second write without the first.
    fn outcome(&self, state: &ClusterState, cut: Stamp) -> Option<Vec<(Write, Write)>> {
        let mut present = BTreeMap::new();
        let mut held: BTreeSet<Write> = BTreeSet::new();
        for node in &self.nodes {
            let Some(part) = &node.part else { continue };
            let heads = &node.pieces[(part.first_piece as usize - 1).min(node.pieces.len())..];
            let Ok(chain) = Chain::of(part, heads, cut) else { continue };
            let end = heads[chain.pieces - 1].to.offset.max(part.position.offset) as usize;
            held.extend(node.log[..end].iter().filter(|write| write.stamp <= cut));
            present.insert(part.node, chain);
        }
        let keyspaces: Vec<&Keyspace> = state.keyspaces().map(|keyspace| &**keyspace).collect();
        check(state, keyspaces.into_iter(), &present).ok()?;
        let torn = self.depends.iter().filter(|(second, first)| held.contains(second) && !held.contains(first));
        Some(torn.copied().collect())
    }
}

/// Complete cuts, and those that had a second write without the first.
fn trials(mistake: Mistake) -> (u64, u64) {
    let state = state();
    let (mut complete, mut torn) = (0, 0);
    for seed in 0..TRIALS {
        let mut world = World::new(seed, mistake);
        (0..STEPS).for_each(|number| world.step(number));
        let highest = world.nodes.iter().filter_map(|node| Some(node.part.as_ref()?.highest)).max();
        let Some(highest) = highest else { continue };
        // The cut of the backup, and later times that are restored to from it.
        for later in [0, 100_000, 700_000, 1_500_000, 3_000_000] {
            if let Some(found) = world.outcome(&state, Stamp(highest.0 + later)) {
                complete += 1;
                torn += u64::from(!found.is_empty());
                assert!(mistake != Mistake::None || found.is_empty(), "seed {seed}: {found:?}");
                if mistake != Mistake::None && torn > 0 {
                    return (complete, torn);
                }
            }
        }
    }
    (complete, torn)
}

#[test]
fn no_cut_holds_a_write_without_the_one_it_depends_on() {
    let (complete, torn) = trials(Mistake::None);
    assert!(complete >= TRIALS && torn == 0, "{complete} complete cuts, {torn} torn");
}

#[test]
fn the_simulation_finds_cuts_that_are_taken_wrongly() {
    for mistake in [Mistake::EndBeforePromise, Mistake::NoDistance] {
        let (complete, torn) = trials(mistake);
        assert!(torn > 0, "{mistake:?}: none of {complete} cuts was torn");
    }
}
