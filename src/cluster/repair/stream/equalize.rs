//! Gives every source of a rebuild the rows that any of them has, so that the blocks of one contain the data of all.
//!
//! ```text
//!   digests of a page, from all sources ── equal ──► the next page, twice as large
//!            └─ different ─► large page: again, small ─► the pages ─► merged ─► each source gets what it lacks
//! ```
//!
//! Only the spans that the sieve finds are walked in this way (`sieve.rs`).
//!
//! Mutation IDs cannot replace this comparison: a read repair has no ID, and may be the last copy of a write.
//!
//! [Ties](trefoil_model::tie) are left as they are. Catch-up ends a real tie, and the audit after the
//! rebuild reports a conflict.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::cold::ColdSort;
use trefoil_model::{Bound, KeyspaceId, NodeId, Page, PageEnd, PagePosition, ReadCommand, RowPosition, TableId};

use super::batch::Ready;
use super::calls::Calls;
use super::error::{CopyError, ReplyError};
use super::message::{Cut, PageReply, Position, Question, Scope};
use super::sieve::{Sieve, Sifted, Span};
use super::{Local, Task};
use crate::coordinator::conflicts::withhold_ties;
use crate::coordinator::{Digest, read_repair};
use crate::repair::{
    COPIES_MAX, Obstacle, PAGE_BYTES, PageAnswer, PageRound, page_command, record_batches, repeated_static_bytes,
};

/// Pages grow to this many bytes while their digests are equal.
const DIGEST_PAGE_BYTES_MAX: u32 = 2 << 20;

/// Differing pages are fetched while their sizes add up to at most this many bytes.
const WINDOW_BYTES: u64 = 16 << 20;

/// The sieve pauses while this many spans wait for a walk.
const WAITING_MAX: usize = 1_024;

/// A stretch of the sieve is as long as this many pieces, but at least `STRETCH_BYTES_MIN` bytes.
const STRETCH_PIECES: u64 = 2;
const STRETCH_BYTES_MIN: u64 = 1 << 10;

/// The comparison of one batch.
pub(super) struct Equalizer {
    keyspace: KeyspaceId,
    /// The positions in the batch of the vnodes that have no result yet.
    open: BTreeSet<usize>,
    sieve: Sieve,
    waiting: VecDeque<Walk>,
    walks: Vec<Walk>,
}

/// The comparison of one span of a vnode.
struct Walk {
    position: usize,
    table: TableId,
    /// Whether the last page has been compared.
    is_compared: bool,
    /// The walk may end once it has passed this position.
    until: Option<Position>,
    after: Option<PagePosition>,
    page_bytes: u32,
    /// The size of the static row that the next page repeats.
    static_bytes: u32,
    /// This walk's share of [`WINDOW_BYTES`].
    reserved_bytes: u64,
    stage: Stage,
    awaited: Vec<(NodeId, u64)>,
}

enum Stage {
    /// The next page is due once the awaited writes have ended.
    Next,
    Digests,
    /// Waits for room for pages of this total size.
    Differs(u64),
    Pages(PageRound),
}

struct Context<'a> {
    local: &'a Local<'a>,
    state: &'a ClusterState,
    keyspace: KeyspaceId,
    calls: &'a mut Calls,
    ready: &'a mut Ready,
    /// The bytes of the window that the other walks have reserved.
    reserved_bytes: u64,
}

impl Equalizer {
    /// Compares `tables` in those of `vnodes` that need it.
    pub(super) fn new(task: &Task, tables: &[TableId], vnodes: &[Ready]) -> Equalizer {
        let open: BTreeSet<usize> = (0..vnodes.len()).filter(|position| !vnodes[*position].is_equalized).collect();
        let stretch_bytes = task.limits.piece_bytes.saturating_mul(STRETCH_PIECES).max(STRETCH_BYTES_MIN);
        let sieve = Sieve::new(tables.to_vec(), open.iter().copied(), stretch_bytes);
        Equalizer { keyspace: task.keyspace, open, sieve, waiting: VecDeque::new(), walks: Vec::new() }
    }

