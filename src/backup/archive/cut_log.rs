//! A summary of one node's log from its part up to the cut, kept by the driver of a backup.

use trefoil_model::{NodeId, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;

use crate::objects::{Chain, Incomplete, Listed, LogChunkHead, Part};

/// The chunks after a part that have been read so far. A chunk takes 48 bytes here, unless it has cluster states.
pub struct CutLog {
    node: NodeId,
    first: u64,
    /// The part's position.
    position: Position,
    /// The length and hash of each chunk, where they are known.
    pub objects: Vec<Option<Listed>>,
    /// The headers that record cluster states, without their mutation IDs.
    pub with_states: Vec<LogChunkHead>,
    /// The end and the closed timestamp of the last chunk.
    last: Option<(Position, Stamp)>,
    /// The first chunk that does not continue the one before.
    gap: Option<u64>,
}

impl CutLog {
    /// The log after a part, without chunks.
    pub fn after(part: &Part) -> CutLog {
        CutLog {
            node: part.node,
            first: part.first_chunk,
            position: part.position,
            objects: Vec::new(),
            with_states: Vec::new(),
            last: None,
            gap: None,
        }
    }

    /// The node that wrote the log.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The number of the first chunk.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next chunk.
    pub fn next(&self) -> u64 {
        self.first + self.objects.len() as u64
    }

    /// Whether the last chunk closes the cut, so that no further one is needed.
    pub fn reaches(&self, cut: Stamp) -> bool {
        self.last.is_some_and(|(to, closed)| closed >= cut && to >= self.position)
    }

    /// Adds the [next](CutLog::next) chunk.
    pub fn push(&mut self, head: LogChunkHead, object: Option<Listed>) {
        let follows = self.last.map_or(head.from <= self.position, |(to, _)| to == head.from);
        if !follows {
            self.gap = self.gap.or(Some(self.next()));
        }

        self.last = Some((head.to, head.reported));
        self.objects.push(object);
        if !head.states.is_empty() {
            self.with_states.push(LogChunkHead { names: ReceivedSets::new(), ..head });
        }
    }

    /// The verdict of [`Chain::of`], provided that no chunk was added after one that [reaches](CutLog::reaches) `cut`.
    pub fn chain(&self, cut: Stamp) -> Result<Chain, Incomplete> {
        match self.gap {
            Some(chunk) => Err(Incomplete::Gap { node: self.node, chunk }),
            None if self.reaches(cut) => Ok(Chain { chunks: self.objects.len() }),
            None => Err(Incomplete::NotClosed { node: self.node, reported: self.last.map(|(_, closed)| closed) }),
        }
    }
}
