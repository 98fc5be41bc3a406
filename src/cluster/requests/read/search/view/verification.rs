//! Reads the next candidates of a view from its table, side by side, and takes those that still have their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{ClusteringKey, Direction, NodeId, PartitionKey, ReadCost, Row, RowPosition, Slice, Target};
use trefoil_storage::index::RowKey;

use super::ViewRead;
use super::nominations::Candidate;
use crate::coordinator::{ReadGuards, ResultRow};
use crate::requests::failure::Failure;
use crate::requests::host::{Callers, Host};
use crate::requests::operation::{ReadRequest, ReadTarget, ResultPage};
use crate::requests::read::search::batch::part;
use crate::requests::read::search::fetch::{PartOptions, PartRead};
use crate::requests::read::search::row_sizes::RowSizes;
use crate::requests::roles::Searches;

/// The maximum number of candidates that are read at once.
const REACH_MAX: usize = 1_024;

/// Each row of the result offsets this many stale candidates in `ViewRead::staleness`.
const STALE_PER_ROW: u64 = 4;

/// The candidates that are being read.
pub(super) struct Verification {
    /// The rows that each read asks for.
    reads: Vec<(PartitionKey, BTreeSet<ClusteringKey>)>,
    pub(super) pending: usize,
    /// The rows that have been read, with their sizes; `None` for one that does not exist, or has been returned.
    rows: BTreeMap<RowKey, Option<(Row, u64)>>,
    /// Whether a read has ended before its last row.
    is_cut: bool,
    /// The maximum number of candidates to read at once. It shrinks while reads end early.
    reach: usize,
    sizes: RowSizes,
}

impl Verification {
    pub(super) fn new() -> Verification {
        Verification {
            reads: Vec::new(),
            pending: 0,
            rows: BTreeMap::new(),
            is_cut: false,
            reach: REACH_MAX,
            sizes: RowSizes::default(),
        }
    }

    /// Drops the rows. Later candidates have other nominators, which may have newer data.
    pub(super) fn forget(&mut self) {
        self.rows.clear();
    }

    fn add(&mut self, slot: usize, page: ResultPage) {
        let (partition, keys) = &self.reads[slot];
        let is_reached = |key: &&ClusteringKey| {
            let row = RowPosition::After((*key).clone());
            let Some(next) = &page.next else { return true };
            next.start.resume().is_some_and(|end| row.compare(&end.position.row, Direction::Forward).is_le())
        };
        for key in keys.iter().filter(is_reached) {
            self.rows.entry(RowKey { partition: partition.clone(), clustering: key.clone() }).or_default();
        }
        self.is_cut |= page.next.is_some();

        let bytes = page.bytes / page.rows.len().max(1) as u64;
        for ResultRow { partition, clustering, row, .. } in page.rows {
            self.rows.extend(clustering.map(|clustering| (RowKey { partition, clustering }, Some((row, bytes)))));
        }
    }
}

impl<C: Callers> ViewRead<C> {
    /// Decides on the first candidates and moves past them, as far as their rows have been read and the page has room.
    pub(super) fn take_verified(&mut self) {
        let horizon = self.horizon();
        let mut passed = 0;
        while !self.is_full() {
            let next = self.terms_up_to(horizon.as_ref()).next();
            let next = next.filter(|(_, next)| self.verification.rows.contains_key(&next.base)).map(|it| it.0.clone());
            let Some((term, candidate)) = next.and_then(|term| self.candidates.remove_entry(&term)) else { break };
            self.decide(&term, candidate);
            passed += 1;
        }

        let verification = &mut self.verification;
        let reach = if std::mem::take(&mut verification.is_cut) { passed } else { verification.reach * 2 };
        verification.reach = reach.clamp(1, REACH_MAX);
        verification.forget();
    }

