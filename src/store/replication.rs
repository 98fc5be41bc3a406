//! The store's interface for replication: closed timestamps, received sets, and log reads for other replicas.
//!
//! ```text
//!   begin(lowest) ─► reject late records ─► append ─► sync, insert ─► reportable        the writing thread
//!   close(c) ─► sets that have grown ─► report                                          once a second
//! ```
//!
//! **Invariant (closed timestamp):** once [`Store::close_through`] has returned s, sets taken afterwards contain every
//! mutation ID with an HLC timestamp up to s that this node will ever have, except those already reported by another
//! replica. The writer announces what it is about to log and then reads the closed timestamp; the closing thread
//! publishes the closed timestamp and then reads that announcement. Both use one lock, so at least one sees the other.

use std::collections::BTreeMap;

use parking_lot::MutexGuard;

use super::Store;
use super::change::Change;
use super::invariants::assert_sets_grow;
use super::missed::NO_FLOOR;
use crate::commitlog::{Everywhere, Named, Reading};
use crate::model::{MutationName, Stamp, Timestamp};
use crate::received::told::Reconciled;
use crate::received::{ReceivedSet, ReceivedSets, Slice};
use crate::{Error, Result};

/// Slices whose new names are joined with the others before whoever logs has its turn with them: some hundredths of a millisecond.
const JOINED_AT_ONCE: usize = 64;

impl Store {
    /// Says that records stamped from `lowest` on are about to be logged, and answers what was promised: those of them that
    /// are stamped at or before must be looked at ([`Store::has_name`]). To be called before each [`Store::append`] by the
    /// thread that calls it.
    pub fn begin_append(&self, lowest: Stamp) -> Stamp {
        self.memory.names.lock().begin(lowest)
    }

    /// Nothing of what was begun last is logged after all, nor was it tried.
    pub fn cancel_append(&self) {
        self.memory.names.lock().cancel();
    }

    /// Promises to log nothing named that is stamped at or before `through`, except for names that another replica lists.
    /// Answers up to where that holds for the sets as they are from now on: below whatever is being logged.
    pub fn close_through(&self, through: Stamp) -> Stamp {
        self.memory.names.lock().close(through)
    }

    /// What is promised.
    pub fn closed_through(&self) -> Stamp {
        self.memory.names.lock().closed_through()
    }

    /// Whether the name's record is fsynced and inserted here.
    pub fn has_name(&self, slice: Slice, name: MutationName) -> bool {
        self.memory.names.lock().has(slice, name)
    }

    /// What is fsynced and inserted of one slice.
    pub fn received_of(&self, slice: Slice) -> ReceivedSet {
        self.memory.names.lock().of(slice)
    }

    /// Adds names whose data came without them: all of it is in the log, durable, or in files. In one edit of the manifest,
    /// since no record in the log says so.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the slice was withdrawn meanwhile: its data goes, that of these names too.
    pub fn adopt(&self, slice: Slice, names: &ReceivedSet) -> Result<()> {
        self.adopt_from_floor(slice, names, NO_FLOOR)
    }

    /// The same if the mutations that are new here have no write timestamp below `floor`.
    pub(crate) fn adopt_from_floor(&self, slice: Slice, names: &ReceivedSet, floor: Timestamp) -> Result<()> {
        self.sync()?;
        let mut manifest = self.manifest.lock();
        if self.memory.withdrawn.load().contains_key(&slice) || self.marks().is_foreign(slice) {
            return Err(Error::invalid(
                format!("cannot adopt mutation IDs for vnode {}", slice.1.0),
                "the vnode is being rebuilt or has moved",
            ));
        }
        let mut set = self.memory.names.lock().of(slice);
        set.union(names);
        let changes = vec![Change::Received(slice.0, slice.1, set)];
        assert_sets_grow(manifest.state(), &changes);

        manifest.commit(changes)?;
        self.memory.names.lock().adopted(slice, names, floor);
        Ok(())
    }

