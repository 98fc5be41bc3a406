//! Records which features, operations and faults met in one history.
//!
//! Two switches meet if one is exercised during the other, or within [`AFTERMATH`] of its end. Two operations also meet
//! if one follows the other, because it works on the state that the other has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::swarm::{Kind, Switch};

/// About as long as replicas take to report a request to each other.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Two switches in ascending order. A switch that was exercised at all is paired with itself.
pub type Pair = (Switch, Switch);

/// Clones share one record.
#[derive(Clone, Default)]
pub struct Reach(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    uses: BTreeMap<Switch, Uses>,
    pairs: BTreeSet<Pair>,
}

#[derive(Default)]
struct Uses {
    running: u32,
    last_end: Option<Instant>,
}

/// A switch is exercised until this is dropped.
#[must_use]
pub struct During {
    reach: Reach,
    switch: Switch,
}

impl Reach {
    pub fn during(&self, switch: Switch) -> During {
        let Record { uses, pairs } = &mut *self.0.lock();
        uses.entry(switch).or_default().running += 1;

        let now = Instant::now();
        for (&other, uses) in &*uses {
            let is_recent = uses.last_end.is_some_and(|end| now < end + AFTERMATH);
            let are_operations = switch.kind() == Kind::Operation && other.kind() == Kind::Operation;
            if uses.running > 0 || is_recent || are_operations {
                pairs.insert((switch.min(other), switch.max(other)));
            }
        }
        During { reach: self.clone(), switch }
    }

    /// A switch is exercised at this moment.
    pub fn met(&self, switch: Switch) {
        drop(self.during(switch));
    }

    pub fn pairs(&self) -> BTreeSet<Pair> {
        self.0.lock().pairs.clone()
    }
}

impl Drop for During {
    fn drop(&mut self) {
        let mut record = self.reach.0.lock();
        let uses = record.uses.get_mut(&self.switch).unwrap();
        uses.running -= 1;
        uses.last_end = Some(Instant::now());
    }
}