    /// Uses the replies so far, and makes the calls that follow. Returns the result of each vnode that has ended.
    pub(super) fn advance(
        &mut self,
        local: &Local<'_>,
        calls: &mut Calls,
        vnodes: &mut [Ready],
    ) -> Vec<(usize, Result<(), CopyError>)> {
        let state = (local.state)();
        let Sifted { spans, mut failures } = self.sieve.collect(&state, calls, vnodes);
        self.waiting.extend(spans.into_iter().map(Walk::of_span));

        // After this loop, every running walk awaits either a reply or a share of the window that another walk holds.
        let mut ended = Vec::new();
        loop {
            for (position, reason) in failures {
                self.give_up(position, calls);
                ended.extend(self.open.take(&position).map(|position| (position, Err(reason))));
            }

            let room = COPIES_MAX.saturating_sub(self.walks.len()).min(self.waiting.len());
            self.walks.extend(self.waiting.drain(..room));

            failures = self.advance_walks(local, &state, calls, vnodes);
            if failures.is_empty() && (self.waiting.is_empty() || self.walks.len() == COPIES_MAX) {
                break;
            }
        }

        if self.waiting.len() < WAITING_MAX {
            self.sieve.begin(local, &state, calls, vnodes);
        }

        let walked = self.waiting.iter().chain(&self.walks).map(|walk| walk.position);
        let busy: BTreeSet<usize> = self.sieve.open().chain(walked).collect();
        ended.extend(self.open.extract_if(.., |position| !busy.contains(position)).map(|position| (position, Ok(()))));
        ended
    }

    /// Removes the walks that end. Returns the positions of those that have failed, and why.
    fn advance_walks(
        &mut self,
        local: &Local<'_>,
        state: &ClusterState,
        calls: &mut Calls,
        vnodes: &mut [Ready],
    ) -> Vec<(usize, CopyError)> {
        let keyspace = self.keyspace;
        let mut failures = Vec::new();
        // Walks that hold a share of the window come first, so that none waits for a share that was just released.
        self.walks.cold_sort_by_key(|walk| walk.reserved_bytes == 0);
        let mut reserved_bytes: u64 = self.walks.iter().map(|walk| walk.reserved_bytes).sum();

        self.walks.retain_mut(|walk| {
            reserved_bytes -= walk.reserved_bytes;
            let ready = &mut vnodes[walk.position];
            let result = walk.advance(&mut Context { local, state, keyspace, calls, ready, reserved_bytes });
            if matches!(result, Ok(false)) {
                reserved_bytes += walk.reserved_bytes;
                return true;
            }
            failures.extend(result.err().map(|reason| (walk.position, reason)));
            false
        });
        failures
    }

    /// Drops the remaining work of a vnode.
    fn give_up(&mut self, position: usize, calls: &mut Calls) {
        self.sieve.give_up(position, calls);
        self.waiting.retain(|walk| walk.position != position);
        for walk in self.walks.extract_if(.., |walk| walk.position == position) {
            calls.forget(&walk.awaited);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.open.is_empty()
    }
}

impl Walk {
    /// The walk of a span. It begins one fragment early, because a page cannot begin just before a partition's header.
    fn of_span(Span { position, table, from, to }: Span) -> Walk {
        let after = from.map(|Cut { last: Position { partition, bound }, .. }| {
            let row = if bound == Bound::bottom() { RowPosition::Header } else { RowPosition::At(bound) };
            PagePosition { partition, row }
        });
        Walk {
            position,
            table,
            is_compared: false,
            until: to,
            after,
            page_bytes: PAGE_BYTES,
            static_bytes: 0,
            reserved_bytes: 0,
            stage: Stage::Next,
            awaited: Vec::new(),
        }
    }

