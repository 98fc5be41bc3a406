//! Three replicas, a gateway and a consumer. A write is its sequence number, and a table is a set of them per vnode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::{Epoch, Resets};
use trefoil_model::catch_up::CatchUp;
use trefoil_model::change_log::first_note;
use trefoil_model::{Instant, MutationId, NodeId, Stamp, TableId, Vnode};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use uuid::Uuid;

use crate::feed::cursor::{ResetReason, StreamId, View};
use crate::feed::outlook::Route;
use crate::feed::pull::{Change, Mark, Pull, Pulled, Rest, VnodeChanges, VnodePull};
use crate::feed::{Action, FeedError, Gateway, Now, Outlook, PullTicket, ReadTicket, Subscription};

pub(super) const ALL: &[usize] = &[0, 1, 2];
pub(super) const KEPT_S: u32 = 600;
const START_US: i64 = 1_800_000_000_000_000;
const STEP_MS: u64 = 10;
const TIMEOUT_US: u64 = 2_000_000;
const PULL_CHANGES: usize = 4;
const PAGE_EVENTS: usize = 3;

/// A vnode and a sequence number.
pub(super) type Write = (u32, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Health {
    #[default]
    Up,
    Down,
    Hanging,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) health: Health,
    pub(super) writes: BTreeSet<Write>,
    /// The writes that it got without their IDs, each with the time.
    notes: BTreeMap<Write, Stamp>,
    /// The vnode of each write, in the order of arrival.
    arrivals: Vec<Vnode>,
}

enum Answer {
    Pulled(PullTicket, Result<Pulled, String>),
    Page(ReadTicket, Result<Option<Bytes>, String>, Vec<u64>),
}

pub(super) struct Model {
    pub(super) now: Now,
    /// The replicas' metadata.
    pub(super) outlook: Outlook,
    pub(super) nodes: [Node; 3],
    pub(super) reconciled: Stamp,
    /// How far the replicas' clocks are ahead of the gateway's.
    pub(super) lead_us: i64,
    /// The incarnation watermarks that the replicas report.
    pub(super) watermarks: IncarnationWatermarks,
    /// Mutation IDs of other tables, which every replica has in every vnode.
    pub(super) other_ids: ReceivedSet,
    /// The time of each write since the last TRUNCATE.
    pub(super) written: BTreeMap<Write, Stamp>,
    acknowledged: BTreeSet<Write>,
    sequences: BTreeMap<u32, u64>,
    pub(super) gateway: Gateway,
    in_flight: Vec<(Instant, Answer)>,
    pub(super) pulled_vnodes: usize,
    pub(super) mirror: BTreeSet<Write>,
    /// The writes that have come as changes.
    pub(super) history: BTreeSet<Write>,
    pub(super) events: usize,
    pub(super) resets: Vec<(Vnode, ResetReason)>,
    pub(super) cursors: Vec<Bytes>,
}

pub(super) fn subscription(cursors: &[Bytes]) -> Subscription {
    let cursors = cursors.to_vec();
    Subscription { view: View::Rows, cursors, skip_snapshot: false, history_only: false, part: 0, parts: 0 }
}

fn id(sequence: u64) -> MutationId {
    MutationId { origin: NodeId(1), incarnation: START_US as u64, sequence }
}

impl Model {
    pub(super) fn new(vnodes: usize) -> Model {
        let nodes = vec![NodeId(0), NodeId(1), NodeId(2)];
        let lineage = Uuid::from_u128(2);
        let table = TableId(lineage);
        let outlook = Outlook {
            keyspace_name: "ks".to_owned(),
            table_name: "t".to_owned(),
            stream: StreamId { cluster: Uuid::from_u128(1), region: "eu".to_owned(), lineage, table, number: 1 },
            log: table,
            epoch: Epoch { generation: 0, index: 5 },
            obstacle: None,
            kept_s_since: Arc::new(|_| KEPT_S),
            routes: vec![Route { placement: 0, sets: vec![nodes.clone()], nodes }; vnodes],
            resets: vec![Resets::default(); vnodes],
            in_doubt: BTreeSet::new(),
        };

        let now = Now { instant: Instant(0), wall: Stamp(START_US), catch_up: CatchUp::default() };
        Model {
            now,
            gateway: Gateway::open(outlook.clone(), &subscription(&[]), now).unwrap(),
            outlook,
            nodes: Default::default(),
            reconciled: Stamp(START_US - 60_000_000),
            lead_us: 0,
            watermarks: IncarnationWatermarks::default(),
            other_ids: ReceivedSet::default(),
            written: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            sequences: BTreeMap::new(),
            in_flight: Vec::new(),
            pulled_vnodes: 0,
            mirror: BTreeSet::new(),
            history: BTreeSet::new(),
            events: 0,
            resets: Vec::new(),
            cursors: Vec::new(),
        }
    }

