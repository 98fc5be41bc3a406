//! The events that record a TRUNCATE or DROP, and what "just before" an event means.
//!
//! Such an event names the ID that was removed, and IDs never return. The metadata in the archived logs therefore shows
//! exactly when each node applied it, whatever its clock. Of any other event only a time by one node's clock is known.

use std::fmt;

use crate::metadata::{ClusterState, RewindPhase};
use crate::model::{KeyspaceId, Stamp, Table, TableId};

/// How far the clocks of two nodes may be apart, in microseconds.
const CLOCKS_APART_US: i64 = 500_000;

/// A command takes effect within this many microseconds of its start.
const COMMAND_US_MAX: i64 = 30_000_000;

/// A node records a change of the metadata within this many microseconds, by any node's clock.
const RECORDING_US_MAX: i64 = 5_000_000;

/// A restore to at most this many microseconds after a removal gets a warning.
pub const WARNED_US: i64 = 600_000_000;

const BEFORE_ID: &str = "; its ID was ";

/// What a TRUNCATE or DROP has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removed {
    /// One table ID. After a TRUNCATE the table continues under another.
    Table(TableId),
    /// A keyspace with its tables.
    Keyspace(KeyspaceId),
}

impl Removed {
    /// Whether `state` is from after the removal.
    pub fn is_gone(self, state: &ClusterState) -> bool {
        match self {
            Removed::Table(table) => state.is_dropped(table),
            Removed::Keyspace(keyspace) => state.is_keyspace_dropped(keyspace),
        }
    }
}

/// An event, as far as nodes list it and restores need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedEvent {
    /// Its ID.
    pub id: String,
    /// Its time.
    pub at: Stamp,
    /// What happened.
    pub text: String,
}

/// A TRUNCATE or DROP. It is displayed as its statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The ID of its event.
    pub event: String,
    /// When a node first saw it.
    pub at: Stamp,
    /// What it removed.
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
    /// The removal that this event records, if any.
    pub fn removal(&self) -> Option<Removal> {
        let (what, id) = self.text.split_once(BEFORE_ID)?;
        let (subject, verb) = what.split_once(" was ")?;
        let (removed, (keyspace, table)) = match subject.split_once(' ')? {
            ("table", name) => (Removed::Table(TableId(id.parse().ok()?)), name.split_once('.')?),
            ("keyspace", name) => (Removed::Keyspace(KeyspaceId(id.parse().ok()?)), (name, "")),
            _ => return None,
        };
        let (keyspace, table, is_truncation) = (keyspace.to_owned(), table.to_owned(), verb == "truncated");
        Some(Removal { event: self.id.clone(), at: self.at, removed, keyspace, table, is_truncation })
    }

    /// Whether this event records the start of a rewind of partitions of a table, given as `keyspace.name`, to a time
    /// that may follow the `removal`.
    pub(crate) fn rewinds_partitions_after(&self, table: &str, removal: &Removal, events: &[ListedEvent]) -> bool {
        let target = self.text.split_once(&format!(": partitions of table {table} to "));
        let Some((target, rest)) = target.and_then(|(_, rest)| rest.split_once(" (keys: ")) else { return false };

        let before = match target.strip_prefix("before event ") {
            Some(id) => Before::event(events, id).ok(),
            None => target.parse::<jiff::Timestamp>().ok().map(|time| Before::Time(Stamp(time.as_microsecond()))),
        };
        let is_earlier = before.is_some_and(|before| match before {
            Before::Removal(other) => other.removed == removal.removed,
            Before::Time(time) => time.0 < removal.at.0.saturating_sub(RECORDING_US_MAX),
        });
        self.at > removal.at && rest.contains("; undo with --at ") && !is_earlier
    }

    /// Whether this event records the start of an undo of the removal.
    pub(crate) fn undoes(&self, removal: &Removal) -> bool {
        let event = self.text.strip_prefix("Undo/RunUndo: event ").and_then(|rest| rest.split_once(' '));
        event.is_some_and(|(id, _)| id == removal.event)
    }

    /// Whether this event records a call that may have caused the removal.
    fn commands(&self, removal: &Removal) -> bool {
        let Some((_, object)) = self.text.split_once(": ") else { return false };
        let statement = object.to_ascii_uppercase().replace("TRUNCATE TABLE ", "TRUNCATE ");
        statement.eq_ignore_ascii_case(&removal.to_string())
            && (-CLOCKS_APART_US..=COMMAND_US_MAX).contains(&removal.at.0.saturating_sub(self.at.0))
    }
}

