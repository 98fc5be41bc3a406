//! A node's in-memory state of the partitions with serial operations: promises, finished proposals and queues.
//!
//! Promises are never written to disk. A floor stands in for forgotten promises. For evicted entries it is the highest
//! evicted promise. After a restart it is the incarnation, which lies above the persisted clock bound and so above
//! every earlier promise.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use trefoil_model::{Instant, Stamp, TableId, Token};

use super::combine::Operation;
use super::proposal::ProposalId;
use crate::requests::host::Callers;

/// The number of partitions in each of the two generations of the memory. Both together take about 14 MiB.
const GENERATION_PARTITIONS: usize = 100_000;

/// The maximum number of operations that wait for one partition; more are refused.
const WAITING_MAX: usize = 4_096;

/// A round takes its operations from this many at the front of the queue.
const ROUND_OPERATIONS_MAX: usize = 256;

/// Keys with equal tokens share an entry, which only makes them contend.
pub(in crate::requests) type Partition = (TableId, Token);

/// The waiting operations of a partition, in the order of arrival.
type Queue<C> = VecDeque<Operation<C>>;

/// The state of conditional writes that all request threads of a node share.
pub struct SerialPartitions<C: Callers> {
    memory: Mutex<Memory>,
    /// A partition has an entry while this node leads a round on it.
    queues: Mutex<BTreeMap<Partition, Queue<C>>>,
    arrivals: AtomicU64,
}

struct Memory {
    capacity: usize,
    recent: HashMap<Partition, Known>,
    older: HashMap<Partition, Known>,
    /// The highest promise that was evicted.
    floor: Stamp,
}

#[derive(Debug, Clone, Copy)]
struct Known {
    promised: Stamp,
    /// The last proposal that this node has committed to a quorum, or had chosen if it is empty.
    finished: Option<ProposalId>,
}

/// The result of joining a partition's queue.
pub(super) enum Entered<C: Callers> {
    First(Operation<C>),
    Queued,
    Full(Operation<C>),
}

impl<C: Callers> Default for SerialPartitions<C> {
    fn default() -> SerialPartitions<C> {
        SerialPartitions::with_capacity(GENERATION_PARTITIONS)
    }
}

impl Memory {
    fn get(&self, partition: &Partition) -> Known {
        let known = self.recent.get(partition).or_else(|| self.older.get(partition));
        known.copied().unwrap_or(Known { promised: self.floor, finished: None })
    }

    fn set(&mut self, partition: Partition, known: Known) {
        if self.recent.len() >= self.capacity && !self.recent.contains_key(&partition) {
            self.floor = self.older.drain().map(|(_, known)| known.promised).fold(self.floor, Stamp::max);
            std::mem::swap(&mut self.recent, &mut self.older);
        }
        self.recent.insert(partition, known);
    }
}

impl<C: Callers> SerialPartitions<C> {
    /// Remembers between `partitions` and twice as many partitions.
    pub fn with_capacity(partitions: usize) -> SerialPartitions<C> {
        let memory = Memory { capacity: partitions, recent: HashMap::new(), older: HashMap::new(), floor: Stamp(0) };
        SerialPartitions { memory: Mutex::new(memory), queues: Mutex::default(), arrivals: AtomicU64::new(0) }
    }

    /// Whether this node leads no operation.
    pub fn is_empty(&self) -> bool {
        self.queues.lock().is_empty()
    }

    /// Promises a ballot that is above `floor` and every earlier promise. Otherwise returns the bound that it failed to
    /// exceed.
    pub(super) fn promise(&self, partition: Partition, ballot: Stamp, floor: Stamp) -> Result<(), Stamp> {
        let mut memory = self.memory.lock();
        let known = memory.get(&partition);
        if ballot <= known.promised.max(floor) {
            return Err(known.promised.max(floor));
        }
        memory.set(partition, Known { promised: ballot, ..known });
        Ok(())
    }

    pub(super) fn promised(&self, partition: &Partition) -> Stamp {
        self.memory.lock().get(partition).promised
    }

    pub(super) fn is_finished(&self, partition: &Partition, id: ProposalId) -> bool {
        self.memory.lock().get(partition).finished == Some(id)
    }

    pub(super) fn set_finished(&self, partition: Partition, id: ProposalId) {
        let mut memory = self.memory.lock();
        let known = memory.get(&partition);
        memory.set(partition, Known { finished: Some(id), ..known });
    }

