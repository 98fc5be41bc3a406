//! What an undo does to a row that was written both before and after the removal.

use super::book::Entry;
use super::command::{Merge, Step};
use super::request::{Action, Condition};
use super::viewpoint::{Presence, Version};

/// The rules of docs/restore.md, "Keys on both sides", for one row.
pub(super) struct Undo<'a> {
    pub removal: &'a Step,
    pub step: &'a Step,
    pub merge: Merge,
    /// Whether the row is among those that it has listed as kept, or that list is unknown.
    pub may_be_listed: bool,
    /// The row before the undo, with the writes that overlap it.
    pub live: Vec<Version<'a>>,
}

impl Undo<'_> {
    /// Whether the undo may leave the old row out.
    pub fn may_keep_row(&self, old: &[Version<'_>]) -> bool {
        self.live.iter().filter(|_| self.may_be_listed).any(|live| {
            let mut others = old.iter().filter(|old| old.entry.id != live.entry.id);
            match self.merge {
                Merge::All => false,
                Merge::None => others.next().is_some(),
                _ => others.any(|old| live.entry.write.condition.is_some() || !live.entry.beats(old.entry)),
            }
        })
    }

    /// Whether the undo must leave out an old action, so that a later write wins or a new claim stays unmixed.
    pub fn supersedes(&self, old: &Entry, action: Action) -> bool {
        // A claimed row that is not listed must look the same whether it is merged or left out. A model holds only one
        // of the two, so they take turns.
        let may_be_left_out = self.may_be_listed || self.step.command.0.is_multiple_of(2);

        let is_later = |live: &&Version<'_>| self.removal.span.precedes(live.entry.span) && live.entry.id != old.id;
        self.live.iter().filter(|live| live.presence == Presence::Must).filter(is_later).any(|live| {
            // A value with a TTL may have become a tombstone.
            let value = action.written_cell().filter(|_| old.write.ttl_s.is_none());
            let collides = match value {
                Some(cell) => live.action.covers(cell),
                None => old.beats(live.entry) && self.would_hide(action, live),
            };
            let is_compared = live.entry.span.precedes(self.step.span);
            let overrides = collides && is_compared;
            let is_claim = live.entry.write.condition == Some(Condition::NotExists);
            let mixes_claims = value.is_some() && is_claim && (!is_compared || may_be_left_out);

            match self.merge {
                Merge::All => false,
                Merge::Conditional => overrides,
                Merge::None | Merge::Plain => overrides || mixes_claims,
            }
        })
    }

    /// Whether `live` is sure to be a visible value within the reach of `tombstone`.
    fn would_hide(&self, tombstone: Action, live: &Version<'_>) -> bool {
        let Some(cell) = live.action.written_cell().filter(|cell| tombstone.covers(*cell)) else { return false };
        let mut rivals = self.live.iter().filter(|other| other.entry.id != live.entry.id && other.action.covers(cell));
        live.entry.write.ttl_s.is_none() && rivals.all(|other| live.entry.beats(other.entry))
    }
}
