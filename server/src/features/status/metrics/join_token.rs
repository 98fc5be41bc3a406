//! Metrics of the newest standing join token. They come from the metadata, so all nodes report the same.

use metrics::{describe_gauge, gauge};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;

use crate::clock;
use crate::features::security::admin::standing_token::StandingToken;

const ENDING: &str = "trefoil_join_token_ending";
const EXPIRY: &str = "trefoil_join_token_expiry_timestamp_seconds";
const USES_LEFT: &str = "trefoil_join_token_uses_left";

pub(super) fn collect_metrics(state: &ClusterState) {
    let Some(token) = StandingToken::of(state) else { return };
    gauge!(ENDING).set(u8::from(token.ending(Stamp(clock::wall_us())).is_some()));
    gauge!(EXPIRY).set((token.record.expires.0 / 1_000_000) as f64);
    gauge!(USES_LEFT).set(token.uses_left());
}

pub(super) fn describe() {
    describe_gauge!(ENDING, "1 if the newest standing join token will soon admit no node, or admits none");
    describe_gauge!(EXPIRY, "When the newest standing join token expires; absent without one");
    describe_gauge!(USES_LEFT, "Nodes that the newest standing join token can still admit");
}
