//! Reads that this node coordinates: one request becomes as many read commands as its page takes.
//!
//! ```text
//!   request ─► targets ─► a scan: runs of vnodes with the same replicas ─► ReadOp ─► Assembler ─┬─► page
//!                ▲                                                                               │
//!                └──────────── next command: from where the answer ended, or the next target ◄───┘
//! ```
//!
//! Every command has an id of its own in the slab, so that a late reply to one never meets the next. What happens to one
//! command is in `round.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use trefoil::coordinator::{
    Assembler, Consistency, Extent, FailureReason, Next, PageLimits, PagingState, ReadAnswer, ReadError, ReadGuards,
    ReadOp, Start,
};
use trefoil::model::{
    Instant, LiveColumns, NodeId, PagePosition, ReadCommand, Slice, Stamp, Target, Timestamp, Token, TokenRange, Vnode,
};
use trefoil::ring::Replicas;
use trefoil_proto::convert::{answer::Projector, peer as convert, read as parts};
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;

use super::ops::Op;
use super::pipe::ANSWER_BYTES_MAX;
use super::request::{Kind, Reply, Request};
use super::round::{Event, Round, Step};
use super::{Lane, Place, failure, guardrails};
use crate::clock;

/// Commands that one page may take before it is answered as far as it got: a scan of an empty table must end some time.
const COMMANDS_MAX: u32 = 4_096;

/// How soon a command is begun again that failed because nodes do not agree on the metadata.
const STALE_RETRY: Duration = Duration::from_millis(20);

/// A read that goes on from memory for longer lets others have their turn: a lane that does not answer its peers' pings
/// is taken for dead.
const RUN_US_MAX: u64 = 2_000;

/// A page whose stored rows take more bytes is measured before it is sent; it may exceed a message.
const MEASURED_ABOVE_BYTES: u64 = 4 << 20;

/// A read under way.
pub(super) struct ReadSession {
    pub(super) request: Request,
    pub(super) place: Place,
    level: Consistency,
    parts: parts::ReadParts,
    now_s: i64,
    rows_left: Option<u64>,
    assembler: Assembler,
    /// The target being read, by its index.
    target: usize,
    /// Where the next command of the target begins.
    after: Option<PagePosition>,
    /// For a scan: the tokens that no command has covered yet.
    remaining: TokenRange,
    commands: u32,
    /// Whether the answer is to say what it has cost.
    is_traced: bool,
    /// Warnings about the request itself.
    warnings: Vec<String>,
    pub(super) round: Option<Round>,
    /// Its command waits to be begun again.
    stale: Option<Stale>,
}

/// A command that failed because nodes do not agree on the metadata.
struct Stale {
    /// By then they may.
    again_at: Instant,
    /// What is answered if there is no time left.
    error: v1::Error,
}

impl ReadSession {
    /// When it is to be looked at next.
    pub(super) fn due(&self) -> Instant {
        let look_at = match (&self.round, &self.stale) {
            (Some(round), _) => round.look_at,
            (None, stale) => stale.as_ref().map(|stale| stale.again_at),
        };
        look_at.map_or(self.request.deadline, |look_at| look_at.min(self.request.deadline))
    }

    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        // Failing a replica that is not waited for changes nothing.
        self.round.as_ref().is_some_and(|round| round.nodes.iter().any(|replica| replica.node == node))
    }

    /// The command covered all it asked for: the next run of a scan, or the next target.
    fn next_target(&mut self, run: Option<TokenRange>) {
        self.after = None;
        match run {
            Some(run) if run.up_to != self.remaining.up_to && run.up_to.is_some() => self.remaining.after = run.up_to,
            _ => {
                self.target += 1;
                self.remaining = self.parts.targets.get(self.target).map_or(TokenRange::ALL, tokens_of);
            }
        }
    }
}

impl Lane {
    /// A read of one page whose request took so many bytes, checked and ready to run; none if it was refused.
    pub(super) fn read(
        &self,
        mut request: v1::ReadRequest,
        bytes: usize,
        deadline: Instant,
        reply: Reply,
    ) -> Option<Box<ReadSession>> {
        let options = request.options.take();
        let (under_way, options) = self.admit(Kind::Read, bytes, options, deadline, reply)?;
        match self.plan_read(request, &options) {
            Ok(plan) => Some(Box::new(plan.begin(under_way, self.shared.peers.wall_us()))),
            Err(error) => {
                under_way.fail(error);
                None
            }
        }
    }

