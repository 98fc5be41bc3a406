//! Shows the settings of all nodes, changes the live ones, and watches those on which the nodes must agree.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tonic::Status;
use trefoil_meta::metadata::Entry;
use trefoil_model::NodeId;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_proto::v1;

use crate::admin::commit::commit_everywhere;
use crate::admin::fan_out::REPORT_TIMEOUT;
use crate::admin::names::{known_node, members};
use crate::auth::Call;
use crate::cluster::Cluster;
use crate::features::diagnosis::admin::questions::Questions;
use crate::settings::{Catalog, NodeValues, Source, compare, must_agree, risk};

/// The most settings in one change. This many fit into its audit record.
const CHANGES_MAX: usize = 16;

/// The least time between two comparisons for the alarm.
const COMPARISON_PAUSE: Duration = Duration::from_secs(2);

/// The longest time between two comparisons. A node's own settings change only when it restarts, and a restart triggers
/// an earlier comparison.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);

/// The most settings that the alarm describes.
const ALARM_SETTINGS_MAX: usize = 3;

/// Shows, changes and compares settings.
pub(crate) struct SettingsAdmin {
    cluster: Arc<Cluster>,
    questions: Arc<Questions>,
    catalog: Arc<OnceLock<Catalog>>,
}

impl SettingsAdmin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        questions: Arc<Questions>,
        catalog: Arc<OnceLock<Catalog>>,
    ) -> SettingsAdmin {
        SettingsAdmin { cluster, questions, catalog }
    }

    /// The effective settings of the named nodes, or of all.
    pub(crate) async fn report(&self, request: v1::GetSettingsRequest) -> Result<v1::SettingsReport, Status> {
        let state = self.cluster.state();
        let catalog = loaded(&self.catalog)?;
        let mut nodes = Vec::new();
        for id in request.nodes {
            nodes.push(known_node(&state, id)?);
        }
        if nodes.is_empty() {
            nodes.extend(state.expected_members(&self.cluster.shared.peers.alive()).map(|node| node.id));
        }

        let mut report = self.gather(nodes, false).await;
        for setting in &mut report.settings {
            setting.live = catalog.live.contains_key(&setting.name);
        }
        Ok(report)
    }

    /// Checks a change, commits it, and waits for the live nodes.
    pub(crate) async fn change(
        &self,
        call: &Call,
        request: v1::ChangeSettingsRequest,
    ) -> Result<v1::SettingsChanged, Status> {
        let changes = checked(loaded(&self.catalog)?, self.cluster.log.state().settings(), request);
        let changes = changes.map_err(|reason| v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status())?;
        call.about(describe(&changes));

        let warnings = changes.iter().filter_map(|(name, value)| risk(name, value.as_deref()?)).collect();
        let committed = commit_everywhere(&self.cluster, Entry::Settings(changes)).await;
        let (applied, nodes_behind) = committed.map_err(v1::Error::into_status)?;
        Ok(v1::SettingsChanged { applied, nodes_behind, warnings })
    }

    /// Asks `nodes`, and compares their answers.
    async fn gather(&self, nodes: Vec<NodeId>, only_compared: bool) -> v1::SettingsReport {
        let state = self.cluster.state();
        let mut answered = Vec::<NodeValues>::new();
        let settings = Some(v1::SettingsCall { only_compared });
        let question = v1::NodeQuestion { settings, ..v1::NodeQuestion::default() };

        let take = |node: NodeId, answer: v1::SettingsAnswer| {
            let region = state.ring().node(node).map(|node| node.zone.region.clone()).unwrap_or_default();
            let is_witness = state.ring().witness() == Some(node);
            answered.push(NodeValues { node: node.0, region, is_witness, values: answer.values });
        };
        let asked = self.questions.ask_all(nodes, &question, REPORT_TIMEOUT, take).await;
        answered.cold_sort_by_key(|it| it.node);

        v1::SettingsReport {
            settings: compare(&answered),
            nodes: answered.iter().map(|it| it.node).collect(),
            missing: asked.into_iter().filter(|it| !it.error.is_empty()).map(|it| (it.node, it.error)).collect_map(),
        }
    }

    /// Keeps the alarm `settings_mismatch` up to date, until the future is dropped. Only the live node with the lowest
    /// ID compares, so that the number of calls grows linearly with the nodes and not quadratically.
    pub(crate) async fn watch_agreement(self: Arc<Self>) {
        let mut changes = self.cluster.shared.peers.changes();
        loop {
            tokio::time::sleep(COMPARISON_PAUSE).await;
            changes.mark_unchanged();
            let nodes = nodes_to_compare(&self.cluster);
            let report = self.gather(nodes, true).await;
            self.cluster.shared.peers.agreement().set_settings_mismatch(alarm(&report));
            // A node that is alive but did not answer may be starting with other settings.
            if report.missing.is_empty() {
                let _ = tokio::time::timeout(COMPARISON_INTERVAL, changes.changed()).await;
            }
        }
    }
}

