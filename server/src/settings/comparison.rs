//! Compares the settings of nodes: which differ, and which of those must not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::{ReportedSetting, SettingValue};

use super::Source;

/// The settings on which all nodes must agree, because any node applies its own value on behalf of all.
const CLUSTER_WIDE: [&str; 12] = [
    "auth.cassandra_rights",
    "auth.cql_requires_password",
    "auth.required",
    "auth.superusers",
    "backup.bucket",
    "backup.encryption",
    "backup.give_up_s",
    "backup.keep_count",
    "backup.keep_days",
    "backup.keep_log_days",
    "backup.prefix",
    "replication.closed_behind_s",
];

/// The settings on which the nodes of one region must agree. The endpoint is not among them, because each zone or host
/// may have a gateway.
const REGION_WIDE: [&str; 2] = ["backup.per_region", "backup.region"];

/// The settings that need to agree only within a region if each region has its own bucket.
const OF_BUCKET: [&str; 3] = ["backup.bucket", "backup.encryption", "backup.prefix"];

/// Prefixes of the settings that describe one node, so that a difference means nothing.
const PER_NODE: [&str; 12] = [
    "auth.audit_dir",
    "cluster.initial_members",
    "cluster.seeds",
    "node.data_dir",
    "node.region",
    "node.zone",
    "node.client_",
    "node.peer_",
    "node.http_",
    "node.cql_address",
    "node.cql_listen",
    "tls.",
];

/// The settings whose values are masked. No credential is a setting, but not every monitor should see these.
const HIDDEN: [&str; 2] = ["auth.superusers", "backup.kms_key_id"];

/// The maximum number of values, and of nodes for each, that the description of a conflict lists.
const NAMED_MAX: usize = 5;

/// The effective settings of one node.
pub(crate) struct NodeValues {
    pub(crate) node: u32,
    pub(crate) region: String,
    pub(crate) is_witness: bool,
    pub(crate) values: BTreeMap<String, SettingValue>,
}

impl NodeValues {
    /// The witness holds no data, so it may lack the settings of data.
    fn uses(&self, name: &str) -> bool {
        !self.is_witness || !(name.starts_with("backup.") || name.starts_with("replication."))
    }

    /// Whether the node's value can conflict with that of another node.
    fn insists_on(&self, name: &str) -> bool {
        if name != "auth.cql_requires_password" {
            return true;
        }

        // The default of release 0.1.3 ends with its upgrade.
        let earlier_default = Source::Default.gives("false".to_owned(), String::new());
        let is_chosen = self.values.get(name).is_some_and(|value| *value != earlier_default);
        is_chosen && self.value("auth.required").value != "false"
    }

    fn value(&self, name: &str) -> SettingValue {
        // A node without backups does not report these settings.
        let missing = match name {
            "backup.per_region" => "false",
            "backup.keep_log_days" => "0",
            _ => "",
        };
        self.values.get(name).cloned().unwrap_or_else(|| Source::Default.gives(missing.to_owned(), String::new()))
    }
}

pub(crate) fn must_agree(name: &str) -> bool {
    CLUSTER_WIDE.contains(&name) || REGION_WIDE.contains(&name)
}

/// Every setting of these nodes, by ascending name. `live` is left unset.
pub(crate) fn compare(nodes: &[NodeValues]) -> Vec<ReportedSetting> {
    let mut names: BTreeSet<&String> = BTreeSet::new();
    for node in nodes {
        names.extend(node.values.keys().filter(|name| node.uses(name)));
    }
    names.into_iter().map(|name| compare_one(name, nodes)).collect()
}

/// Whether a node says so, or all name a bucket and not the same one.
fn has_bucket_per_region(nodes: &[NodeValues]) -> bool {
    let mut places = BTreeSet::new();
    for node in nodes.iter().filter(|node| node.uses("backup.bucket")) {
        places.insert((node.value("backup.bucket").value, node.value("backup.prefix").value));
    }

    let differ = places.len() > 1 && places.iter().all(|(bucket, _)| !bucket.is_empty());
    differ || nodes.iter().any(|node| node.value("backup.per_region").value == "true")
}

fn compare_one(name: &str, nodes: &[NodeValues]) -> ReportedSetting {
    let mut groups: BTreeMap<(String, String, String), Vec<u32>> = BTreeMap::new();
    let mut by_scope: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut hidden = Vec::new();
    let is_regional = REGION_WIDE.contains(&name) || (OF_BUCKET.contains(&name) && has_bucket_per_region(nodes));
    for node in nodes.iter().filter(|node| node.uses(name)) {
        let SettingValue { value, source, origin, .. } = node.value(name);
        let value = if HIDDEN.contains(&name) { hide(value, &mut hidden) } else { value };
        let scope = if is_regional { node.region.as_str() } else { "" };
        if node.insists_on(name) {
            by_scope.entry(scope).or_default().insert(value.clone());
        }
        groups.entry((value, source, origin)).or_default().push(node.node);
    }

    let group = |((value, source, origin), nodes)| SettingValue { value, source, origin, nodes };
    let mut values: Vec<SettingValue> = groups.into_iter().map(group).collect();
    values.cold_sort_by_key(|value| (Reverse(value.nodes.len()), value.nodes.first().copied()));

    let is_per_node = PER_NODE.iter().any(|prefix| name.starts_with(prefix)) && name != "tls.allow_plaintext";
    let conflicts = must_agree(name) && by_scope.values().any(|values| values.len() > 1);
    ReportedSetting {
        name: name.to_owned(),
        live: false,
        differs: !is_per_node && values.iter().any(|other| other.value != values[0].value),
        conflict: if conflicts { describe(name, &values) } else { String::new() },
        values,
    }
}

