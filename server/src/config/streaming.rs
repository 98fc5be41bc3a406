//! The `[streaming]` section.

use super::Problem;
use super::section::Section;
use super::settings::{Number, number};
use super::sizing::Sizing;

pub(super) const MIB_PER_S: Number = number(
    "mib_per_s",
    1,
    1 << 20,
    128,
    "Limit on data that moves and rebuilds read here, and that they or fills send here",
);

/// The limit of moves and rebuilds on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamingConfig {
    /// Data read for other nodes per second, and separately, data received from them.
    pub mib_per_s: u64,
}

impl Default for StreamingConfig {
    fn default() -> StreamingConfig {
        StreamingConfig { mib_per_s: MIB_PER_S.default }
    }
}

pub(super) fn load(mut section: Section) -> Result<StreamingConfig, Problem> {
    let mib_per_s = section.number(&MIB_PER_S)?;
    section.end()?;
    Ok(StreamingConfig { mib_per_s })
}

pub(super) fn text(streaming: &StreamingConfig, sizing: &Sizing) -> String {
    "[streaming]\n".to_owned() + &sizing.rate_line("streaming", &MIB_PER_S, streaming.mib_per_s)
}
