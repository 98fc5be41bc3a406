//! Counters of the traffic to other regions.

use metrics::{Counter, counter, describe_counter};
use trefoil_cluster::requests::Takeover;

const SENT_BYTES: &str = "trefoil_wan_sent_bytes_total";
const TAKEOVERS: &str = "trefoil_wan_takeovers_total";

/// How bytes travel to another node.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Traffic {
    /// Writes, reads, reports and heartbeats.
    Link,
    /// Catch-up, repair, metadata and administration.
    Call,
}

pub(crate) fn sent_bytes(region: &str, traffic: Traffic) -> Counter {
    let via = match traffic {
        Traffic::Link => "link",
        Traffic::Call => "call",
    };
    counter!(SENT_BYTES, "peer_region" => region.to_owned(), "via" => via)
}

pub(crate) fn takeovers(reason: Takeover) -> Counter {
    let reason = match reason {
        Takeover::Failed => "failed",
        Takeover::Slow => "slow",
        Takeover::Unreachable => "unreachable",
    };
    counter!(TAKEOVERS, "reason" => reason)
}

pub(super) fn describe() {
    describe_counter!(SENT_BYTES, "Message bytes sent to other regions, by `peer_region` and `via`: link or call");
    describe_counter!(TAKEOVERS, "Writes sent to a region again, by `reason`: failed, slow or unreachable");
}

pub(super) fn register() {
    for reason in [Takeover::Failed, Takeover::Slow, Takeover::Unreachable] {
        takeovers(reason).increment(0);
    }
}
