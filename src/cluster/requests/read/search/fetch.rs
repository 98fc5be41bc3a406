//! Reads the candidates of many partitions with one command per copyset.
//!
//! **Invariant:** a partition's rows count only if its digest is equal on as many replicas as the level needs, and on
//! its nominators. Every other partition gets a read of its own, which merges, repairs and explains its failure.

use std::sync::Arc;

use trefoil_model::{Instant, NodeId, PartitionKey, ReadCost, Slice, Stamp, Target, TokenRange};

use super::batch::{Part, PartResult};
use super::command::{Found, Method, Scope, SearchCommand};
use super::inquiry::{Inquiry, Need};
use super::position::Position;
use super::streams::{Copyset, is_in};
use super::{Filter, Narrowing};
use crate::coordinator::{ResultRow, Start};
use crate::requests::host::{Host, ReadMetric};
use crate::requests::in_flight::Op;
use crate::requests::messages::Reply;
use crate::requests::operation::{ReadRequest, ResultPage};
use crate::requests::read::session::{ReadSession, Receiver};
use crate::requests::roles::Searches;

/// The maximum number of reads in one command. A replica runs them one after another, even if they need its disk.
pub(super) const FETCH_READS_MAX: usize = 32;

/// One of the reads that a search or a read of a view runs side by side.
pub(super) struct PartRead {
    pub(super) request: ReadRequest,
    pub(super) part: Box<Part>,
    /// Set if the request names single rows of this partition.
    pub(super) partition: Option<PartitionKey>,
}

/// The options that those reads share.
#[derive(Clone)]
pub(super) struct PartOptions {
    pub(super) projection: Option<Arc<Filter>>,
    pub(super) wall_us: i64,
}

/// Reads with the same replicas and nominators. There is at least one.
struct Group {
    copyset: Arc<Copyset>,
    reads: Vec<PartRead>,
}

/// A command in flight.
pub(in crate::requests) struct Fetch {
    group: Group,
    options: PartOptions,
    inquiry: Inquiry,
}

impl Fetch {
    fn deadline(&self) -> Instant {
        self.group.reads[0].request.deadline
    }

    pub(in crate::requests) fn due(&self) -> Instant {
        self.inquiry.late_at.into_iter().fold(self.deadline(), Instant::min)
    }
}

impl PartRead {
    fn slices(&self) -> &[Slice] {
        &self.request.targets[0].slices
    }

