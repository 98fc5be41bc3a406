//! What is under way on a lane.

use std::sync::Arc;

use slab::Slab;
use tokio::sync::Notify;
use trefoil::model::{Instant, NodeId, Stamp};

use super::counting::Counting;
use super::forward::Forward;
use super::hinted::Hinted;
use super::read::ReadSession;
use super::served::Served;
use super::unnamed::Unnamed;
use super::write::Write;

/// One thing under way.
pub(super) enum Op {
    /// A write that this node coordinates.
    Write(Box<Write>),
    /// A write that has no stamp yet.
    Unnamed(Box<Unnamed>),
    /// A read that this node coordinates.
    Read(Box<ReadSession>),
    /// A request that was handed on.
    Forward(Box<Forward>),
    /// An addition to counters that waits for the own replica.
    Counting(Box<Counting>),
    /// Something that the own replica does for a peer.
    Served(Served),
    /// A hint on its way.
    Hint(Hinted),
    /// A read that is taking a step right now, on this lane's thread.
    Stepping,
}

impl Op {
    /// When something is to be done about it: its deadline, or before.
    fn due(&self) -> Instant {
        match self {
            Op::Write(write) => write.due(),
            Op::Unnamed(unnamed) => unnamed.look_at,
            Op::Read(read) => read.due(),
            Op::Forward(forward) => forward.deadline(),
            Op::Counting(counting) => counting.deadline().unwrap_or(NEVER),
            Op::Hint(hinted) => hinted.deadline,
            // The own replica always completes.
            Op::Served(_) | Op::Stepping => NEVER,
        }
    }

    fn waits_for(&self, node: NodeId) -> bool {
        match self {
            Op::Write(write) => write.waits_for(node),
            Op::Read(read) => read.waits_for(node),
            Op::Forward(forward) => forward.node == node,
            Op::Hint(hinted) => hinted.node == node,
            Op::Unnamed(_) | Op::Counting(_) | Op::Served(_) | Op::Stepping => false,
        }
    }
}

/// Of what nothing is to be done about.
const NEVER: Instant = Instant(u64::MAX);

/// The slab of a lane. An id is a slot and the generation of its use.
#[derive(Default)]
pub(super) struct Ops {
    slots: Slab<Slot>,
    generation: u32,
    /// Told when something comes while nothing was under way.
    begun: Arc<Notify>,
}

struct Slot {
    generation: u32,
    /// Beside the operation, so that a look at the deadlines of thousands touches none of them.
    due: Instant,
    op: Op,
}

impl Slot {
    fn id(&self, slot: usize) -> u64 {
        u64::from(self.generation) << 32 | slot as u64
    }
}

impl Ops {
    /// Nothing is under way; `begun` is told when that ends.
    pub(super) fn new(begun: Arc<Notify>) -> Ops {
        Ops { begun, ..Ops::default() }
    }

    /// Puts something under way and answers its id.
    pub(super) fn insert(&mut self, op: Op) -> u64 {
        if self.slots.is_empty() {
            self.begun.notify_one();
        }
        self.generation = self.generation.wrapping_add(1);
        let slot = self.slots.insert(Slot { generation: self.generation, due: op.due(), op });
        u64::from(self.generation) << 32 | slot as u64
    }

    /// The operation of an id; `None` if it is over.
    pub(super) fn get(&self, id: u64) -> Option<&Op> {
        let slot = self.slots.get((id & 0xffff_ffff) as usize)?;
        (u64::from(slot.generation) == id >> 32).then_some(&slot.op)
    }

    /// Changes the operation of an id, if there is one, and with it when it is due.
    pub(super) fn change<T>(&mut self, id: u64, change: impl FnOnce(&mut Op) -> T) -> Option<T> {
        let slot = self.slots.get_mut((id & 0xffff_ffff) as usize)?;
        if u64::from(slot.generation) != id >> 32 {
            return None;
        }
        let changed = change(&mut slot.op);
        slot.due = slot.op.due();
        Some(changed)
    }

    /// Puts another operation in the place of an id and answers the one that was there.
    pub(super) fn replace(&mut self, id: u64, op: Op) -> Option<Op> {
        self.change(id, |place| std::mem::replace(place, op))
    }

    /// Takes the operation of an id out if it is of the kind that `pick` accepts.
    pub(super) fn remove_if(&mut self, id: u64, pick: impl FnOnce(&Op) -> bool) -> Option<Op> {
        self.get(id).filter(|op| pick(op))?;
        self.slots.try_remove((id & 0xffff_ffff) as usize).map(|slot| slot.op)
    }

    /// Takes the operation of an id out.
    pub(super) fn remove(&mut self, id: u64) -> Option<Op> {
        self.remove_if(id, |_| true)
    }

    /// Ids of what is due.
    pub(super) fn due(&self, now: Instant) -> Vec<u64> {
        self.ids(|slot| slot.due <= now)
    }

    /// Ids of what waits for a node.
    pub(super) fn waiting_for(&self, node: NodeId) -> Vec<u64> {
        self.ids(|slot| slot.op.waits_for(node))
    }

    /// Ids of writes that this node coordinates.
    pub(super) fn ids_of_writes(&self) -> Vec<u64> {
        self.ids(|slot| matches!(slot.op, Op::Write(_)))
    }

    /// Whether a write that this node coordinates is in flight with a stamp at or before `through`.
    pub(super) fn has_write_through(&self, through: Stamp) -> bool {
        self.slots.iter().any(|(_, slot)| match &slot.op {
            Op::Write(write) => write.result.stamp <= through.0,
            Op::Counting(counting) => counting.stamp().is_some_and(|stamp| stamp <= through),
            _ => false,
        })
    }

    /// Whether nothing is under way.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether nothing is under way for peers.
    pub(super) fn serves_nobody(&self) -> bool {
        !self.slots.iter().any(|(_, slot)| matches!(slot.op, Op::Served(_)))
    }

    fn ids(&self, admit: impl Fn(&Slot) -> bool) -> Vec<u64> {
        self.slots.iter().filter(|(_, slot)| admit(slot)).map(|(at, slot)| slot.id(at)).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn whoever_keeps_deadlines_is_woken_by_the_first_and_by_no_other() {
        let begun = Arc::new(Notify::new());
        let mut ops = Ops::new(begun.clone());
        let is_told = || begun.notified().now_or_never().is_some();
        for _ in 0..2 {
            assert!(!is_told());
            let first = ops.insert(Op::Stepping);
            assert!(is_told());
            let second = ops.insert(Op::Stepping);
            assert!(!is_told());
            assert!(ops.remove(first).is_some() && !ops.is_empty());
            assert!(ops.remove(second).is_some() && ops.is_empty());
        }
    }
}