    /// The received sets that have grown since this was asked before; costs nothing where none has.
    pub fn take_grown(&self) -> Vec<(Slice, ReceivedSet)> {
        let mut names = self.memory.names.lock();
        while names.join(JOINED_AT_ONCE) {
            MutexGuard::bump(&mut names);
        }
        names.take_grown()
    }

    /// What the manifest says is reconciled.
    pub fn saved_reconciled(&self) -> BTreeMap<Slice, Reconciled> {
        self.manifest.lock().state().reconciled.clone()
    }

    /// What the manifest says may be purged.
    pub fn saved_purged_through(&self) -> BTreeMap<Slice, Stamp> {
        self.manifest.lock().state().purged_through.clone()
    }

    /// Makes durable what is reconciled, and forgets the runs below it. Never lowers anything.
    pub fn save_reconciled(&self, reconciled: &[(Slice, Reconciled)]) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let known = &manifest.state().reconciled;
        let is_news = |(slice, news): &&(Slice, Reconciled)| {
            known.get(slice).is_none_or(|held| held.through < news.through || !held.floors.covers(&news.floors))
        };
        let change =
            |((keyspace, vnode), news): &(Slice, Reconciled)| Change::Reconciled(*keyspace, *vnode, news.clone());
        let changes: Vec<_> = reconciled.iter().filter(is_news).map(change).collect();
        if changes.is_empty() {
            return Ok(());
        }
        manifest.commit(changes)?;
        let mut names = self.memory.names.lock();
        reconciled.iter().for_each(|(slice, news)| names.forget(*slice, &news.floors));
        Ok(())
    }

    /// Lets the log go that was kept for names that by now every replica holds: in each slice those stamped at or before.
    /// Slices that are missing are nobody else's. Until this is called first, the log is kept up to its bound of bytes.
    pub fn held_everywhere(&self, everywhere: Everywhere) -> Result<()> {
        self.log.lock().held_everywhere(everywhere);
        self.discard_log()
    }

    /// Lets go the log that nobody needs, segment by segment: those who append have it between two.
    pub(super) fn discard_log(&self) -> Result<()> {
        let mut log = self.log.lock();
        while log.discard_next()? {
            MutexGuard::bump(&mut log);
        }
        Ok(())
    }

    /// Lets go the log that is kept for others only: the disk is full, and whoever lacks names in it can be made whole
    /// without.
    pub fn give_up_kept_log(&self) -> Result<()> {
        self.log.lock().give_up_kept()
    }

    /// Finds out what one segment from before the start holds; whether there was one to be read. Blocks.
    pub fn read_kept_log(&self) -> Result<bool> {
        let unread = self.log.lock().unread();
        let Some(reading) = unread else { return Ok(false) };
        self.read_log(&reading, &ReceivedSets::default(), usize::MAX, &mut Named::default())?;
        Ok(true)
    }

    /// The records of these names that the log still has, until they take `bytes_max`; at least one if there is any. Blocks.
    pub fn records_named(&self, wanted: &ReceivedSets, bytes_max: usize) -> Result<Vec<bytes::Bytes>> {
        let mut named = Named::default();
        let holding = self.log.lock().holding(wanted);
        for reading in holding {
            if named.is_full(bytes_max) {
                break;
            }
            self.read_log(&reading, wanted, bytes_max, &mut named)?;
        }
        Ok(named.records)
    }

    fn read_log(&self, reading: &Reading, wanted: &ReceivedSets, bytes_max: usize, named: &mut Named) -> Result<()> {
        let found = reading.find(&*self.vfs, wanted, bytes_max, named);
        let mut log = self.log.lock();
        match found {
            Ok(Some(contents)) => log.learn(reading, contents),
            Ok(None) => {}
            // It was recycled while it was read: then it is no part of the log any more.
            Err(_) if !log.has(reading) => {}
            // Whoever lacks names that it had can be made whole without.
            Err(error) if error.damage().is_some() && log.write_off(reading) => {
                tracing::error!(%error, "cannot read a commit log segment; its mutations cannot be sent to other \
                    replicas");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
