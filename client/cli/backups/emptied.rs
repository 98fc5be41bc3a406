//! Refuses to read the latest time of a table that a TRUNCATE or DROP has left without rows.

use std::time::Duration;

use tonic::Code;
use trefoil_convert::removal::listed_event;
use trefoil_driver::Client;
use trefoil_meta::events::removal::Removal;
use trefoil_proto::v1::ListEventsRequest;

use crate::args::table_name::TableName;
use crate::terminal::error::Error;
use crate::terminal::fault::Fault;

/// The time limit of the search for one live row.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The last removal of a live table that has had no rows since.
pub(super) struct Emptied {
    removal: Removal,
    exists: bool,
}

impl Emptied {
    /// `None` also if the table or the events cannot be read: backups must stay readable while replicas are down.
    pub(super) async fn find(client: &Client, name: &TableName) -> Option<Emptied> {
        let exists = match client.select(name.to_string()).timeout(READ_TIMEOUT).one().await {
            Ok(None) => true,
            Err(error) if error.code() == Code::NotFound => false,
            Ok(Some(_)) | Err(_) => return None,
        };

        let events = client.events(ListEventsRequest::default()).await.ok()?.events;
        let removals = events.into_iter().filter_map(|event| listed_event(event).removal);
        let wanted = (name.keyspace.as_str(), name.table.as_str());
        let removal = removals.filter(|removal| removal.concerns(wanted)).max_by_key(|removal| removal.at)?;
        Some(Emptied { removal, exists })
    }

    /// Whether the table is gone with its keyspace.
    pub(super) fn lacks_keyspace(&self) -> bool {
        !self.exists && self.removal.table.is_empty()
    }

    pub(super) fn refusal(&self, name: &TableName) -> Error {
        let removal = &self.removal;
        let Removal { event, at, .. } = removal;
        let empty = if self.exists { "; --at now gives the empty table" } else { "" };
        Error::from(Fault::new(format!(
            "nothing to restore: {name} has no rows after {removal} at {at}; to get the earlier rows, pass \
             --before-event {event}, or run `trefoil undo {event}`{empty}"
        )))
    }
}
