//! The event log: what happened to the cluster, and who or what caused it.
//!
//! Events are not in the metadata log, because the most important ones happen while it has no quorum. Each node keeps a
//! [`Journal`], and journals are merged. Every node derives the same events from a change of the metadata
//! ([`changes`]); merging keeps one of each. The metadata has its own history of the facts that undos and restores
//! depend on.

pub mod aftermath;
mod changes;
pub mod removal;

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Corrupt, NodeId, Result, Stamp, wire_enum, wire_struct};

use crate::legacy::event_text;
use crate::metadata::{ClusterState, Epoch};

pub use changes::changes;
use removal::{ListedEvent, Removal};

/// A journal keeps this many of the newest events.
pub const EVENTS_MAX: usize = 10_000;

/// The longest text or cause, in bytes. Longer ones are truncated.
const TEXT_BYTES_MAX: usize = 500;

const MAGIC: &[u8] = b"TRFLEVT1";
const SALT: u64 = 4;

/// The subject area of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A node starts, is down or up, joins, is replaced or retires; the voters change.
    Node,
    /// A plan changes the ring.
    Ring,
    /// A repair job.
    Repair,
    /// A backup.
    Backup,
    /// A restore.
    Restore,
    /// An administrator's call succeeded; a table or keyspace was truncated or dropped.
    Command,
}

impl Topic {
    /// All topics.
    pub const ALL: [Topic; 6] =
        [Topic::Node, Topic::Ring, Topic::Repair, Topic::Backup, Topic::Restore, Topic::Command];

    /// The word for it in filters and output.
    pub fn name(self) -> &'static str {
        match self {
            Topic::Node => "node",
            Topic::Ring => "ring",
            Topic::Repair => "repair",
            Topic::Backup => "backup",
            Topic::Restore => "restore",
            Topic::Command => "command",
        }
    }
}

/// One thing that happened.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// The subject area.
    pub topic: Topic,
    /// The description of what happened.
    pub text: String,
    /// For a change of the metadata: it lies after the first epoch, up to the second. A node may skip epochs.
    epochs: Option<(Epoch, Epoch)>,
    /// When a node first saw it, by that node's clock.
    pub at: Stamp,
    /// The person, command or condition that caused it.
    pub cause: String,
}

impl Event {
    /// An event that only one node records.
    pub fn new(at: Stamp, topic: Topic, text: &str, cause: &str) -> Event {
        let cut = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        Event { topic, text: cut(text), epochs: None, at, cause: cut(cause) }
    }

    /// Twelve hex digits that identify the event on every node. The ID of a TRUNCATE or DROP never changes. The ID of
    /// another change of the metadata can, if the node that saw it first skipped epochs.
    pub fn id(&self) -> String {
        let digest = match self.epochs {
            // The stored event has the removed ID only as the last word of its text.
            Some(_) if self.is_removal() => Sha256::of(self.text.rsplit(' ').next().unwrap_or_default()),
            Some((_, through)) => Sha256::of(format!("{through} {}", self.text)),
            None => Sha256::of(self.to_wire()),
        };
        hex::encode(&digest[..6])
    }

    /// Whether it records a TRUNCATE or DROP. No other change of the metadata has their topic.
    fn is_removal(&self) -> bool {
        self.epochs.is_some() && self.topic == Topic::Command
    }

    /// Whether both record the same occurrence.
    fn is_same(&self, other: &Event) -> bool {
        match (self.epochs, other.epochs) {
            (Some(ours), Some(theirs)) => self.text == other.text && ours.0 < theirs.1 && theirs.0 < ours.1,
            _ => self == other,
        }
    }
}

/// Events, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Journal(Vec<Event>);

impl Journal {
    /// The events, oldest first.
    pub fn events(&self) -> &[Event] {
        &self.0
    }

    /// The events, oldest first, with the removals that only the history in `state` still has.
    pub fn with_history(&self, state: &ClusterState) -> Vec<(Event, Option<Removal>)> {
        let mut recorded = BTreeMap::new();
        for (removal, event) in state.history().records().iter().filter_map(Removal::of_record) {
            recorded.insert(removal.event.clone(), (event, Some(removal)));
        }

        let mut all = Vec::new();
        for event in &self.0 {
            let id = event.is_removal().then(|| event.id());
            let removal = id.and_then(|id| match recorded.remove(&id) {
                Some((_, removal)) => removal.map(|removal| Removal { at: event.at, ..removal }),
                None => event_text::removal(&id, event.at, &event.text),
            });
            all.push((event.clone(), removal));
        }

        all.extend(recorded.into_values());
        all.cold_sort_by_key(|(event, _)| event.at);
        all
    }

