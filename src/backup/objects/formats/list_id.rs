//! The IDs of the lists in which a prune marks log chunks and SSTables for deletion.
//!
//! ```text
//! id   ff | kind u8 | partition u32 | sequence u32 | run u48       big-endian; kind 1: a node's log, 2: SSTables
//! ```
//!
//! The ID says which keys a list can hold, so a reader fetches only the lists that concern it. One run's lists of a
//! partition hold ascending keys in the order of their sequence. Readers that do not know this layout read every list.

use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use crate::objects::needed::FILE_PARTITIONS;

/// The first two bytes of an ID. A UUID of version 7 begins with its time, which has `ff` there only after the year 10000.
const LOG: u16 = 0xff01;
const FILES: u16 = 0xff02;

const RUN_MASK: u64 = (1 << 48) - 1;

/// A range of keys that is pruned by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Partition {
    /// The log chunks of a node.
    Log(NodeId),
    /// The SSTables whose hash begins with this hex digit.
    Files(u8),
}

/// The ID of a list that belongs to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListId {
    /// The partition.
    pub partition: Partition,
    /// The list's position among the run's lists of the partition.
    pub sequence: u32,
    /// The run's identifier, from [`ListId::run_of`].
    pub run: u64,
}

impl ListId {
    /// Identifies a run that began at `now` and found `lists` lists. An interrupted run that is repeated under the same
    /// ID finds more lists, and so collides with none of its own.
    pub fn run_of(prune: Uuid, now: Stamp, lists: usize) -> u64 {
        let mut digest = Sha256::new();
        digest.update(prune.as_bytes());
        digest.update(now.0.to_le_bytes());
        digest.update((lists as u64).to_le_bytes());
        digest.finish()[..6].iter().fold(0_u64, |run, byte| (run << 8) | u64::from(*byte))
    }

    /// The ID as the UUID that the list and its key use.
    pub fn uuid(self) -> Uuid {
        let (kind, partition) = match self.partition {
            Partition::Log(node) => (LOG, node.0),
            Partition::Files(digit) => (FILES, u32::from(digit)),
        };
        let place = (u128::from(kind) << 64) | (u128::from(partition) << 32) | u128::from(self.sequence);
        Uuid::from_u128((place << 48) | u128::from(self.run & RUN_MASK))
    }

    /// Parses an ID. Returns `None` if it has another layout; such a list may hold any key.
    pub fn parse(id: Uuid) -> Option<ListId> {
        let id = id.as_u128();
        let number = (id >> 80) as u32;
        let partition = match (id >> 112) as u16 {
            LOG => Partition::Log(NodeId(number)),
            FILES if number < u32::from(FILE_PARTITIONS) => Partition::Files(number as u8),
            _ => return None,
        };
        Some(ListId { partition, sequence: (id >> 48) as u32, run: (id as u64) & RUN_MASK })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_their_layout_and_no_other_id_is_taken_for_one() {
        for (partition, text) in [
            (Partition::Log(NodeId(0x0102_0304)), "ff010102-0304-0000-0007-a1a2a3a4a5a6"),
            (Partition::Files(15), "ff020000-000f-0000-0007-a1a2a3a4a5a6"),
        ] {
            let id = ListId { partition, sequence: 7, run: 0xa1a2_a3a4_a5a6 };
            assert_eq!((id.uuid().to_string().as_str(), ListId::parse(id.uuid())), (text, Some(id)));
        }
        for other in [0, 0x019c_0000_0000_7000 << 64, 0xff02_0000_0010 << 80, u128::MAX] {
            assert_eq!(ListId::parse(Uuid::from_u128(other)), None);
        }
    }
}
