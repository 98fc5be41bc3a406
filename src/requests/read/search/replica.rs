//! The replica side of a search: admission, and the work on the store.

use std::sync::Arc;

use bytes::Bytes;

use super::command::{Found, Method, SearchCommand, SentRow, end_of};
use super::matcher::Matcher;
use super::position::Position;
use crate::codec::wire::Wire;
use crate::coordinator::{
    Assembler, Extent, FailureReason, Next, PageLimits, ReadAnswer, ReadGuards, ResultRow, Resume, Unseen, digest,
    read_repair,
};
use crate::index::{NominateCommand, Shortlist, ShortlistBuilder, Test, ViewRange};
use crate::metadata::Level;
use crate::model::{
    Direction, Instant, LiveColumns, Page, PageEnd, PagePosition, PartitionKey, ReadCommand, ReadCost, Row, TableId,
    Target, VnodeBits, fingerprint,
};
use crate::requests::admission::{AdmittedRead, Obstacle};
use crate::requests::host::{Host, Peer};
use crate::requests::messages::Reply;
use crate::requests::serve::Served;
use crate::requests::{Context, Coordinator};
use crate::store::{Access, Store, ViewCommand};
use crate::{Error, Result};

/// The work of one command, in rows. It bounds the time for which a search holds a thread.
const WORK_ROWS: u32 = 8_192;

/// Starting a read costs about as much as this many rows, and a row as much as this many bytes.
const READ_WORK_ROWS: u32 = 16;
const ROW_WORK_BYTES: usize = 512;

/// The rows of a filter's first read, at least, and of any of its reads, at most.
const READ_ROWS_MIN: u32 = 32;
const READ_ROWS_MAX: u32 = 1_024;

/// Most candidates of one answer.
const CANDIDATES_MAX: u32 = 512;

/// An answer that ends with this many candidates is followed by a read of as many rows, to see whether most rows match.
const PROBE_ROWS: u32 = 64;

/// The largest byte limit that a replica accepts.
const LIMIT_BYTES_MAX: u32 = 16 << 20;

/// A checked search command, which the host runs on its store.
pub struct SearchJob {
    command: SearchCommand,
    matcher: Matcher,
    bits: VnodeBits,
}

/// What a filter has done so far.
#[derive(Default)]
struct Progress {
    read_rows: u32,
    matches: u32,
    work: u32,
    rows: Vec<u8>,
    last_partition: Option<PartitionKey>,
    digests: Vec<u8>,
}

impl SearchJob {
    /// The table.
    pub fn table(&self) -> TableId {
        self.command.table
    }

    /// Whether it is likely to read little, because it uses an index.
    pub fn is_lookup(&self) -> bool {
        matches!(self.command.method, Method::Nominate | Method::View { .. })
    }

    /// Whether it reads through token ranges.
    pub fn is_scan(&self) -> bool {
        !self.is_lookup() && matches!(self.command.scope.target, Target::Scan(_))
    }

    /// Whether it is a lookup that reads through token ranges in this store, because its index is not built yet.
    pub fn awaits_index(&self, store: &Store) -> bool {
        let SearchCommand { table, scope, predicates, method, .. } = &self.command;
        matches!(scope.target, Target::Scan(_))
            && match method {
                Method::Nominate => predicates.first().is_some_and(|it| store.awaits_index(*table, it.column)),
                Method::View { hash, .. } => store.awaits_view(*table, *hash),
                Method::Filter { .. } | Method::Nearest => false,
            }
    }

    /// Plain reads of the same data. The host must refuse the job if it would refuse any of them.
    pub fn reads(&self) -> impl Iterator<Item = ReadCommand> {
        let SearchCommand { table, now_s, limit_bytes, .. } = self.command;
        self.command.scope.runs(self.bits).into_iter().map(move |(target, after)| ReadCommand {
            table,
            target,
            slices: Vec::new(),
            direction: Direction::Forward,
            after,
            now_s,
            limit_rows: 1,
            limit_bytes,
        })
    }

