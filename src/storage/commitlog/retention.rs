//! Retains segments for other replicas, and reads records from them.
//!
//! ```text
//!   oldest ──────────────────────────────────────► released ─────────────► active
//!   │ flushed; retained while a replica may lack them │ needed for replay
//! ```
//!
//! A segment's footer decides whether it is still needed: it is if it has mutation IDs of some keyspace vnode and its
//! highest HLC timestamp is after that vnode's reconciled watermark. Segments are removed oldest first, so a needed
//! segment also retains all later ones. Footers of segments from before a restart are read lazily; until then those
//! segments count as needed.
//!
//! Records are read without the log's lock. If a segment is recycled meanwhile it appears damaged, because every frame
//! is bound to its position; the reader then checks whether the segment still exists.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::frame::Framed;
use trefoil_model::{Identity, Result, Stamp, VnodeBits};

use super::footer::Contents;
use super::frames::Frames;
use super::position::Position;
use super::replay::SegmentFile;
use super::segment::{FOOTER, HEADER_BYTES, MARK};
use super::writer::{CommitLog, Sealed};
use crate::received::gathered::Gathered;
use crate::received::{ReceivedSets, Slice};
use crate::vfs::Vfs;

/// The reconciled watermark of each keyspace vnode that has other replicas. All replicas have every mutation at or
/// below it.
pub type Everywhere = BTreeMap<Slice, Stamp>;

/// The error text for a frame that was synced but is unreadable.
pub(super) const UNREADABLE: &str = "a synced record is unreadable";

/// A handle for reading one segment without the log's lock.
#[derive(Debug, Clone)]
pub struct Reading {
    pub(super) directory: PathBuf,
    pub(super) owner: Identity,
    pub(super) number: u64,
    /// The offset up to which the segment is durable.
    pub(super) end: u64,
}

/// The records found by a search for mutation IDs.
#[derive(Debug, Default)]
pub struct Named {
    /// The records with the wanted mutation IDs, one per ID.
    pub records: Vec<Bytes>,
    /// The mutation IDs of `records`.
    found: Gathered,
    bytes: usize,
}

impl CommitLog {
    /// Sets the reconciled watermarks, up to which segments need not be retained for other replicas. A keyspace vnode
    /// that is not listed has no other replica.
    pub fn held_everywhere(&mut self, everywhere: Everywhere) {
        self.everywhere = Some(everywhere);
    }

    /// Retains the segments from a position on for a local reader, within the same limit as for other replicas.
    pub fn set_followed(&mut self, followed: Option<Position>) {
        self.followed = followed;
    }

    /// Frees disk space by discarding retained segments that replay does not need. Unarchived segments are discarded
    /// only if no other segment could be.
    pub fn give_up_kept(&mut self) -> Result<()> {
        let mut any = false;
        while self.discard_oldest(|log, sealed| !log.is_archived(sealed))? {
            any = true;
        }
        while !any && self.discard_oldest(|_, _| false)? {}
        Ok(())
    }

    /// The size in bytes of the retained segments that replay does not need.
    pub fn kept_bytes(&self) -> u64 {
        let kept = self.sealed.iter().take_while(|sealed| sealed.number < self.released.segment);
        kept.map(|sealed| sealed.bytes).sum()
    }

    /// Whether to retain a segment that replay does not need.
    pub(super) fn is_kept(&self, sealed: &Sealed) -> bool {
        let is_wanted = match (&sealed.contents, &self.everywhere) {
            (Some(contents), Some(everywhere)) => contents.may_be_lacked(everywhere),
            _ => true,
        };
        let is_followed = self.followed.is_some_and(|followed| sealed.number >= followed.segment);
        (is_wanted || is_followed || !self.is_archived(sealed)) && self.kept_bytes() <= self.options.kept_bytes_max
    }

    /// The segments whose durable part may hold any of these mutation IDs, oldest first.
    pub fn holding(&self, wanted: &ReceivedSets) -> Vec<Reading> {
        let may = |sealed: &&Sealed| sealed.contents.as_ref().is_none_or(|contents| contents.has_any(wanted));
        let mut all: Vec<_> =
            self.sealed.iter().filter(may).map(|sealed| self.reading(sealed.number, sealed.bytes)).collect();
        if self.active.contents.has_any(wanted) {
            all.push(self.reading(self.synced.segment, self.synced.offset));
        }
        all
    }

    /// The oldest segment whose footer has not been read since the log was opened.
    pub fn unread(&self) -> Option<Reading> {
        let unread = self.sealed.iter().find(|sealed| sealed.contents.is_none())?;
        Some(self.reading(unread.number, unread.bytes))
    }

    /// Records the contents of a segment, if they were not known.
    pub fn learn(&mut self, reading: &Reading, contents: Contents) {
        if let Some(sealed) = self.sealed.iter_mut().find(|sealed| sealed.number == reading.number) {
            sealed.contents.get_or_insert(contents);
        }
    }

    /// Whether the segment still exists.
    pub fn has(&self, reading: &Reading) -> bool {
        self.first().segment <= reading.number
    }

    /// Marks a sealed segment as unreadable. It then counts as empty, and is removed once replay does not need it.
    /// Returns whether such a sealed segment exists.
    pub fn write_off(&mut self, reading: &Reading) -> bool {
        let damaged = self.sealed.iter_mut().find(|sealed| sealed.number == reading.number);
        let contents = damaged.map(|sealed| sealed.contents = Some(Contents::default()));
        contents.is_some()
    }

    pub(super) fn reading(&self, number: u64, end: u64) -> Reading {
        Reading { directory: self.options.directory.clone(), owner: self.options.owner, number, end }
    }
}

impl Named {
    /// Whether the records found amount to at least `bytes_max` bytes.
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max
    }
}

impl Reading {
    /// Adds the segment's records with the `wanted` mutation IDs to `named`, until that holds `bytes_max` bytes.
    /// Returns the segment's contents if the scan reached its footer. Blocks on I/O.
    pub fn find(
        &self,
        vfs: &dyn Vfs,
        wanted: &ReceivedSets,
        bytes_max: usize,
        named: &mut Named,
    ) -> Result<Option<Contents>> {
        let file = SegmentFile::open(vfs, &self.directory, self.owner, self.number)?;
        file.check_header()?;

        let mut contents = Contents::default();
        let mut frames = Frames::new(&file, HEADER_BYTES, self.end);
        while !frames.is_at_end() && !named.is_full(bytes_max) {
            let at = frames.position();
            let Framed::Whole(payload, _) = frames.next()? else {
                return Err(file.corrupt(at.offset, UNREADABLE));
            };
            match payload[0] {
                MARK => {}
                FOOTER => return Ok(Some(contents)),
                _ => {
                    let record = CheckedRecord::trusted(payload)?;
                    contents.add(&record, self.owner.vnode_bits);
                    named.take(&record, self.owner.vnode_bits, wanted);
                }
            }
        }
        Ok(None)
    }
}

impl Named {
    fn take(&mut self, record: &CheckedRecord, vnode_bits: VnodeBits, wanted: &ReceivedSets) {
        let Some((slice, name)) = record.name(vnode_bits) else { return };
        if wanted.get(&slice).is_some_and(|set| set.contains(name)) && self.found.add(slice, name) {
            self.bytes += record.bytes().len();
            // Copy the record, because a slice would keep the whole read window in memory.
            self.records.push(Bytes::copy_from_slice(record.bytes()));
        }
    }
}
