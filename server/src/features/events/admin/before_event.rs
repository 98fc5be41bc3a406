//! Relates a restore or rewind to the event log: resolves `before_event`, and warns of a time just after a removal.

use tonic::Code;
use trefoil_convert::removal::removed_to_proto;
use trefoil_meta::events::removal::{Before, ListedEvent, Removal};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_s3::repository::When as AsOf;

use super::EventAdmin;
use crate::clock;
use crate::features::restore::job::{RewindTarget, invalid};

impl EventAdmin {
    /// Returns all events, and the target of a restore to just before the event with this ID.
    pub(super) async fn find_event(&self, id: &str) -> Result<(Vec<ListedEvent>, Before), v1::Error> {
        let (journal, absent) = self.events.gather().await;
        let state = self.cluster.log.state();
        let events = journal.listed(&state);
        let before = Before::event(&events, id).map_err(|reason| not_found(&state, &absent, &reason))?;
        Ok((events, before))
    }

    /// Like `find_event`, but `keyspace.table` stands for the last removal of that table.
    pub(crate) async fn find_event_or_removal(&self, name: &str) -> Result<(Vec<ListedEvent>, Before), v1::Error> {
        let Some((keyspace, table)) = name.split_once('.') else { return self.find_event(name).await };

        let (journal, absent) = self.events.gather().await;
        let state = self.cluster.log.state();
        let events = journal.listed(&state);
        let removal =
            Removal::last_of(&events, keyspace, table).map_err(|reason| not_found(&state, &absent, &reason))?;
        Ok((events, Before::Removal(removal)))
    }

    /// The target of a rewind: just before the event if one is named, or else the given time or a backup's consistent
    /// cut.
    pub(crate) async fn rewind_target(
        &self,
        before_event: &str,
        at_us: Option<i64>,
    ) -> Result<RewindTarget, v1::Error> {
        if !before_event.is_empty() {
            return Ok(match self.find_event(before_event).await?.1 {
                Before::Time(at) => RewindTarget::At(AsOf::At(at), Vec::new()),
                Before::Removal(removal) => RewindTarget::Before(removal.removed),
            });
        }

        let events = if at_us.is_some() { self.listed_events().await } else { Vec::new() };
        Ok(RewindTarget::At(at_us.map_or(AsOf::Cut, |at| AsOf::At(Stamp(at))), events))
    }

    /// Replaces the event of a request with a time or a removal.
    pub(crate) async fn resolve_event(&self, request: &mut v1::RestoreRequest) -> Result<(), v1::Error> {
        if request.before_event.is_empty() {
            return Ok(());
        }
        if !self.is_of_this_cluster(request) {
            let text = "only the events of this cluster are known; restore another cluster's backup with --at";
            return Err(v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied));
        }

        (request.when, request.before_removal) = match self.find_event(&request.before_event).await?.1 {
            Before::Time(at) => (Some(When::AtUs(at.0)), None),
            Before::Removal(removal) => (None, Some(removed_to_proto(removal.removed))),
        };
        Ok(())
    }

    /// A warning for each TRUNCATE or DROP of the requested data that came shortly before the requested time. `source`
    /// is the metadata at that time, if it is known.
    pub(crate) async fn removal_warnings(
        &self,
        request: &v1::RestoreRequest,
        source: Option<&ClusterState>,
    ) -> Vec<String> {
        let at = match request.when {
            Some(When::AtUs(at)) => at,
            // Without a plan, a recent DROP explains why the latest time lacks the data.
            Some(When::Latest(_)) if source.is_none() => clock::wall_us(),
            _ => return Vec::new(),
        };
        let is_by_time = request.before_event.is_empty() && request.before_removal.is_none();
        if !is_by_time || !self.is_of_this_cluster(request) {
            return Vec::new();
        }

        let wanted = match &request.what {
            Some(What::Table(table)) => (table.keyspace.as_str(), table.name.as_str()),
            Some(What::Keyspace(name)) => (name.as_str(), ""),
            Some(What::All(_)) | None => ("", ""),
        };
        let events = self.listed_events().await;
        Removal::shortly_before(&events, wanted, Stamp(at), source).iter().map(Removal::warning).collect()
    }

    pub(crate) async fn listed_events(&self) -> Vec<ListedEvent> {
        let journal = self.events.gather().await.0;
        journal.listed(&self.cluster.log.state())
    }

    fn is_of_this_cluster(&self, request: &v1::RestoreRequest) -> bool {
        request.cluster.is_empty() || request.cluster[..] == self.cluster.state().cluster().as_bytes()[..]
    }
}

/// The error for an event that was not found. A node that is cut off from most voters may just not know it.
fn not_found(state: &ClusterState, absent_voters: &[NodeId], reason: &str) -> v1::Error {
    if 2 * absent_voters.len() <= state.voters().len() {
        return invalid(reason);
    }

    let text = format!("this node reaches too few voters to know all events; try another node ({reason})");
    v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied)
}
