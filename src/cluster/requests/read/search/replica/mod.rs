//! The replica side of a search: admission, and the work on the store.

mod keys;
mod merged;
mod rows;
mod terms;

use std::sync::Arc;

use trefoil_meta::metadata::Level;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    Direction, Instant, Page, PageEnd, PagePosition, PartitionKey, ReadCommand, ReadCost, Result, Slice, TableId,
    Target, Token, VnodeBits, fingerprint,
};
use trefoil_storage::index::{Shortlist, ShortlistBuilder, Test};
use trefoil_storage::store::{Access, Store};

use super::command::{Found, Method, SearchCommand, end_of};
use super::fetch::FETCH_READS_MAX;
use super::matcher::Matcher;
use super::narrowing::{Narrowing, NeededParts};
use super::position::Position;
use crate::coordinator::{FailureReason, Unseen, digest};
use crate::requests::Context;
use crate::requests::host::{Host, Peer};
use crate::requests::messages::Reply;
use crate::requests::replica::admission::{AdmittedRead, Obstacle};
use crate::requests::replica::serve::Served;
use crate::requests::roles::LocalReplica;
use rows::RowFilter;
use terms::TermSearch;

/// The work limit of one command, in rows. It bounds the time for which a search holds a thread.
const WORK_ROWS: u32 = 8_192;

/// Starting a read costs about as much as this many rows, and a row as much as this many bytes.
const READ_WORK_ROWS: u32 = 16;
const ROW_WORK_BYTES: usize = 512;

/// The minimum number of rows of a filter's first read, and the maximum of any of its reads.
const READ_ROWS_MIN: u32 = 32;
const READ_ROWS_MAX: u32 = 1_024;

/// The largest byte limit that a replica accepts.
const LIMIT_BYTES_MAX: u32 = 16 << 20;

/// A checked search command, which the host runs on its store.
pub struct SearchJob {
    command: SearchCommand,
    matcher: Matcher,
    needed: NeededParts,
    bits: VnodeBits,
    level: Level,
}

/// The progress of a filter.
struct Progress<'a> {
    filter: RowFilter<'a>,
    work: u32,
    digests: Vec<u8>,
}

impl SearchJob {
    /// The table.
    pub fn table(&self) -> TableId {
        self.command.table
    }

    /// Whether the job is likely to read little, because it uses an index.
    pub fn is_lookup(&self) -> bool {
        matches!(self.command.method, Method::Nominate | Method::View { .. } | Method::Fetch { .. })
    }

    /// Whether the job scans token ranges.
    pub fn is_scan(&self) -> bool {
        !self.is_lookup() && matches!(self.command.scope.target, Target::Scan(_))
    }

    /// Whether the job is a lookup that has to scan token ranges in this store, because its index is not built yet.
    pub fn awaits_index(&self, store: &Store) -> bool {
        let SearchCommand { table, scope, predicates, method, .. } = &self.command;
        matches!(scope.target, Target::Scan(_))
            && match method {
                Method::Nominate => {
                    predicates.first().is_some_and(|it| store.indexer().awaits_index(*table, it.column))
                }
                Method::View { hash, .. } | Method::LiveView { hash, .. } => store.indexer().awaits_view(*table, *hash),
                Method::Filter { .. } | Method::Nearest | Method::Fetch { .. } => false,
            }
    }

    /// Plain reads of the same data. The host must refuse the job if it would refuse any of them.
    pub fn reads(&self) -> impl Iterator<Item = ReadCommand> {
        let runs = self.command.scope.runs(self.bits);
        runs.into_iter().map(move |(target, after)| ReadCommand { after, ..self.read_of(target) })
    }

    fn read_of(&self, target: Target) -> ReadCommand {
        let SearchCommand { table, now_s, limit_bytes, .. } = self.command;
        let direction = Direction::Forward;
        ReadCommand { table, target, slices: Vec::new(), direction, after: None, now_s, limit_rows: 1, limit_bytes }
    }

    /// Runs the job. The entries of the page are the encoded answer.
    pub fn run(&self, store: &Store, access: Access) -> Result<(Page, ReadCost)> {
        let mut cost = ReadCost::default();
        let found = match &self.command.method {
            Method::View { hash, range } | Method::LiveView { hash, range } => {
                let mut range = range.clone();
                if self.level < Level::SEVEN && !range.is_reversed {
                    // Only the empty key has this token. An older coordinator would resume a scan after it at the wrong
                    // place. A scan is never reversed.
                    range.skip_token(Token(i64::MIN));
                }
                let mut search = TermSearch { job: self, store, access, hash: *hash, cost: &mut cost };
                let terms = match self.command.method {
                    Method::LiveView { .. } => search.live(&range)?,
                    _ => search.listed(&range, self.command.limit_rows)?,
                };
                Found { rows: terms.to_wire().into(), ..Found::nothing(Position::End) }
            }
            Method::Fetch { keys, .. } => self.fetch(store, access, keys, &mut cost)?,
            Method::Nominate => self.nominate(store, access, None, &mut cost)?,
            Method::Nearest => self.nominate_nearest(store, access, &mut cost)?,
            Method::Filter { .. } => self.filter(store, access, &mut cost)?,
        };
        Ok((Page { entries: found.to_wire().into(), end: PageEnd::Complete }, cost))
    }