    /// The page for this read in `found`. `None` if the answer has other rows than were asked for, or too many
    /// tombstones.
    fn page(&self, found: &Found, wall_us: i64) -> Option<ResultPage> {
        let rows = found.decode_rows().ok()?;
        let is_asked_for = |row: &ResultRow| {
            Some(&row.partition) == self.partition.as_ref()
                && row.clustering.as_ref().is_some_and(|key| is_in(self.slices(), key))
        };
        let is_valid = rows.iter().all(is_asked_for)
            && rows.is_sorted_by(|left, right| left.clustering < right.clustering)
            && found.skipped_tombstones <= self.request.guards.tombstones_max;

        is_valid.then(|| ResultPage {
            rows,
            bytes: found.rows.len() as u64,
            skipped_tombstones: found.skipped_tombstones,
            large_row: found.large_row.clone(),
            ..ResultPage::empty(Stamp(wall_us))
        })
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts reads of one table. Each result reaches [`Searches::on_part_read`] in a later call.
    pub(super) fn read_parts(&mut self, reads: Vec<PartRead>, options: &PartOptions) {
        let [PartRead { request: ReadRequest { table, .. }, .. }, _, ..] = &reads[..] else {
            return self.read_singly(reads, options);
        };
        // Reads from a bucket are too slow to run one after another.
        if table.state.loads().is_hydrating(table.table.id) {
            return self.read_singly(reads, options);
        }

        let mut single = Vec::new();
        let mut groups = Vec::<Group>::new();
        for read in reads {
            let token = read.partition.as_ref().map(|key| key.token());
            let Some(copyset) = token.and_then(|token| self.copysets.holding(&read.request.table, token)) else {
                single.push(read);
                continue;
            };
            let open = groups.iter_mut().find(|group| {
                Arc::ptr_eq(&group.copyset, &copyset)
                    && group.reads.len() < FETCH_READS_MAX
                    && group.reads[0].part.nominators == read.part.nominators
            });
            match open {
                Some(group) => group.reads.push(read),
                None => groups.push(Group { copyset, reads: vec![read] }),
            }
        }

        let limit_bytes = self.answer_bytes_max(groups.len().max(1));
        for group in groups {
            match group.reads.len() {
                1 => single.extend(group.reads),
                _ => self.start_fetch(group, options.clone(), limit_bytes),
            }
        }
        self.read_singly(single, options);
    }

    fn read_singly(&mut self, reads: Vec<PartRead>, PartOptions { projection, wall_us }: &PartOptions) {
        let mut sessions = Vec::new();
        for PartRead { request, part, .. } in reads {
            let reader = Receiver::Search(part);
            match projection {
                Some(filter) if !request.is_scan() => self.search_for(request, filter.clone(), reader, *wall_us),
                _ => sessions.push(ReadSession::new(request, reader, self.node.host.recently(), *wall_us)),
            }
        }
        self.reads().run_reads(sessions);
    }

    fn start_fetch(&mut self, group: Group, options: PartOptions, limit_bytes: u32) {
        let PartRead { request, part, .. } = &group.reads[0];
        let bits = request.table.state.ring().vnode_bits();
        let keys: Vec<(PartitionKey, Vec<Slice>)> =
            group.reads.iter().filter_map(|read| Some((read.partition.clone()?, read.slices().to_vec()))).collect();

        let scope = Scope {
            target: Target::Scan(TokenRange::ALL),
            vnodes: keys.iter().map(|(key, _)| bits.vnode(key.token())).collect(),
            start: Position::of(&Start::Beginning),
        };
        let method = Method::Fetch {
            keys,
            columns: options.projection.as_deref().and_then(Filter::column_ids),
            wants_rows: false,
            purged_below: self.purged_within(&request.table, &scope),
            row_bytes_warn: request.guards.row_bytes_warn,
        };

        let command = SearchCommand {
            table: request.table.table.id,
            scope,
            slices: Vec::new(),
            predicates: Vec::new(),
            now_s: options.wall_us.div_euclid(1_000_000),
            limit_rows: group.reads.iter().map(|read| read.request.page_rows).fold(1, u32::max),
            limit_bytes,
            method,
            narrowing: Narrowing::default(),
        };

        let route = &group.copyset.route;
        let mut inquiry = self.new_inquiry(request, route, (0, options.wall_us as usize), command);
        if part.nominators.is_some() {
            // No other replica can stand in for a nominator.
            let reader = Receiver::<H::Callers>::Search(part.clone());
            inquiry.requirement = reader.with_nominators(inquiry.requirement, route);
            inquiry.late_at = None;
        }

        let id = self.ops.reserve();
        let next = self.continue_fetch(id, Box::new(Fetch { group, options, inquiry }));
        self.ops.settle(id, next);
    }

    fn continue_fetch(&mut self, id: u64, mut fetch: Box<Fetch>) -> Option<Op<H::Callers>> {
        match fetch.inquiry.need() {
            Need::Ask(replicas) => {
                for replica in replicas {
                    self.ask_for_rows(id, &mut fetch, replica, false);
                }
                return Some(Op::Fetch(fetch));
            }
            Need::Nothing => self.end_fetch(*fetch),
            Need::PlainRead => self.read_singly(fetch.group.reads, &fetch.options),
        }
        None
    }

    fn ask_for_rows(&mut self, id: u64, fetch: &mut Fetch, replica: usize, is_speculative: bool) {
        let command = fetch.inquiry.ask(replica, is_speculative);
        let node = fetch.group.copyset.route.replicas.nodes[replica].node;
        self.send_search((id, 0), &fetch.group.reads[0].request, node, command, false);
    }

    pub(super) fn on_fetch_reply(&mut self, id: u64, node: NodeId, reply: Reply) {
        let Some(Op::Fetch(mut fetch)) = self.ops.take(id) else { unreachable!("the caller has checked") };
        let PartRead { request, part, .. } = &mut fetch.group.reads[0];
        let (found, _) = self.decode_search_reply(&request.table, node, reply, &mut part.shared_cost);
        if let Some(replica) = fetch.group.copyset.route.replicas.nodes.iter().position(|it| it.node == node) {
            fetch.inquiry.answer(replica, found.ok());
        }

        let next = self.continue_fetch(id, fetch);
        self.ops.settle(id, next);
    }

    /// Handles a command whose speculation or deadline is due.
    pub(in crate::requests) fn on_fetch_due(&mut self, id: u64, mut fetch: Box<Fetch>) -> Option<Op<H::Callers>> {
        if self.node.host.now() >= fetch.deadline() {
            for PartRead { request, part, .. } in std::mem::take(&mut fetch.group.reads) {
                let result = Err(fetch.inquiry.timeout(request.level));
                self.on_part_read(PartResult { part, cost: ReadCost::default(), result });
            }
            return None;
        }

        if fetch.inquiry.late_at.take().is_some()
            && let Some(replica) = fetch.inquiry.stand_in()
            && self.latency.try_speculate()
        {
            self.node.host.count(ReadMetric::Speculated);
            self.ask_for_rows(id, &mut fetch, replica, true);
        }
        Some(Op::Fetch(fetch))
    }

    fn end_fetch(&mut self, Fetch { group, options, inquiry }: Fetch) {
        if group.reads[0].request.table.has_replaced_column(self.node.state) {
            return self.read_singly(group.reads, &options);
        }

        let answers: Vec<Vec<Found>> = inquiry.answers.iter().map(|it| it.fetched().unwrap_or_default()).collect();
        let mut undecided = Vec::new();
        for (at, read) in group.reads.into_iter().enumerate() {
            let is_agreed =
                |found: &&Found| answers.iter().all(|other| other.get(at).is_some_and(|it| it.digest == found.digest));
            let Some(page) = answers[0].get(at).filter(is_agreed).and_then(|found| read.page(found, options.wall_us))
            else {
                undecided.push(read);
                continue;
            };

            let cost = ReadCost { tombstones: page.skipped_tombstones, ..ReadCost::default() };
            let result = Ok(ResultPage { commands: u32::from(at == 0), ..page });
            self.on_part_read(PartResult { part: read.part, cost, result });
        }
        self.read_singly(undecided, &options);
    }
}
