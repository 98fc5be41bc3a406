//! The `[repair]` section.

use super::Problem;
use super::section::Section;
use super::settings::{Number, number};
use super::sizing::Sizing;
use super::write::line;

pub(super) const DISK_MIB_PER_S: Number =
    number("disk_mib_per_s", 1, 1 << 20, 64, "Limit on the table data that this node reads for audits and verify");
pub(super) const WAN_MIB_PER_S: Number =
    number("wan_mib_per_s", 1, 1 << 20, 8, "Limit on the traffic of this node's audit calls to other regions");

/// The limits of repair jobs on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairConfig {
    /// Table data read per second.
    pub disk_mib_per_s: u64,
    /// Requests to other regions, and their responses, per second.
    pub wan_mib_per_s: u64,
}

impl Default for RepairConfig {
    fn default() -> RepairConfig {
        RepairConfig { disk_mib_per_s: DISK_MIB_PER_S.default, wan_mib_per_s: WAN_MIB_PER_S.default }
    }
}

pub(super) fn load(mut section: Section) -> Result<RepairConfig, Problem> {
    let disk_mib_per_s = section.number(&DISK_MIB_PER_S)?;
    let wan_mib_per_s = section.number(&WAN_MIB_PER_S)?;
    section.end()?;
    Ok(RepairConfig { disk_mib_per_s, wan_mib_per_s })
}

pub(super) fn text(repair: &RepairConfig, sizing: &Sizing) -> String {
    "[repair]\n".to_owned()
        + &sizing.rate_line("repair", &DISK_MIB_PER_S, repair.disk_mib_per_s)
        + &line(&WAN_MIB_PER_S, repair.wan_mib_per_s)
}