    fn nominate_nearest(&self, store: &Store, access: Access, cost: &mut ReadCost) -> Result<Found> {
        if self.reads().any(|read| store.needs_base(&read)) {
            return Ok(Found { rows: None::<Shortlist>.to_wire().into(), ..Found::nothing(Position::End) });
        }

        let mut shortlist = ShortlistBuilder::new(self.command.limit_rows);
        let found = self.nominate(store, access, Some(&mut shortlist), cost)?;
        Ok(Found { rows: Some(shortlist.list).to_wire().into(), ..found })
    }

    /// Reads the rows of `keys` in order. Stops at a partition that does not fit into one page, or once the limits are
    /// reached.
    fn fetch(
        &self,
        store: &Store,
        access: Access,
        keys: &[(PartitionKey, Vec<Slice>)],
        cost: &mut ReadCost,
    ) -> Result<Found> {
        let SearchCommand { limit_rows, limit_bytes, .. } = self.command;
        let mut fetched = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for (key, slices) in keys {
            let read =
                ReadCommand { slices: slices.clone(), limit_rows, ..self.read_of(Target::Partition(key.clone())) };
            let (page, spent) = store.read_with_cost(&read, access)?;
            *cost += spent;
            if page.end != PageEnd::Complete {
                break;
            }
            bytes += page.entries.len();

            let mut progress = self.start(slices);
            self.filter_page(&read, page, &mut progress)?;
            fetched.push(progress.finish(Position::End));
            if bytes >= limit_bytes as usize || cost.rows >= u64::from(WORK_ROWS) {
                break;
            }
        }
        Ok(Found { rows: fetched.to_wire().into(), ..Found::nothing(Position::End) })
    }

    /// Reads whole pages up to a limit on matches or on work. Replicas with equal data stop at the same place.
    fn filter(&self, store: &Store, access: Access, cost: &mut ReadCost) -> Result<Found> {
        let limit_rows = self.command.limit_rows;
        let limit_bytes = self.command.limit_bytes as usize;
        let is_done = |Progress { filter, work, .. }: &Progress<'_>| {
            filter.matches >= limit_rows || *work >= WORK_ROWS || filter.rows.len() >= limit_bytes
        };
        let mut progress = self.start(&self.command.slices);
        let mut end = Position::End;

        let mut reads = self.reads().peekable();
        'runs: while let Some(read) = reads.next() {
            let mut read = ReadCommand { slices: self.command.slices.clone(), ..read };
            loop {
                read.limit_rows = self.next_read_rows(&progress.filter);
                let (page, spent) = store.read_with_cost(&read, access)?;
                *cost += spent;
                match self.filter_page(&read, page, &mut progress)? {
                    None => break,
                    Some(position) if is_done(&progress) => {
                        end = Position::At(position);
                        break 'runs;
                    }
                    after => read.after = after,
                }
            }
            if is_done(&progress) && reads.peek().is_some() {
                end = end_of(&read.target);
                break;
            }
        }

        let RowFilter { matches, read_rows, .. } = progress.filter;
        end.put(&mut progress.digests);
        if matches!(self.command.method, Method::Filter { wants_rows: false, .. }) {
            progress.filter.rows.clear();
        }
        Ok(Found { is_dense: matches > 0 && matches * 2 >= read_rows, ..progress.finish(end) })
    }

    fn start(&self, slices: &[Slice]) -> Progress<'_> {
        let mut filter = RowFilter::new(&self.matcher, &self.needed);
        filter.rows_per_partition = self.command.narrowing.rows_per_partition;
        filter.shows_static_rows = slices.is_empty();
        if let Method::Filter { row_bytes_warn, .. } | Method::Fetch { row_bytes_warn, .. } = self.command.method {
            filter.row_bytes_warn = row_bytes_warn;
        }
        Progress { filter, work: 0, digests: Vec::new() }
    }

    fn next_read_rows(&self, filter: &RowFilter<'_>) -> u32 {
        let wanted = self.command.limit_rows.saturating_sub(filter.matches);
        let needs_every_row = self.matcher.is_empty() && filter.rows_per_partition.is_none();
        let least = if needs_every_row { 1 } else { filter.read_rows.max(READ_ROWS_MIN) };
        wanted.max(least).min(READ_ROWS_MAX).min(filter.stride())
    }

    /// Filters one page and adds it to `progress`. Returns where the read continues.
    fn filter_page(&self, read: &ReadCommand, page: Page, progress: &mut Progress<'_>) -> Result<Option<PagePosition>> {
        let page_bytes = page.entries.len();
        let page = self.needed.narrow(page, &self.matcher.live, read.now_s)?;
        if let Method::Filter { purged_below, wants_digest: true, .. } | Method::Fetch { purged_below, .. } =
            self.command.method
        {
            progress.digests.extend(digest(&page, Unseen { now_s: read.now_s, below: purged_below })?.0);
        }
        if matches!(self.command.method, Method::Fetch { wants_rows: false, .. }) {
            return Ok(None);
        }

        let (entries, next) = progress.filter.take(&page)?;
        // Such a page has passed over many deleted rows, or has large ones.
        let is_short = page.end != PageEnd::Complete && entries < read.limit_rows as usize;
        progress.work += READ_WORK_ROWS + (entries + page_bytes / ROW_WORK_BYTES) as u32;
        progress.work += if is_short { WORK_ROWS / 4 } else { 0 };
        Ok(next)
    }
}

