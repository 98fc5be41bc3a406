//! Divides a search into one stream per copyset, and turns the replicas' answers into items that are taken in order.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{
    ClusteringKey, KeyspaceId, PagePosition, PartitionKey, RowPosition, Slice, Target, Token, VnodeBits,
};
use trefoil_storage::index::Candidate;

use super::command::{Found, Scope, SearchCommand, end_of};
use super::inquiry::Inquiry;
use super::position::Position;
use crate::coordinator::ResultRow;
use crate::requests::operation::TableView;
use crate::requests::route::Route;

/// The maximum number of rows of one partition in one read of candidates.
const ROWS_PER_READ_MAX: usize = 128;

/// The vnodes that have the same replicas in the same roles.
pub(super) struct Copyset {
    pub(super) route: Route,
    vnodes: VnodeSet,
}

/// The copysets of the keyspaces that were searched under the latest metadata. Finding them takes longer than a lookup.
#[derive(Default)]
pub(in crate::requests) struct Copysets {
    state: Weak<ClusterState>,
    by_keyspace: BTreeMap<KeyspaceId, Vec<Arc<Copyset>>>,
}

/// The part of a search that one copyset serves.
pub(super) struct Stream {
    pub(super) copyset: Arc<Copyset>,
    pub(super) bits: VnodeBits,
    /// The position up to which the stream has produced its items. Its next vnode starts here or has started.
    pub(super) end: Position,
    /// The end of the stream's last item.
    pub(super) buffered_to: Position,
    pub(super) inquiry: Option<Inquiry>,
    /// The row limit of the stream's last inquiry; 0 before the first.
    pub(super) limit_rows: u32,
    pub(super) is_dense: bool,
    /// The number of runs of vnodes to read plainly if the next inquiry fails. It doubles with each consecutive
    /// failure.
    plain_runs: usize,
}

/// A stretch of the result.
pub(super) enum Item {
    /// Rows that replicas have filtered and agree on, and their size.
    Filtered(Vec<ResultRow>, u64),
    /// Candidate rows of one partition.
    Rows(PartitionKey, Vec<Slice>),
    /// A candidate partition or a run of vnodes, and where to start in it.
    Range(Target, Option<PagePosition>),
}

/// Items by their ends.
pub(super) type Items = BTreeMap<Position, Item>;

impl Copysets {
    /// The streams of a target that have anything left after `start`.
    pub(super) fn streams(&mut self, view: &TableView, target: &Target, start: &Position) -> Vec<Stream> {
        let bits = view.state.ring().vnode_bits();
        let copysets = match target {
            Target::Partition(key) => {
                let vnodes = VnodeSet::from_iter([bits.vnode(key.token())]);
                vec![Arc::new(Copyset { route: view.route(key.token()).sorted(), vnodes })]
            }
            Target::Scan(_) => self.of(view).clone(),
        };

        let stream = |copyset| {
            let end = start.clone();
            let buffered_to = start.clone();
            let mut stream = Stream {
                copyset,
                bits,
                end,
                buffered_to,
                inquiry: None,
                limit_rows: 0,
                is_dense: false,
                plain_runs: 1,
            };
            stream.advance(target, start.clone());
            stream
        };

        copysets.into_iter().map(stream).filter(|stream| stream.end != Position::End).collect()
    }

    /// The copyset of a token.
    pub(super) fn holding(&mut self, view: &TableView, token: Token) -> Option<Arc<Copyset>> {
        let vnode = view.state.ring().vnode_bits().vnode(token);
        self.of(view).iter().find(|copyset| copyset.vnodes.contains(vnode)).cloned()
    }

    fn of(&mut self, TableView { state, keyspace, .. }: &TableView) -> &Vec<Arc<Copyset>> {
        if !std::ptr::eq(self.state.as_ptr(), Arc::as_ptr(state)) {
            *self = Copysets { state: Arc::downgrade(state), by_keyspace: BTreeMap::new() };
        }

        self.by_keyspace.entry(keyspace.id).or_insert_with(|| {
            let mut copysets: Vec<Copyset> = Vec::new();
            for vnode in state.ring().vnodes() {
                let route = Route::of(state.ring(), keyspace, vnode).sorted();
                match copysets.iter_mut().find(|copyset| copyset.route.has_same_nodes(&route)) {
                    Some(copyset) => copyset.vnodes.insert(vnode),
                    None => copysets.push(Copyset { route, vnodes: VnodeSet::from_iter([vnode]) }),
                }
            }
            copysets.into_iter().map(Arc::new).collect()
        })
    }
}

impl Stream {
    /// The remainder of the stream's part of `target`.
    pub(super) fn scope(&self, target: &Target) -> Scope {
        let up_to = if let Target::Scan(range) = target { range.up_to } else { None };
        let [first, last] = [self.end.token(), up_to].map(|token| self.bits.vnode(token.unwrap_or(Token(i64::MAX))));
        let vnodes = self.copyset.vnodes.between(first, last);
        Scope { target: target.clone(), vnodes, start: self.end.clone() }
    }

