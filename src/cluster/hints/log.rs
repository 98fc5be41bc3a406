//! The hint log for one target node: appended in order, read oldest first, and removed file by file.
//!
//! It is limited only by size and age. While a limit is reached, new hints are not written and the target keeps missing
//! those mutations. A failed write leaves the log unchanged. After a failed sync, the segment ends at its previously
//! synced position and the next append starts a new one.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::frame::FRAME_HEADER_BYTES;
use trefoil_model::{Corrupt, Error, Identity, NodeId, Result};
use trefoil_storage::vfs::{File, Vfs};

use super::progress::Note;
use super::segment::{
    DAMAGED, ENDING, FILE_BYTES_MAX, HEADER_BYTES, HINT_OVERHEAD_BYTES, Header, MARK_BYTES, is_cut_short, number_of,
    path, put_hint, put_mark, walk,
};
use super::{Hint, Place, Stored};

/// The minimum size of a read. More is read if the caller asks for it, or if a single hint is larger.
const CHUNK_BYTES: u64 = 64 << 10;

/// The location, identity and limits of a hint log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The directory of this target's log.
    pub directory: PathBuf,
    /// The node that stores the hints.
    pub owner: Identity,
    /// The node that the hints are for.
    pub target: NodeId,
    /// Once a segment has reached this size, a new one is started.
    pub segment_bytes: u64,
    /// The maximum total size of the segment files.
    pub bytes_max: u64,
    /// New hints are refused while the oldest pending hint is older than this, in microseconds.
    pub window_us: i64,
}

/// The limit that caused a hint to be refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// The segment files have reached their maximum total size.
    Bytes,
    /// The oldest pending hint is too old for new hints to be written.
    Age,
}

/// The result of appending hints.
#[derive(Debug, Default)]
pub struct Appended {
    /// The number of hints written to the log. They are not yet durable.
    pub written: u64,
    /// The limit that refused hints, and their number. One append never reports both limits.
    pub refused: Option<(Bound, u64)>,
    /// The number of hints that could not be written.
    pub failed: u64,
    /// The error that prevented writing them.
    pub error: Option<Error>,
}

/// The result of one read from the log.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The hints, in log order.
    pub hints: Vec<Stored>,
    /// The position at which to continue reading. It is unchanged at the end of the log.
    pub next: Place,
}

/// The log of hints for one node.
pub struct HintLog {
    vfs: Arc<dyn Vfs>,
    options: LogOptions,
    /// The end offset of each segment's data, by segment number.
    segments: BTreeMap<u64, u64>,
    writer: Option<Writer>,
    next_number: u64,
    acknowledged: Place,
    saved: Place,
    /// The synced position that was last recorded in the file `durable`.
    durable: Place,
    /// A cache: a position, and the write time of the first hint after it.
    oldest: Option<(Place, i64)>,
    damaged: u64,
    lost: u64,
    /// A segment from an earlier run whose tail could not be synced. The next segment's header must not record its end.
    unsure: Option<u64>,
}

/// The segment that is being written.
struct Writer {
    number: u64,
    file: Arc<dyn File>,
    end: u64,
    synced: u64,
    /// The synced offset that the last mark recorded.
    marked: u64,
    /// The number of hints written since the last sync.
    unsynced: u64,
}

/// Lists the nodes that have a hint log in `directory`. Each has a subdirectory named after its node ID.
pub fn targets(vfs: &dyn Vfs, directory: &Path) -> Result<Vec<NodeId>> {
    if !vfs.exists(directory)? {
        return Ok(Vec::new());
    }
    let names = vfs.list(directory)?;
    let number = |name: &String| name.parse().ok().filter(|number: &u32| *number > 0 && number.to_string() == *name);
    let mut targets: Vec<NodeId> = names.iter().filter_map(number).map(NodeId).collect();
    targets.sort_unstable();
    Ok(targets)
}

