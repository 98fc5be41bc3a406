//! Commit log replay: returns every durable record in order, and finds the end of the log.
//!
//! ```text
//! last segment   ... | group | group | broken ......        no mark covers the broken frame: a torn tail
//!                                    └─ truncated by writing a seal here; nothing after a seal is read
//! then           rewrite the data that no mark proves durable · sync · seal · sync · next segment
//! ```
//!
//! The torn bytes themselves may remain. If power is lost again before the seal is durable, the next replay ends at the
//! same position, or later if the start of the seal happens to repair the chain. The first power loss could have left
//! either end, and nothing depends on this one because the log was not open yet.
//!
//! The rewrite is needed because, after a failed sync, the kernel may serve cached bytes that never reached the disk
//! and that a further sync will not write. Replayed records must be durable, so they are written again.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::frame::Framed;
use trefoil_model::{Corrupt, Error, Identity, Result};

use super::footer::Contents;
use super::frames::{Frames, WINDOW_BYTES};
use super::position::Position;
use super::segment::{FOOTER, FileName, HEADER_BYTES, Header, MARK, read_mark, segment_path};
use super::writer::{Sealed, write_seal};
use super::{Examined, LogOptions, Replayed};
use crate::vfs::{File, Vfs};

/// The files that replay found in the log's directory.
pub(super) struct ReplayedFiles {
    /// Every segment, oldest first and without a gap. All are sealed and durable.
    pub(super) sealed: VecDeque<Sealed>,
    /// The numbers of the spare files.
    pub(super) spares: Vec<u64>,
}

type OnRecord<'a> = &'a mut dyn FnMut(Replayed) -> Result<()>;

/// Reads the log and leaves every segment sealed.
pub(super) fn replay(
    vfs: &Arc<dyn Vfs>,
    options: &LogOptions,
    from: Position,
    on_record: OnRecord,
) -> Result<ReplayedFiles> {
    let directory = &options.directory;
    vfs.create_dir(directory)?;
    // This run relies on the file names that it sees, so make them durable first.
    vfs.sync_dir(directory)?;

    let Listing { segments, spares, unfinished } = list(&**vfs, directory)?;
    unfinished.iter().try_for_each(|path| vfs.remove(path))?;
    check_complete(&segments, from, directory)?;

    let on_record: OnRecord = &mut |replayed| if replayed.end > from { on_record(replayed) } else { Ok(()) };
    let mut sealed = VecDeque::new();
    for number in &segments {
        let file = SegmentFile::open(&**vfs, directory, options.owner, *number)?;
        let (bytes, contents) = if Some(number) == segments.last() {
            file.replay_last(from, on_record).map(|(end, contents)| (end, Some(contents)))?
        } else if *number < from.segment {
            // Replay does not need this segment. It is read only when another replica asks, and counts as empty if it
            // is damaged.
            match file.check_header() {
                Ok(()) => (file.len, None),
                Err(error) if error.damage().is_some() => {
                    tracing::error!(%error, "skipping an unreadable commit log segment that was retained only for \
                        other replicas");
                    (file.len, Some(Contents::default()))
                }
                Err(error) => return Err(error),
            }
        } else {
            file.read_sealed(on_record).map(|walk| (walk.end, Some(walk.contents)))?
        };
        sealed.push_back(Sealed { number: *number, bytes, contents });
    }
    Ok(ReplayedFiles { sealed, spares })
}

/// Reads the whole log as [`replay`] would, but changes nothing. Passes every record to `on_record`.
pub(super) fn examine(
    vfs: &dyn Vfs,
    directory: &Path,
    owner: Identity,
    from: Position,
    on_record: OnRecord,
) -> Result<Examined> {
    let segments = if vfs.exists(directory)? { list(vfs, directory)?.segments } else { Vec::new() };
    let mut examined = Examined { segments: segments.len() as u64, ..Examined::default() };
    examined.faults.extend(check_complete(&segments, from, directory).err());

    for number in &segments {
        let is_last = Some(number) == segments.last();
        let read = SegmentFile::open(vfs, directory, owner, *number).and_then(|file| {
            examined.bytes += file.len;
            if is_last {
                file.examine_last(from, on_record, &mut examined)
            } else {
                file.read_sealed(on_record).map(drop)
            }
        });
        examined.faults.extend(read.err().map(|error| error.in_file(&segment_path(directory, *number), 0)));
    }
    Ok(examined)
}

/// The files of a log.
#[derive(Default)]
struct Listing {
    /// The segment numbers, in ascending order.
    segments: Vec<u64>,
    /// The numbers of the spare files, in ascending order.
    spares: Vec<u64>,
    /// Files whose preallocation was interrupted.
    unfinished: Vec<PathBuf>,
}

fn list(vfs: &dyn Vfs, directory: &Path) -> Result<Listing> {
    let mut listing = Listing::default();
    for name in vfs.list(directory)? {
        match FileName::parse(&name) {
            Some(FileName::Segment(number)) => listing.segments.push(number),
            Some(FileName::Spare(number)) => listing.spares.push(number),
            Some(FileName::Unfinished) => listing.unfinished.push(directory.join(name)),
            None => {}
        }
    }
    Ok(listing)
}