    fn plan_read(&self, mut request: v1::ReadRequest, options: &v1::Options) -> Result<Plan, v1::Error> {
        let level = failure::level(options)?;
        // An observed stamp that is not credible is no reason to refuse a read.
        let _ = self.shared.naming.observe(Stamp(options.observed_stamp));
        let place = self.place(request.table.take().as_ref())?;
        let (page_rows, page_bytes) = (std::mem::take(&mut request.page_rows), std::mem::take(&mut request.page_bytes));
        let paging_state = std::mem::take(&mut request.paging_state);
        let invalid =
            |invalid: v1::InvalidDetail| v1::Error::invalid(invalid.table(&place.keyspace.name, &place.table.name));
        self.shared.guardrails.check_ranges(&request).map_err(invalid)?;
        let (parts, warnings) = parts::read_with_warnings(request, &place.table).map_err(invalid)?;
        let paging = match paging_state.is_empty() {
            true => None,
            false => Some(
                PagingState::decode(&paging_state, fingerprint(&parts, &place))
                    .map_err(|error| invalid(v1::InvalidDetail::from_core(&error)))?,
            ),
        };
        let limits = &self.shared.limits;
        let rows_left = paging.as_ref().map_or(parts.limit, |state| state.rows_left);
        let page_rows = if page_rows == 0 { limits.page_rows_default } else { page_rows };
        let page_rows = rows_left.map_or(page_rows, |left| page_rows.min(u32::try_from(left).unwrap_or(u32::MAX)));
        let page_bytes = match page_bytes {
            0 => limits.page_bytes_default,
            bytes => bytes.min(limits.page_bytes_default),
        };
        let page = PageLimits {
            rows: page_rows.max(1),
            bytes: u64::from(page_bytes),
            rows_per_partition: parts.per_partition_limit,
        };
        let (mut guards, is_traced) = (self.shared.guardrails.of_reads(), options.trace);
        if is_scan(&parts) {
            // Too many tombstones end the page of a scan instead: see `has_done_enough`.
            guards.tombstones_max = u64::MAX;
        }
        Ok(Plan { place, level, parts, rows_left, page, paging, guards, is_traced, warnings })
    }

    /// Runs sessions until each waits for somebody else or is answered, side by side ([`Lane::carry_out`]).
    #[expect(clippy::vec_box, reason = "a session is large, and moves from step to step")]
    pub(super) fn run(self: &Arc<Self>, mut sessions: Vec<Box<ReadSession>>) {
        let began = clock::now();
        // A loop and no recursion: each of a thousand commands may be answered from memory at once.
        while !sessions.is_empty() {
            let steps = sessions.into_iter().filter_map(|session| self.next_command(session)).collect();
            sessions = self.carry_out(steps);
            if clock::now().since_us(began) > RUN_US_MAX {
                // Each by itself: a turn of all of them might take as many times as long.
                for session in sessions {
                    let lane = self.clone();
                    tokio::spawn(async move { lane.run(vec![session]) });
                }
                return;
            }
        }
    }

    /// Goes on with commands to which something has happened.
    pub(super) fn go_on(self: &Arc<Self>, steps: Vec<Step>) {
        if !steps.is_empty() {
            self.run(self.carry_out(steps));
        }
    }

    /// The next command of the session with its first actions; `None` if the session was answered.
    fn next_command(&self, mut session: Box<ReadSession>) -> Option<Step> {
        let Some(parts::ReadTarget { target, slices }) = session.parts.targets.get(session.target) else {
            self.answer_page(session, None);
            return None;
        };
        if self.has_done_enough(&session) {
            self.pause(session);
            return None;
        }
        session.commands += 1;
        let whole = *slices == [Slice::all()];
        // None says the same, on the wire too.
        let (target, slices) = (target.clone(), if whole { Vec::new() } else { slices.clone() });
        session.assembler.begin_target(if whole { Extent::WholePartitions } else { Extent::Slices });
        let (target, replicas, run) = self.route(&session, target);
        // Equally near replicas share the partitions, each always asked for the same ones: that is what its cache holds.
        let turn = match &target {
            Target::Partition(key) => key.token().0 as usize,
            Target::Scan(_) => session.commands as usize,
        };
        let command = Arc::new(ReadCommand {
            table: session.place.table.id,
            target,
            slices,
            direction: session.parts.direction,
            after: session.after.clone(),
            now_s: session.now_s,
            limit_rows: session.assembler.wanted(),
            limit_bytes: self.shared.limits.page_bytes_default,
        });
        let state = &session.place.state;
        let requirement = self.shared.requirement(session.level, state, &replicas);
        let order = self.order(state, &replicas, turn);
        let below = self.purged_below(&session.place, &command.target, run);
        let mut actions = Vec::new();
        let durability = session.place.table.options.durability;
        match ReadOp::start(command, requirement, &order, below, durability, &mut actions) {
            Ok(op) => {
                session.round = Some(Round::new(op, replicas.nodes, replicas.placement, run));
                let id = self.ops.lock().insert(Op::Stepping);
                Some(Step { session, id, actions })
            }
            Err(unavailable) => {
                let error = failure::unavailable(session.level, unavailable);
                session.request.fail(error);
                None
            }
        }
    }