    /// A model whose consumer has the snapshot of the empty table, a cursor and a watermark.
    pub(super) fn following(vnodes: usize) -> Model {
        let mut model = Model::new(vnodes);
        model.run(2_500);
        assert_eq!(std::mem::take(&mut model.resets).len(), vnodes);
        assert!(model.gateway.watermark() > Stamp(0));
        model
    }

    pub(super) fn open(&mut self, subscription: &Subscription) -> Result<(), FeedError> {
        self.gateway = Gateway::open(self.outlook.clone(), subscription, self.now)?;
        self.in_flight.clear();
        Ok(())
    }

    pub(super) fn cursor(&mut self) -> Bytes {
        self.gateway.take_cursor(self.now.instant).unwrap()
    }

    pub(super) fn write(&mut self, vnode: u32, nodes: &[usize]) -> Write {
        let sequence = self.sequences.entry(vnode).or_default();
        *sequence += 1;
        let write = (vnode, *sequence);

        self.written.insert(write, self.now.wall);
        if nodes.len() > 1 {
            self.acknowledged.insert(write);
        }
        for node in nodes {
            self.nodes[*node].writes.insert(write);
            self.nodes[*node].arrivals.push(Vnode(vnode));
        }
        write
    }

    /// Gives these replicas a row whose change is lost, as a repair does.
    pub(super) fn heal(&mut self, vnode: u32, nodes: &[usize]) -> Write {
        let write = self.write(vnode, &[]);
        for node in nodes {
            self.nodes[*node].notes.insert(write, self.now.wall);
        }
        write
    }

    /// Removes a write from all replicas, without a trace in the metadata.
    pub(super) fn lose(&mut self, write: Write) {
        for node in &mut self.nodes {
            node.writes.remove(&write);
        }
        self.written.remove(&write);
        self.acknowledged.remove(&write);
    }

    /// Changes the replicas' metadata, but not the gateway's.
    pub(super) fn truncate(&mut self) {
        self.outlook.epoch.index += 1;
        self.outlook.stream.number += 1;
        self.outlook.stream.table = TableId(Uuid::from_u128(100 + u128::from(self.outlook.stream.number)));
        self.outlook.log = self.outlook.stream.table;

        self.nodes.iter_mut().for_each(|node| node.writes.clear());
        self.written.clear();
        self.acknowledged.clear();
    }

    /// Gives the gateway the replicas' metadata.
    pub(super) fn update(&mut self) {
        self.outlook.epoch.index += 1;
        self.gateway.update(self.outlook.clone());
    }

    pub(super) fn assert_mirrored(&self) {
        assert_eq!(self.mirror, self.written.keys().copied().collect::<BTreeSet<Write>>());
    }

    pub(super) fn lag_ms(&self) -> i64 {
        (self.now.wall.0 - self.gateway.watermark().0) / 1_000
    }

    /// Lets time pass while the consumer is stalled.
    pub(super) fn stall(&mut self, millis: u64) {
        self.now.instant = self.now.instant.plus_us(millis * 1_000);
        self.now.wall.0 += millis as i64 * 1_000;
    }

    pub(super) fn run(&mut self, millis: u64) {
        self.try_run(millis).unwrap();
    }

    pub(super) fn try_run(&mut self, millis: u64) -> Result<(), FeedError> {
        (0..millis / STEP_MS).try_for_each(|_| self.step())
    }

    /// Each action takes one step. Checks every new watermark.
    fn step(&mut self) -> Result<(), FeedError> {
        for (at, answer) in std::mem::take(&mut self.in_flight) {
            if at > self.now.instant {
                self.in_flight.push((at, answer));
            } else {
                self.consume(answer)?;
            }
        }
        for action in self.gateway.poll(self.now)? {
            self.start(action);
        }

        if self.gateway.is_cursor_due(self.now.instant) {
            self.cursors.extend(self.gateway.take_cursor(self.now.instant));
            let watermark = self.gateway.watermark();
            let missing = self.acknowledged.difference(&self.mirror).find(|write| self.written[*write] <= watermark);
            assert_eq!(missing, None, "the watermark has passed a write");
        }
        self.stall(STEP_MS);
        Ok(())
    }