impl HintLog {
    /// Opens the log, creating it if necessary. Corrupt segments are set aside. Fails on a file system error, or on a
    /// file that a newer build has written.
    pub fn open(vfs: Arc<dyn Vfs>, options: LogOptions) -> Result<HintLog> {
        vfs.create_dir(&options.directory)?;
        // This run relies on the file names that it sees, so make them durable first.
        vfs.sync_dir(&options.directory)?;

        let names = vfs.list(&options.directory)?;
        let acknowledged = Note::Acknowledged.read_or_discard(&*vfs, &options.directory)?;
        let durable = Note::Durable.read_or_discard(&*vfs, &options.directory)?;

        let numbers = |ending| names.iter().filter_map(move |name| number_of(name, ending));
        let damaged = numbers(DAMAGED).count() as u64;
        let noted = [acknowledged.segment, durable.segment];
        let last = numbers(DAMAGED).chain(numbers(ENDING)).chain(noted).max().unwrap_or(0);
        let found: Vec<u64> = numbers(ENDING).collect();

        let mut log = HintLog {
            vfs,
            options,
            segments: BTreeMap::new(),
            writer: None,
            next_number: last + 1,
            acknowledged,
            saved: acknowledged,
            durable,
            oldest: None,
            damaged,
            lost: 0,
            unsure: None,
        };

        log.scan_segments(&found)?;
        log.remove_acknowledged()?;
        Ok(log)
    }

