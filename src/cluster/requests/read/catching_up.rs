//! Reads that meet replicas which are still fetching the writes that they missed before their start.
//!
//! Such a replica may have lost writes that it acknowledged, so its page does not count towards a consistency level.
//! The other replicas may be too few: a QUORUM of two equal regions needs both. If all replicas are alive, the command
//! is then repeated as if at ALL, including the ones that are catching up. That finds every write that they could fetch.
//!
//! LOCAL_ONE and LOCAL_QUORUM never leave their region, so in a keyspace with other regions they fail at once if too
//! many local replicas are catching up.

use super::Session;
use super::round::Round;
use crate::coordinator::indices;
use crate::requests::failure::{Cause, Failure};
use crate::requests::host::Host;
use crate::requests::operation::ReadRequest;
use crate::requests::roles::Reads;

/// The backoff of a command that waits for replicas to catch up, in microseconds. Each attempt may transfer their pages.
pub(super) const RETRY_US: u64 = 100_000;

impl<H: Host> Reads<'_, '_, H> {
    /// Handles a command that failed without the replicas that are catching up. Returns the session if the command
    /// should be repeated at once.
    pub(super) fn on_catching_up(&mut self, mut session: Session<H>, round: &Round) -> Option<Session<H>> {
        let ReadRequest { level, table, .. } = &session.request;
        let requirement = self.node.requirement(*level, &table.state, &round.route);
        let nodes: Vec<String> =
            indices(round.catching_up).map(|at| round.route.replicas.nodes[at].node.0.to_string()).collect();
        let nodes = format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, nodes.join(", "));
        let unavailable = |text: String| Failure::not_applied(Cause::Unavailable(text));

        let is_local = requirement.scope() != requirement.replicas();
        if is_local && !requirement.met_by(requirement.scope() & !round.catching_up) {
            let region = table.state.ring().node(self.node.host.id()).map_or("", |own| own.zone.region.as_str());
            let failure = unavailable(format!(
                "{level} cannot be met: region {region} is catching up ({nodes}); retry later, or read at ONE or QUORUM"
            ));
            self.fail_read(session, failure);
            return None;
        }

        let failure = unavailable(format!(
            "{level} cannot be met: replicas are catching up ({nodes}) and not all others answer; see `trefoil status`"
        ));

        if is_local || requirement.replicas() & !self.node.host.alive(&round.route.replicas) != 0 {
            self.retry_or_fail(session, failure, RETRY_US);
            return None;
        }

        session.asks_all = Some(failure);
        session.commands -= 1;
        Some(session)
    }
}