    /// Moves the stream's end to `position`, and past the vnodes of other copysets.
    pub(super) fn advance(&mut self, target: &Target, position: Position) {
        let vnode = position.token().map(|token| self.bits.vnode(token));
        self.end = match vnode.and_then(|vnode| self.copyset.vnodes.first_from(vnode)) {
            Some(own) if Some(own) == vnode => position,
            Some(own) => Position::behind(self.bits.range(own).after),
            None => Position::End,
        };

        let last = match target {
            Target::Partition(key) => Position::after(key, None),
            Target::Scan(_) => end_of(target),
        };
        if self.end >= last {
            self.end = Position::End;
        }
    }

    fn push(&mut self, end: Position, item: Item, items: &mut Items) {
        self.buffered_to = end.clone();
        items.insert(end, item);
    }

    /// Schedules ordinary reads of the stream's next vnodes. Those reads repair, retry and explain their failures.
    pub(super) fn fall_back(&mut self, target: &Target, items: &mut Items) {
        let mut reached = Position::End;
        for (run, after) in self.scope(target).runs(self.bits).into_iter().take(self.plain_runs) {
            reached = end_of(&run);
            self.push(reached.clone(), Item::Range(run, after), items);
        }
        self.plain_runs = self.plain_runs.saturating_mul(2);
        self.advance(target, reached);
    }

    /// Unites the candidates of all answers, up to where the shortest one ends.
    pub(super) fn add_candidates(&mut self, command: &SearchCommand, answers: Vec<Found>, items: &mut Items) {
        let SearchCommand { scope, slices, .. } = command;
        let mut end = answers.iter().map(|found| &found.end).min().cloned().unwrap_or(Position::End);
        let mut candidates: Vec<Candidate> = answers.into_iter().flat_map(|found| found.candidates).collect();
        candidates.retain(|candidate| scope.covers(self.bits, &candidate.partition));
        candidates.sort_unstable();
        candidates.dedup();

        for group in candidates.chunk_by(|left, right| left.partition == right.partition) {
            let partition = &group[0].partition;
            if group[0].row.is_none() {
                let header = Position::At(PagePosition { partition: partition.clone(), row: RowPosition::Header });
                let after = Position::after(partition, None);
                if after > scope.start && header <= end {
                    let start = scope.start.within().filter(|start| start.partition == *partition).cloned();
                    end = end.max(after.clone());
                    self.push(after, Item::Range(Target::Partition(partition.clone()), start), items);
                }
                continue;
            }

            let is_wanted = |row: &&ClusteringKey| {
                let after = Position::after(partition, Some(*row));
                scope.start < after && after <= end && is_in(slices, row)
            };
            let rows: Vec<&ClusteringKey> = group.iter().filter_map(|it| it.row.as_ref()).filter(is_wanted).collect();
            for rows in rows.chunks(ROWS_PER_READ_MAX) {
                let item = Item::Rows(partition.clone(), rows.iter().copied().map(Slice::one).collect());
                self.push(Position::after(partition, rows.last().copied()), item, items);
            }
        }

        self.plain_runs = 1;
        self.advance(&scope.target, end);
    }

    /// Adds the rows that replicas agree on. Returns false, and adds nothing, if they are not an answer to `scope`.
    pub(super) fn add_rows(&mut self, scope: &Scope, found: &Found, items: &mut Items) -> bool {
        let Ok(mut rows) = found.decode_rows() else { return false };
        let after = |row: &ResultRow| Position::after(&row.partition, row.clustering.as_ref());
        let is_valid = rows.iter().all(|row| scope.covers(self.bits, &row.partition))
            && rows.is_sorted_by(|a, b| match (a.partition == b.partition, &a.clustering, &b.clustering) {
                (true, Some(a), Some(b)) => a < b,
                (true, first, _) => first.is_some(),
                (false, ..) => a.partition < b.partition,
            })
            && rows.first().is_none_or(|first| after(first) > scope.start)
            && rows.last().is_none_or(|last| after(last) <= found.end);
        if !is_valid {
            return false;
        }

        // Other copysets have the vnodes in between, so each vnode is an item of its own.
        let row_bytes = found.rows.len() / rows.len().max(1);
        let bits = self.bits;
        let vnode = |row: &ResultRow| bits.vnode(row.partition.token());
        self.buffered_to = rows.last().map_or_else(|| scope.start.clone(), after);
        while let Some((end, last)) = rows.last().map(|last| (after(last), vnode(last))) {
            let part = rows.split_off(rows.partition_point(|row| vnode(row) < last));
            let bytes = (part.len() * row_bytes) as u64;
            items.insert(end, Item::Filtered(part, bytes));
        }

        self.plain_runs = 1;
        self.advance(&scope.target, found.end.clone());
        true
    }
}

/// Whether a row is in the slices. An empty list stands for all rows.
pub(super) fn is_in(slices: &[Slice], row: &ClusteringKey) -> bool {
    let next = slices.get(slices.partition_point(|slice| slice.end.bytes() < row.bytes()));
    slices.is_empty() || next.is_some_and(|slice| slice.start.bytes() < row.bytes())
}
