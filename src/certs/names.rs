//! The DNS names in a node's certificate. They are only compared, never resolved.

use rustls::pki_types::DnsName;

/// Bytes of a cluster's name per label, where the name is written in hexadecimal.
const BYTES_PER_LABEL: usize = 16;

/// The cluster's part of the names: its name in lower case.
///
/// A name that cannot end a DNS name, such as `2026` or `a..b`, is written in hexadecimal after an `x`.
pub fn domain(cluster: &str) -> String {
    let lower = cluster.to_ascii_lowercase();
    if !lower.ends_with('.') && DnsName::try_from(lower.as_str()).is_ok() {
        return lower;
    }
    let label = |bytes: &[u8]| format!("x{}", hex::encode(bytes));
    lower.as_bytes().chunks(BYTES_PER_LABEL).map(label).collect::<Vec<_>>().join(".")
}

/// The name that only node `id` of the cluster has. Its peers verify this name, whatever its address is.
pub fn node_name(cluster: &str, id: u32) -> String {
    format!("node-{id}.{}", domain(cluster))
}

/// The name that all nodes of the cluster have. Clients verify this name.
pub fn nodes_name(cluster: &str) -> String {
    format!("nodes.{}", domain(cluster))
}

/// The node ID and the domain of a lower-case name in the form of [`node_name`].
pub(super) fn parse_node_name(name: &str) -> Option<(u32, &str)> {
    let (label, domain) = name.split_once('.')?;
    Some((parse_node_label(label)?, domain))
}

/// The ID in `node-<id>`, written without a sign or leading zeros.
pub(super) fn parse_node_label(label: &str) -> Option<u32> {
    let digits = label.strip_prefix("node-")?;
    digits.parse().ok().filter(|id: &u32| *id > 0 && id.to_string() == digits)
}