/// Replaces a value by its number among those `seen`, which still shows a difference.
fn hide(value: String, seen: &mut Vec<String>) -> String {
    if value.is_empty() || value == "[]" {
        return value;
    }
    let at = seen.iter().position(|earlier| *earlier == value).unwrap_or(seen.len());
    if at == seen.len() {
        seen.push(value);
    }
    format!("<hidden {}>", at + 1)
}

fn describe(name: &str, values: &[SettingValue]) -> String {
    let one = |SettingValue { value, nodes, .. }: &SettingValue| {
        let named: Vec<String> = nodes.iter().take(NAMED_MAX).map(u32::to_string).collect();
        let more = if nodes.len() > NAMED_MAX { format!(" (+{})", nodes.len() - NAMED_MAX) } else { String::new() };
        let value = if value.is_empty() { "unset" } else { value.as_str() };
        format!("{value} on {} {}{more}", if nodes.len() == 1 { "node" } else { "nodes" }, named.join(", "))
    };
    format!("{name} is {}", values.iter().take(NAMED_MAX).map(one).collect::<Vec<_>>().join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares one setting of nodes that are given by region and value. The one in `third` is the witness.
    fn compared(name: &str, nodes: &[(&str, Option<&str>)]) -> (bool, String) {
        let mut all = Vec::new();
        for (node, (region, value)) in (1..).zip(nodes) {
            let value = value.map(|value| (name.to_owned(), Source::File.gives(value.to_owned(), String::new())));
            let (is_witness, values) = (*region == "third", value.into_iter().collect());
            all.push(NodeValues { node, region: (*region).to_owned(), is_witness, values });
        }
        let setting = compare(&all).remove(0);
        (setting.differs, setting.conflict)
    }

    #[test]
    fn only_settings_that_must_agree_conflict() {
        let (a, b) = (Some("a"), Some("b"));
        let by_region = [("eu", a), ("eu", a), ("us", b)];
        let prefix = "backup.prefix is a on nodes 1, 2 and b on node 3";
        assert_eq!(compared("backup.prefix", &by_region), (true, prefix.to_owned()));
        for name in ["backup.region", "backup.endpoint", "compaction.mib_per_s"] {
            assert_eq!(compared(name, &by_region), (true, String::new()), "{name}");
        }
        assert_eq!(compared("node.peer_address", &by_region), (false, String::new()));
        assert_eq!(
            compared("backup.region", &[("eu", a), ("eu", b)]).1,
            "backup.region is a on node 1 and b on node 2"
        );
        let bucket = "backup.bucket is a on node 1 and unset on node 2";
        assert_eq!(compared("backup.bucket", &[("eu", a), ("us", None)]).1, bucket);
        assert_eq!(compared("backup.bucket", &[("eu", a), ("third", None)]), (false, String::new()));
        assert_eq!(compared("backup.bucket", &by_region), (true, String::new()));
        assert!(!compared("backup.bucket", &[("eu", a), ("eu", b)]).1.is_empty());
    }

    #[test]
    fn nodes_with_authentication_must_agree_on_cql_passwords_once_they_are_upgraded() {
        let name = "auth.cql_requires_password";
        let node = |node: u32, source: Source, value: &str, required: &str| {
            let values = BTreeMap::from([
                (name.to_owned(), source.gives(value.to_owned(), String::new())),
                ("auth.required".to_owned(), Source::File.gives(required.to_owned(), String::new())),
            ]);
            NodeValues { node, region: "eu".to_owned(), is_witness: false, values }
        };
        let conflict = |source: Source, required: &str| {
            compare_one(name, &[node(1, Source::Default, "true", required), node(2, source, "false", required)])
                .conflict
        };

        assert_eq!(conflict(Source::File, "true"), format!("{name} is true on node 1 and false on node 2"));
        assert_eq!(conflict(Source::File, "false"), "");
        assert_eq!(conflict(Source::Default, "true"), "");
        assert_eq!(compared(name, &[("eu", Some("true")), ("eu", None)]).1, "");
    }

    #[test]
    fn hidden_values_still_show_a_difference() {
        let (ada, bob) = (Some("[\"ada\"]"), Some("[\"bob\"]"));
        let expected = "auth.superusers is <hidden 1> on nodes 1, 3 and <hidden 2> on node 2";
        assert_eq!(compared("auth.superusers", &[("eu", ada), ("eu", bob), ("third", ada)]).1, expected);
    }
}
