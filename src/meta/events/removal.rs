//! The events that record a TRUNCATE or DROP, and what "just before" an event means.
//!
//! Such an event names the ID that was removed, and IDs never return. The metadata in the archived logs therefore shows
//! exactly when each node applied it, whatever its clock. Of any other event only a time by one node's clock is known.

use std::fmt;

use super::{Event, Topic};
pub use crate::metadata::Removed;
use trefoil_model::Stamp;

use crate::metadata::{ClusterState, Epoch, Fact, HistoryRecord};

/// How far an event's time may be from another node's clock, in microseconds. A margin would cost a restore writes.
pub const EVENT_SKEW_US_MAX: i64 = 500_000;

/// A command takes effect within this many microseconds of its start.
const COMMAND_US_MAX: i64 = 30_000_000;

/// A node records a change of the metadata within this many microseconds, by any node's clock.
pub(crate) const RECORDING_US_MAX: i64 = 5_000_000;

/// A restore to at most this many microseconds after a removal gets a warning.
pub const WARNED_US: i64 = 600_000_000;

/// Precedes the removed ID in the text of an event.
pub(crate) const BEFORE_ID: &str = "; its ID was ";

/// An event with the fields that nodes list and restores need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedEvent {
    /// The event's ID.
    pub id: String,
    /// The event's time.
    pub at: Stamp,
    /// The description of what happened.
    pub text: String,
    /// The removal that it records, if any.
    pub removal: Option<Removal>,
}

/// A TRUNCATE or DROP. It is displayed as its statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The ID of its event.
    pub event: String,
    /// When a node first saw it.
    pub at: Stamp,
    /// The ID of the table or keyspace that it removed.
    pub removed: Removed,
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name; empty for a keyspace.
    pub table: String,
    /// Whether the table kept its name, grants and quota.
    pub is_truncation: bool,
}

/// Where a restore to just before an event ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Before {
    /// Where the archived logs record this removal.
    Removal(Removal),
    /// At this HLC timestamp. No node gives it to a write that follows the event.
    Time(Stamp),
}

impl ListedEvent {
    /// Whether this event records a call that may have caused the removal.
    fn commands(&self, removal: &Removal) -> bool {
        let Some((_, object)) = self.text.split_once(": ") else { return false };
        let statement = object.to_ascii_uppercase().replace("TRUNCATE TABLE ", "TRUNCATE ");
        statement.eq_ignore_ascii_case(&removal.to_string())
            && (-EVENT_SKEW_US_MAX..=COMMAND_US_MAX).contains(&removal.at.0.saturating_sub(self.at.0))
    }
}

impl Before {
    /// Resolves the event with this ID. The event of a call stands for the removal that the call caused.
    pub fn event(events: &[ListedEvent], id: &str) -> Result<Before, String> {
        let Some(event) = events.iter().find(|event| event.id == id) else {
            return Err(format!("there is no event with the ID {id:.40?}; see `trefoil events`"));
        };
        if let Some(removal) = event.removal.clone() {
            return Ok(Before::Removal(removal));
        }

        let removals = events.iter().filter_map(|event| event.removal.clone());
        let mut caused: Vec<Removal> = removals.filter(|removal| event.commands(removal)).collect();
        if caused.len() > 1 {
            let ids: Vec<String> = caused.iter().map(|it| format!("{} at {}", it.event, it.at)).collect();
            return Err(format!(
                "event {id} is one of several such commands; use one of the events {}",
                ids.join(", ")
            ));
        }

        let time = Stamp(event.at.0.saturating_sub(EVENT_SKEW_US_MAX + 1));
        Ok(caused.pop().map_or(Before::Time(time), Before::Removal))
    }
}

impl Removal {
    /// The last removal of a table, unless it was dropped with its keyspace: that undo concerns other tables too.
    pub fn last_of(events: &[ListedEvent], keyspace: &str, table: &str) -> Result<Removal, String> {
        let removals = events.iter().filter_map(|event| event.removal.as_ref());
        let is_named = !keyspace.is_empty() && !table.is_empty();
        match removals.filter(|it| is_named && it.concerns((keyspace, table))).max_by_key(|it| it.at) {
            Some(removal) if !removal.table.is_empty() => Ok(removal.clone()),
            Some(removal) => Err(format!(
                "the last removal was {removal} at {}; to bring back all its tables, run `trefoil undo {}`",
                removal.at, removal.event
            )),
            None => Err(format!(
                "no TRUNCATE or DROP of {keyspace:.60}.{table:.60} is on record; for a DELETE, use `trefoil revert`"
            )),
        }
    }

    /// The removal that a record of the history states, if any, and its event.
    pub(super) fn of_record(record: &HistoryRecord) -> Option<(Removal, Event)> {
        let Fact::Removal { removed, is_truncation } = record.fact else { return None };
        let HistoryRecord { epoch, at, keyspace, table, .. } = record.clone();
        let text = match removed {
            Removed::Keyspace(id) => format!("keyspace {keyspace} was dropped{BEFORE_ID}{}", id.0),
            Removed::Table(id) if is_truncation => format!("table {keyspace}.{table} was truncated{BEFORE_ID}{}", id.0),
            Removed::Table(id) => format!("table {keyspace}.{table} was dropped{BEFORE_ID}{}", id.0),
        };

        let before = Epoch { index: epoch.index.saturating_sub(1), ..epoch };
        let event = Event { epochs: Some((before, epoch)), ..Event::new(at, Topic::Command, &text, "a command") };
        Some((Removal { event: event.id(), at, removed, keyspace, table, is_truncation }, event))
    }

    /// Whether it concerns a table, a keyspace if the table's name is empty, or the cluster if both are.
    pub fn concerns(&self, (keyspace, table): (&str, &str)) -> bool {
        (keyspace.is_empty() || keyspace == self.keyspace)
            && (table.is_empty() || self.table.is_empty() || table == self.table)
    }

    /// The removals of the `wanted` data that a restore to `at` follows closely. Without the `state` at that time, the
    /// result may include one that came a few seconds later.
    pub fn shortly_before(
        events: &[ListedEvent],
        wanted: (&str, &str),
        at: Stamp,
        state: Option<&ClusterState>,
    ) -> Vec<Removal> {
        let is_close =
            |event: &&ListedEvent| (-RECORDING_US_MAX..=WARNED_US).contains(&at.0.saturating_sub(event.at.0));
        let removals = events.iter().filter(is_close).filter_map(|event| event.removal.clone());
        removals.filter(|it| it.concerns(wanted) && state.is_none_or(|state| it.removed.is_gone(state))).collect()
    }

    /// The warning for a restore that follows it.
    pub fn warning(&self) -> String {
        let Removal { event, at, .. } = self;
        format!(
            "the time is at or shortly after {self} (event {event}, {at}), so the rows that it removed are missing; \
             use --before-event {event} in place of --at, or `trefoil undo {event}`"
        )
    }
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Removal { keyspace, table, .. } = self;
        match self.removed {
            Removed::Keyspace(_) => write!(f, "DROP KEYSPACE {keyspace}"),
            Removed::Table(_) if self.is_truncation => write!(f, "TRUNCATE {keyspace}.{table}"),
            Removed::Table(_) => write!(f, "DROP TABLE {keyspace}.{table}"),
        }
    }
}
