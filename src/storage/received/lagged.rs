//! The watermark that repair data without a mutation ID may claim: its sources held every write up to it *before* they
//! were read.
//!
//! A reconciled watermark holds on every replica, whichever node has computed it. A coordinator that is a replica can
//! therefore use its own, provided that the value is older than the reads that it describes.

use std::collections::BTreeMap;

use trefoil_model::Stamp;
use trefoil_model::cold::CollectMap;

use super::Slice;
use super::reported_state::Reconciled;

/// The reconciled watermarks of the last two saves.
#[derive(Debug, Default)]
pub struct LaggedWatermarks {
    latest: BTreeMap<Slice, Stamp>,
    before: BTreeMap<Slice, Stamp>,
}

impl LaggedWatermarks {
    /// Starts from the watermarks on disk, which are older than any read of this process.
    pub fn new(restored: &BTreeMap<Slice, Reconciled>) -> LaggedWatermarks {
        let latest: BTreeMap<Slice, Stamp> = restored.iter().map(|(slice, held)| (*slice, held.through)).collect_map();
        LaggedWatermarks { before: latest.clone(), latest }
    }

    /// Records a save. The values of the previous save become usable.
    pub fn rotate(&mut self, saved: &[(Slice, Reconciled)]) {
        self.before.clone_from(&self.latest);
        for (slice, held) in saved {
            raise(&mut self.latest, *slice, held.through);
        }
    }

    /// Raises both watermarks to a purge watermark, which was reconciled long ago. A replica that has just copied a
    /// vnode knows no other watermark, and read repair data must claim at least this one.
    pub fn include_purged(&mut self, slice: Slice, purged: Stamp) {
        for held in [&mut self.latest, &mut self.before] {
            raise(held, slice, purged);
        }
    }

    /// Removes the vnodes of dropped keyspaces.
    pub fn forget(&mut self, is_gone: impl Fn(&Slice) -> bool) {
        for held in [&mut self.latest, &mut self.before] {
            held.retain(|slice, _| !is_gone(slice));
        }
    }

    /// The watermark that holds for every read that started within the last save interval.
    pub fn through(&self, slice: Slice) -> Stamp {
        self.before.get(&slice).copied().unwrap_or_default()
    }
}

fn raise(watermarks: &mut BTreeMap<Slice, Stamp>, slice: Slice, to: Stamp) {
    let watermark = watermarks.entry(slice).or_default();
    *watermark = to.max(*watermark);
}
