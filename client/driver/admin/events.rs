//! The call that lists the cluster's events.

use trefoil_proto::v1::events_client::EventsClient;
use trefoil_proto::v1::{EventList, ListEventsRequest};

use crate::admin::general::request;
use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Lists what happened to the cluster and who or what caused it, oldest first.
    pub async fn events(&self, filter: ListEventsRequest) -> Result<EventList> {
        let mut events = EventsClient::new(self.any_channel().await?);
        events = events.max_decoding_message_size(trefoil_proto::MESSAGE_BYTES_MAX);
        let response = events.list_events(request(filter)).await;
        response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    }
}