/// This node's effective settings.
pub(crate) fn own(
    cluster: &Cluster,
    catalog: &OnceLock<Catalog>,
    only_compared: bool,
) -> Result<v1::SettingsAnswer, Status> {
    let mut values = loaded(catalog)?.effective(cluster.state().settings());
    let location = cluster.shared.archive.as_ref().and_then(|archive| archive.location());
    if let Some(endpoint) = location.and_then(|location| location.endpoint.clone()) {
        let found = Source::Environment.gives(endpoint, "AWS configuration".to_owned());
        values.entry("backup.endpoint".to_owned()).or_insert(found);
    }
    values.retain(|name, _| !only_compared || must_agree(name));
    Ok(v1::SettingsAnswer { values })
}

/// The catalog of settings, which is set before the client port opens.
fn loaded(catalog: &OnceLock<Catalog>) -> Result<&Catalog, Status> {
    catalog.get().ok_or_else(|| Status::unavailable("this node is starting"))
}

/// Validates the changes of a request and returns them in canonical form. `cluster` has the current cluster settings.
fn checked(
    catalog: &Catalog,
    cluster: &BTreeMap<String, String>,
    request: v1::ChangeSettingsRequest,
) -> Result<BTreeMap<String, Option<String>>, String> {
    let count = request.set.len() + request.reset.len();
    if !(1..=CHANGES_MAX).contains(&count) {
        return Err(format!("a change must name 1 to {CHANGES_MAX} settings, not {count}"));
    }

    let mut changes = BTreeMap::new();
    for (name, value) in request.set {
        let value = catalog.check(&name, &value)?;
        changes.insert(name, Some(value));
    }

    for name in request.reset {
        // A setting that another build has logged can be reset, although this one does not know it.
        if !cluster.contains_key(&name) {
            catalog.domain(&name)?;
        }
        if changes.insert(name.clone(), None).is_some() {
            return Err(format!("{name} is named twice"));
        }
    }

    catalog.check_warnings(cluster, &changes)?;
    Ok(changes)
}

fn describe(changes: &BTreeMap<String, Option<String>>) -> String {
    let one = |(name, value): (&String, &Option<String>)| match value {
        Some(value) => format!("{name} = {value}"),
        None => format!("{name} reset"),
    };
    changes.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// The live members, if this is the node that compares them.
fn nodes_to_compare(cluster: &Cluster) -> Vec<NodeId> {
    let state = cluster.state();
    let alive = cluster.shared.peers.alive();
    if !cluster.is_lowest_alive() {
        return Vec::new();
    }
    members(&state).map(|node| node.id).filter(|node| alive.contains(node)).collect()
}

fn alarm(report: &v1::SettingsReport) -> Option<String> {
    let conflicts = report.settings.iter().map(|setting| setting.conflict.as_str()).filter(|text| !text.is_empty());
    let named: Vec<&str> = conflicts.take(ALARM_SETTINGS_MAX).collect();
    let advice = "give the nodes the same values and restart them; see `trefoil settings --diff`";
    (!named.is_empty()).then(|| format!("{}; {advice}", named.join("; ")))
}
