//! Reads of a single command whose result is the replicas' merged fragments. Change streams use them.
//!
//! No rows are assembled, so tombstones only fill the page and never fail it. The read includes a given replica, which
//! may be the only one with a change, and it does not follow a TRUNCATE.

use trefoil_model::{NodeId, ReadCommand};

use super::Session;
use super::session::{ReadSession, Receiver};
use crate::coordinator::{ReadAnswer, Requirement, bit};
use crate::requests::host::{Host, Reader};
use crate::requests::operation::ReadRequest;
use crate::requests::roles::Reads;
use crate::requests::route::Route;

impl<H: Host> Reads<'_, '_, H> {
    /// Starts reads that fail unless `replica` takes part. Each has one target, within one vnode. Its result is passed
    /// to [`Host::on_command_answered`], and then it ends with an empty page. The readers must not take plain rows.
    pub fn read_fragments(&mut self, reads: Vec<(ReadRequest, Reader<H>)>, replica: NodeId) {
        let host = &self.node.host;
        let mut sessions = Vec::with_capacity(reads.len());
        for (request, reader) in reads {
            let mut session: Session<H> =
                ReadSession::new(request, Receiver::Host(reader), host.recently(), host.majority_wall_us());
            session.fragments_of = Some(replica);
            sessions.push(session);
        }

        self.run_reads(sessions);
    }

    #[cold]
    pub(super) fn answer_fragments(&mut self, session: Session<H>, command: &ReadCommand, answer: &ReadAnswer) {
        if let Receiver::Host(reader) = &session.reader {
            self.node.host.on_command_answered(reader, command, answer);
        }
        self.answer_page(session, None);
    }
}

/// Adds `node` to the replicas that the level requires. If it is not a replica, the requirement cannot be met.
pub(super) fn including(requirement: Requirement, route: &Route, node: NodeId) -> Requirement {
    let index = route.replicas.nodes.iter().position(|replica| replica.node == node);
    requirement.including(index.map_or(0, bit), 1)
}