    /// Runs it. The entries of the page are the encoded answer.
    pub fn run(&self, store: &Store, access: Access) -> Result<(Page, ReadCost)> {
        let mut cost = ReadCost::default();
        let found = match &self.command.method {
            Method::View { hash, range } => self.nominate_view(store, access, (*hash, range), &mut cost)?,
            Method::Nominate => self.nominate(store, access, None, &mut cost)?,
            Method::Nearest => self.nominate_nearest(store, access, &mut cost)?,
            Method::Filter { .. } => self.filter(store, access, (self.command.limit_rows, WORK_ROWS), &mut cost)?,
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

    fn nominate(
        &self,
        store: &Store,
        access: Access,
        shortlist: Option<&mut ShortlistBuilder>,
        cost: &mut ReadCost,
    ) -> Result<Found> {
        let SearchCommand { table, scope, slices, predicates, now_s, limit_rows, limit_bytes, .. } = &self.command;
        let predicate = predicates.first().ok_or_else(|| Error::invalid("search", "it has no predicate to look up"))?;
        let command = NominateCommand {
            table: *table,
            target: scope.remaining(),
            vnodes: scope.vnodes.clone(),
            vnode_bits: self.bits,
            slices: slices.clone(),
            predicate: predicate.clone(),
            after: scope.start.within().cloned(),
            now_s: *now_s,
            limit_keys: (*limit_rows).min(CANDIDATES_MAX),
            limit_work: WORK_ROWS,
        };
        let (nominations, spent) = store.nominate_into(&command, shortlist, access)?;
        *cost += spent;
        let (mut candidates, mut bytes) = (nominations.candidates, 0);
        let mut end = match nominations.end {
            PageEnd::Complete => Position::End,
            PageEnd::At(position) => Position::At(position),
        };
        let last = candidates.iter().position(|it| {
            bytes += it.partition.bytes().len() + it.row.as_ref().map_or(0, |row| row.bytes().len());
            bytes > *limit_bytes as usize && Position::after(&it.partition, it.row.as_ref()) > scope.start
        });
        if let Some(last) = last {
            candidates.truncate(last + 1);
            end = Position::after(&candidates[last].partition, candidates[last].row.as_ref());
        }
        let is_dense = end != Position::End
            && candidates.len() >= PROBE_ROWS as usize
            && self.filter(store, access, (PROBE_ROWS, PROBE_ROWS), cost)?.is_dense;
        Ok(Found { candidates, is_dense, ..Found::nothing(end) })
    }

    fn nominate_view(
        &self,
        store: &Store,
        access: Access,
        (hash, range): (u64, &ViewRange),
        cost: &mut ReadCost,
    ) -> Result<Found> {
        let SearchCommand { table, scope, limit_rows, limit_bytes, .. } = &self.command;
        let command = ViewCommand {
            table: *table,
            hash,
            range,
            token: if let Target::Partition(key) = &scope.target { Some(key.token()) } else { None },
            vnodes: &scope.vnodes,
            limit_terms: (*limit_rows).min(WORK_ROWS) as usize,
            limit_bytes: *limit_bytes as usize,
        };
        let (terms, spent) = store.nominate_view(&command, access)?;
        *cost += spent;
        Ok(Found { rows: terms.to_wire().into(), ..Found::nothing(Position::End) })
    }

    /// Reads whole pages up to a limit on matches or on work. Replicas with equal data stop at the same place.
    fn filter(&self, store: &Store, access: Access, limits: (u32, u32), cost: &mut ReadCost) -> Result<Found> {
        let ((limit_rows, limit_work), limit_bytes) = (limits, self.command.limit_bytes as usize);
        let (mut found, mut progress) = (Found::nothing(Position::End), Progress::default());
        let is_done = |it: &Progress| it.matches >= limit_rows || it.work >= limit_work || it.rows.len() >= limit_bytes;
        let mut reads = self.reads().peekable();
        'runs: while let Some(read) = reads.next() {
            let mut read = ReadCommand { slices: self.command.slices.clone(), ..read };
            loop {
                let wanted = limit_rows.saturating_sub(progress.matches);
                let least = if self.matcher.is_empty() { 1 } else { progress.read_rows.max(READ_ROWS_MIN) };
                read.limit_rows = wanted.max(least).min(READ_ROWS_MAX);
                let (page, spent) = store.read_with_cost(&read, access)?;
                *cost += spent;
                match self.filter_page(&read, page, &mut found, &mut progress)? {
                    None => break,
                    Some(position) if is_done(&progress) => {
                        found.end = Position::At(position);
                        break 'runs;
                    }
                    after => read.after = after,
                }
            }
            if is_done(&progress) && reads.peek().is_some() {
                found.end = end_of(&read.target);
                break;
            }
        }
        found.is_dense = progress.matches > 0 && progress.matches * 2 >= progress.read_rows;
        if let Method::Filter { wants_rows, .. } = self.command.method {
            found.end.put(&mut progress.digests);
            found.digest = fingerprint(&progress.digests).to_le_bytes();
            found.rows = if wants_rows { progress.rows.into() } else { Bytes::new() };
        }
        Ok(found)
    }

    /// Takes in one page, and returns where the read continues.
    fn filter_page(
        &self,
        read: &ReadCommand,
        page: Page,
        found: &mut Found,
        progress: &mut Progress,
    ) -> Result<Option<PagePosition>> {
        let (mut guards, mut columns) = (ReadGuards { tombstones_max: u64::MAX, row_bytes_warn: u64::MAX }, None);
        if let Method::Filter { columns: wanted, wants_digest, purged_below, row_bytes_warn, .. } = &self.command.method
        {
            (guards.row_bytes_warn, columns) = (*row_bytes_warn, wanted.as_deref());
            if *wants_digest {
                progress.digests.extend(digest(&page, Unseen { now_s: read.now_s, below: *purged_below })?.0);
            }
        }
        let fragments = read_repair::decode(&page, read)?;
        // Such a page has passed over many deleted rows, or has large ones.
        let is_short = page.end != PageEnd::Complete && fragments.len() < read.limit_rows as usize;
        progress.work += READ_WORK_ROWS + (fragments.len() + page.entries.len() / ROW_WORK_BYTES) as u32;
        progress.work += if is_short { WORK_ROWS / 4 } else { 0 };
        let limits = PageLimits { rows: u32::MAX, bytes: u64::MAX, rows_per_partition: None };
        let mut assembler =
            Assembler::new(limits, read.now_s, LiveColumns::of(&self.matcher.table), None).guarded(guards);
        assembler.begin_target(if read.slices.is_empty() { Extent::WholePartitions } else { Extent::Slices });
        let next = assembler.take(ReadAnswer { fragments, end: page.end, repaired: false })?;
        found.skipped_tombstones += assembler.skipped_tombstones();
        found.large_row = found.large_row.take().or_else(|| assembler.large_row().cloned());
        let rows = assembler.into_rows();
        let next = match next {
            Next::ReadAfter(position) | Next::PageFull(Resume { position, .. }) => {
                Some(self.matcher.skip(rows.last(), position)?)
            }
            Next::Complete => None,
            Next::TooManyTombstones { .. } => unreachable!("there is no limit"),
        };
        progress.read_rows += rows.len() as u32;
        for row in rows {
            if self.matcher.accepts(&row)? {
                progress.add(row, columns);
            }
        }
        Ok(next)
    }
}

impl Progress {
    fn add(&mut self, ResultRow { partition, clustering, static_row, row }: ResultRow, columns: Option<&[u32]>) {
        let select = |mut row: Row| {
            if let Some(columns) = columns {
                row.cells.retain(|(id, _)| columns.binary_search(&id.0).is_ok());
                row.complex.retain(|(id, _)| columns.binary_search(&id.0).is_ok());
            }
            (!row.is_empty()).then_some(row)
        };
        let is_new = self.last_partition.replace(partition.clone()).as_ref() != Some(&partition);
        let partition = is_new.then(|| (partition, static_row.as_deref().cloned().and_then(select)));
        SentRow { partition, clustering, row: select(row) }.put(&mut self.rows);
        self.matches += 1;
    }
}

impl<H: Host> Context<'_, H> {
    /// Requires the sender of a search to have this node's placement versions, suspension count and dropped columns.
    pub(in crate::requests) fn admit_search(&self, command: &SearchCommand, version: u64) -> Result<(), Obstacle> {
        self.check_read_version(command.table, version, command.scope.placement(self.state.ring()))
    }

