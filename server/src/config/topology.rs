//! The `[topology]` section.

use trefoil::topology::Limits;

use super::section::Section;
use super::settings::{Number, number};
use super::write::line;
use super::{Config, Problem};

const YEAR_S: u64 = 365 * 86_400;

pub(super) const REPLACE_AFTER_S: Number =
    number("replace_after_s", 0, YEAR_S, 1_800, "Silence after which a spare replaces a node; 0 for never");
pub(super) const ABORT_AFTER_S: Number =
    number("abort_after_s", 1, YEAR_S, 300, "Absence of a receiving node after which its moves start over");
pub(super) const DISK_PERCENT_MAX: Number =
    number("disk_percent_max", 1, 100, 80, "A plan is refused if it would fill a disk beyond this percentage");

/// How plans and replacements are decided. The settings of the node that decides apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyConfig {
    /// How long a majority of voters must not have heard from a node before a spare replaces it; 0 for never.
    pub replace_after_s: u64,
    /// How long a learner may be unreachable before its vnodes return to Pending.
    pub abort_after_s: u64,
    /// No plan may fill a disk beyond this percentage.
    pub disk_percent_max: u64,
}

impl Default for TopologyConfig {
    fn default() -> TopologyConfig {
        TopologyConfig {
            replace_after_s: REPLACE_AFTER_S.default,
            abort_after_s: ABORT_AFTER_S.default,
            disk_percent_max: DISK_PERCENT_MAX.default,
        }
    }
}

impl Config {
    /// The settings of the planner and the driver.
    pub(crate) fn topology_limits(&self) -> Limits {
        Limits {
            replace_after_ms: self.topology.replace_after_s * 1_000,
            abort_after_ms: self.topology.abort_after_s * 1_000,
            disk_percent_max: self.topology.disk_percent_max,
            barrier_s: self.replication.closed_behind_s,
            stream_bytes_per_s: self.streaming.mib_per_s << 20,
            ..Limits::default()
        }
    }
}

pub(super) fn load(mut section: Section) -> Result<TopologyConfig, Problem> {
    let replace_after_s = section.number(&REPLACE_AFTER_S)?;
    let abort_after_s = section.number(&ABORT_AFTER_S)?;
    let disk_percent_max = section.number(&DISK_PERCENT_MAX)?;
    section.end()?;
    Ok(TopologyConfig { replace_after_s, abort_after_s, disk_percent_max })
}

pub(super) fn text(topology: &TopologyConfig) -> String {
    "[topology]\n".to_owned()
        + &line(&REPLACE_AFTER_S, topology.replace_after_s)
        + &line(&ABORT_AFTER_S, topology.abort_after_s)
        + &line(&DISK_PERCENT_MAX, topology.disk_percent_max)
}
