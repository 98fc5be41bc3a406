//! The traces of requests in the native protocol.

use std::sync::Arc;

use trefoil_cql::native::{BatchQuery, Envelope, Request};
use trefoil_cql::system::{TRACES, is_computed};

use crate::api::statements::Dispatcher;
use crate::coordinate::traces::Recording;

/// The opcodes of the requests that can be traced, and Cassandra's names for them.
const TRACEABLE: [(u8, &str); 4] = [
    (0x07, "Execute CQL3 query"),
    (0x09, "Preparing CQL3 query"),
    (0x0A, "Execute CQL3 prepared query"),
    (0x0D, "Execute batch of CQL3 queries"),
];

/// Starts the trace that a client has asked for.
pub(super) fn begin(
    dispatcher: &Dispatcher,
    envelope: &Envelope,
    warnings: &mut Vec<String>,
) -> Option<Arc<Recording>> {
    let (_, request) = TRACEABLE.iter().find(|(opcode, _)| *opcode == envelope.opcode)?;
    let recording = dispatcher.begin_trace(request);
    if !is_computed(&dispatcher.shared().cluster.load(), TRACES) {
        let id = recording.id;
        warnings.push(format!("the stored keyspace {TRACES} hides the traces from drivers; see `trefoil traces {id}`"));
    }
    Some(recording)
}

/// Adds the statements of an accepted request to its trace. They are decoded again, so that other requests need not
/// keep them.
pub(super) fn describe(dispatcher: &Dispatcher, envelope: &Envelope, recording: &Recording) {
    let no_id: &[u8] = &[];
    let (statements, level) = match Request::decode(envelope) {
        Ok(Request::Query { text, parameters }) => (vec![(no_id, text)], Some(parameters.consistency)),
        Ok(Request::Prepare { text, .. }) => (vec![(no_id, text)], None),
        Ok(Request::Execute { id, parameters, .. }) => (vec![(id, "")], Some(parameters.consistency)),
        Ok(Request::Batch(batch)) => {
            let statements = batch.statements.into_iter().map(|(query, _)| match query {
                BatchQuery::Text(text) => (no_id, text),
                BatchQuery::Prepared(id) => (id, ""),
            });
            (statements.collect(), Some(batch.parameters.consistency))
        }
        _ => return,
    };
    dispatcher.describe_trace(recording, &statements, level);
}