    /// Starts an admitted command on this node's replica. `None` means that a reply with `id` follows.
    pub(super) fn start_search(&mut self, id: u64, command: SearchCommand, deadline: Instant) -> Option<Reply> {
        let Some(table) = self.state.table(command.table) else { return Some(Reply::Stale(0)) };
        let (bits, SearchCommand { scope, slices, .. }) = (self.state.ring().vnode_bits(), &command);
        let is_covered = |key: &PartitionKey| scope.covers(bits, key);
        let has_vector = command.predicates.first().is_some_and(|first| matches!(first.test, Test::Near(_)));
        let is_valid = self.state.level() >= Level::THREE
            && (command.method != Method::Nearest || (has_vector && self.state.level() >= Level::FOUR))
            && scope.vnodes.iter().all(|vnode| vnode.0 < bits.count())
            && !matches!(&scope.target, Target::Partition(key) if !is_covered(key))
            && scope.start.within().is_none_or(|start| is_covered(&start.partition))
            && slices.is_sorted_by(|left, right| left.end <= right.start)
            && command.limit_rows > 0
            && (1..=LIMIT_BYTES_MAX).contains(&command.limit_bytes);
        let malformed = |text: String| Some(Reply::Failed(FailureReason::Malformed, text));
        let matcher = match Matcher::new(table.clone(), &command.predicates, command.now_s) {
            Ok(matcher) if is_valid => matcher,
            Ok(_) => {
                return malformed("a search has an invalid range or limit, or is above the cluster level".to_owned());
            }
            Err(error) => return malformed(error.to_string()),
        };
        Some(match self.host.search(id, Arc::new(SearchJob { command, matcher, bits }), deadline)? {
            Ok((page, cost)) => Reply::Page(page, cost, None),
            Err((reason, text)) => Reply::Failed(reason, text),
        })
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Executes a peer's admitted command.
    pub(in crate::requests) fn serve_search(&mut self, command: SearchCommand, peer: Peer<H>, deadline: Instant) {
        let suspensions = Some((command.table, self.node.state.suspension_count(command.table)));
        let id = self.in_flight.ops.reserve();
        let reply = self.node.start_search(id, command, deadline);
        self.await_own_reply(id, Served::read(peer, AdmittedRead { suspensions, ..AdmittedRead::default() }), reply);
    }
}
