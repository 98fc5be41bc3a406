//! Lets row keys express the resets of the first snapshot.
//!
//! A topic starts empty, so a vnode's first reset removes nothing. But a failure before the next cursor repeats the
//! reset, and the second snapshot may lack rows of the first. So the keys up to that cursor are saved before they are
//! delivered, and a repeated reset becomes their tombstones.

use std::collections::BTreeSet;

/// Vnodes, and the JSON keys of rows in them.
pub type Keys = BTreeSet<(u32, String)>;

/// Tracks the delivered rows of the vnodes whose snapshot may start over.
#[derive(Default)]
pub struct FirstSnapshot {
    /// The keys that a stream resumed from the last received cursor may have to remove.
    pub keys: Keys,
    /// The keys that were noted since the last delivery began.
    pub unsaved: Keys,
    /// Identifies the current call.
    started_at_us: Option<i64>,
    /// The vnodes that the current call has reset since its last cursor.
    reset: BTreeSet<u32>,
}

impl FirstSnapshot {
    /// Must be called before the events of a batch. The cursors of a new call do not cover the resets of an earlier
    /// one.
    pub fn on_batch(&mut self, started_at_us: Option<i64>) {
        if self.started_at_us != started_at_us {
            self.started_at_us = started_at_us;
            self.reset.clear();
        }
    }

    /// Records a reset, and returns the tombstone lines that empty the vnode.
    pub fn on_reset(&mut self, vnode: u32) -> String {
        self.reset.insert(vnode);
        let keys = self.keys.range((vnode, String::new())..).take_while(|(other, _)| *other == vnode);
        keys.flat_map(|(_, key)| [key.as_str(), "\t\n"]).collect()
    }

    /// Notes a key that is about to be delivered.
    pub fn on_row(&mut self, vnode: u32, key: &str) {
        if self.reset.contains(&vnode) && self.keys.insert((vnode, key.to_owned())) {
            self.unsaved.insert((vnode, key.to_owned()));
        }
    }

    /// Must be called after the events of a batch that has a cursor.
    pub fn on_cursor(&mut self) {
        self.keys.retain(|(vnode, _)| !self.reset.contains(vnode));
        self.reset.clear();
    }
}
