//! Reads removals, rewinds and undos from the texts of events. The history in the metadata begins at cluster level 5,
//! and evicts its oldest records, so only the event log knows of an earlier TRUNCATE or DROP and of what followed it.
//! The words are those that the releases have written.

use trefoil_model::{KeyspaceId, Stamp, TableId};
use uuid::Uuid;

use crate::events::removal::{BEFORE_ID, Before, ListedEvent, RECORDING_US_MAX, Removal, Removed};

/// The removal that an event records, if any.
pub(crate) fn removal(event: &str, at: Stamp, text: &str) -> Option<Removal> {
    let (what, id) = text.split_once(BEFORE_ID)?;
    let (subject, verb) = what.split_once(" was ")?;
    let (removed, (keyspace, table)) = match subject.split_once(' ')? {
        ("table", name) => (Removed::Table(TableId(id.parse().ok()?)), name.split_once('.')?),
        ("keyspace", name) => (Removed::Keyspace(KeyspaceId(id.parse().ok()?)), (name, "")),
        _ => return None,
    };

    let keyspace = keyspace.to_owned();
    let table = table.to_owned();
    let is_truncation = verb == "truncated";
    Some(Removal { event: event.to_owned(), at, removed, keyspace, table, is_truncation })
}

/// When partitions of a table were rewound to a time that may follow the `removal`.
pub(crate) fn partition_rewind(events: &[ListedEvent], table: &str, removal: &Removal) -> Option<Stamp> {
    let subject = format!(": partitions of table {}.{table} to ", removal.keyspace);
    let is_match = |event: &&ListedEvent| {
        let target = event.text.split_once(&subject);
        let Some((target, rest)) = target.and_then(|(_, rest)| rest.split_once(" (keys: ")) else { return false };

        let before = match target.strip_prefix("before event ") {
            Some(id) => Before::event(events, id).ok(),
            None => target.parse::<jiff::Timestamp>().ok().map(|time| Before::Time(Stamp(time.as_microsecond()))),
        };
        let is_earlier = before.is_some_and(|before| match before {
            Before::Removal(other) => other.removed == removal.removed,
            Before::Time(time) => time.0 < removal.at.0.saturating_sub(RECORDING_US_MAX),
        });
        event.at > removal.at && rest.contains("; undo with --at ") && !is_earlier
    };
    events.iter().find(is_match).map(|event| event.at)
}

/// Whether an event records that this rewind has replaced its tables.
pub(crate) fn has_complete_rewind(events: &[ListedEvent], rewind: Uuid) -> bool {
    let text = format!("rewind {rewind} is complete");
    events.iter().any(|event| event.text.starts_with(&text))
}

/// Whether the `removal` is known to be undone. Events do not say to which undo an outcome belongs, so any load that
/// was cancelled since its latest undo began, and any rewind, leaves that in doubt.
pub(crate) fn is_undone(events: &[ListedEvent], removal: &Removal) -> bool {
    let command = format!("Undo/RunUndo: event {} ", removal.event);
    let Some(began) = events.iter().rfind(|event| event.text.starts_with(&command)) else { return false };

    let mut outcomes = events.iter().filter(|event| event.at >= began.at).filter_map(|event| {
        let (kind, rest) = event.text.split_once(' ')?;
        Some((kind, rest.split_once(' ')?.1))
    });
    !outcomes.any(|(kind, outcome)| match kind {
        "undo" | "restore" => outcome == "was cancelled",
        "rewind" => outcome.starts_with("is complete"),
        _ => false,
    })
}
