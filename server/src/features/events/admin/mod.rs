//! Lists the cluster's events.
//!
//! `before_event` finds the event that a restore, rewind or undo names.

mod before_event;

use std::sync::Arc;

use tonic::Status;
use trefoil_convert::removal::removal_to_proto;
use trefoil_meta::events::removal::Removal;
use trefoil_meta::events::{Event, Topic};
use trefoil_proto::v1;

use crate::cluster::Cluster;
use crate::features::events::job::EventLog;

/// Reads the cluster's event log.
pub(crate) struct EventAdmin {
    cluster: Arc<Cluster>,
    events: Arc<EventLog>,
}

impl EventAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, events: Arc<EventLog>) -> EventAdmin {
        EventAdmin { cluster, events }
    }

    /// The newest events that match the request.
    pub(crate) async fn list_events(&self, request: v1::ListEventsRequest) -> Result<v1::EventList, Status> {
        let known = Topic::ALL.map(Topic::name);
        if let Some(unknown) = request.topics.iter().find(|topic| !known.contains(&topic.as_str())) {
            return Err(Status::invalid_argument(format!("unknown topic {unknown:.40?}; use {}", known.join(", "))));
        }

        let (journal, absent) = self.events.gather().await;
        let is_wanted = |(event, _): &(Event, Option<Removal>)| {
            event.at.0 >= request.since_us
                && (request.topics.is_empty() || request.topics.iter().any(|topic| topic == event.topic.name()))
        };

        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let newest = journal.with_history(&self.cluster.log.state()).into_iter().rev().filter(is_wanted).take(limit);
        let mut events: Vec<v1::ClusterEvent> = newest.map(to_proto).collect();
        events.reverse();
        Ok(v1::EventList { events, unreachable: absent.iter().map(|node| node.0).collect() })
    }
}

fn to_proto((event, removal): (Event, Option<Removal>)) -> v1::ClusterEvent {
    let topic = event.topic.name().to_owned();
    let text = event.text.clone();
    let cause = event.cause.clone();
    v1::ClusterEvent { at_us: event.at.0, topic, text, cause, id: event.id(), removal: removal.map(removal_to_proto) }
}
