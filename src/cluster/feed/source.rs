//! The replica's side of a pull.
//!
//! ```text
//!   take the mark ─► sync, if an acknowledged change awaits it
//!     ─► per vnode: the received set ─► a view of the change log ─► the missing IDs of each origin, merged by HLC
//! ```
//!
//! **Invariant:** the set is taken before the view, and an answer's `told` has only IDs whose rows were looked up.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use trefoil_meta::metadata::Epoch;
use trefoil_model::{KeyspaceId, MutationId, NodeId, Result, Stamp, VnodeBits};
use trefoil_storage::received::exchange::Exchange;
use trefoil_storage::received::reported_state::{IncarnationWatermarks, ReportedState};
use trefoil_storage::received::{Interval, ReceivedSet};
use trefoil_storage::store::{Activity, ChangeReader, Changes, Store};

use super::pull::{Change, Mark, PULL_BYTES_MAX, Pull, Pulled, Rest, VnodeChanges, VnodePull};

#[cfg(test)]
mod tests;

/// A vnode's share of an answer is at least this many bytes, so that opening its files is worth the cost.
const SHARE_BYTES_MIN: u64 = 32 << 10;

/// The bytes that are counted for a change besides its mutation.
const CHANGE_OVERHEAD_BYTES: u64 = 32;

/// Ascending ranges of mutation IDs, by origin.
type Missing = BTreeMap<NodeId, Vec<RangeInclusive<MutationId>>>;

/// A node that answers pulls.
pub struct Source<'a> {
    /// The node's store.
    pub store: &'a Store,
    /// Its replication state.
    pub exchange: &'a Mutex<Exchange>,
    /// Returns the epoch of the metadata that the node serves under, and its clock.
    pub now: &'a dyn Fn() -> (Epoch, Stamp),
}

impl Source<'_> {
    /// Answers a pull, or says why not. Blocks.
    pub fn answer(&self, pull: &Pull) -> Result<Pulled, String> {
        if (self.now)().0 < pull.epoch {
            return Err(format!("it has not applied the metadata up to {} yet", pull.epoch));
        }
        if pull.vnodes.len() > 1_usize << VnodeBits::MAX {
            return Err("the pull lists more vnodes than a cluster can have".to_owned());
        }

        let incarnation = self.exchange.lock().incarnation();
        let since = pull.since.filter(|since| since.incarnation == incarnation).map(|since| since.count);
        let activity = Activity::of(self.store, pull.log, since).map_err(|_| "the change stream has ended there")?;
        // A write can be unsynced if it was admitted while the table was still `periodic`.
        if pull.sets_only || (activity.needs_sync && !pull.vnodes.is_empty()) {
            self.store.sync().map_err(|error| format!("it cannot sync its commit log: {error}"))?;
        }

        let mut left_bytes = pull.bytes_max.clamp(1, PULL_BYTES_MAX);
        let mut vnodes = Vec::with_capacity(pull.vnodes.len());
        for (at, asked) in pull.vnodes.iter().enumerate() {
            let fair_bytes = (left_bytes / (pull.vnodes.len() - at) as u64).max(SHARE_BYTES_MIN);
            let found = self.vnode(pull, activity.keyspace, asked, fair_bytes.min(left_bytes));
            if let Ok(found) = &found {
                left_bytes = left_bytes.saturating_sub(found.changes.iter().map(size).sum());
            }
            vnodes.push((asked.vnode, found));
        }

        let (epoch, wall) = (self.now)();
        Ok(Pulled { epoch, wall, mark: Mark { incarnation, count: activity.count }, changed: activity.changed, vnodes })
    }

    fn vnode(
        &self,
        pull: &Pull,
        keyspace: KeyspaceId,
        asked: &VnodePull,
        bytes_max: u64,
    ) -> Result<VnodeChanges, String> {
        let slice = (keyspace, asked.vnode);
        let received = self.store.received_of(slice);

        // The store forgets settled incarnations first. The exchange lists them until it has raised its incarnation
        // watermarks.
        let exchange = self.exchange.lock();
        let mut held = exchange.readable(slice, asked.placement)?.clone();
        let reconciled = exchange.reconciled(slice);
        drop(exchange);
        held.join(&ReportedState::new(received, IncarnationWatermarks::default()));

        let reader = ChangeReader::open(self.store, pull.log, asked.vnode).map_err(|error| error.to_string())?;
        let missing = if pull.sets_only { Missing::new() } else { missing_ids(&asked.reported, &held) };
        let first_note = pull.notes.get(&asked.vnode);
        if missing.is_empty() && first_note.is_none() {
            return Ok(VnodeChanges { changes: Vec::new(), reported: held, rest: Rest::Nothing, reconciled });
        }
        if bytes_max == 0 {
            return Ok(VnodeChanges {
                changes: Vec::new(),
                reported: ReportedState::default(),
                rest: Rest::Unread,
                reconciled,
            });
        }

        let (mut changes, unsent) =
            merge(&reader, &missing, asked.settled, bytes_max).map_err(|error| error.to_string())?;
        let mut left_from = unsent.iter().map(|change| change.stamp).min();

        if let Some(first) = first_note {
            let room_bytes = bytes_max.saturating_sub(changes.iter().map(size).sum()).max(bytes_max.div_ceil(4));
            let (notes, next) = notes(&reader, *first, room_bytes).map_err(|error| error.to_string())?;
            changes.extend(notes);
            left_from = left_from.into_iter().chain(next).min();
        }
        self.exchange.lock().readable(slice, asked.placement)?;

        let reported = if unsent.is_empty() { held } else { before(&held, &unsent) };
        let rest = left_from.map_or(Rest::Nothing, |stamp| Rest::From { stamp });
        Ok(VnodeChanges { changes, reported, rest, reconciled })
    }
}

