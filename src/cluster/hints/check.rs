//! Checks the hints of a stopped node, without writing anything:
//!
//! - Every segment belongs to this node and its target, and all its synced data is readable.
//! - Every hint holds a valid record of the keyspace and vnode given in the hint.
//! - The acknowledged position is at the end of a hint, so delivery can resume there.
//! - No segment was set aside as damaged.
//!
//! Crash leftovers that the next start cleans up are reported as notes, separately from the findings.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{Corrupt, Error, Identity, NodeId, Result, VnodeBits};
use trefoil_storage::vfs::Vfs;

use super::progress::Note;
use super::segment::{
    DAMAGED, ENDING, FILE_BYTES_MAX, HEADER_BYTES, HINT_OVERHEAD_BYTES, Header, Walk, is_cut_short, number_of, path,
    walk,
};
use super::{Hint, Place, targets};

/// The statistics and findings of [`check()`].
#[derive(Debug, Default)]
pub struct HintsReport {
    /// The number of segment files read.
    pub segments: u64,
    /// Their total size in bytes.
    pub bytes: u64,
    /// The number of hints read, including those already delivered.
    pub hints: u64,
    /// The problems found, each with its file and offset.
    pub findings: Vec<Error>,
    /// Harmless leftovers of an interrupted run, which the next start cleans up.
    pub notes: Vec<String>,
    /// Files and directories that do not belong to a hint log. They were not examined.
    pub unknown: Vec<PathBuf>,
}

impl HintsReport {
    fn note(&mut self, file: &Path, text: impl Display) {
        self.notes.push(format!("{}: {text}", file.display()));
    }
}

/// Validates one hint, given the cluster's number of vnodes.
pub(super) type CheckHint<'a> = &'a dyn Fn(&Hint, VnodeBits) -> Result<()>;

/// Checks the hints in `directory`, which holds a subdirectory for each node that has missed writes. `owner` is the
/// node that must have stored them, if known.
///
/// Every file is read. A fault hides only later faults in the same file.
pub fn check(vfs: &dyn Vfs, directory: &Path, owner: Option<Identity>) -> HintsReport {
    check_with(vfs, directory, owner, &check_hint)
}

/// Like `check`, but validates each hint with `check_hint`.
pub(super) fn check_with(
    vfs: &dyn Vfs,
    directory: &Path,
    owner: Option<Identity>,
    check_hint: CheckHint<'_>,
) -> HintsReport {
    let mut report = HintsReport::default();
    let checked = targets(vfs, directory).and_then(|targets| {
        for target in &targets {
            let log = Log { vfs, directory: directory.join(target.0.to_string()), owner, target: *target, check_hint };
            let checked = log.check(&mut report);
            report.findings.extend(checked.err());
        }
        note_unknown(vfs, directory, &targets, &mut report)
    });

    report.findings.extend(checked.err());
    report
}

fn note_unknown(vfs: &dyn Vfs, directory: &Path, targets: &[NodeId], report: &mut HintsReport) -> Result<()> {
    if vfs.exists(directory)? {
        let names = vfs.list(directory)?.into_iter();
        let others = names.filter(|name| !targets.iter().any(|target| target.0.to_string() == *name));
        report.unknown.extend(others.map(|name| directory.join(name)));
    }
    Ok(())
}

fn check_hint(hint: &Hint, vnode_bits: VnodeBits) -> Result<()> {
    let (record, _) = CheckedRecord::check(hint.record.clone())?;
    if (record.keyspace(), vnode_bits.vnode(record.token())) != (hint.keyspace, hint.vnode) {
        return Err(Corrupt::new("hint", "the record does not belong to the hint's keyspace and vnode").into());
    }
    Ok(())
}

/// The hint log of one target node, as it is checked.
struct Log<'a> {
    vfs: &'a dyn Vfs,
    directory: PathBuf,
    owner: Option<Identity>,
    target: NodeId,
    check_hint: CheckHint<'a>,
}

/// The offsets that other files record about a segment, in bytes from its start.
#[derive(Clone, Copy)]
struct KnownExtent {
    /// The end of the segment, if the next segment's header records it.
    end: Option<u64>,
    /// The segment was synced at least up to this offset.
    durable: u64,
    /// The hints up to this offset are acknowledged.
    acknowledged: u64,
}