    fn decide(&mut self, term: &Bytes, Candidate { own, base, stream, nominators }: Candidate) {
        let Some(found) = self.verification.rows.get_mut(&base) else { return };
        let key = found.as_ref().and_then(|(row, _)| self.source.keys.key_of_row(&base, row, self.page.now_s));
        if let Some((row, bytes)) = found.take_if(|_| key.as_ref() == Some(&own)) {
            let RowKey { partition, clustering } = own.clone();
            self.page.rows.push(ResultRow { partition, clustering: Some(clustering), static_row: None, row });
            self.page.bytes += bytes;
            self.staleness = self.staleness.saturating_sub(STALE_PER_ROW);
        } else {
            self.page.skipped_tombstones += 1;
            self.staleness += 1;
            // The read may have learned the row's key from a replica that was not asked for terms.
            let moved = key.map(|key| Bytes::from(key.term(base.partition.token())));
            if let Some(moved) = moved.filter(|moved| self.range.precedes(term, moved)) {
                self.add_candidate(moved, stream, &nominators);
            }
        }
        self.pass(own);
    }

    /// The read of some rows of the table.
    fn read_of(&self, partition: PartitionKey, keys: &BTreeSet<ClusteringKey>) -> ReadRequest {
        let slices = keys.iter().map(Slice::one).collect();
        ReadRequest {
            table: self.request.table.clone(),
            targets: vec![ReadTarget { target: Target::Partition(partition), slices }],
            direction: Direction::Forward,
            limit: None,
            per_partition_limit: None,
            // With room for one more row, the read can tell that it is complete.
            page_rows: keys.len() as u32 + 1,
            paging: None,
            guards: ReadGuards { tombstones_max: u64::MAX, ..self.request.guards },
            ..self.request
        }
    }
}

impl<H: Host> Searches<'_, '_, H> {
    /// Starts to read the first candidates: as many as the page needs, and one more for each that was stale.
    pub(super) fn verify(&mut self, id: u64, read: &mut ViewRead<H::Callers>) {
        let wanted = (read.wanted() as usize).saturating_add(read.page.skipped_tombstones as usize);
        let mut groups = BTreeMap::<(PartitionKey, Arc<[NodeId]>), BTreeSet<ClusteringKey>>::new();
        let horizon = read.horizon();
        let reads_max = read.verification.sizes.reads_max(read.request.page_bytes);
        for (_, candidate) in read.terms_up_to(horizon.as_ref()).take(wanted.min(read.verification.reach)) {
            let RowKey { partition, clustering } = candidate.base.clone();
            groups.entry((partition, candidate.nominators.clone())).or_default().insert(clustering);
            if groups.len() == reads_max {
                break;
            }
        }

        let projection = read.verification.sizes.projection(&read.request.table.table, read.source.needed.as_deref());
        let mut reads = Vec::new();
        read.verification.reads.clear();
        read.verification.pending = groups.len();
        for (slot, ((partition, nominators), keys)) in groups.into_iter().enumerate() {
            let request = read.read_of(partition.clone(), &keys);
            let part = part(id, slot, self.node.host.allowance(Some(&read.reader)), Some(nominators));
            reads.push(PartRead { request, part, partition: Some(partition.clone()) });
            read.verification.reads.push((partition, keys));
        }
        self.read_parts(reads, &PartOptions { projection, wall_us: read.wall_us });
    }

    /// Handles the result of one read of candidates, unless the view's read has ended.
    pub(in crate::requests::read::search) fn on_verified(
        &mut self,
        (id, slot): (u64, usize),
        cost: ReadCost,
        result: Result<ResultPage, Failure>,
    ) {
        let Some(mut read) = self.take_view(id) else { return };
        read.cost += cost;
        read.verification.pending -= 1;
        let bytes = result.as_ref().map_or(0, |page| page.bytes as usize);

        match result {
            Ok(mut page) => {
                read.page.commands += page.commands;
                read.page.large_row = read.page.large_row.take().or(page.large_row.take());
                read.verification.sizes.record(&mut page, read.source.needed.as_deref());
                read.verification.add(slot, page);
            }
            Err(failure) => read.failure = Some(failure),
        }

        let next = self.continue_view(id, read, bytes);
        self.ops.settle(id, next);
    }
}