fn size(change: &Change) -> u64 {
    change.mutation.len() as u64 + CHANGE_OVERHEAD_BYTES
}

/// The IDs that the replica may hold and the consumer lacks. Between their incarnation watermarks, those are all that
/// `told` omits.
fn missing_ids(reported: &ReportedState, held: &ReportedState) -> Missing {
    let mut missing = Missing::new();
    let mut add = |first: MutationId, last: MutationId| {
        if first <= last {
            missing.entry(first.origin).or_default().push(first..=last);
        }
    };

    for (origin, floor) in held.watermarks().higher_than(reported.watermarks()) {
        let id = |incarnation: u64, sequence: u64| MutationId { origin, incarnation, sequence };
        let mut next = id(reported.watermarks().of(origin), 1);
        for (_, incarnation, intervals) in reported.set().runs().filter(|run| run.0 == origin && run.1 < floor) {
            for interval in intervals {
                add(next, id(incarnation, interval.first - 1));
                next = id(incarnation, interval.last.saturating_add(1));
            }
        }
        add(next, id(floor - 1, u64::MAX));
    }

    for (origin, incarnation, intervals) in reported.lacks(held).runs() {
        let id = |sequence: u64| MutationId { origin, incarnation, sequence };
        for interval in intervals {
            add(id(interval.first), id(interval.last));
        }
    }
    missing
}

/// Reads changes in the order of their HLC timestamps until they take `bytes_max`. Also returns the next change of each
/// origin that has more.
fn merge(
    reader: &ChangeReader<'_>,
    missing: &Missing,
    settled: Stamp,
    bytes_max: u64,
) -> Result<(Vec<Change>, Vec<Change>)> {
    let mut origins: Vec<(Change, Changes)> = Vec::new();
    for ids in missing.values() {
        let mut rest = reader.seek(ids, settled)?;
        if let Some(first) = reader.next_change(&mut rest)? {
            origins.push((first, rest));
        }
    }

    let mut changes = Vec::new();
    let mut bytes = 0;
    while bytes < bytes_max {
        let Some(at) = (0..origins.len()).min_by_key(|at| origins[*at].0.stamp) else { break };
        let change = match reader.next_change(&mut origins[at].1)? {
            Some(next) => std::mem::replace(&mut origins[at].0, next),
            None => origins.remove(at).0,
        };
        bytes += size(&change);
        changes.push(change);
    }
    Ok((changes, origins.into_iter().map(|(next, _)| next).collect()))
}

/// Reads the notes from `first` on until they take `bytes_max`. Also returns the HLC timestamp of the next one.
fn notes(reader: &ChangeReader<'_>, first: MutationId, bytes_max: u64) -> Result<(Vec<Change>, Option<Stamp>)> {
    let last = MutationId { incarnation: u64::MAX, sequence: u64::MAX, ..first };
    let earlier = Stamp(i64::try_from(first.incarnation).unwrap_or(i64::MAX) - 1);

    let (notes, unsent) = merge(reader, &Missing::from([(first.origin, vec![first..=last])]), earlier, bytes_max)?;
    Ok((notes, unsent.first().map(|next| next.stamp)))
}

/// `held` without the `unsent` changes and the later IDs of their origins.
fn before(held: &ReportedState, unsent: &[Change]) -> ReportedState {
    let next_of = |origin: NodeId| unsent.iter().map(|change| change.id).find(|id| id.origin == origin);

    let mut later = ReceivedSet::default();
    for (origin, incarnation, _) in held.set().runs() {
        if let Some(next) = next_of(origin).filter(|next| next.incarnation <= incarnation) {
            let first = if next.incarnation == incarnation { next.sequence } else { 1 };
            later.add_interval(origin, incarnation, Interval { first, last: u64::MAX });
        }
    }
    let mut set = held.set().difference(&later);

    let mut watermarks = held.watermarks().clone();
    for next in unsent.iter().map(|change| change.id).filter(|id| id.incarnation < held.watermarks().of(id.origin)) {
        // The incarnation is settled, so its earlier IDs were read or are void.
        let origin = next.origin;
        watermarks.lower(origin, next.incarnation);
        if next.sequence > 1 {
            set.add_interval(origin, next.incarnation, Interval { first: 1, last: next.sequence - 1 });
        }
    }
    ReportedState::new(set, watermarks)
}
