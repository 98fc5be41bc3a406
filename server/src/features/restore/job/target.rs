//! The point in time of a rewind of tables or partitions, related to the event log.

use std::collections::BTreeSet;

use trefoil_meta::events::removal::{ListedEvent, Removal};
use trefoil_meta::metadata::{ClusterState, Removed};
use trefoil_proto::v1;
use trefoil_s3::repository::{Moment, Repository, Wanted, When};
use uuid::Uuid;

use super::plan::failed;

/// The point in time that a rewind returns to.
pub(crate) enum RewindTarget {
    /// A time or a backup's cut, with the events that may call for a warning.
    At(When, Vec<ListedEvent>),
    /// Just before a TRUNCATE or DROP.
    Before(Removed),
}

impl RewindTarget {
    /// Resolves the target for `wanted`, starting from `backup` or else from the newest suitable one.
    pub(crate) async fn moment(
        &self,
        repository: &Repository,
        wanted: &Wanted,
        backup: Option<Uuid>,
    ) -> Result<Moment, v1::Error> {
        match self {
            RewindTarget::At(when, _) => repository.moment_of(wanted, *when, backup).await.map_err(failed),
            RewindTarget::Before(removed) => repository.moment_before(wanted, *removed, backup).await.map_err(failed),
        }
    }

    /// A warning for each TRUNCATE or DROP of these tables that came shortly before the time. `source` is the metadata
    /// at that time, if it is known.
    pub(crate) fn warnings(&self, names: &[(String, String)], source: Option<&ClusterState>) -> Vec<String> {
        let RewindTarget::At(When::At(at), events) = self else { return Vec::new() };
        let mut warnings = BTreeSet::new();
        for (keyspace, table) in names {
            let removals = Removal::shortly_before(events, (keyspace.as_str(), table.as_str()), *at, source);
            warnings.extend(removals.iter().map(Removal::warning));
        }
        warnings.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use trefoil_model::{KeyspaceId, Stamp, TableId};

    use super::*;

    #[test]
    fn each_recent_removal_of_a_rewound_table_is_warned_of_once() {
        let event = |id: &str, table: &str, removed| {
            let at = Stamp(1_000_000_000);
            let is_truncation = !table.is_empty();
            let removal =
                Removal { event: id.into(), at, removed, keyspace: "ks".into(), table: table.into(), is_truncation };
            ListedEvent { id: id.into(), at, text: String::new(), removal: Some(removal) }
        };
        let events = vec![
            event("e1", "a", Removed::Table(TableId(Uuid::from_u128(1)))),
            event("e2", "other", Removed::Table(TableId(Uuid::from_u128(2)))),
            event("e3", "", Removed::Keyspace(KeyspaceId(1))),
        ];
        let names = ["a", "b"].map(|name| ("ks".to_owned(), name.to_owned()));
        let warnings = |when: When| RewindTarget::At(when, events.clone()).warnings(&names, None);
        let found = warnings(When::At(Stamp(1_000_000_000)));
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("--before-event e3") && found[1].contains("--before-event e1"), "{found:?}");
        assert!(warnings(When::At(Stamp(900_000_000))).is_empty() && warnings(When::Cut).is_empty());
    }
}
