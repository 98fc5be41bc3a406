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
//! Retired nodes whose incarnations are all dropped are listed as ranges of IDs instead. There are at most as many
//! ranges as nodes that remain, plus one.
//!
//! **Invariant:** a set lists no incarnation below its own watermarks, so replicas with the same data have equal
//! values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_model::codec::varint::{Reader, put_varint, put_zigzag};
use trefoil_model::{MutationId, NodeId, Result, Stamp};

use super::ReceivedSet;

/// The encoded size of one incarnation watermark.
const FLOOR_BYTES: usize = 12;

/// Marks a range of retired origins in the encoding. It takes the place of an origin, which is never 0.
const RANGE_MARK: u32 = 0;

/// The incarnation watermark of each origin. Every earlier incarnation is *settled*: each of its mutations is on all
/// replicas, or void.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IncarnationWatermarks {
    /// The individual watermarks. None of these origins is in `retired`.
    each: BTreeMap<NodeId, u64>,
    /// The origins whose incarnations are all settled, as ascending ranges that do not touch.
    retired: Vec<Origins>,
}

/// An inclusive range of node IDs.
pub(crate) type Origins = (u32, u32);

impl IncarnationWatermarks {
    /// The incarnation watermark of an origin, or 0 if none of its incarnations is settled.
    pub fn of(&self, origin: NodeId) -> u64 {
        if self.has_retired((origin.0, origin.0)) { u64::MAX } else { self.each.get(&origin).copied().unwrap_or(0) }
    }

    /// The origins that have an individual watermark, in ascending order, each with that watermark.
    pub(crate) fn by_origin(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.each.iter().map(|(origin, below)| (*origin, *below))
    }

    /// The origins whose watermark is higher here than in `other`, each with the higher watermark.
    pub fn higher_than(&self, other: &IncarnationWatermarks) -> impl Iterator<Item = (NodeId, u64)> {
        let ranges = self.retired.iter().filter(|origins| !other.has_retired(**origins));
        let retired = ranges.flat_map(|(first, last)| *first..=*last).map(|origin| (NodeId(origin), u64::MAX));
        self.by_origin().chain(retired).filter(|(origin, below)| other.of(*origin) < *below)
    }

    fn has_retired(&self, (first, last): Origins) -> bool {
        let at = self.retired.partition_point(|(_, end)| *end < first);
        self.retired.get(at).is_some_and(|(start, end)| *start <= first && last <= *end)
    }

    /// Whether any of these origins has an incarnation watermark.
    pub(crate) fn has_any_of(&self, (first, last): Origins) -> bool {
        self.each.range(NodeId(first)..=NodeId(last)).next().is_some()
            || self.retired.iter().any(|(start, end)| *start <= last && first <= *end)
    }

    /// Raises the watermark of an origin to `below`. A lower value is ignored.
    pub fn raise(&mut self, origin: NodeId, below: u64) {
        if below > self.of(origin) {
            self.each.insert(origin, below);
        }
    }

    /// Lowers the watermark of an origin to `below`.
    pub fn lower(&mut self, origin: NodeId, below: u64) {
        if let Some(at) = self.retired.iter().position(|(first, last)| (*first..=*last).contains(&origin.0)) {
            let (first, last) = self.retired[at];
            let before = (first < origin.0).then(|| (first, origin.0 - 1));
            let after = (origin.0 < last).then(|| (origin.0 + 1, last));
            self.retired.splice(at..=at, before.into_iter().chain(after));
        }

        self.each.remove(&origin);
        self.raise(origin, below);
    }

    /// Settles all incarnations of these origins.
    pub fn retire(&mut self, (first, last): Origins) {
        let start = self.retired.partition_point(|(_, end)| end.saturating_add(1) < first);
        let end = self.retired.partition_point(|(start, _)| *start <= last.saturating_add(1));
        let touching = &self.retired[start..end];
        let merged = touching.iter().fold((first, last), |all, one| (all.0.min(one.0), all.1.max(one.1)));

        self.retired.splice(start..end, [merged]);
        self.each.retain(|origin, _| !(first..=last).contains(&origin.0));
    }

    /// Raises every watermark to at least that of `other`.
    pub fn join(&mut self, other: &IncarnationWatermarks) {
        for origins in &other.retired {
            if !self.has_retired(*origins) {
                self.retire(*origins);
            }
        }
        for (origin, below) in &other.each {
            self.raise(*origin, *below);
        }
    }

    /// Whether every watermark is at least as high as that of `other`.
    pub fn covers(&self, other: &IncarnationWatermarks) -> bool {
        other.each.iter().all(|(origin, below)| self.of(*origin) >= *below)
            && other.retired.iter().all(|origins| self.has_retired(*origins))
    }

    /// Removes the settled incarnations from `set`.
    pub fn settle(&self, set: &mut ReceivedSet) {
        let settled = set.runs().filter(|(origin, incarnation, _)| *incarnation < self.of(*origin));
        for origin in settled.map(|(origin, ..)| origin).collect::<Vec<NodeId>>() {
            set.forget(origin, self.of(origin));
        }
    }