impl Progress<'_> {
    fn finish(self, end: Position) -> Found {
        let RowFilter { rows, skipped_tombstones, large_row, .. } = self.filter;
        let digest = fingerprint(&self.digests).to_le_bytes();
        Found { rows: rows.into(), digest, skipped_tombstones, large_row, ..Found::nothing(end) }
    }
}

impl<H: Host> Context<'_, H> {
    /// Requires the sender of a search to have this node's placement versions, suspension count and dropped columns.
    pub(in crate::requests) fn admit_search(&self, command: &SearchCommand, version: u64) -> Result<(), Obstacle> {
        self.check_read_version(command.table, version, command.scope.placement(self.state.ring()))
    }

    /// Starts an admitted command on this node's replica. `None` means that a reply with `id` follows.
    pub(super) fn start_search(&mut self, id: u64, command: SearchCommand, deadline: Instant) -> Option<Reply> {
        let Some(table) = self.state.schema().table(command.table) else { return Some(Reply::Stale(0)) };

        let (bits, SearchCommand { scope, slices, .. }) = (self.state.ring().vnode_bits(), &command);
        let is_covered = |key: &PartitionKey| scope.covers(bits, key);
        let has_vector = command.predicates.first().is_some_and(|first| matches!(first.test, Test::Near(_)));
        let ascend = |slices: &[Slice]| slices.is_sorted_by(|left, right| left.end <= right.start);

        let is_allowed = match &command.method {
            Method::Nominate | Method::Filter { .. } | Method::View { .. } | Method::LiveView { .. } => true,
            Method::Nearest => has_vector,
            Method::Fetch { keys, .. } => {
                keys.len() <= FETCH_READS_MAX && keys.iter().all(|(key, rows)| is_covered(key) && ascend(rows))
            }
        };

        let may_narrow = matches!(command.method, Method::Filter { .. });
        let is_valid = is_allowed
            && (may_narrow || command.narrowing == Narrowing::default())
            && command.narrowing.rows_per_partition != Some(0)
            && scope.vnodes.runs().all(|(_, last)| last.0 < bits.count())
            && !matches!(&scope.target, Target::Partition(key) if !is_covered(key))
            && scope.start.within().is_none_or(|start| is_covered(&start.partition))
            && ascend(slices)
            && command.limit_rows > 0
            && (1..=LIMIT_BYTES_MAX).contains(&command.limit_bytes);

        let malformed = |text: String| Some(Reply::Failed(FailureReason::Malformed, text));
        let columns = match &command.method {
            Method::Filter { columns, .. } | Method::Fetch { columns, .. } => columns.as_deref(),
            _ => None,
        };
        let checked = Matcher::new(table.clone(), &command.predicates, command.now_s)
            .and_then(|matcher| Ok((matcher, NeededParts::new(table, columns, &command.narrowing.elements)?)));
        let (matcher, needed) = match checked {
            Ok(checked) if is_valid => checked,
            Ok(_) => {
                return malformed("a search has an invalid range or limit".to_owned());
            }
            Err(error) => return malformed(error.to_string()),
        };

        let level = self.state.level();
        Some(match self.host.search(id, Arc::new(SearchJob { command, matcher, needed, bits, level }), deadline)? {
            Ok((page, cost)) => Reply::Page(page, cost, None),
            Err((reason, text)) => Reply::Failed(reason, text),
        })
    }
}

impl<H: Host> LocalReplica<'_, '_, H> {
    /// Executes a peer's admitted command.
    pub(in crate::requests) fn serve_search(&mut self, command: SearchCommand, peer: Peer<H>, deadline: Instant) {
        let suspensions = Some((command.table, self.node.state.suspensions().suspension_count(command.table)));
        let id = self.ops.reserve();
        let reply = self.node.start_search(id, command, deadline);
        self.await_own_reply(id, Served::read(peer, AdmittedRead { suspensions, ..AdmittedRead::default() }), reply);
    }
}