    /// Continues as far as the replies allow, and returns whether the walk is finished.
    fn advance(&mut self, context: &mut Context<'_>) -> Result<bool, CopyError> {
        while context.calls.have_ended(&self.awaited) {
            let awaited = std::mem::take(&mut self.awaited);
            match std::mem::replace(&mut self.stage, Stage::Next) {
                Stage::Next => {
                    self.reserved_bytes = 0;
                    for (node, id) in awaited {
                        let written = context.calls.take_bytes(id);
                        written.map_err(|cause| CopyError::WriteRows { node, cause })?;
                    }

                    if self.is_compared {
                        return Ok(true);
                    }
                    let nodes: Vec<NodeId> = context.ready.sources.iter().map(|(node, _)| *node).collect();
                    self.ask(context, &nodes, None);
                    self.stage = Stage::Digests;
                }
                Stage::Digests => {
                    if let Some(replies) = self.replies(context, awaited)? {
                        self.on_digests(context, replies)?;
                    }
                }
                Stage::Differs(bytes)
                    if context.reserved_bytes > 0 && context.reserved_bytes + bytes > WINDOW_BYTES =>
                {
                    self.stage = Stage::Differs(bytes);
                    break;
                }
                Stage::Differs(bytes) => {
                    let Ready { replicas, sources, .. } = &*context.ready;
                    let nodes: Vec<NodeId> = sources.iter().map(|(node, _)| *node).collect();
                    self.reserved_bytes = bytes;
                    self.stage = Stage::Pages(PageRound::new(context.local.node, replicas, &nodes));
                }
                Stage::Pages(round) => {
                    if let Some(replies) = self.replies(context, awaited)? {
                        self.on_pages(context, round, replies)?;
                    }
                }
            }
        }
        Ok(false)
    }

    fn command(&self, context: &Context<'_>) -> ReadCommand {
        let range = context.state.ring().vnode_bits().range(context.ready.vnode);
        // A repeated static row takes at most half of a page. Otherwise a large one would be read once per row.
        let limit_bytes = self.page_bytes.saturating_add(self.static_bytes.saturating_mul(2));
        page_command(self.table, range, self.after.clone(), limit_bytes)
    }

    fn scope(&self, context: &Context<'_>, node: NodeId) -> Scope {
        context.ready.scope(context.state, self.table, node)
    }

    fn ask(&mut self, context: &mut Context<'_>, nodes: &[NodeId], known: Option<Vec<Digest>>) {
        let limit_bytes = self.command(context).limit_bytes;
        for node in nodes {
            let scope = self.scope(context, *node);
            let after = self.after.clone();
            let known = known.clone();
            self.awaited.push((*node, context.calls.send(*node, Question::Page { scope, after, limit_bytes, known })));
        }
    }

    /// The answers to [`Walk::ask`]. `None` if the table was dropped; it is skipped then.
    fn replies(
        &mut self,
        context: &mut Context<'_>,
        awaited: Vec<(NodeId, u64)>,
    ) -> Result<Option<Vec<(NodeId, PageReply)>>, CopyError> {
        let replies: Vec<_> = awaited.into_iter().map(|(node, id)| (node, context.calls.take(id))).collect();
        let table = context.state.schema().table(self.table);
        let Some(table) = table.filter(|_| replies.iter().all(|(_, reply)| !matches!(reply, Ok(PageReply::Dropped))))
        else {
            self.move_to(None, 0);
            return Ok(None);
        };

        let named = |(node, reply): (NodeId, Result<PageReply, ReplyError>)| match reply {
            Ok(reply) => Ok((node, reply)),
            Err(cause) => Err(CopyError::ReadTable { table: table.name.clone(), node, cause }),
        };
        replies.into_iter().map(named).collect::<Result<_, _>>().map(Some)
    }

