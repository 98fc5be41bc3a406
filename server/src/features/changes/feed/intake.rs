//! Counts the answer to a pull against the node's memory. Its size is unknown until it arrives.

use bytes::Bytes;
use trefoil_cluster::feed::pull::{Change, Pulled};

use crate::memory::{ChangeCharge, ChangeMemory};

/// A mutation up to this size needs no room. The gateway's limits bound their sum.
const SMALL_MUTATION_BYTES: usize = 64 << 10;

const NO_ROOM: &str = "the serving node has no memory for a large write yet; raise limits.request_mib_in_flight";

/// Charges the answer against the node's memory. Without room, the vnodes that have a large mutation are discarded, and
/// the gateway pulls them again later.
pub(super) fn admit(memory: &ChangeMemory, pulled: &mut Pulled) -> ChangeCharge {
    let is_full = memory.is_full();
    let is_large = |change: &Change| change.mutation.len() > SMALL_MUTATION_BYTES;
    for (_, answer) in &mut pulled.vnodes {
        if is_full && answer.as_ref().is_ok_and(|found| found.changes.iter().any(is_large)) {
            *answer = Err(NO_ROOM.to_owned());
            memory.note_refusal();
        }
    }
    let charge = memory.charge(changes(pulled).map(|change| size_of::<Change>() + change.mutation.len()).sum());

    // Otherwise one waiting change would keep the whole message in memory.
    for change in changes(pulled) {
        change.mutation = Bytes::copy_from_slice(&change.mutation);
    }
    charge
}

fn changes(pulled: &mut Pulled) -> impl Iterator<Item = &mut Change> {
    pulled.vnodes.iter_mut().filter_map(|(_, answer)| answer.as_mut().ok()).flat_map(|found| &mut found.changes)
}

#[cfg(test)]
mod tests {
    use trefoil_cluster::feed::pull::{Mark, Rest, VnodeChanges};
    use trefoil_meta::metadata::Epoch;
    use trefoil_model::{MutationId, NodeId, Stamp, Vnode};

    use super::*;
    use crate::memory::Memory;

    fn one_change(bytes: usize) -> VnodeChanges {
        let id = MutationId { origin: NodeId(1), incarnation: 1, sequence: 1 };
        let changes = vec![Change { id, stamp: Stamp(1), mutation: vec![0_u8; bytes].into() }];
        VnodeChanges { changes, reported: Default::default(), rest: Rest::Nothing, reconciled: Stamp(0) }
    }

    #[test]
    fn only_large_mutations_wait_for_the_memory_of_other_consumers() {
        let memory = Memory::new(6 << 20);
        let whole = Pulled {
            epoch: Epoch { generation: 0, index: 1 },
            wall: Stamp(1),
            mark: Mark { incarnation: 1, count: 1 },
            changed: None,
            vnodes: vec![(Vnode(0), Ok(one_change(100))), (Vnode(1), Ok(one_change(2 << 20)))],
        };

        let mut pulled = whole.clone();
        let first = admit(&memory.changes.open(), &mut pulled);
        assert_eq!(pulled, whole);

        let _second = admit(&memory.changes.open(), &mut pulled);
        assert_eq!(pulled.vnodes, [whole.vnodes[0].clone(), (Vnode(1), Err(NO_ROOM.to_owned()))]);

        drop(first);
        assert_eq!(memory.total.used(), size_of::<Change>() + 100);
    }
}
