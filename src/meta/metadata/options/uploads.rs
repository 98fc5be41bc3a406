//! The defaults of backups: whether SSTables come from one zone, and whether logs are archived every few seconds. Both
//! are decided when the cluster is founded, so raising the level of an older cluster does not change what it uploads.
//!
//! ```text
//!  either section   01
//! ```

use trefoil_model::Result;
use trefoil_model::codec::varint::Reader;

use crate::metadata::{ClusterState, Level};

impl ClusterState {
    /// The first state of a cluster whose backups take SSTables from one zone by default. That needs level 3.
    #[must_use]
    pub fn with_one_zone_backups(self) -> ClusterState {
        ClusterState { has_one_zone_backups: self.level >= Level::THREE, ..self }
    }

    /// Whether the cluster was founded with backups from one zone as the default.
    pub fn has_one_zone_backups(&self) -> bool {
        self.has_one_zone_backups
    }

    /// The first state of a cluster that archives its logs every few seconds by default. That needs level 4.
    #[must_use]
    pub fn with_frequent_archiving(self) -> ClusterState {
        ClusterState { has_frequent_archiving: self.level >= Level::FOUR, ..self }
    }

    /// Whether the cluster was founded with frequent log archiving as the default.
    pub fn has_frequent_archiving(&self) -> bool {
        self.has_frequent_archiving
    }
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    out.extend(state.has_one_zone_backups.then_some(1_u8));
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    if reader.u8()? != 1 || state.level < Level::THREE {
        return Err(reader.corrupt("the default for backup uploads is invalid").into());
    }
    state.has_one_zone_backups = true;
    Ok(())
}

pub(in crate::metadata) fn put_archiving(out: &mut Vec<u8>, state: &ClusterState) {
    out.extend(state.has_frequent_archiving.then_some(1_u8));
}

pub(in crate::metadata) fn read_archiving(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    if reader.u8()? != 1 || state.level < Level::FOUR {
        return Err(reader.corrupt("the default for log archiving is invalid").into());
    }
    state.has_frequent_archiving = true;
    Ok(())
}
