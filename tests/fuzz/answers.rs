//! What replicas answer each other about what they hold.

use prost::Message;
use trefoil_convert::replication;
use trefoil_model::{MutationId, NodeId};
use trefoil_proto::v1;
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::ReportedState;

use super::kept;

/// One of each kind, all of which are accepted.
pub fn samples() -> Vec<Vec<u8>> {
    let report = kept(&["report"]).into_iter().max_by_key(Vec::len).unwrap();
    let mut reported = Vec::new();
    let mut names = ReceivedSet::default();
    names.add(MutationId { origin: NodeId(2), incarnation: 5, sequence: 3 });
    ReportedState::new(names, Default::default()).encode(&mut reported);
    let handshake_reply =
        v1::Greeted { clock: 7, remembered: report.clone().into(), report: report.into(), rest: None };
    let found = v1::FoundSet { placement: 1, told: reported.into(), ..Default::default() };
    let samples = vec![handshake_reply.encode_to_vec(), found.encode_to_vec()];
    replication::handshake_reply(handshake_reply).unwrap();
    replication::found(found).unwrap();
    samples
}
