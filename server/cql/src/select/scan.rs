//! Splits a scan into reads that run concurrently.
//!
//! A replica is asked for one run of vnodes with the same replicas at a time, and a run is often a single vnode. Where
//! runs hold few rows, reading them one after the other would spend the time on round trips. The cuts affect only the
//! cost: the coordinator routes each read by itself.

use smallvec::SmallVec;
use trefoil_cluster::coordinator::Start;
use trefoil_cluster::requests::TableView;
use trefoil_model::{NodeId, Token, TokenRange, Vnode};

/// The maximum number of concurrent reads of one statement.
pub const SCAN_READS_MAX: usize = 16;

/// The reads of a scan that are in flight, and how many to start next.
#[derive(Default)]
pub(super) struct Scan {
    /// The last token of each read in flight, except for one that reaches the end of the scan.
    ends: Vec<Token>,
    /// The runs that the last step has read to their end.
    last_completed: usize,
    /// The runs that all steps have read to their end.
    completed: u64,
}

impl Scan {
    /// Where the scan continues once the read at this index is complete; `None` if that ends the scan.
    pub(super) fn after(&self, read: usize) -> Option<Start> {
        self.ends.get(read).copied().map(Start::Behind)
    }

    /// Notes that the first `runs` of the reads in flight were complete.
    pub(super) fn complete(&mut self, runs: usize) {
        self.last_completed = runs;
        self.completed += runs as u64;
    }

    /// How many runs to read at once, after `taken` rows, if a read asks for `read_rows` and the page needs `wanted`.
    ///
    /// The reads after an incomplete one are discarded. So the number only doubles, and only while runs fit into reads.
    pub(super) fn width(&self, taken: u64, read_rows: u32, wanted: u64) -> usize {
        let per_run = taken / self.completed.max(1);
        let read_rows = u64::from(read_rows);
        let useful = match per_run {
            0 => u64::MAX,
            _ if per_run * 2 > read_rows => 1,
            _ => wanted.max(read_rows) / per_run,
        };
        useful.min(2 * self.last_completed as u64).clamp(1, SCAN_READS_MAX as u64) as usize
    }

    /// The tokens of the next `width` runs of `range`, or of fewer at its end. The first one contains `start`.
    pub(super) fn cut(&mut self, view: &TableView, range: TokenRange, start: &Start, width: usize) -> Vec<TokenRange> {
        let bits = view.state.ring().vnode_bits();
        let next_to = |token: Token| Token(token.0.saturating_add(1));
        let Vnode(first) = bits.vnode(match start {
            Start::Beginning => range.after.map_or(Token(i64::MIN), next_to),
            Start::Behind(token) => next_to(*token),
            Start::Resume(resume) => resume.position.partition.token(),
        });
        let Vnode(last) = bits.vnode(range.up_to.unwrap_or(Token(i64::MAX)));

        let mut current = replicas(view, Vnode(first));
        let cuts = (first + 1..=last).map(Vnode).filter_map(|vnode| {
            let previous = std::mem::replace(&mut current, replicas(view, vnode));
            bits.range(vnode).after.filter(|_| previous != current)
        });
        self.ends = cuts.take(width).collect();

        let ends = self.ends.iter().copied().map(Some);
        let bounds = std::iter::once(range.after).chain(ends.clone()).zip(ends.chain([range.up_to]));
        bounds.take(width).map(|(after, up_to)| TokenRange { after, up_to }).collect()
    }
}

fn replicas(view: &TableView, vnode: Vnode) -> SmallVec<NodeId, 6> {
    let replicas = view.state.ring().replicas_of(&view.keyspace, vnode);
    let mut nodes: SmallVec<NodeId, 6> = replicas.nodes.iter().map(|replica| replica.node).collect();
    nodes.sort_unstable();
    nodes
}
