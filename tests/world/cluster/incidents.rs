//! The faults so far. Some promises have exceptions that depend on them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::swarm::Switch;
use crate::trace::elapsed;

/// Times are those of [`elapsed`].
#[derive(Clone, Default)]
pub struct Incidents(Arc<Mutex<Vec<Incident>>>);

struct Incident {
    switch: Switch,
    end: Option<Duration>,
}

/// An incident lasts until this is dropped.
#[must_use]
pub struct Ongoing {
    incidents: Incidents,
    index: usize,
}

impl Incidents {
    pub fn begin(&self, switch: Switch) -> Ongoing {
        let mut all = self.0.lock();
        all.push(Incident { switch, end: None });
        Ongoing { incidents: self.clone(), index: all.len() - 1 }
    }

    /// Whether one of these faults was in effect at any time from `since` on.
    pub fn any_since(&self, switches: &[Switch], since: Duration) -> bool {
        self.0.lock().iter().any(|it| switches.contains(&it.switch) && it.end.is_none_or(|end| end >= since))
    }
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        self.incidents.0.lock()[self.index].end = Some(elapsed());
    }
}
