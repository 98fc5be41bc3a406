//! The faults so far, and what each has affected. Some promises have exceptions that depend on them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Node, Place};
use crate::swarm::Switch;
use crate::trace::elapsed;

/// Times are those of [`elapsed`].
#[derive(Clone, Default)]
pub struct Incidents(Arc<Mutex<Vec<Incident>>>);

struct Incident {
    switch: Switch,
    extent: Extent,
    start: Duration,
    end: Option<Duration>,
    is_withdrawn: bool,
}

/// What does not work during an incident.
#[derive(Clone)]
pub enum Extent {
    /// No request or command may fail because of it.
    Nothing,
    Nodes(Vec<Place>),
    /// The link between two nodes. Without the first, all others reach each other.
    Link(Place, Place),
    /// The links between the regions.
    Wan,
    /// All links are slower, but only several round trips take longer than a deadline.
    Latency,
    Bucket,
    Everything,
}

impl Extent {
    pub fn node(node: &Node) -> Extent {
        Extent::Nodes(vec![node.place.clone()])
    }

    pub fn nodes(nodes: &[Arc<Node>]) -> Extent {
        Extent::Nodes(nodes.iter().map(|node| node.place.clone()).collect())
    }
}

/// An incident lasts until this is dropped.
#[must_use]
pub struct Ongoing {
    incidents: Incidents,
    index: usize,
}

/// All that was wrong at any moment of a period.
#[derive(Debug, Default)]
pub struct Health {
    faulty: Vec<Place>,
    /// Healthy nodes that have a faulty link.
    far_ends: Vec<Place>,
    pub is_wan_cut: bool,
    pub is_slow: bool,
    pub is_bucket_faulty: bool,
    pub is_down: bool,
    /// Whether a fault of nodes or links has begun within the period.
    pub has_worsened: bool,
}

impl Incidents {
    pub fn begin(&self, switch: Switch, extent: Extent) -> Ongoing {
        let mut all = self.0.lock();
        all.push(Incident { switch, extent, start: elapsed(), end: None, is_withdrawn: false });
        Ongoing { incidents: self.clone(), index: all.len() - 1 }
    }

    /// Whether one of these was in effect at any time from `since` on.
    pub fn any_since(&self, switches: &[Switch], since: Duration) -> bool {
        self.0.lock().iter().any(|it| switches.contains(&it.switch) && it.lasts_until(since))
    }

    pub fn health_since(&self, since: Duration) -> Health {
        self.health(since, elapsed())
    }

    pub fn health(&self, from: Duration, to: Duration) -> Health {
        let mut health = Health::default();
        for incident in self.0.lock().iter().filter(|it| it.start <= to && it.lasts_until(from)) {
            match &incident.extent {
                Extent::Nothing => {}
                Extent::Nodes(places) => health.faulty.extend_from_slice(places),
                Extent::Link(one, other) => {
                    health.faulty.push(one.clone());
                    health.far_ends.push(other.clone());
                }
                Extent::Wan => health.is_wan_cut = true,
                Extent::Latency => health.is_slow = true,
                Extent::Bucket => health.is_bucket_faulty = true,
                Extent::Everything => health.is_down = true,
            }

            let needs_detection = matches!(incident.extent, Extent::Nodes(_) | Extent::Link(..) | Extent::Wan);
            health.has_worsened |= needs_detection && incident.start >= from;
        }
        health
    }
}

impl Incident {
    fn lasts_until(&self, time: Duration) -> bool {
        !self.is_withdrawn && self.end.is_none_or(|end| end >= time)
    }
}

impl Ongoing {
    /// It has not happened after all.
    pub fn withdraw(self) {
        self.incidents.0.lock()[self.index].is_withdrawn = true;
    }
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        self.incidents.0.lock()[self.index].end = Some(elapsed());
    }
}

impl Health {
    /// Whether any node or link was affected.
    pub fn has_faults(&self) -> bool {
        !self.faulty.is_empty() || self.is_wan_cut || self.is_slow || self.is_down
    }

    pub fn is_faulty(&self, node: &Node) -> bool {
        self.is_down || self.faulty.iter().any(|place| place.host == node.place.host)
    }

    /// Whether it may have missed messages of a healthy node, such as the leader of the metadata log.
    pub fn may_lag(&self, node: &Node) -> bool {
        self.is_faulty(node) || self.is_wan_cut || self.far_ends.iter().any(|place| place.host == node.place.host)
    }

    /// Whether the metadata log may have lacked a majority. Its three or five voters survive one faulty node.
    pub fn may_lack_voters(&self) -> bool {
        self.is_down || self.is_wan_cut || self.faulty.iter().any(|place| place.host != self.faulty[0].host)
    }

    /// How many of a vnode's `factor` replicas in `region` are sure to be healthy. Each is in another zone.
    pub fn replicas(&self, region: &str, factor: usize) -> usize {
        let zones: BTreeSet<&str> = self.faulty.iter().filter(|it| it.region == region).map(|it| &*it.zone).collect();
        if self.is_down { 0 } else { factor.saturating_sub(zones.len()) }
    }
}