/// Checks that the segment numbers are consecutive, and include the segment of `from`.
fn check_complete(segments: &[u64], from: Position, directory: &Path) -> Result<()> {
    let missing = |number: u64| {
        let file = segment_path(directory, number);
        Err(Corrupt { file: Some(file), ..Corrupt::new("commit log", "this segment is missing") }.into())
    };

    if let Some(pair) = segments.windows(2).find(|pair| pair[0].checked_add(1) != Some(pair[1])) {
        return missing(pair[0].saturating_add(1));
    }

    let held = segments.first().zip(segments.last());
    if from.segment > 0 && !held.is_some_and(|(first, last)| (*first..=*last).contains(&from.segment)) {
        return missing(from.segment);
    }
    Ok(())
}

/// A segment file that is open for replay or reading.
pub(super) struct SegmentFile {
    owner: Identity,
    number: u64,
    path: PathBuf,
    file: Arc<dyn File>,
    pub(super) len: u64,
}

/// The result of scanning the frames of a segment.
struct Walk {
    /// The end of the last readable frame.
    end: u64,
    /// The highest offset that a mark proves to have been synced.
    synced: u64,
    contents: Contents,
    ending: Ending,
}

/// The state in which the last segment was found.
enum LastSegment {
    /// It holds no records.
    Unused,
    /// The segment was in use, and is readable as far as the scan got.
    Used(Walk),
}

/// Why the scan of a segment ended.
enum Ending {
    /// The last frame was the footer.
    Sealed,
    /// The next bytes are not a valid frame, for the given reason.
    Open(&'static str),
}

impl SegmentFile {
    pub(super) fn open(vfs: &dyn Vfs, directory: &Path, owner: Identity, number: u64) -> Result<SegmentFile> {
        let path = segment_path(directory, number);
        let file = vfs.open(&path)?;
        let len = file.len()?;
        Ok(SegmentFile { owner, number, path, file, len })
    }

    pub(super) fn at(&self, offset: u64) -> Position {
        Position { segment: self.number, offset }
    }

    pub(super) fn corrupt(&self, offset: u64, reason: impl Into<String>) -> Error {
        Corrupt::new("log segment", reason).at(&self.path, offset).into()
    }