    fn on_digests(&mut self, context: &Context<'_>, replies: Vec<(NodeId, PageReply)>) -> Result<(), CopyError> {
        let mut digests = Vec::new();
        let mut total_bytes = 0_u64;
        let mut next = (None, 0);
        for (node, reply) in replies {
            let PageReply::Digest { digest, end, bytes, static_bytes } = reply else { return Err(invalid(node)) };
            let empty = Page { entries: Bytes::new(), end: end.clone().map_or(PageEnd::Complete, PageEnd::At) };
            // A page that makes no progress would never let the walk end.
            read_repair::decode(&empty, &self.command(context)).map_err(|_| invalid(node))?;
            digests.push(digest);
            (total_bytes, next) = (total_bytes.saturating_add(bytes).min(WINDOW_BYTES), (end, static_bytes));
        }

        if digests.windows(2).all(|pair| pair[0] == pair[1]) {
            self.page_bytes = (2 * self.page_bytes).min(DIGEST_PAGE_BYTES_MAX);
            self.move_to(next.0, next.1);
        } else if std::mem::replace(&mut self.page_bytes, PAGE_BYTES) == PAGE_BYTES {
            self.stage = Stage::Differs(total_bytes.max(1));
        }
        Ok(())
    }

    fn on_pages(
        &mut self,
        context: &mut Context<'_>,
        mut round: PageRound,
        replies: Vec<(NodeId, PageReply)>,
    ) -> Result<(), CopyError> {
        for (node, reply) in replies {
            let answer = match reply {
                PageReply::Page { entries, end } => {
                    PageAnswer::Page(Page { entries, end: end.map_or(PageEnd::Complete, PageEnd::At) })
                }
                PageReply::Digest { digest, .. } => PageAnswer::Known(digest),
                PageReply::Dropped => return Err(invalid(node)),
            };
            round.take(node, answer)?;
        }

        if let Some((nodes, known)) = round.next_requests() {
            self.ask(context, &nodes, Some(known));
            self.stage = Stage::Pages(round);
            return Ok(());
        }

        let pages: Vec<_> = round.into_pages().into_iter().enumerate().collect();
        let command = self.command(context);
        let mut merged =
            read_repair::merge(&command, &pages, None).map_err(|at| invalid(context.ready.sources[at].0))?;

        let is_audited = !command.table.is_internal();
        let kind = RecordKind::Nameless { composer: context.local.node, known_through: context.ready.known_through };
        let keyspace = context.keyspace;
        let made_at = context.local.wall;
        for lacking in &mut merged.differences {
            let node = context.ready.sources[lacking.replica].0;
            // Restored values have no mutation IDs, so nothing would show that a source lacks the winner.
            if is_audited && !context.state.loads().is_catching_up(node, command.table) {
                context.ready.has_ties |= withhold_ties(&command, &pages[lacking.replica].1, lacking);
            }

            let encode = |mutation| CheckedRecord::encode(kind, keyspace, made_at, &mutation);
            let conflicts = context.state.repairs().conflicts();
            let mutations = lacking.mutations.iter().filter_map(|mutation| conflicts.withhold(mutation.clone()));
            for records in record_batches(mutations.map(encode)) {
                let records = records.iter().map(|record| record.bytes().clone()).collect();
                let give = Question::Give { scope: self.scope(context, node), records };
                self.awaited.push((node, context.calls.send(node, give)));
            }
        }

        let static_bytes = repeated_static_bytes(&merged);
        match merged.end {
            PageEnd::At(position) => self.move_to(Some(position), static_bytes),
            PageEnd::Complete => self.move_to(None, 0),
        }
        Ok(())
    }

    /// Continues after `end`, or with the next table.
    fn move_to(&mut self, end: Option<PagePosition>, static_bytes: u32) {
        let end = end.filter(|end| self.until.as_ref().is_none_or(|until| !has_passed(end, until)));
        self.is_compared = end.is_none();
        (self.after, self.static_bytes) = (end, static_bytes);
    }
}

/// Whether the pages up to `end` have all data before `until`.
fn has_passed(end: &PagePosition, until: &Position) -> bool {
    let is_later = match &end.row {
        RowPosition::Header => false,
        RowPosition::After(key) => key.before() >= until.bound,
        RowPosition::At(bound) => *bound >= until.bound,
        RowPosition::End => true,
    };
    end.partition > until.partition || (end.partition == until.partition && is_later)
}

fn invalid(node: NodeId) -> CopyError {
    Obstacle::Page(node).into()
}
