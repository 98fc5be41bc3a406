//! The calls that find the traces of statements.

use trefoil_proto::v1::traces_client::TracesClient;
use trefoil_proto::v1::{GetTraceRequest, ListTracesRequest, Trace, TraceList};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Lists the newest traces of all nodes without their steps; at most 100. A role sees its own, and an administrator
    /// all. A node that does not answer is not an `Err`: check `unreachable` in the response.
    pub async fn traces(&self, limit: u32) -> Result<TraceList> {
        self.traces_within(0, limit).await
    }

    /// Like [`Client::traces`], but only those whose `traceparent` has this W3C trace ID, unless it is 0.
    pub async fn traces_within(&self, trace_id: u128, limit: u32) -> Result<TraceList> {
        let parent_high = (trace_id >> 64) as u64;
        let parent_low = trace_id as u64;
        let mut traces = TracesClient::new(self.any_channel().await?);
        answer(traces.list_traces(request(ListTracesRequest { limit, parent_high, parent_low })).await)
    }

    /// Fetches a trace with its steps; see [`Query::traced`](crate::Query::traced).
    pub async fn trace(&self, id: &str) -> Result<Trace> {
        let mut traces = TracesClient::new(self.any_channel().await?);
        answer(traces.get_trace(request(GetTraceRequest { id: id.to_owned() })).await)
    }
}