    /// Whether a page is answered although it is not full. Only a scan gets here with too many tombstones.
    fn has_done_enough(&self, session: &ReadSession) -> bool {
        session.commands >= COMMANDS_MAX
            || session.assembler.skipped_tombstones() > self.shared.guardrails.tombstones_max
            || (session.commands > 0 && session.request.is_half_spent())
    }

    /// Below which timestamps deletions may be gone on some replicas and not yet on others: they make no difference there.
    fn purged_below(&self, place: &Place, target: &Target, run: Option<TokenRange>) -> Option<Timestamp> {
        let bits = place.state.ring().vnode_bits();
        let (first, last) = match (target, run) {
            (Target::Partition(key), _) => (bits.vnode(key.token()), bits.vnode(key.token())),
            (Target::Scan(_), run) => {
                let run = run.unwrap_or(TokenRange::ALL);
                let first = run.after.map_or(Vnode(0), |after| bits.vnode(Token(after.0.saturating_add(1))));
                (first, run.up_to.map_or(Vnode(bits.count() - 1), |up_to| bits.vnode(up_to)))
            }
        };
        let known = |vnode| self.shared.replication.known_through((place.keyspace.id, Vnode(vnode)));
        let through = (first.0..=last.0).map(known).min().filter(|through| *through > Stamp::default())?;
        let lateness_us = i64::from(place.table.options.lateness_s) * 1_000_000;
        Some(Timestamp(through.0.saturating_sub(lateness_us)))
    }

    /// Answers a page that is not full: enough was done for one request.
    fn pause(&self, session: Box<ReadSession>) {
        let start = match (session.after.clone(), session.remaining.after) {
            (Some(position), _) => Start::Resume(session.assembler.pause(position)),
            (None, Some(token)) => Start::Behind(token),
            (None, None) => Start::Beginning,
        };
        self.answer_page(session, Some(start));
    }

    /// Who holds the target. For a scan: the longest run of vnodes from where it stands that have the same replicas.
    fn route(&self, session: &ReadSession, target: Target) -> (Target, Replicas, Option<TokenRange>) {
        let ring = session.place.state.ring();
        let bits = ring.vnode_bits();
        if let Target::Partition(key) = &target {
            let replicas = ring.replicas(&session.place.keyspace, key.token());
            return (target, replicas, None);
        }
        let first = session.remaining.after.map_or(Token(i64::MIN), |after| Token(after.0.saturating_add(1)));
        let mut vnode = bits.vnode(first);
        let mut replicas = ring.replicas_of(&session.place.keyspace, vnode);
        // The ring lists replicas in another order for each vnode; which ones they are is what matters here.
        replicas.nodes.sort_unstable_by_key(|replica| replica.node);
        let last = session.remaining.up_to.map_or(Vnode(bits.count() - 1), |up_to| bits.vnode(up_to));
        while vnode < last {
            let mut next = ring.replicas_of(&session.place.keyspace, Vnode(vnode.0 + 1));
            next.nodes.sort_unstable_by_key(|replica| replica.node);
            if next.nodes != replicas.nodes {
                break;
            }
            vnode = next.vnode;
        }
        let end = bits.range(vnode).up_to;
        let up_to = match (end, session.remaining.up_to) {
            (Some(end), Some(up_to)) => Some(end.min(up_to)),
            (end, up_to) => end.or(up_to),
        };
        let run = TokenRange { after: session.remaining.after, up_to };
        replicas.placement = ring.placement_in(run);
        (Target::Scan(run), replicas, Some(run))
    }

