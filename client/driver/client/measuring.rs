//! Connects a client's requests to their spans, metrics and trace context.

use super::{Client, RequestOptions, Shared};
use crate::metrics::Metrics;
use crate::telemetry::{Access, Measurement, Summary};

impl Client {
    /// A snapshot of the counters and latencies of this client and its clones, since it connected.
    pub fn metrics(&self) -> Metrics {
        self.shared.recorder.snapshot()
    }
}

impl Shared {
    /// Begins the span of a request, and starts its clock.
    pub(crate) fn measure<'s>(
        &self,
        access: Access,
        request: &RequestOptions,
        summary: impl FnOnce() -> Summary<'s>,
    ) -> Measurement<'_> {
        Measurement::begin(&self.recorder, access, self.consistency(request), summary)
    }

    /// The W3C trace context of the current span, or an empty text.
    pub(crate) fn traceparent(&self) -> String {
        self.settings.traceparent.as_ref().and_then(|hook| (hook.0)()).unwrap_or_default()
    }
}