    /// Whether no origin has a settled incarnation.
    pub fn is_empty(&self) -> bool {
        self.each.is_empty() && self.retired.is_empty()
    }

    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, (self.retired.len() + self.each.len()) as u64);
        for (first, last) in &self.retired {
            out.extend([RANGE_MARK, *first, *last].into_iter().flat_map(u32::to_le_bytes));
        }
        for (origin, below) in &self.each {
            out.extend_from_slice(&origin.0.to_le_bytes());
            out.extend_from_slice(&below.to_le_bytes());
        }
    }

    /// Decodes the output of [`IncarnationWatermarks::encode`].
    pub fn decode(reader: &mut Reader) -> Result<IncarnationWatermarks> {
        let mut watermarks = IncarnationWatermarks::default();
        for _ in 0..reader.count(FLOOR_BYTES)? {
            let origin = NodeId(reader.u32()?);
            let is_valid = if origin.0 == RANGE_MARK {
                let first = reader.u32()?;
                let last = reader.u32()?;
                let is_apart = watermarks.retired.last().is_none_or(|(_, end)| end.saturating_add(1) < first);
                watermarks.retired.push((first, last));
                is_apart && watermarks.each.is_empty() && (1..=last).contains(&first)
            } else {
                let below = reader.u64()?;
                let is_next = watermarks.each.keys().next_back() < Some(&origin);
                let is_new = below > watermarks.of(origin);
                watermarks.each.insert(origin, below);
                is_next && is_new
            };

            if !is_valid {
                return Err(reader.corrupt("incarnation watermarks are 0 or not in ascending order of origin").into());
            }
        }

        Ok(watermarks)
    }
}

/// A replica's state for one keyspace vnode, as it is reported: its received set and its incarnation watermarks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReportedState {
    watermarks: IncarnationWatermarks,
    set: ReceivedSet,
}

trefoil_model::wire_as!(ReportedState, |reported, out| reported.encode(out), |reader| ReportedState::decode(reader));

impl ReportedState {
    /// Combines a set with watermarks, removing the settled incarnations from the set.
    pub fn new(mut set: ReceivedSet, watermarks: IncarnationWatermarks) -> ReportedState {
        watermarks.settle(&mut set);
        ReportedState { watermarks, set }
    }

    /// The mutation IDs that are listed explicitly.
    pub fn set(&self) -> &ReceivedSet {
        &self.set
    }

    /// The incarnation watermarks. Mutation IDs below them are settled, and therefore not listed.
    pub fn watermarks(&self) -> &IncarnationWatermarks {
        &self.watermarks
    }

    /// Whether the mutation ID is listed. A settled ID never is, regardless of whether it was received or is void.
    pub fn lists(&self, name: MutationId) -> bool {
        self.set.contains(name)
    }

    /// Whether every mutation ID that `other` has is listed or settled here.
    pub fn covers(&self, other: &ReportedState) -> bool {
        self.watermarks.covers(&other.watermarks) && self.set.covers(&other.above(&self.watermarks))
    }

    /// The mutation IDs that `other` lists, and that are neither listed nor settled here.
    pub fn lacks(&self, other: &ReportedState) -> ReceivedSet {
        other.above(&self.watermarks).difference(&self.set)
    }

    /// Adds the mutation IDs and watermarks of `other`.
    pub fn join(&mut self, other: &ReportedState) {
        self.watermarks.join(&other.watermarks);
        self.set.union(&other.set);
        *self = ReportedState::new(std::mem::take(&mut self.set), std::mem::take(&mut self.watermarks));
    }

    /// The listed mutation IDs that `floors` does not settle.
    pub fn above(&self, watermarks: &IncarnationWatermarks) -> Cow<'_, ReceivedSet> {
        if self.watermarks.covers(watermarks) {
            return Cow::Borrowed(&self.set);
        }
        let mut set = self.set.clone();
        watermarks.settle(&mut set);
        Cow::Owned(set)
    }

    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.watermarks.encode(out);
        self.set.encode(out);
    }

    /// Decodes the output of [`ReportedState::encode`].
    pub fn decode(reader: &mut Reader) -> Result<ReportedState> {
        let watermarks = IncarnationWatermarks::decode(reader)?;
        let set = ReceivedSet::decode(reader)?;
        if set.runs().any(|(origin, incarnation, _)| incarnation < watermarks.of(origin)) {
            return Err(reader.corrupt("a run is below its origin's incarnation watermark").into());
        }
        Ok(ReportedState { watermarks, set })
    }
}

/// The reconciled watermark and incarnation watermarks of a keyspace vnode, which the manifest stores with its received
/// set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reconciled {
    /// The reconciled watermark: every mutation at or below this HLC timestamp is on all replicas, or void.
    pub through: Stamp,
    /// The watermarks of the incarnations that lie entirely below `through`, and that the set need not list.
    pub watermarks: IncarnationWatermarks,
}

impl Reconciled {
    /// Appends the encoding (docs/formats.md, "told").
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_zigzag(out, self.through.0);
        self.watermarks.encode(out);
    }

    /// Decodes the output of [`Reconciled::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Reconciled> {
        Ok(Reconciled { through: Stamp(reader.zigzag()?), watermarks: IncarnationWatermarks::decode(reader)? })
    }
}