    /// A command is over: answers the session, or the request.
    pub(super) fn take_answer(
        &self,
        mut session: Box<ReadSession>,
        result: Result<ReadAnswer, ReadError>,
    ) -> Option<Box<ReadSession>> {
        let round = session.round.take()?;
        self.note_end(&round);
        let answer = match result {
            Ok(answer) => answer,
            Err(error) => {
                let is_stale = is_stale(&error);
                let error = failure::read(session.level, error, |at| round.nodes[at].node);
                match is_stale {
                    true => self.wait_for_metadata(session, error),
                    false => session.request.fail(error),
                }
                return None;
            }
        };
        match session.assembler.take(answer) {
            Err(error) => {
                let text = format!("the answer of the replicas cannot be read: {error}");
                session.request.fail(v1::Error::new(tonic::Code::DataLoss, text, v1::Outcome::NotApplied));
                None
            }
            Ok(Next::TooManyTombstones { partition, found }) => {
                let error = self.shared.guardrails.too_many_tombstones(&partition, found, &session.place);
                session.request.cost.tombstones = found;
                session.request.fail(error);
                None
            }
            Ok(Next::PageFull(resume)) => {
                self.answer_page(session, Some(Start::Resume(resume)));
                None
            }
            Ok(Next::ReadAfter(position)) => {
                session.after = Some(position);
                Some(session)
            }
            Ok(Next::Complete) => {
                session.next_target(round.run);
                Some(session)
            }
        }
    }

    /// The nodes do not agree on the metadata, and whoever is behind has begun to fetch them: begins the command again
    /// soon, by the metadata of then.
    fn wait_for_metadata(&self, mut session: Box<ReadSession>, error: v1::Error) {
        let again_at = clock::after(STALE_RETRY);
        if again_at >= session.request.deadline {
            return session.request.fail(error);
        }
        session.stale = Some(Stale { again_at, error });
        self.ops.lock().insert(Op::Read(session));
    }

    /// Begins the command of a session again that has waited for metadata, unless its table is gone.
    fn begin_again(self: &Arc<Self>, mut session: Box<ReadSession>) {
        let Some(Stale { error, .. }) = session.stale.take() else { return };
        let state = self.shared.cluster.load_full();
        let keyspace = state.keyspace(session.place.keyspace.id).cloned();
        match keyspace.filter(|_| state.table(session.place.table.id).is_some()) {
            Some(keyspace) if clock::now() < session.request.deadline => {
                session.place = Place { state, keyspace, table: session.place.table.clone() };
                // It counts once.
                session.commands -= 1;
                self.run(vec![session]);
            }
            _ => session.request.fail(error),
        }
    }

    /// The time has come to look at a read: its deadline, or before.
    pub(super) fn read_due(self: &Arc<Self>, id: u64) -> Option<Step> {
        let mut ops = self.ops.lock();
        let Some(Op::Read(session)) = ops.get(id) else { return None };
        let deadline = session.request.deadline;
        if session.round.is_some() {
            drop(ops);
            let event = if deadline <= clock::now() { Event::Expired } else { Event::Late };
            return self.read_event(id, event);
        }
        if let Some(Op::Read(session)) = ops.remove(id) {
            drop(ops);
            self.begin_again(session);
        }
        None
    }

    /// Answers the page. `next`: `None` if it is the last; else where the next one begins within the present target.
    fn answer_page(&self, session: Box<ReadSession>, next: Option<Start>) {
        let ReadSession { mut request, place, parts, now_s, rows_left, assembler, target, warnings, .. } = *session;
        let of_table = |warning| format!("{}: {warning}", guardrails::name_of(&place));
        let mut warnings: Vec<String> = warnings.into_iter().map(of_table).collect();
        warnings.extend(self.shared.guardrails.check_page(&assembler, &place, is_scan(&parts)));
        let is_large = assembler.bytes() > MEASURED_ABOVE_BYTES;
        request.cost.tombstones = assembler.tombstones();
        let cost = session
            .is_traced
            .then(|| v1::ReadCost { commands: u64::from(session.commands), ..convert::read_cost(&request.cost) });
        let results = assembler.into_rows();
        let rows_left = rows_left.map(|left| left.saturating_sub(results.len() as u64));
        let paging_state = match next {
            Some(start) if rows_left != Some(0) => {
                PagingState { target: target as u32, start, rows_left }.encode(fingerprint(&parts, &place))
            }
            _ => Bytes::new(),
        };
        let projector = Projector::new(&place.table, &parts.projection, now_s);
        match rows(&projector, &results) {
            Ok(rows) => {
                let (columns, table_version) = (projector.columns(), place.table.version);
                let stamp = self.shared.now_seen().0;
                let page = v1::ReadPage { columns, rows, paging_state, stamp, table_version, warnings, cost };
                match is_large && page.encoded_len() > ANSWER_BYTES_MAX {
                    true => request.fail(guardrails::page_too_large(&page, &results, &place)),
                    false => request.finish(Answer::Page(Box::new(page))),
                }
            }
            Err(error) => {
                let text = format!("stored keys do not fit the table: {error}");
                request.fail(v1::Error::new(tonic::Code::DataLoss, text, v1::Outcome::NotApplied));
            }
        }
    }
}