    /// Determines where each of these segments ends, and sets the corrupt ones aside.
    fn scan_segments(&mut self, numbers: &[u64]) -> Result<()> {
        let mut next: Option<Header> = None;
        for number in numbers.iter().rev() {
            let reported = next.filter(|header| header.segment == number + 1).map(|header| header.end_before);
            next = match self.scan_segment(*number, reported.filter(|end| *end > 0)) {
                Ok(header) => header,
                Err(damage @ Error::Corrupt(_)) => {
                    self.set_aside(*number, &damage);
                    None
                }
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Validates a segment and records its end. `told` is the end given by the next segment's header; without it, the
    /// segment is scanned. Returns the header, or `None` if the segment was never used and has been removed.
    fn scan_segment(&mut self, number: u64, reported: Option<u64>) -> Result<Option<Header>> {
        let path = self.path(number);
        let file = self.vfs.open(&path)?;
        let len = file.len()?;
        let corrupt = |reason: String| Error::from(Corrupt::new("hint segment", reason).at(&path, 0));
        if len > FILE_BYTES_MAX {
            return Err(corrupt(format!("size {len} exceeds the segment size limit")));
        }

        let whole = reported.is_none();
        let mut bytes = vec![0; if whole { len } else { len.min(HEADER_BYTES) } as usize];
        file.read_at(&mut bytes, 0)?;
        let bytes = Bytes::from(bytes);

        let header = match Header::decode(&bytes, &path) {
            // The header is synced before any frame is written, so a file this short never held a hint.
            Err(Error::Corrupt(_)) if whole && len <= HEADER_BYTES && self.recorded_durable_offset(number) == 0 => {
                self.vfs.remove(&path)?;
                return Ok(None);
            }
            other => other?,
        };
        header.check(self.options.owner, self.options.target, number, &path)?;

        let end = match reported {
            Some(end) if end < HEADER_BYTES => {
                return Err(corrupt(format!("the next segment records an invalid length of {end} for this one")));
            }
            // If the file has been truncated, the read that reaches that point detects the damage.
            Some(end) => end,
            None => self.end_of_last(&bytes, number, &*file),
        };
        self.segments.insert(number, end);
        Ok(Some(header))
    }

    /// Finds the end of a segment whose end no later header records. Data that no mark proves durable is written and
    /// synced again, because after a failed sync it may be readable without being on disk.
    fn end_of_last(&mut self, bytes: &Bytes, number: u64, file: &dyn File) -> u64 {
        let read = walk(&bytes.slice(HEADER_BYTES as usize..), number, HEADER_BYTES, &mut |_| {});
        let noted = self.recorded_durable_offset(number);
        if is_cut_short(bytes, number, &read, noted) {
            // The hints before the damage can still be delivered. The read that reaches the damage detects it.
            return noted.max(bytes.len() as u64);
        }

        // A header followed by frames had been synced. A header alone may be the leftover of a failed sync.
        let proven = if read.end == HEADER_BYTES { 0 } else { read.synced };
        if read.end > proven {
            let again = &bytes[proven as usize..read.end as usize];
            if file.write_at(again, proven).and_then(|()| file.sync()).is_err() {
                self.unsure = Some(number);
            }
        }

        read.end
    }

    /// The offset up to which the file `durable` shows this segment to have been synced, or 0.
    fn recorded_durable_offset(&self, number: u64) -> u64 {
        if self.durable.segment == number { self.durable.offset } else { 0 }
    }

    fn path(&self, number: u64) -> PathBuf {
        path(&self.options.directory, number, ENDING)
    }

    /// Renames a damaged segment, so that it is kept for inspection but never read again. If the rename fails, the next
    /// start retries it.
    fn set_aside(&mut self, number: u64, damage: &Error) {
        tracing::error!(%damage, "set aside a damaged hint file; its hints will not be delivered");
        let to = path(&self.options.directory, number, DAMAGED);
        let moved = self.vfs.rename(&self.path(number), &to).and_then(|()| self.vfs.sync_dir(&self.options.directory));
        if let Err(error) = moved {
            tracing::error!(%error, "cannot rename a damaged hint file");
        }

        self.segments.remove(&number);
        self.writer.take_if(|writer| writer.number == number);
        self.damaged += 1;
    }

    /// Appends as many of the hints as the limits allow. `now_us` is the wall clock time.
    pub fn append(&mut self, hints: &[Hint], now_us: i64) -> Appended {
        let mut appended = Appended::default();
        let is_late = self.oldest_us().is_some_and(|oldest| now_us.saturating_sub(oldest) > self.options.window_us);
        if is_late {
            appended.refused = Some((Bound::Age, hints.len() as u64));
            return appended;
        }

        let mut left = hints;
        while !left.is_empty() {
            let room = self.options.bytes_max.saturating_sub(self.bytes());
            let group = self.group(left, room);
            if group == 0 {
                let (_, refused) = appended.refused.get_or_insert((Bound::Bytes, 0));
                *refused += 1;
                left = &left[1..];
                continue;
            }

            match self.write(&left[..group], now_us) {
                Ok(()) => appended.written += group as u64,
                Err(error) => {
                    appended.failed = left.len() as u64;
                    appended.error = Some(error);
                    return appended;
                }
            }
            left = &left[group..];
        }

        appended
    }

    /// The number of leading `hints` that fit into the current segment, or a new one if it is full, using at most
    /// `room` bytes.
    fn group(&self, hints: &[Hint], room: u64) -> usize {
        let open = self.writer.as_ref().filter(|writer| writer.end < self.options.segment_bytes);
        let (mut end, mut bytes) = open.map_or((HEADER_BYTES, HEADER_BYTES), |writer| (writer.end, MARK_BYTES));
        let fits = |hint: &&Hint| {
            let is_open = end < self.options.segment_bytes;
            let size = (HINT_OVERHEAD_BYTES + hint.record.len()) as u64;
            (end, bytes) = (end + size, bytes + size);
            is_open && bytes <= room
        };
        hints.iter().take_while(fits).count()
    }

    fn write(&mut self, hints: &[Hint], now_us: i64) -> Result<()> {
        if self.writer.as_ref().is_some_and(|writer| writer.end >= self.options.segment_bytes) {
            self.sync()?;
            self.writer = None;
        }
        if self.writer.is_none() {
            self.writer = Some(self.begin(now_us)?);
        }

        let writer = self.writer.as_mut().expect("one has just been put there");
        let mut bytes = Vec::new();
        let at = |before: usize| Place { segment: writer.number, offset: writer.end + before as u64 };
        if writer.synced > writer.marked {
            put_mark(&mut bytes, at(0), writer.synced);
        }
        for hint in hints {
            let place = at(bytes.len());
            put_hint(&mut bytes, place, hint);
        }

        writer.file.write_at(&bytes, writer.end)?;
        writer.marked = writer.synced;
        writer.end += bytes.len() as u64;
        writer.unsynced += hints.len() as u64;
        self.segments.insert(writer.number, writer.end);
        Ok(())
    }

    /// Creates the next segment. Its header is durable before any frame follows it.
    fn begin(&mut self, now_us: i64) -> Result<Writer> {
        let number = self.next_number;
        let end_before = match self.segments.get(&(number - 1)) {
            Some(end) if self.unsure != Some(number - 1) => *end,
            _ => 0,
        };
        let LogOptions { owner, target, .. } = self.options;
        let header = Header { owner, target, segment: number, made_at_us: now_us, end_before };

        let path = self.path(number);
        let file = self.vfs.create(&path)?;
        let written = file
            .write_at(&header.encode(), 0)
            .and_then(|()| file.sync())
            .and_then(|()| self.vfs.sync_dir(&self.options.directory));
        if let Err(error) = written {
            if self.vfs.remove(&path).is_err() {
                self.next_number += 1;
            }
            return Err(error);
        }

        self.next_number += 1;
        let at = HEADER_BYTES;
        Ok(Writer { number, file, end: at, synced: at, marked: at, unsynced: 0 })
    }

    /// Syncs all appended hints to disk. After an error, the hints appended since the last sync count as lost.
    pub fn sync(&mut self) -> Result<()> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        if writer.synced == writer.end {
            return Ok(());
        }

        match writer.file.sync() {
            Ok(()) => {
                writer.synced = writer.end;
                writer.unsynced = 0;
                Ok(())
            }
            Err(error) => {
                self.segments.insert(writer.number, writer.synced);
                self.lost += writer.unsynced;
                self.writer = None;
                Err(error)
            }
        }
    }

    /// Reads about `bytes` bytes of hints after position `from`, and at least one hint if there is one.
    pub fn load(&mut self, from: Place, bytes: usize) -> Result<Loaded> {
        let behind = |(number, end): &(&u64, &u64)| **number > from.segment || from.offset < **end;
        let mut here = self.segments.range(from.segment..).filter(behind);
        let Some((&number, &end)) = here.next() else {
            return Ok(Loaded { hints: Vec::new(), next: from });
        };

        let start = if number == from.segment { from.offset.max(HEADER_BYTES) } else { HEADER_BYTES };
        if start == end {
            // The segment has no hints yet, or all of them were lost.
            return Ok(Loaded { hints: Vec::new(), next: Place { segment: number, offset: end } });
        }

        let file = self.vfs.open(&self.path(number))?;
        let there = end.min(file.len()?);
        let read = if start < there {
            read_hints(&*file, number, (start, there), bytes as u64)
        } else {
            Err("the file ends before its last synced position".to_owned())
        };

        match read {
            Ok((hints, next)) => Ok(Loaded { hints, next }),
            Err(reason) => {
                let damage = Corrupt::new("hint segment", reason).at(&self.path(number), start);
                self.set_aside(number, &damage.into());
                Ok(Loaded { hints: Vec::new(), next: Place { segment: number, offset: end } })
            }
        }
    }

    /// Acknowledges the hints before `through`, and removes the segments that hold no other hints.
    pub fn acknowledge(&mut self, through: Place) -> Result<()> {
        self.acknowledged = self.acknowledged.max(through);
        self.remove_acknowledged()
    }

    fn remove_acknowledged(&mut self) -> Result<()> {
        let mut is_changed = false;
        while let Some((&number, &end)) = self.segments.first_key_value() {
            let is_unused = end <= HEADER_BYTES && self.writer.as_ref().is_none_or(|writer| writer.number != number);
            if (Place { segment: number, offset: end }) > self.acknowledged && !is_unused {
                break;
            }

            self.vfs.remove(&self.path(number))?;
            self.segments.remove(&number);
            self.writer.take_if(|writer| writer.number == number);
            is_changed = true;
        }

        if is_changed { self.vfs.sync_dir(&self.options.directory) } else { Ok(()) }
    }

    /// Persists the acknowledged position and records the synced position, each only if it has advanced.
    pub fn save(&mut self) -> Result<()> {
        if self.saved < self.acknowledged {
            Note::Acknowledged.replace(&*self.vfs, &self.options.directory, self.acknowledged)?;
            self.saved = self.acknowledged;
        }

        let synced = self.writer.as_ref().map(|writer| Place { segment: writer.number, offset: writer.synced });
        if let Some(durable) = synced.filter(|synced| synced.offset > HEADER_BYTES && *synced > self.durable) {
            Note::Durable.overwrite(&*self.vfs, &self.options.directory, durable)?;
            self.durable = durable;
        }
        Ok(())
    }

    /// Drops all hints and removes the damaged segments. The target continues to miss those mutations.
    pub fn clear(&mut self) -> Result<()> {
        self.acknowledge(self.end())?;
        self.save()?;

        for name in self.vfs.list(&self.options.directory)? {
            if number_of(&name, DAMAGED).is_some() {
                self.vfs.remove(&self.options.directory.join(name))?;
            }
        }
        self.damaged = 0;
        self.vfs.sync_dir(&self.options.directory)
    }

    /// The end of the log. The next hint is written at or after this position.
    pub fn end(&self) -> Place {
        let last = self.segments.last_key_value();
        last.map_or(self.acknowledged, |(&segment, &offset)| self.acknowledged.max(Place { segment, offset }))
    }

    /// The position up to which hints are acknowledged.
    pub fn acknowledged(&self) -> Place {
        self.acknowledged
    }

    /// The total size of the segments, in bytes.
    pub fn bytes(&self) -> u64 {
        self.segments.values().sum()
    }

    /// The size of the unacknowledged hints, in bytes.
    pub fn pending_bytes(&self) -> u64 {
        let acknowledged = self.acknowledged;
        let pending = |(&number, &end): (&u64, &u64)| match number.cmp(&acknowledged.segment) {
            Ordering::Less => 0,
            Ordering::Equal => end.saturating_sub(acknowledged.offset.max(HEADER_BYTES)),
            Ordering::Greater => end.saturating_sub(HEADER_BYTES),
        };
        self.segments.iter().map(pending).sum()
    }

    /// The number of appended hints that were lost to a failed sync since the log was opened.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// The number of segments that were set aside as damaged.
    pub fn damaged(&self) -> u64 {
        self.damaged
    }

    /// The write time of the oldest unacknowledged hint, or `None` if there is no readable one.
    pub fn oldest_us(&mut self) -> Option<i64> {
        if self.pending_bytes() == 0 {
            return None;
        }
        if let Some((place, oldest)) = self.oldest
            && place == self.acknowledged
        {
            return Some(oldest);
        }

        let mut from = self.acknowledged;
        loop {
            let loaded = self.load(from, 1).ok()?;
            if let Some(first) = loaded.hints.first() {
                self.oldest = Some((self.acknowledged, first.hint.written_at_us));
                return Some(first.hint.written_at_us);
            }
            if loaded.next == from {
                return None;
            }
            from = loaded.next;
        }
    }
}

/// Reads about `want` bytes of hints between offsets `start` and `end` of a segment, and returns them with the position
/// at which to continue. Fails with a reason if not even the first frame is readable.
fn read_hints(
    file: &dyn File,
    number: u64,
    (start, end): (u64, u64),
    want: u64,
) -> Result<(Vec<Stored>, Place), String> {
    let read = |len: u64| {
        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, start).map(|()| Bytes::from(bytes)).map_err(|error| error.to_string())
    };

    let mut chunk = read((end - start).min(want.max(CHUNK_BYTES)))?;
    let mut hints = Vec::new();
    let mut found = walk(&chunk, number, start, &mut |stored| hints.push(stored));

    // If the first frame is larger than the chunk, read exactly that frame.
    if found.end == start && (chunk.len() as u64) < end - start {
        let length = chunk.first_chunk().map_or(0, |length: &[u8; 4]| u32::from_le_bytes(*length));
        let whole = FRAME_HEADER_BYTES as u64 + u64::from(length);
        if whole > end - start {
            return Err("a hint extends past the end of the segment".to_owned());
        }
        chunk = read(whole)?;
        found = walk(&chunk, number, start, &mut |stored| hints.push(stored));
    }

    match found.broken {
        Some(reason) if found.end == start => Err(reason.to_owned()),
        _ => Ok((hints, Place { segment: number, offset: found.end })),
    }
}
