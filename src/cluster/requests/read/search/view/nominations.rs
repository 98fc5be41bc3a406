//! Asks each copyset for the next terms of a view, and unites the answers into candidates.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Instant, NodeId, Target, Token, TokenRange};
use trefoil_storage::index::{RowKey, ViewRange, ViewTerms, base_token};

use super::ViewRead;
use crate::coordinator::{FailureReason, Start, Unavailable, bit, indices};
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::{Callers, Host, ReadMetric};
use crate::requests::messages::Reply;
use crate::requests::operation::{ReadRequest, ReadTarget};
use crate::requests::read::search::command::{Method, Scope, SearchCommand};
use crate::requests::read::search::inquiry::{Inquiry, Need};
use crate::requests::read::search::narrowing::Narrowing;
use crate::requests::read::search::position::Position;
use crate::requests::read::search::streams::{Copyset, is_in};
use crate::requests::roles::Searches;

/// A first command asks for its share of the page and this many more terms. No command asks for more than `TERMS_MAX`.
const SPARE_TERMS: u32 = 8;
const TERMS_MAX: u32 = 1_024;

/// The first commands of a page share at most this many terms, because a few large rows may fill it.
const FIRST_TERMS_MAX: u32 = 128;

/// After a scan for live terms was wasted, the number of stale candidates must grow by this factor before the next
/// scan.
const STALENESS_GROWTH: u64 = 8;

/// The part of a read that one copyset serves.
pub(super) struct ViewStream {
    copyset: Arc<Copyset>,
    scope: Scope,
    /// All terms of the stream up to this one have become candidates.
    end: Option<Bytes>,
    pub(super) is_complete: bool,
    pub(super) inquiry: Option<Inquiry>,
    answers: Vec<ViewTerms>,
    failures: Vec<(NodeId, FailureReason)>,
    /// Whether a replica has declined because it lacks too much of the index.
    is_unbuilt: bool,
}

/// A row that may have a place in the view.
pub(super) struct Candidate {
    pub(super) own: RowKey,
    pub(super) base: RowKey,
    pub(super) stream: usize,
    /// The replicas whose answers cover the candidate's term.
    pub(super) nominators: Arc<[NodeId]>,
}

impl<C: Callers> ViewRead<C> {
    /// The term that all streams have reached; `None` if they are complete, or have not been asked yet.
    pub(super) fn horizon(&self) -> Option<Bytes> {
        self.earliest(self.streams.iter().filter(|stream| !stream.is_complete).filter_map(|stream| stream.end.as_ref()))
    }

