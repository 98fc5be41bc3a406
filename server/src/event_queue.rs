//! A queue that holds the events of one part of the node until `jobs::events` collects them.

use parking_lot::Mutex;
use trefoil_meta::events::{Event, Topic};
use trefoil_model::Stamp;

use crate::clock;

/// Further events are dropped while this many wait.
const QUEUED_MAX: usize = 1_000;

#[derive(Default)]
pub(crate) struct EventQueue(Mutex<Vec<Event>>);

impl EventQueue {
    /// Records an event with the current time.
    pub(crate) fn record(&self, topic: Topic, text: &str, cause: &str) {
        self.push(Event::new(Stamp(clock::wall_us()), topic, text, cause));
    }

    /// Records an event that has its own time.
    pub(crate) fn push(&self, event: Event) {
        let mut queued = self.0.lock();
        if queued.len() < QUEUED_MAX {
            queued.push(event);
        }
    }

    pub(crate) fn take(&self) -> Vec<Event> {
        std::mem::take(&mut self.0.lock())
    }
}
