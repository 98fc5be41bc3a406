//! Says why a backup waits and for how long, and names the node that holds it up.

use std::collections::BTreeMap;
use std::time::Duration;

use trefoil_backup::objects::{Intent, Phase, Scope};
use trefoil_model::NodeId;
use trefoil_proto::v1;

use super::{Job, NodeProgress, STEP_MAX, Step};
use crate::archive::BackupSettings;
use crate::clock;

impl Job {
    /// The step when node `late` has not finished `task`.
    pub(super) fn wait_for(&self, late: NodeId, task: &str) -> Step {
        Step::Waits(reason(&self.nodes, self.context.archive.settings.absent_after, late, task))
    }

    /// The step when the available parts do not suffice. The backup waits if unavailable nodes may return; otherwise it
    /// fails, because the other nodes will add nothing.
    pub(super) fn wait_or_fail(&self, scope: Scope, mut reason: String) -> Step {
        for (node, seen) in self.nodes.iter().filter(|(_, seen)| !seen.is_away()) {
            if seen.answer.as_ref().is_some_and(|answer| answer.stage() == v1::BackupPartStage::Failed) {
                reason.push_str(&format!("; node {}: {}", node.0, seen.trouble()));
            }
        }

        let away = self.nodes.iter().filter(|(_, seen)| seen.is_away());
        let away: Vec<String> = away.map(|(node, seen)| format!("node {}: {}", node.0, seen.trouble())).collect();
        let step =
            if away.is_empty() { Step::Fails(reason) } else { Step::Waits(format!("{reason}; {}", away.join("; "))) };
        self.unless_dropped(scope, step)
    }

    /// How much longer the job waits for nodes that are unavailable, and for the cut to close without them.
    pub(super) fn wait_left(&self, intent: &Intent) -> Option<Duration> {
        let BackupSettings { absent_after, closed_behind, .. } = self.context.archive.settings;
        let away = self.nodes.values().filter(|seen| seen.is_away());
        let patience = |seen: &NodeProgress| if seen.is_excused { Duration::ZERO } else { absent_after };
        let until_absent = away.map(|seen| patience(seen).saturating_sub(seen.away_for())).max();

        let closes_early =
            intent.cut.map_or(until_absent.is_none(), |cut| self.are_drained(self.nodes.keys().copied(), cut));

        let cut_us = intent.cut.map_or(intent.began_at.0, |cut| clock::catch_up().wall_us(cut));
        let age_us = clock::wall_us().saturating_sub(cut_us);
        let until_closed = closed_behind.saturating_sub(Duration::from_micros(age_us.max(0) as u64));

        // A healthy cluster drains within one poll.
        let is_delayed = !closes_early && (until_absent.is_some() || self.pause == STEP_MAX);
        until_absent.max(is_delayed.then_some(until_closed)).filter(|_| intent.phase == Phase::Running)
    }
}

/// Why a backup waits, given that `late` has not finished `task`. Unavailable nodes are named first, because the
/// healthy ones wait for them, both to share SSTables and to close the cut.
fn reason(nodes: &BTreeMap<NodeId, NodeProgress>, patience: Duration, late: NodeId, task: &str) -> String {
    let waiting = format!("waiting for node {} to {task}", late.0);
    let away = nodes.iter().filter(|(_, seen)| seen.is_away());
    let Some((NodeId(node), seen)) = away.min_by_key(|(_, seen)| seen.is_absent(patience)) else { return waiting };

    let fault = match &seen.bucket_trouble {
        Some(trouble) => format!("cannot take part ({trouble})"),
        None if seen.silent_since.is_some() => "does not answer".to_owned(),
        None => "cannot upload to the bucket".to_owned(),
    };
    if seen.is_absent(patience) {
        format!("node {node} {fault} and is left out, which delays the others; {waiting}")
    } else {
        format!("waiting for node {node}, which {fault}; it is left out after backup.absent_after_s")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn a_backup_names_the_node_that_is_away() {
        let with = |third: NodeProgress, patience_s: u64| {
            let nodes = BTreeMap::from([(NodeId(1), NodeProgress::default()), (NodeId(3), third)]);
            reason(&nodes, Duration::from_secs(patience_s), NodeId(1), "upload")
        };
        let silent = || NodeProgress { silent_since: Some(Instant::now()), ..NodeProgress::default() };
        let answer = Some(v1::BackupPart { failing_ms: 1, ..v1::BackupPart::default() });

        assert_eq!(with(NodeProgress::default(), 600), "waiting for node 1 to upload");
        assert!(with(silent(), 600).starts_with("waiting for node 3, which does not answer"));
        assert!(with(silent(), 0).starts_with("node 3 does not answer and is left out"));
        assert!(
            with(NodeProgress { answer, ..NodeProgress::default() }, 600)
                .starts_with("waiting for node 3, which cannot upload")
        );
    }
}