    /// The result of `with_history`, in the form that restores need.
    pub fn listed(&self, state: &ClusterState) -> Vec<ListedEvent> {
        let listed =
            |(event, removal): (Event, _)| ListedEvent { id: event.id(), at: event.at, text: event.text, removal };
        self.with_history(state).into_iter().map(listed).collect()
    }

    /// Adds events. Of several records of one occurrence the earliest stays. Returns whether anything changed.
    pub fn merge(&mut self, events: impl IntoIterator<Item = Event>) -> bool {
        let mut all: Vec<Event> = events.into_iter().collect();
        if all.is_empty() {
            return false;
        }

        all.extend(self.0.iter().cloned());
        all.sort();
        all.dedup_by(|next, kept| {
            let is_same = kept.is_same(next);
            if is_same && next.at < kept.at {
                std::mem::swap(next, kept);
            }
            is_same
        });

        all.cold_sort_by_key(|event| event.at);
        all.drain(..all.len().saturating_sub(EVENTS_MAX));
        std::mem::replace(&mut self.0, all) != self.0
    }

    /// Adds the forced recovery that `node` has survived, unless the journal reaches into the generation that it began.
    pub fn record_recovery(&mut self, state: &ClusterState, node: NodeId, at: Stamp) {
        let mut known = self.0.iter().filter_map(|event| event.epochs);
        if known.all(|(_, through)| through.generation < state.epoch().generation) {
            self.merge(changes::forced_recovery(state, node, at));
        }
    }

    /// The bytes of the file, and of a message between nodes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put_frame(&mut out, SALT, &self.to_wire());
        out
    }

    /// Reads the output of [`Journal::encode`].
    pub fn decode(bytes: Bytes) -> Result<Journal> {
        const WHAT: &str = "event log";
        let frame = if bytes.starts_with(MAGIC) { bytes.slice(MAGIC.len()..) } else { Bytes::new() };
        match read_frame(&frame, SALT) {
            Framed::Whole(payload, taken) if taken == frame.len() => Journal::from_wire(WHAT, payload),
            _ => Err(Corrupt::new(WHAT, "wrong magic number, length or checksum").into()),
        }
    }
}

impl FromIterator<Event> for Journal {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Journal {
        let mut journal = Journal::default();
        journal.merge(events);
        journal
    }
}

wire_enum!(Topic { 1 => Node {}, 2 => Ring {}, 3 => Repair {}, 4 => Backup {}, 5 => Restore {}, 6 => Command {} });
wire_struct!(Event { at, topic, text, cause, epochs });
wire_struct!(Journal { 0 });

#[cfg(test)]
mod tests {
    use super::*;

    fn change(at: i64, after: u64, through: u64) -> Event {
        let epoch = |index| Epoch { generation: 0, index };
        Event {
            epochs: Some((epoch(after), epoch(through))),
            ..Event::new(Stamp(at), Topic::Node, "node 4 serves", "")
        }
    }

    #[test]
    fn a_change_that_several_nodes_saw_is_kept_once_and_a_repeated_one_twice() {
        let (first, second) = (change(10, 4, 5), change(50, 8, 9));
        let seen = [change(11, 4, 5), first.clone(), change(99, 1, 6), second.clone(), change(51, 7, 9)];
        let mut journal = Journal::from_iter(seen.clone());
        assert_eq!(journal.events(), [first, second]);
        assert!(!journal.merge(seen.into_iter().rev()));
    }

    #[test]
    fn the_newest_events_are_kept_and_long_texts_are_cut() {
        let event = |at| Event::new(Stamp(at), Topic::Command, &"€".repeat(200), "");
        let journal = Journal::from_iter((0..EVENTS_MAX as i64 + 5).map(event));
        assert_eq!((journal.events().len(), journal.events()[0].at), (EVENTS_MAX, Stamp(5)));
        assert_eq!(journal.events()[0].text.len(), 498);
    }
}
