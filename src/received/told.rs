//! A replica's reported state for one keyspace vnode: its received set, and an incarnation watermark ("floor") per
//! origin.
//!
//! ```text
//!  floors   n1 below 1702      each mutation of an earlier incarnation of n1 is on every replica or permanently void
//!  set      n1 1702: 1──412   n2 1690: 1──87 90──95
//! ```
//!
//! Without the watermark, a node that restarts often would make the sets grow forever. Once all mutations of an
//! incarnation are below the reconciled watermark, replicas drop it from their sets. They do so at different times, and
//! a set that dropped an incarnation must not look like one that missed it, so the watermark records what was dropped.
//!
//! **Invariant:** a set lists no incarnation below its own watermarks, so replicas with the same data have equal
//! values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::ReceivedSet;
use crate::Result;
use crate::codec::varint::{Reader, put_varint, put_zigzag};
use crate::model::{MutationName, NodeId, Stamp};

/// Bytes of one floor.
const FLOOR_BYTES: usize = 12;

/// Per origin, the incarnation before which every run is settled: each of its names is in all replicas or void.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Floors(BTreeMap<NodeId, u64>);

impl Floors {
    /// The floor of an origin; 0 if none of its runs is settled.
    pub fn of(&self, origin: NodeId) -> u64 {
        self.0.get(&origin).copied().unwrap_or(0)
    }

    /// The origins that have a floor, ascending, each with it.
    pub(crate) fn by_origin(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.0.iter().map(|(origin, below)| (*origin, *below))
    }

    /// Raises the floor of an origin. A lower one than before changes nothing.
    pub fn raise(&mut self, origin: NodeId, below: u64) {
        if below > self.of(origin) {
            self.0.insert(origin, below);
        }
    }

    /// Raises every floor to that of `other`.
    pub fn join(&mut self, other: &Floors) {
        other.0.iter().for_each(|(origin, below)| self.raise(*origin, *below));
    }

    /// Whether no floor of `other` is higher.
    pub fn covers(&self, other: &Floors) -> bool {
        other.0.iter().all(|(origin, below)| self.of(*origin) >= *below)
    }

    /// Lets a set go of the runs that are settled.
    pub fn settle(&self, set: &mut ReceivedSet) {
        self.0.iter().for_each(|(origin, below)| {
            set.forget(*origin, *below);
        });
    }

    /// Whether no run of anybody is settled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (origin, below) in &self.0 {
            out.extend_from_slice(&origin.0.to_le_bytes());
            out.extend_from_slice(&below.to_le_bytes());
        }
    }

    /// Reads what [`Floors::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Floors> {
        let mut floors = BTreeMap::new();
        let mut previous = None;
        for _ in 0..reader.count(FLOOR_BYTES)? {
            let (origin, below) = (NodeId(reader.u32()?), reader.u64()?);
            if previous >= Some(origin) || below == 0 {
                return Err(reader.corrupt("incarnation watermarks are 0 or not in ascending order of origin").into());
            }
            previous = Some(origin);
            floors.insert(origin, below);
        }
        Ok(Floors(floors))
    }
}

/// What a replica has of one slice.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Told {
    floors: Floors,
    set: ReceivedSet,
}

impl Told {
    /// This set, without the runs that are settled.
    pub fn new(mut set: ReceivedSet, floors: Floors) -> Told {
        floors.settle(&mut set);
        Told { floors, set }
    }

    /// The names that are listed.
    pub fn set(&self) -> &ReceivedSet {
        &self.set
    }

    /// What is settled and therefore not listed.
    pub fn floors(&self) -> &Floors {
        &self.floors
    }

    /// Whether the name is listed. A settled one is not, whether it was received once or is void.
    pub fn lists(&self, name: MutationName) -> bool {
        self.set.contains(name)
    }

    /// Whether everything that `other` has is here: listed, or settled.
    pub fn covers(&self, other: &Told) -> bool {
        self.floors.covers(&other.floors) && self.set.covers(&other.above(&self.floors))
    }

    /// What `other` has and is neither listed nor settled here.
    pub fn lacks(&self, other: &Told) -> ReceivedSet {
        other.above(&self.floors).difference(&self.set)
    }

    /// Adds all that `other` has.
    pub fn join(&mut self, other: &Told) {
        self.floors.join(&other.floors);
        self.set.union(&other.set);
        *self = Told::new(std::mem::take(&mut self.set), std::mem::take(&mut self.floors));
    }

    /// The names that are listed and not settled by these floors.
    pub fn above(&self, floors: &Floors) -> Cow<'_, ReceivedSet> {
        if self.floors.covers(floors) {
            return Cow::Borrowed(&self.set);
        }
        let mut set = self.set.clone();
        floors.settle(&mut set);
        Cow::Owned(set)
    }

    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.floors.encode(out);
        self.set.encode(out);
    }

    /// Reads what [`Told::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Told> {
        let (floors, set) = (Floors::decode(reader)?, ReceivedSet::decode(reader)?);
        if set.runs().any(|(origin, incarnation, _)| incarnation < floors.of(origin)) {
            return Err(reader.corrupt("a run is below its origin's incarnation watermark").into());
        }
        Ok(Told { floors, set })
    }
}

/// What is known to be in all replicas of a slice, as the manifest keeps it beside the set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reconciled {
    /// Every mutation stamped here or before is in all replicas, or void.
    pub through: Stamp,
    /// The runs that are wholly below it, and that the set need not list any more.
    pub floors: Floors,
}

impl Reconciled {
    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_zigzag(out, self.through.0);
        self.floors.encode(out);
    }

    /// Reads what [`Reconciled::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Reconciled> {
        Ok(Reconciled { through: Stamp(reader.zigzag()?), floors: Floors::decode(reader)? })
    }
}