    /// Reads a range of bytes. A range that extends past the end of the file is reported as corruption.
    pub(super) fn read_range(&self, offset: u64, len: u64) -> Result<Bytes> {
        if offset.saturating_add(len) > self.len {
            return Err(self.corrupt(self.len, "the file ends before its last synced position"));
        }
        let mut bytes = vec![0; len as usize];
        self.file.read_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Adds this file's path and `offset` to an error.
    pub(super) fn locate_error(&self, error: Error, offset: u64) -> Error {
        error.in_file(&self.path, offset)
    }

    pub(super) fn check_header(&self) -> Result<()> {
        self.header().map(drop)
    }

    fn header(&self) -> Result<Header> {
        let header = Header::decode(&self.read_range(0, self.len.min(HEADER_BYTES))?, &self.path)?;
        header.check(self.owner, self.number, &self.path)?;
        Ok(header)
    }

    /// Reads a segment that is not the last. All of it was durable, so any unreadable frame is corruption.
    fn read_sealed(&self, on_record: OnRecord) -> Result<Walk> {
        self.check_header()?;
        let walk = self.walk(on_record)?;
        match walk.ending {
            Ending::Sealed => Ok(walk),
            Ending::Open(reason) => Err(self.corrupt(walk.end, format!("{reason}, in a sealed segment"))),
        }
    }

    /// Replays the last segment, truncates a torn tail and seals it. Returns its end offset and contents.
    fn replay_last(&self, from: Position, on_record: OnRecord) -> Result<(u64, Contents)> {
        let LastSegment::Used(walk) = self.read_last(from, on_record)? else {
            return Ok((self.seal_unused()?, Contents::default()));
        };

        self.write_again(walk.synced, walk.end)?;
        let end = match walk.ending {
            Ending::Sealed => walk.end,
            Ending::Open(_) => self.seal(walk.end, &walk.contents)?,
        };
        Ok((end, walk.contents))
    }

    fn write_again(&self, from: u64, end: u64) -> Result<()> {
        let mut at = from;
        while at < end {
            let piece = self.read_range(at, WINDOW_BYTES.min(end - at))?;
            self.file.write_at(&piece, at)?;
            at += piece.len() as u64;
        }
        self.file.sync()
    }

    /// Reads the last segment without changing it. Fails on damage that a power loss cannot explain.
    fn read_last(&self, from: Position, on_record: OnRecord) -> Result<LastSegment> {
        let header = match self.header() {
            Err(Error::Corrupt(damage)) => return self.check_unused(from, damage),
            other => other?,
        };

        let walk = self.walk(on_record)?;
        if let Ending::Open(reason) = walk.ending {
            self.check_torn(&walk, from, reason)?;
            if self.len < header.capacity {
                return self.check_short(header, &walk);
            }
        }
        Ok(LastSegment::Used(walk))
    }

    fn examine_last(&self, from: Position, on_record: OnRecord, examined: &mut Examined) -> Result<()> {
        let end = match self.read_last(from, on_record)? {
            LastSegment::Used(walk) => walk.end,
            LastSegment::Unused => HEADER_BYTES,
        };
        examined.end = Some(self.at(end));
        Ok(())
    }

    fn seal(&self, end: u64, contents: &Contents) -> Result<u64> {
        let sealed = write_seal(&*self.file, self.at(end), contents)?.offset;
        self.file.sync()?;

        if sealed < self.len / 2 {
            // Truncate the file, so that a node that restarts repeatedly does not leave a full-length file each time.
            self.file.set_len(sealed)?;
            self.file.sync()?;
        }
        Ok(sealed)
    }

    /// Handles a last segment whose header is unreadable. The header was durable before the first record, so this is
    /// corruption if there is any sign of a record. Otherwise the segment was never used.
    fn check_unused(&self, from: Position, damage: Corrupt) -> Result<LastSegment> {
        let used = self.has_mark_beyond(0, Position::default())?;
        if used || from > self.at(HEADER_BYTES) {
            return Err(damage.into());
        }
        Ok(LastSegment::Unused)
    }

    /// Handles an unsealed last segment that is shorter than its preallocated size. This is corruption if it was ever
    /// used.
    fn check_short(&self, header: Header, walk: &Walk) -> Result<LastSegment> {
        if walk.end > HEADER_BYTES {
            let reason = format!("the file has {} bytes but was preallocated to {}", self.len, header.capacity);
            return Err(self.corrupt(self.len, reason));
        }
        Ok(LastSegment::Unused)
    }

    /// Seals a segment that has no records. Its header is rewritten with the header's own size as the capacity.
    fn seal_unused(&self) -> Result<u64> {
        let header = Header { owner: self.owner, segment: self.number, capacity: HEADER_BYTES };
        self.file.write_at(&header.encode(), 0)?;
        self.file.sync()?;
        self.seal(HEADER_BYTES, &Contents::default())
    }

    /// Fails unless a power loss can explain the unreadable frame at the end of the last segment.
    fn check_torn(&self, walk: &Walk, from: Position, reason: &'static str) -> Result<()> {
        let end = self.at(walk.end);
        if from > end {
            return Err(self.corrupt(walk.end, format!("{reason}, before the replay position at byte {}", from.offset)));
        }
        if self.has_mark_beyond(walk.end, end)? {
            return Err(self.corrupt(walk.end, format!("{reason}, in data that had been synced")));
        }
        Ok(())
    }

    /// Scans frames up to the footer or the first unreadable frame, and passes each record to `on_record`.
    fn walk(&self, on_record: OnRecord) -> Result<Walk> {
        let contents = Contents::default();
        let ending = Ending::Open("");
        let mut walk = Walk { end: HEADER_BYTES, synced: HEADER_BYTES, contents, ending };
        let mut frames = Frames::new(self, HEADER_BYTES, self.len);

        loop {
            let at = frames.position();
            let (payload, length) = match frames.next()? {
                Framed::Whole(payload, length) => (payload, length),
                Framed::Empty => return Ok(Walk { ending: Ending::Open("unwritten space"), ..walk }),
                Framed::Broken(reason) => return Ok(Walk { ending: Ending::Open(reason), ..walk }),
            };

            walk.end += length as u64;
            let read = match payload[0] {
                MARK => self.on_mark(&payload, at, &mut walk),
                FOOTER => {
                    self.on_footer(&payload, &walk).map_err(|error| error.in_file(&self.path, at.offset))?;
                    return Ok(Walk { ending: Ending::Sealed, ..walk });
                }
                _ => self.on_frame(payload, &mut walk, on_record),
            };
            read.map_err(|error| error.in_file(&self.path, at.offset))?;
        }
    }

    fn on_mark(&self, payload: &Bytes, at: Position, walk: &mut Walk) -> Result<()> {
        let synced = read_mark(payload, at)?;
        if synced.segment == self.number {
            walk.synced = walk.synced.max(synced.offset);
        }
        Ok(())
    }

    fn on_footer(&self, payload: &Bytes, walk: &Walk) -> Result<()> {
        if Contents::decode(payload)? != walk.contents {
            return Err(Corrupt::new("log segment footer", "the footer does not match the segment's records").into());
        }
        Ok(())
    }

    fn on_frame(&self, record: Bytes, walk: &mut Walk, on_record: OnRecord) -> Result<()> {
        let record = CheckedRecord::trusted(record)?;
        walk.contents.add(&record, self.owner.vnode_bits);
        on_record(Replayed { end: self.at(walk.end), record })
    }
}