impl Log<'_> {
    fn check(&self, report: &mut HintsReport) -> Result<()> {
        let acknowledged = self.read_position(Note::Acknowledged, report)?;
        let durable = self.read_position(Note::Durable, report)?;
        let numbers = self.list(report)?;

        // Go from the last segment to the first, because each header records where the previous segment ends.
        let mut next: Option<Header> = None;
        for number in numbers.into_iter().rev() {
            let before = next.filter(|header| header.segment == number + 1).map(|header| header.end_before);
            let within = |place: Place| if place.segment == number { place.offset } else { 0 };
            let reported = KnownExtent {
                end: before.filter(|end| *end > 0),
                durable: within(durable),
                acknowledged: within(acknowledged),
            };

            let checked = self.check_segment(number, reported, report);
            next = checked.unwrap_or_else(|error| {
                report.findings.push(error);
                None
            });
        }
        Ok(())
    }

    /// Reads a position file. Returns the start of the log if the file is missing or corrupt.
    fn read_position(&self, note: Note, report: &mut HintsReport) -> Result<Place> {
        match note.read(self.vfs, &self.directory) {
            // This file is never synced, so a power loss may tear it.
            Err(Error::Corrupt(_)) if note == Note::Durable => {
                report.note(&note.path(&self.directory), "unreadable; the next start will ignore it");
                Ok(Place::default())
            }
            Err(Error::Corrupt(damage)) => {
                report.findings.push(damage.into());
                Ok(Place::default())
            }
            read => Ok(read?.unwrap_or_default()),
        }
    }

    /// Returns the segment numbers in ascending order, and reports all other files.
    fn list(&self, report: &mut HintsReport) -> Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for name in self.vfs.list(&self.directory)? {
            let path = self.directory.join(&name);
            if let Some(number) = number_of(&name, ENDING) {
                numbers.push(number);
            } else if number_of(&name, DAMAGED).is_some() {
                let reason = "set aside as unreadable; some of its hints were not delivered";
                report.findings.push(Corrupt { file: Some(path), ..Corrupt::new("hint segment", reason) }.into());
            } else if name.ends_with(".new") {
                report.note(&path, "incomplete; it will be rewritten");
            } else if ![Note::Acknowledged, Note::Durable].iter().any(|note| note.path(&self.directory) == path) {
                report.unknown.push(path);
            }
        }
        Ok(numbers)
    }

    /// Checks a segment by the same rules as a node start. Returns its header, or `None` if the segment was never used.
    fn check_segment(&self, number: u64, reported: KnownExtent, report: &mut HintsReport) -> Result<Option<Header>> {
        let path = path(&self.directory, number, ENDING);
        let bytes = self.read_file(&path)?;
        report.segments += 1;
        report.bytes += bytes.len() as u64;

        let header = match Header::decode(&bytes, &path) {
            Err(Error::Corrupt(_))
                if reported.end.is_none() && reported.durable == 0 && bytes.len() as u64 <= HEADER_BYTES =>
            {
                report.note(&path, "never used; it will be removed");
                return Ok(None);
            }
            other => other?,
        };

        header.check(self.owner.unwrap_or(header.owner), self.target, number, &path)?;
        self.check_frames(&header, &bytes, reported, &path, report);
        Ok(Some(header))
    }

    fn read_file(&self, path: &Path) -> Result<Bytes> {
        let file = self.vfs.open(path)?;
        let len = file.len()?;
        if len > FILE_BYTES_MAX {
            let reason = format!("size {len} exceeds the segment size limit");
            return Err(Corrupt::new("hint segment", reason).at(path, 0).into());
        }

        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, 0)?;
        Ok(bytes.into())
    }

    fn check_frames(
        &self,
        header: &Header,
        bytes: &Bytes,
        reported: KnownExtent,
        path: &Path,
        report: &mut HintsReport,
    ) {
        let number = header.segment;
        let len = bytes.len() as u64;
        // Bytes after the end that the next segment records were never durable, or were abandoned.
        let end = reported.end.map_or(len, |end| end.clamp(HEADER_BYTES, len));
        let frames = bytes.slice(HEADER_BYTES as usize..end as usize);

        let mut hints = 0;
        let mut fault = None;
        let read = walk(&frames, number, HEADER_BYTES, &mut |stored| {
            hints += 1;
            let begin = stored.end.offset - (HINT_OVERHEAD_BYTES + stored.hint.record.len()) as u64;
            let checked = (self.check_hint)(&stored.hint, header.owner.vnode_bits);
            fault = fault.take().or(checked.err().map(|error| error.in_file(path, begin)));
        });
        report.hints += hints;
        report.findings.extend(fault);

        let is_short = match reported.end {
            Some(end) => read.end != end,
            None => is_cut_short(bytes, number, &read, reported.durable),
        };
        if is_short {
            let reason = format!("{}, in data that had been synced", read.broken.unwrap_or("unexpected end of file"));
            report.findings.push(Corrupt::new("hint segment", reason).at(path, read.end).into());
        } else if read.broken.is_some() {
            report.note(path, format!("torn write after byte {}; it will be ignored", read.end));
        }

        self.check_acknowledged(number, &frames, read, reported.acknowledged, report);
    }

    /// Checks that the acknowledged offset `place` is a frame boundary. Otherwise delivery would resume inside a frame,
    /// and treat the segment as damaged.
    fn check_acknowledged(&self, number: u64, frames: &Bytes, read: Walk, place: u64, report: &mut HintsReport) {
        if !(HEADER_BYTES..read.end).contains(&place) {
            return;
        }

        let rest = frames.slice((place - HEADER_BYTES) as usize..);
        if walk(&rest, number, place, &mut |_| {}).end != read.end {
            let reason = format!("no hint in segment {number} ends at byte {place}");
            let file = Note::Acknowledged.path(&self.directory);
            report.findings.push(Corrupt::new("hint log position", reason).at(&file, 0).into());
        }
    }
}
