//! Retains and reads the commit log after its records were flushed: for replicas that lack them, for the archive, and
//! for restore drills.
//!
//! ```text
//!   held_everywhere, set_archived ─► segments that are no longer needed are removed
//!   records_named(IDs) ─► the records that a replica lacks       log_since(p) ─► records and the next p    one caller
//! ```
//!
//! The store knows nothing about the archive itself. After each start, nothing counts as archived until the caller says
//! so.

use parking_lot::Mutex;
use trefoil_model::{Result, Stamp};

use crate::commitlog::{CommitLog, Everywhere, Gathering, LogRange, Named, Position, Reading, Since, Stretch};
use crate::received::ReceivedSets;
use crate::store::Store;
use crate::store::tables::memory::Memory;
use crate::store::write::LogWriter;
use crate::vfs::Vfs;

/// Retains the commit log for other replicas, the archive and restore drills, and reads it for them.
pub struct ReplicationLog<'a> {
    vfs: &'a dyn Vfs,
    memory: &'a Memory,
    log: &'a Mutex<CommitLog>,
    log_writer: LogWriter<'a>,
}

impl Store {
    /// Borrows the store as a [`ReplicationLog`].
    pub fn replication_log(&self) -> ReplicationLog<'_> {
        ReplicationLog { vfs: &*self.vfs, memory: &self.memory, log: &self.log, log_writer: self.log_writer() }
    }

    /// The current start of the log, where an archiver begins that has never archived anything of this node.
    pub fn log_first(&self) -> Position {
        self.log.lock().first()
    }

    /// Discards the segments that are kept only for other replicas, because the disk is full. A replica that lacks
    /// their mutations can catch up without the log.
    pub fn give_up_kept_log(&self) -> Result<()> {
        self.log.lock().give_up_kept()
    }
}

impl ReplicationLog<'_> {
    /// Discards log segments that were kept for mutations which every replica has by now. `everywhere` gives, for each
    /// keyspace vnode, the HLC timestamp up to which that is so. A vnode that it omits has no other replica. Until the
    /// first call, the log is kept up to its size limit.
    pub fn held_everywhere(&self, everywhere: Everywhere) -> Result<()> {
        self.log.lock().held_everywhere(everywhere);
        self.log_writer.discard_log()
    }

    /// Scans one kept segment from before this run, to learn which mutations it holds. Returns whether there was one to
    /// scan. Blocks.
    pub fn read_kept_log(&self) -> Result<bool> {
        let unread = self.log.lock().unread();
        let Some(reading) = unread else { return Ok(false) };
        self.read_log(&reading, &ReceivedSets::default(), usize::MAX, &mut Named::default())?;
        Ok(true)
    }

    /// Reads the records with the `wanted` IDs that the log still has, until they take `bytes_max` bytes. Returns at
    /// least one if there is any. Blocks.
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
        let found = reading.find(self.vfs, wanted, bytes_max, named);
        let mut log = self.log.lock();
        match found {
            Ok(Some(contents)) => log.learn(reading, contents),
            Ok(None) => {}
            // The segment was recycled during the read, so it is not part of the log any more.
            Err(_) if !log.has(reading) => {}
            // A replica that lacks the segment's mutations can catch up without the log.
            Err(error) if error.damage().is_some() && log.write_off(reading) => {
                tracing::error!(%error, "cannot read a commit log segment; its mutations cannot be sent to other \
                    replicas");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records that the log has been archived up to `archived`. Later segments are retained until they are archived,
    /// within [`crate::store::StoreOptions::log_kept_bytes_max`]. `None`, the initial state, means that archiving is
    /// disabled.
    ///
    /// Call it right after [`Store::open`], with the default position if the archived one is not yet known, and again
    /// as the archive grows. Segments that are removed too early are counted in
    /// [`crate::store::StoreStatus::log_unarchived_lost`].
    pub fn set_archived(&self, archived: Option<Position>) -> Result<()> {
        self.log.lock().set_archived(archived);
        self.log_writer.discard_log()
    }

    /// Reads durable records from `from` on until they amount to `bytes_max`, and at least one if there is any. `from`
    /// is a position that an earlier call or [`Store::log_first`] returned. Blocks on I/O, but does not hold up
    /// appends.
    ///
    /// For a damaged segment, the records up to the damage are returned, and the next call reports the rest as gone.
    pub fn log_since(&self, from: Position, bytes_max: usize) -> Result<Since> {
        let stretch = self.log.lock().stretch(from);
        let readings = match stretch {
            Stretch::Readings(readings) => readings,
            Stretch::Gone(first) => return Ok(Since::Gone { first }),
            Stretch::Ahead(end) => return Ok(Since::Ahead { end }),
        };

        let mut gathering = Gathering::from(from);
        for reading in &readings {
            if gathering.is_full(bytes_max) {
                break;
            }
            let gathered = reading.gather(self.vfs, bytes_max, &mut gathering);
            let Err(error) = gathered else { continue };

            let log = self.log.lock();
            if !log.has(reading) {
                // The segment was recycled during the read. Report it as if it had been gone before.
                return Ok(Since::Gone { first: log.first() });
            }
            if error.damage().is_none() {
                return Err(error);
            }
            if !gathering.is_empty() {
                return Ok(Since::Records(LogRange { ends_at_damage: true, ..gathering.finish(from) }));
            }

            let first = log.behind(reading).ok_or_else(|| error.clone())?;
            tracing::error!(%error, "cannot archive part of the commit log; the archive has a gap until the next \
                backup");
            return Ok(Since::Gone { first });
        }
        Ok(Since::Records(gathering.finish(from)))
    }

    /// The latest time up to `through` for which [`ReplicationLog::log_since`] returns every record that was accepted
    /// so far. Unlike [`Store::close_through`], it refuses nothing. Blocks.
    pub fn sync_through(&self, through: Stamp) -> Result<Stamp> {
        // In a `periodic` table, a read repair is acknowledged before its sync. It has no mutation ID, so it does not
        // hold back the returned time.
        self.log_writer.sync()?;
        Ok(self.memory.mutation_ids.lock().settled_through(through))
    }

    /// The position up to which reads see every record.
    pub fn inserted_position(&self) -> Position {
        self.memory.mutation_ids.lock().inserted()
    }

    /// Whether reads see every record that ends at or before `position`.
    pub fn has_inserted(&self, position: Position) -> bool {
        let ids = self.memory.mutation_ids.lock();
        ids.inserted() >= position.min(ids.appended())
    }

    /// Retains the log from a position before all records that are not inserted yet, and returns that position.
    pub fn begin_following_log(&self) -> Position {
        let inserted = self.inserted_position();
        let mut log = self.log.lock();
        // Discarded segments were flushed, and so inserted.
        let from = Position { offset: 0, ..inserted }.max(log.first());
        log.set_followed(Some(from));
        from
    }

    /// Moves the position from which the log is retained, within [`crate::store::StoreOptions::log_kept_bytes_max`].
    pub fn follow_log_from(&self, from: Option<Position>) {
        self.log.lock().set_followed(from);
    }
}