/// A read that was checked and is not begun yet.
struct Plan {
    place: Place,
    level: Consistency,
    parts: parts::ReadParts,
    rows_left: Option<u64>,
    page: PageLimits,
    paging: Option<PagingState>,
    guards: ReadGuards,
    is_traced: bool,
    warnings: Vec<String>,
}

impl Plan {
    fn begin(self, request: Request, wall_us: i64) -> ReadSession {
        let now_s = wall_us.div_euclid(1_000_000);
        let start = self.paging.as_ref().map_or(&Start::Beginning, |state| &state.start);
        let resume = start.resume();
        let live = LiveColumns::of(&self.place.table);
        let assembler = Assembler::new(self.page, now_s, live, resume).guarded(self.guards);
        let target = self.paging.as_ref().map_or(0, |state| state.target as usize);
        let after = resume.map(|resume| resume.position.clone());
        let mut remaining = self.parts.targets.get(target).map_or(TokenRange::ALL, tokens_of);
        if let Start::Behind(token) = start {
            remaining.after = remaining.after.max(Some(*token));
        } else if let Some(position) = &after {
            // Partitions before the position have been answered; the one it lies in may go on.
            remaining.after = position.partition.token().0.checked_sub(1).map(Token).max(remaining.after);
        }
        ReadSession {
            request,
            place: self.place,
            level: self.level,
            parts: self.parts,
            now_s,
            rows_left: self.rows_left,
            assembler,
            target,
            after,
            remaining,
            commands: 0,
            is_traced: self.is_traced,
            warnings: self.warnings,
            round: None,
            stale: None,
        }
    }
}

fn is_scan(parts: &parts::ReadParts) -> bool {
    parts.targets.first().is_some_and(|first| matches!(first.target, Target::Scan(_)))
}

fn tokens_of(target: &parts::ReadTarget) -> TokenRange {
    match &target.target {
        Target::Scan(range) => *range,
        Target::Partition(_) => TokenRange::ALL,
    }
}

/// Whether the nodes that failed do not agree with this one on the metadata.
fn is_stale(error: &ReadError) -> bool {
    match error {
        ReadError::Failed { reasons, .. } => reasons.iter().any(|(_, reason)| *reason == FailureReason::Stale),
        ReadError::Timeout { .. } => false,
    }
}

/// What must stay the same from page to page: what is asked for in which order, and how much of it.
fn fingerprint(parts: &parts::ReadParts, place: &Place) -> u64 {
    let mut bytes = Vec::new();
    for parts::ReadTarget { target, slices } in &parts.targets {
        let command = ReadCommand {
            table: place.table.id,
            target: target.clone(),
            slices: slices.clone(),
            direction: parts.direction,
            after: None,
            now_s: 0,
            limit_rows: parts.per_partition_limit.unwrap_or(0),
            limit_bytes: 0,
        };
        bytes.extend_from_slice(&convert::read_operation(&command).encode_length_delimited_to_vec());
    }
    bytes.extend_from_slice(&parts.limit.unwrap_or(0).to_le_bytes());
    Token::of(&bytes).0 as u64
}

fn rows(projector: &Projector<'_>, results: &[trefoil::coordinator::ResultRow]) -> trefoil::Result<Vec<v1::Row>> {
    let mut rows = Vec::with_capacity(results.len());
    let mut partition: Option<(&trefoil::model::PartitionKey, Vec<v1::Value>)> = None;
    for result in results {
        if partition.as_ref().is_none_or(|(key, _)| **key != result.partition) {
            partition = Some((&result.partition, projector.partition(&result.partition)?));
        }
        let Some((_, values)) = &partition else { continue };
        rows.push(match (&result.clustering, &result.static_row) {
            (Some(key), static_row) => projector.row(values, key, &result.row, static_row.as_deref())?,
            (None, Some(static_row)) => projector.static_row(values, static_row)?,
            (None, None) => continue,
        });
    }
    Ok(rows)
}