    fn earliest<'a>(&self, terms: impl Iterator<Item = &'a Bytes>) -> Option<Bytes> {
        (if self.range.is_reversed { terms.max() } else { terms.min() }).cloned()
    }

    /// Whether a term is not beyond `end`, if there is one.
    fn is_within(&self, term: &[u8], end: Option<&Bytes>) -> bool {
        end.is_none_or(|end| !self.range.precedes(end, term))
    }

    /// The candidates up to a horizon, in the direction of the read.
    pub(super) fn terms_up_to(&self, horizon: Option<&Bytes>) -> impl Iterator<Item = (&Bytes, &Candidate)> {
        let mut all = self.candidates.iter();
        let in_order = std::iter::from_fn(move || if self.range.is_reversed { all.next_back() } else { all.next() });
        in_order.take_while(move |(term, _)| self.is_within(term, horizon))
    }

    /// Adds a term, unless the query or the view's filters exclude it.
    pub(super) fn add_candidate(&mut self, term: Bytes, stream: usize, nominators: &Arc<[NodeId]>) {
        if self.range.contains(&term)
            && let Some(own) = RowKey::of_term(&term)
            && is_in(&self.request.targets[self.target].slices, &own.clustering)
            && let Some(base) = self.source.base_key(&own)
            && base_token(&term) == Some(base.partition.token())
        {
            self.candidates.insert(term, Candidate { own, base, stream, nominators: nominators.clone() });
        }
    }

    /// Whether an answer to a stream's inquiry advances.
    fn is_answer(&self, stream: &ViewStream, answer: &ViewTerms) -> bool {
        let is_ahead = |term: &Bytes| stream.end.as_ref().is_none_or(|before| self.range.precedes(before, term));
        answer.terms.iter().chain(&answer.end).all(is_ahead)
            && answer.end.as_ref().is_none_or(|end| self.range.contains(end) && RowKey::of_term(end).is_some())
    }

    /// Unites the answers to a stream's inquiry, up to where the shortest one ends.
    fn add_answers(&mut self, at: usize) {
        let stream = &mut self.streams[at];
        let Some(inquiry) = stream.inquiry.take() else { return };
        let answers = std::mem::take(&mut stream.answers);
        let replicas = &stream.copyset.route.replicas.nodes;
        let nominators: Arc<[NodeId]> = indices(inquiry.answered).map(|replica| replicas[replica].node).collect();
        let end = self.earliest(answers.iter().filter_map(|answer| answer.end.as_ref()));

        // One replica may have scanned in vain, because another lags or does not scan. That must not happen every time.
        let is_cut = answers
            .iter()
            .any(|answer| answer.end != end && (answer.end.is_none() || answer.terms.len() >= TERMS_MAX as usize));
        if is_cut && matches!(inquiry.command.method, Method::LiveView { .. }) {
            self.staleness_max = self.staleness.saturating_mul(STALENESS_GROWTH);
        }

        for term in answers.into_iter().flat_map(|answer| answer.terms) {
            if self.is_within(&term, end.as_ref()) && !self.candidates.contains_key(&term) {
                self.add_candidate(term, at, &nominators);
            }
        }
        let stream = &mut self.streams[at];
        (stream.is_complete, stream.end, stream.is_unbuilt) = (end.is_none(), end, false);
        stream.failures.clear();
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts again from the position reached, with the latest metadata. Replies to earlier commands are ignored.
    pub(super) fn form_view_streams(&mut self, read: &mut ViewRead<H::Callers>) {
        read.request.table.refresh(self.node.state);
        read.request.table.follow_truncation(self.node.state);
        (read.streams, read.limit_terms) = (Vec::new(), 0);
        read.candidates.clear();
        read.verification.forget();

        let Some(ReadTarget { target, slices }) = read.request.targets.get(read.target) else { return };
        read.range = ViewRange::of(target, slices, read.request.direction);
        match &read.start {
            Start::Beginning => {}
            Start::Behind(token) => read.range.skip_token(*token),
            Start::Resume(resume) => read.range.skip_to(&resume.position),
        }

        if read.range.spans.is_empty() {
            return;
        }

        let partition = if let Target::Partition(key) = target { read.source.keys.base_partition(key) } else { None };
        let first = Position::Before(partition.as_ref().map_or(Token(i64::MIN), |key| key.token()));
        let base = partition.map_or(Target::Scan(TokenRange::ALL), Target::Partition);
        for stream in self.copysets.streams(&read.request.table, &base, &first) {
            read.streams.push(ViewStream {
                scope: stream.scope(&base),
                copyset: stream.copyset,
                end: None,
                is_complete: false,
                inquiry: None,
                answers: Vec::new(),
                failures: Vec::new(),
                is_unbuilt: false,
            });
        }
    }

    /// Asks the streams that have no candidates left, and those that soon will have none.
    pub(super) fn nominate(&mut self, id: u64, read: &mut ViewRead<H::Callers>) {
        let streams = read.streams.len();
        let horizon = read.horizon();
        let mut buffered = vec![0_u32; streams];
        for candidate in read.candidates.values() {
            buffered[candidate.stream] += 1;
        }

        let wanted = if read.inquiries == 0 { read.wanted().min(FIRST_TERMS_MAX) } else { read.wanted() };
        let share = (wanted / streams.max(1) as u32).saturating_add(SPARE_TERMS);
        read.limit_terms = share.max(read.limit_terms * 2).min(TERMS_MAX);

        for (at, buffered) in buffered.into_iter().enumerate() {
            let stream = &read.streams[at];
            if read.failure.is_some()
                || stream.is_complete
                || (stream.end != horizon && buffered > read.limit_terms / 4)
            {
                continue;
            }

            let mut range = read.range.clone();
            if let Some(end) = &stream.end {
                range.skip_term(end);
            }
            let hash = read.source.keys.hash;
            let wants_live = read.staleness > read.staleness_max;
            let command = SearchCommand {
                narrowing: Narrowing::default(),
                table: read.request.table.table.id,
                scope: stream.scope.clone(),
                slices: Vec::new(),
                predicates: Vec::new(),
                now_s: read.page.now_s,
                limit_rows: read.limit_terms,
                limit_bytes: self.answer_bytes_max(streams),
                method: if wants_live { Method::LiveView { hash, range } } else { Method::View { hash, range } },
            };

            (read.inquiries, read.page.commands) = (read.inquiries + 1, read.page.commands + 1);
            let spread = (read.wall_us as usize).wrapping_add(at);
            let inquiry = self.new_inquiry(&read.request, &stream.copyset.route, (read.inquiries, spread), command);
            read.streams[at].inquiry = Some(inquiry);
            self.continue_nomination(id, read, at);
        }
    }

    /// Asks further replicas, or ends the inquiry of a stream.
    fn continue_nomination(&mut self, id: u64, read: &mut ViewRead<H::Callers>, at: usize) {
        let Some(inquiry) = &read.streams[at].inquiry else { return };
        match inquiry.need() {
            Need::Ask(replicas) => {
                for replica in replicas {
                    self.ask_for_terms(id, read, at, replica);
                }
            }
            Need::Nothing => read.add_answers(at),
            Need::PlainRead => read.failure = Some(self.explain(read, &read.streams[at], inquiry)),
        }
    }

    /// The failure that explains why an inquiry cannot be answered.
    fn explain(&self, read: &ViewRead<H::Callers>, stream: &ViewStream, inquiry: &Inquiry) -> Failure {
        let (ReadRequest { table, level, .. }, requirement) = (&read.request, &inquiry.requirement);
        let route = &stream.copyset.route;
        let alive = inquiry.order.iter().fold(0, |mask, replica| mask | bit(*replica));
        if !requirement.met_by(alive) {
            let (required, alive) = requirement.shortfall(alive);
            return self.node.too_few_alive(*level, table, route, Unavailable { required, alive });
        }

        Failure::not_applied(if stream.is_unbuilt {
            Cause::Unavailable(format!(
                "materialized view {}.{} is still being built on too many replicas; see `trefoil status`",
                table.keyspace.name, read.source.name
            ))
        } else {
            let (required, received) = requirement.shortfall(inquiry.answered);
            Cause::ReplicasFailed { level: *level, required, received, failures: stream.failures.clone() }
        })
    }

    fn ask_for_terms(&mut self, id: u64, read: &mut ViewRead<H::Callers>, at: usize, replica: usize) {
        let stream = &mut read.streams[at];
        let Some(inquiry) = &mut stream.inquiry else { return };
        let command = inquiry.ask(replica, false);
        let node = stream.copyset.route.replicas.nodes[replica].node;
        self.send_search((id, inquiry.number), &read.request, node, command, read.request.is_scan());
    }

    /// Asks one more replica for each inquiry that is late, as far as the budget allows.
    pub(super) fn speculate_nominations(&mut self, id: u64, read: &mut ViewRead<H::Callers>, now: Instant) {
        for at in 0..read.streams.len() {
            let Some(inquiry) = &mut read.streams[at].inquiry else { continue };
            if inquiry.late_at.take_if(|late_at| *late_at <= now).is_some()
                && let Some(replica) = inquiry.stand_in()
                && self.latency.try_speculate()
            {
                self.node.host.count(ReadMetric::Speculated);
                self.ask_for_terms(id, read, at, replica);
            }
        }
    }

    /// Handles a replica's reply to the inquiry `number`, unless that has ended.
    pub(in crate::requests::read::search) fn on_view_reply(
        &mut self,
        id: u64,
        number: u64,
        node: NodeId,
        reply: Reply,
    ) {
        let Some(mut read) = self.take_view(id) else { return };
        let (found, bytes) = self.decode_search_reply(&read.request.table, node, reply, &mut read.cost);

        let awaited = read.streams.iter().enumerate().find_map(|(at, stream)| {
            stream.inquiry.as_ref().filter(|inquiry| inquiry.number == number)?;
            Some((at, stream.copyset.route.replicas.nodes.iter().position(|replica| replica.node == node)?))
        });
        if let Some((at, replica)) = awaited {
            let answer = found.as_ref().map_err(|reason| *reason).and_then(|found| {
                let answer = Option::<ViewTerms>::from_wire("terms of a view", found.rows.clone()).ok();
                let is_valid =
                    |it: &Option<ViewTerms>| it.as_ref().is_none_or(|it| read.is_answer(&read.streams[at], it));
                answer.filter(is_valid).ok_or(FailureReason::Malformed)
            });

            let stream = &mut read.streams[at];
            if let Some(inquiry) = &mut stream.inquiry {
                inquiry.answer(replica, found.ok().filter(|_| matches!(answer, Ok(Some(_)))));
            }
            match answer {
                Ok(Some(terms)) => stream.answers.push(terms),
                Ok(None) => stream.is_unbuilt = true,
                Err(reason) => stream.failures.push((node, reason)),
            }
            self.continue_nomination(id, &mut read, at);
        }

        let next = self.continue_view(id, read, bytes);
        self.ops.settle(id, next);
    }
}
