//! Reports the nodes that are missing from an answer about the whole cluster.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use trefoil_proto::v1::SampledNode;

use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// Each node with its error, which is null if it has answered.
pub fn as_json(nodes: &[SampledNode]) -> Json {
    let entry = |it: &SampledNode| json!({ "node": it.node, "error": (!it.error.is_empty()).then_some(&it.error) });
    nodes.iter().map(entry).collect()
}

/// Warns that the `things` of the nodes with an error are not counted.
pub fn warn(nodes: &[SampledNode], things: &str) {
    warn_that(nodes.iter().map(|it| (it.node, it.error.as_str())), things, "not counted");
}

/// Warns that the `things` of the nodes with an error are in some `state`, once for each error.
pub fn warn_that<'a>(nodes: impl Iterator<Item = (u32, &'a str)>, things: &str, state: &str) {
    let mut reasons: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (node, error) in nodes.filter(|(_, error)| !error.is_empty()) {
        reasons.entry(error).or_default().push(node);
    }
    for (reason, ids) in reasons {
        output::note(&format!("warning: the {things} of {} are {state}: {reason}", output::nodes(&ids)));
    }
}

/// Fails unless a node has answered.
pub fn require_any(nodes: &[SampledNode]) -> Result<()> {
    match nodes.iter().any(|node| node.error.is_empty()) {
        true => Ok(()),
        false => Err(Error::Nodes { failed: nodes.len(), asked: nodes.len() }),
    }
}