    fn consume(&mut self, answer: Answer) -> Result<(), FeedError> {
        match answer {
            Answer::Pulled(ticket, result) => {
                for (vnode, reason) in self.gateway.on_pulled(&ticket, result, self.now)? {
                    self.mirror.retain(|write| write.0 != vnode.0);
                    self.resets.push((vnode, reason));
                }
            }
            Answer::Page(ticket, result, events) => {
                let sent = if self.gateway.on_page(ticket, result, self.now) { events } else { Vec::new() };
                self.events += sent.len();
                if !ticket.is_snapshot() {
                    self.history.extend(sent.iter().map(|sequence| (ticket.vnode.0, *sequence)));
                }
                self.mirror.extend(sent.into_iter().map(|sequence| (ticket.vnode.0, sequence)));
            }
        }
        Ok(())
    }

    fn start(&mut self, action: Action) {
        let node = match &action {
            Action::Pull { ticket, .. } => ticket.node.0 as usize,
            Action::Read { ticket, .. } => ticket.replica.0 as usize,
        };
        let health = self.nodes[node].health;
        let reached = if health == Health::Up { Ok(()) } else { Err("it is down".to_owned()) };

        let answer = match action {
            Action::Pull { ticket, pull } => {
                self.pulled_vnodes += pull.vnodes.len();
                Answer::Pulled(ticket, reached.map(|()| self.answer(node, &pull)))
            }
            Action::Read { ticket, changes, position } => {
                let all: BTreeSet<u64> = match changes {
                    Some(changes) => changes.iter().map(|change| change.id.sequence).collect(),
                    None => self.rows(node, ticket.vnode),
                };
                let after = position.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
                let page: Vec<u64> = all.into_iter().filter(|sequence| *sequence > after).take(PAGE_EVENTS).collect();
                let next = page.get(PAGE_EVENTS - 1).map(|last| Bytes::copy_from_slice(&last.to_le_bytes()));
                Answer::Page(ticket, reached.map(|()| next), page)
            }
        };
        let delay_us = if health == Health::Hanging { TIMEOUT_US } else { 0 };
        self.in_flight.push((self.now.instant.plus_us(delay_us), answer));
    }

    fn held(&self, node: usize, vnode: Vnode) -> Vec<u64> {
        self.nodes[node].writes.range((vnode.0, 0)..(vnode.0 + 1, 0)).map(|write| write.1).collect()
    }

    fn rows(&self, node: usize, vnode: Vnode) -> BTreeSet<u64> {
        let healed = self.nodes[node].notes.keys().filter(|write| write.0 == vnode.0).map(|write| write.1);
        healed.chain(self.held(node, vnode)).collect()
    }

    fn answer(&self, node: usize, pull: &Pull) -> Pulled {
        let arrivals = &self.nodes[node].arrivals;
        Pulled {
            epoch: self.outlook.epoch,
            wall: Stamp(self.now.wall.0 + self.lead_us),
            mark: Mark { incarnation: START_US as u64, count: arrivals.len() as u64 },
            changed: pull.since.map(|since| arrivals[since.count as usize..].to_vec()),
            vnodes: pull.vnodes.iter().map(|it| (it.vnode, Ok(self.changes(node, it, pull)))).collect(),
        }
    }

    fn changes(&self, node: usize, asked: &VnodePull, pull: &Pull) -> VnodeChanges {
        let mut changes = Vec::new();
        let mut set = self.other_ids.clone();
        let mut rest = Rest::Nothing;

        for sequence in self.held(node, asked.vnode) {
            if !pull.sets_only && !asked.reported.lists(id(sequence)) {
                let stamp = Stamp(self.written[&(asked.vnode.0, sequence)].0 + self.lead_us);
                if changes.len() == PULL_CHANGES {
                    rest = Rest::From { stamp };
                    break;
                }
                changes.push(Change { id: id(sequence), stamp, mutation: Bytes::new() });
            }
            set.add(id(sequence));
        }

        let noted = self.nodes[node].notes.iter().filter(|(write, _)| write.0 == asked.vnode.0);
        let mut notes = noted
            .map(|(write, stamp)| (MutationId { sequence: write.1, ..first_note(*stamp) }, *stamp))
            .filter(|(id, _)| pull.notes.get(&asked.vnode).is_some_and(|first| id >= first));
        changes.extend(notes.by_ref().take(PULL_CHANGES).map(|(id, stamp)| Change {
            id,
            stamp,
            mutation: Bytes::new(),
        }));
        if let Some((_, stamp)) = notes.next().filter(|_| rest == Rest::Nothing) {
            rest = Rest::From { stamp };
        }
        VnodeChanges {
            changes,
            reported: ReportedState::new(set, self.watermarks.clone()),
            rest,
            reconciled: self.reconciled,
        }
    }
}