    pub(super) fn enter(&self, mut operation: Operation<C>) -> Entered<C> {
        let mut queues = self.queues.lock();
        operation.arrival = self.arrivals.fetch_add(1, Ordering::Relaxed);
        match queues.entry((operation.request.read.table.table.id, operation.key.token())) {
            Entry::Vacant(vacant) => {
                vacant.insert(Queue::new());
                Entered::First(operation)
            }
            Entry::Occupied(queue) if queue.get().len() >= WAITING_MAX => Entered::Full(operation),
            Entry::Occupied(mut queue) => {
                queue.get_mut().push_back(operation);
                Entered::Queued
            }
        }
    }

    /// Ends the running round, whose `postponed` operations return to their places. Returns whether any operation waits:
    /// then the caller still has the partition, and must call [`SerialPartitions::take_round`].
    pub(super) fn leave(&self, partition: &Partition, postponed: Vec<Operation<C>>) -> bool {
        let mut queues = self.queues.lock();
        let Entry::Occupied(mut queue) = queues.entry(*partition) else { unreachable!("a round has its partition") };

        for operation in postponed.into_iter().rev() {
            let place = queue.get().partition_point(|other| other.arrival < operation.arrival);
            queue.get_mut().insert(place, operation);
        }

        let is_empty = queue.get().is_empty();
        if is_empty {
            queue.remove();
        }
        !is_empty
    }

    /// Returns the operations that give way because they expire by `too_late`, and those of the next round. If the round
    /// is empty, the partition is free.
    pub(super) fn take_round(
        &self,
        partition: &Partition,
        too_late: Instant,
    ) -> (Vec<Operation<C>>, Vec<Operation<C>>) {
        let mut queues = self.queues.lock();
        let Entry::Occupied(mut entry) = queues.entry(*partition) else { unreachable!("a turn has its partition") };
        let queue = entry.get_mut();
        let Some(last) = queue.len().checked_sub(1) else {
            entry.remove();
            return Default::default();
        };

        let is_one_round = last < ROUND_OPERATIONS_MAX && queue.iter().all(|other| queue[0].can_share(other));
        let may_give_way = queue.iter().take(if is_one_round { 0 } else { last });
        let late = may_give_way.take_while(|operation| operation.deadline() <= too_late).count();
        let late = queue.drain(..late).collect();
        let mut round = Vec::<Operation<C>>::new();
        let mut others = Vec::new();

        // A read never overtakes a write: it may be there to find out whether that write has happened.
        let mut has_skipped_write = false;
        for operation in queue.drain(..queue.len().min(ROUND_OPERATIONS_MAX)) {
            let is_write = operation.request.program.is_some();
            let fits =
                round.first().is_none_or(|first| first.can_share(&operation)) && (is_write || !has_skipped_write);
            has_skipped_write |= is_write && !fits;
            if fits { &mut round } else { &mut others }.push(operation);
        }

        for operation in others.into_iter().rev() {
            queue.push_front(operation);
        }
        (late, round)
    }

    pub(super) fn take_expired(&self, now: Instant) -> Queue<C> {
        let is_late = |operation: &Operation<C>| operation.deadline() <= now;
        let mut late = Queue::new();
        for queue in self.queues.lock().values_mut().filter(|queue| queue.iter().any(is_late)) {
            let (expired, left): (Queue<C>, Queue<C>) = std::mem::take(queue).into_iter().partition(is_late);
            late.extend(expired);
            *queue = left;
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, proptest};
    use uuid::Uuid;

    use super::*;

    struct NoCallers;

    impl Callers for NoCallers {
        type Writer = ();
        type Reader = ();
        type Serial = ();
        type Peer = ();
        type Forwarded = ();
        type Lane = ();
    }

    proptest! {
        #[test]
        fn eviction_never_lowers_a_promise(asked in proptest::collection::vec((0..9_i64, 1..60_i64), 0..200)) {
            let (partitions, mut highest) = (SerialPartitions::<NoCallers>::with_capacity(2), HashMap::new());
            for (token, ballot) in asked {
                let (partition, ballot) = ((TableId(Uuid::nil()), Token(token)), Stamp(ballot));
                if partitions.promise(partition, ballot, Stamp(5)).is_ok() {
                    prop_assert!(ballot > highest.insert(partition, ballot).unwrap_or(Stamp(5)));
                }
                prop_assert!(highest.iter().all(|(partition, ballot)| partitions.promised(partition) >= *ballot));
            }
        }
    }
}
