//! Walks one node's log in the source and the target of a mirror, side by side.

use std::ops::RangeInclusive;

use trefoil_model::NodeId;

use super::plan::{MirrorPlan, Need};
use crate::Result;
use crate::repository::listing::Listing;
use crate::repository::{Repository, layout};

/// An object that the target is to have.
pub(in crate::repository) struct Entry {
    pub(in crate::repository) key: String,
    /// The object's length in the source, or 0 if it is missing there.
    pub(in crate::repository) bytes: u64,
    /// The object's length in the target, if it exists there.
    pub(in crate::repository) there: Option<u64>,
    pub(super) need: Need,
}

/// The chunks of a log that are copied, in ascending order.
pub(in crate::repository) struct LogWalk<'a> {
    plan: &'a MirrorPlan<'a>,
    node: NodeId,
    source: Listing<'a>,
    target: Listing<'a>,
    /// The remaining chunks that manifests list, ascending by their start.
    listed: &'a [RangeInclusive<u64>],
    next: Option<u64>,
    last: u64,
}

impl<'a> LogWalk<'a> {
    pub(in crate::repository) fn new(
        (source, target): (&'a Repository, &'a Repository),
        plan: &'a MirrorPlan<'a>,
        node: NodeId,
        numbers: RangeInclusive<u64>,
    ) -> LogWalk<'a> {
        LogWalk {
            plan,
            node,
            source: Listing::new(source, layout::log_of(node)),
            target: Listing::new(target, layout::log_of(node)),
            listed: plan.logs.get(&node).map(|log| log.listed.as_slice()).unwrap_or_default(),
            next: Some(*numbers.start()),
            last: *numbers.end(),
        }
    }

    /// The next chunk, with its number.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<(u64, Entry)>> {
        while let Some(from) = self.next {
            while self.listed.first().is_some_and(|run| *run.end() < from) {
                self.listed = &self.listed[1..];
            }

            let listed = self.listed.first().map(|run| from.max(*run.start()));
            let stored = self.stored_from(from).await?;
            let Some(number) = listed.into_iter().chain(stored).min().filter(|it| *it <= self.last) else { break };
            self.next = number.checked_add(1);

            let need = if listed == Some(number) { Some(Need::Restore) } else { self.plan.need_of(self.node, number) };
            let Some(need) = need else { continue };
            let key = layout::chunk(self.node, number);
            let bytes = self.source.length(&key).await?.unwrap_or(0);
            let there = self.target.length(&key).await?;
            return Ok(Some((number, Entry { key, bytes, there, need })));
        }
        Ok(None)
    }

    /// The lowest chunk number in the source from `first` on.
    async fn stored_from(&mut self, first: u64) -> Result<Option<u64>> {
        let mut key = layout::chunk(self.node, first);
        while let Some(listed) = self.source.seek(&key).await? {
            match layout::parse_chunk(&listed.key) {
                Some((_, number)) => return Ok(Some(number)),
                // This is not one of Trefoil's objects. Continue at the lowest key after it.
                None => key = format!("{}\0", listed.key),
            }
        }
        Ok(None)
    }
}