impl Before {
    /// Resolves the event with this ID. That of a call stands for the removal that the call caused.
    pub fn event(events: &[ListedEvent], id: &str) -> Result<Before, String> {
        let Some(event) = events.iter().find(|event| event.id == id) else {
            return Err(format!("there is no event with the ID {id:.40?}; see `trefoil events`"));
        };
        if let Some(removal) = event.removal() {
            return Ok(Before::Removal(removal));
        }
        let removals = events.iter().filter_map(ListedEvent::removal);
        let mut caused: Vec<Removal> = removals.filter(|removal| event.commands(removal)).collect();
        if caused.len() > 1 {
            let ids: Vec<String> = caused.iter().map(|it| format!("{} at {}", it.event, it.at)).collect();
            return Err(format!(
                "event {id} is one of several such commands; use one of the events {}",
                ids.join(", ")
            ));
        }
        let time = Stamp(event.at.0.saturating_sub(CLOCKS_APART_US + 1));
        Ok(caused.pop().map_or(Before::Time(time), Before::Removal))
    }
}

impl Removal {
    /// Whether it concerns a table, a keyspace if the table's name is empty, or the cluster if both are.
    pub fn concerns(&self, (keyspace, table): (&str, &str)) -> bool {
        (keyspace.is_empty() || keyspace == self.keyspace)
            && (table.is_empty() || self.table.is_empty() || table == self.table)
    }

    /// The removals of what is `wanted` that a restore to `at` follows closely. Without the `state` at that time, the
    /// result may include one that came a few seconds later.
    pub fn shortly_before(
        events: &[ListedEvent],
        wanted: (&str, &str),
        at: Stamp,
        state: Option<&ClusterState>,
    ) -> Vec<Removal> {
        let is_close =
            |event: &&ListedEvent| (-RECORDING_US_MAX..=WARNED_US).contains(&at.0.saturating_sub(event.at.0));
        let removals = events.iter().filter(is_close).filter_map(ListedEvent::removal);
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

/// The texts of the events for all that was removed between two states.
pub(super) fn describe(before: &ClusterState, after: &ClusterState) -> Vec<String> {
    let mut texts = Vec::new();
    let is_swapped = |id: TableId| {
        let mut complete = after.rewinds().iter().filter(|(_, phase)| *phase == RewindPhase::Complete);
        complete.any(|(rewind, _)| rewind.tables.iter().any(|table| table.old == id))
    };
    for keyspace in before.keyspaces() {
        if after.keyspace(keyspace.id).is_none() {
            texts.push(format!("keyspace {} was dropped{BEFORE_ID}{}", keyspace.name, keyspace.id.0));
            continue;
        }
        // The tables of a cancelled restore were never open. A rewind has its own event, and its own undo.
        let is_removed = |table: &Table| {
            after.is_dropped(table.id) && before.restore_of(table.id).is_none() && !is_swapped(table.id)
        };
        for table in before.tables_in(keyspace).filter(|table| is_removed(table)) {
            let continues = after.table_named(&keyspace.name, &table.name).is_some_and(|it| it.version > table.version);
            let verb = if continues { "truncated" } else { "dropped" };
            texts.push(format!("table {}.{} was {verb}{BEFORE_ID}{}", keyspace.name, table.name, table.id.0));
        }
    }
    texts
}

/// The removed ID in the text of such an event.
pub(super) fn removed_id(text: &str) -> Option<&str> {
    text.split_once(BEFORE_ID).map(|(_, id)| id)
}
