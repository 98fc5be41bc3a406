//! The jobs that the schedule has started together, and their joint report.

use serde_json::{Value as Json, json};
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::v1::RepairJob;

use super::report;
use crate::terminal::error::Result;
use crate::terminal::output::count;

/// The jobs of one night.
pub(super) struct Night {
    /// The night's other jobs, oldest first.
    pub(super) earlier: Vec<RepairJob>,
    pub(super) newest: RepairJob,
}

impl Night {
    /// Fetches the other jobs of the night that ends with the scheduled job `newest`.
    pub(super) async fn fetch(client: &Client, newest: RepairJob) -> Result<Night> {
        let mut earlier = Vec::new();
        for job in client.list_repairs().await? {
            if job.scheduled && job.started_at_us == newest.started_at_us && job.id < newest.id {
                // The list omits conflicts.
                earlier.push(client.repair_status(job.id).await?);
            }
        }
        Ok(Night { earlier, newest })
    }

    fn jobs(&self) -> impl Iterator<Item = &RepairJob> {
        self.earlier.iter().chain([&self.newest])
    }

    /// The newest job that is not proven, except one that the cluster has skipped.
    pub(super) fn unproven(&self) -> Option<&RepairJob> {
        self.jobs().filter(|job| !report::is_proven(job) && !job.skipped).last()
    }

    fn healed(&self) -> u64 {
        self.jobs().map(|job| job.rows.unwrap_or_default().healed).fold(0, u64::saturating_add)
    }

    /// A summary, and the report of each job.
    pub(super) fn as_text(&self) -> String {
        let state = |job: &RepairJob| {
            let state = if job.skipped { "skipped" } else { report::state_name(job) };
            let extent = if report::is_proven(job) && job.vnodes_deferred > 0 { " in part" } else { "" };
            format!("job {} {}{extent}", job.id, state.replace('_', " "))
        };
        let states: Vec<String> = self.jobs().map(state).collect();
        let summary = format!(
            "nightly repair of {}: {}; {} healed",
            Stamp(self.newest.started_at_us),
            states.join(", "),
            count(self.healed(), "row")
        );

        let reports = self.jobs().map(report::as_text);
        [summary].into_iter().chain(reports).collect::<Vec<_>>().join("\n\n")
    }

    /// The newest job, with the whole night under the key `night`.
    pub(super) fn as_json(&self) -> Json {
        let jobs: Vec<Json> = self.jobs().map(report::as_json).collect();
        let mut newest = report::as_json(&self.newest);
        newest["night"] = json!({ "proven": self.unproven().is_none(), "healed": self.healed(), "jobs": jobs });
        newest
    }
}
