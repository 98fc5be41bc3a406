//! Checks a node's files outside its store: hints, unarchived cluster states, the metadata log, clocks and restore
//! progress.
//!
//! Hints and states use the core's formats and are checked in full. The other formats belong to the server, which this
//! tool does not link, so only their frame checksums are verified.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_backup::objects::{LogChunk, layout};
use trefoil_cluster::hints;
use trefoil_cluster::hints::HintsReport;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::frame::{Framed, read_frame};
use trefoil_model::{Corrupt, Error, Identity, Result};
use trefoil_storage::store::CheckReport;
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::disk::ReadOnlyDiskVfs;
use uuid::Uuid;

/// The directories whose files are checked here. The first is the data directory itself.
const FOLDERS: [&str; 3] = ["", "metadata", "restore"];

/// The directory of cluster states that are not yet in an archived log chunk.
const UNARCHIVED_STATES: &str = "untold";

/// Subdirectories of the data directory that are checked separately, or not at all.
const KNOWN_SUBDIRECTORIES: [&str; 7] =
    ["store", "hints", "metadata", "restore", "audit", "drill-scratch", UNARCHIVED_STATES];

/// The result of checking the files outside the store.
pub struct NodeFiles {
    /// The counts of the hints. Their findings, notes and unknown files are moved to the store's report.
    pub hints: HintsReport,
    /// The files whose checksums are valid, but whose contents were not verified.
    pub framed: Vec<PathBuf>,
}

/// Checks the files outside the store, and adds the findings to the store's `report`.
pub fn check(directory: &Path, report: &mut CheckReport) -> NodeFiles {
    let mut hints = hints::check(&ReadOnlyDiskVfs, &directory.join("hints"), report.identity);
    report.findings.append(&mut hints.findings);
    report.notes.append(&mut hints.notes);
    report.unknown.append(&mut hints.unknown);

    let mut framed = Vec::new();
    for folder in FOLDERS {
        let checked = check_folder(directory, folder, report, &mut framed);
        report.findings.extend(checked.err());
    }

    let checked = check_unarchived_states(&directory.join(UNARCHIVED_STATES), report);
    report.findings.extend(checked.err());

    let state = directory.join("metadata").join("state");
    // A node writes this file before any other, so it must exist.
    if matches!(ReadOnlyDiskVfs.exists(&state), Ok(false)) {
        let missing = Corrupt::new("metadata", "this file is missing; it holds the node's identity and cluster state");
        report.findings.push(Corrupt { file: Some(state), ..missing }.into());
    }

    NodeFiles { hints, framed }
}

fn check_folder(directory: &Path, folder: &str, report: &mut CheckReport, framed: &mut Vec<PathBuf>) -> Result<()> {
    let inside = directory.join(folder);
    if !ReadOnlyDiskVfs.exists(&inside)? {
        return Ok(());
    }

    for name in ReadOnlyDiskVfs.list(&inside)? {
        let path = inside.join(&name);
        match Layout::of(folder, &name) {
            Some(layout) => match layout.check(&path) {
                Ok(torn_at) => {
                    let note =
                        |at| format!("{}: the last record is torn and will be truncated at byte {at}", path.display());
                    report.notes.extend(torn_at.map(note));
                    framed.push(path);
                }
                Err(error) => report.findings.push(error),
            },
            None if folder.is_empty() && KNOWN_SUBDIRECTORIES.contains(&name.as_str()) => {}
            None if has_no_checksum(folder, &name) => {}
            None if (folder, name.as_str()) == ("metadata", "recovering") => {
                report.notes.push(format!("{}: the node recovers its metadata log at its next start", path.display()));
            }
            None if (folder, name.as_str()) == ("", "reset-streams") => {
                report.notes.push(format!("{}: the node has yet to reset the change streams", path.display()));
            }
            None if name.ends_with(".new") => report.notes.push(unfinished(&path)),
            None => report.unknown.push(path),
        }
    }
    Ok(())
}

/// Whether this is one of a node's markers, or the settings or certificates that it got when it joined.
fn has_no_checksum(folder: &str, name: &str) -> bool {
    match folder {
        "" => ["joined.toml", "removed", "tls"].contains(&name),
        "restore" => ["gap_", "covered_gap_", "unprotected_", "backups_lost_", "writer_"]
            .iter()
            .any(|prefix| name.starts_with(prefix)),
        _ => false,
    }
}

fn unfinished(path: &Path) -> String {
    format!("{}: incomplete; it will be rewritten", path.display())
}

fn check_unarchived_states(inside: &Path, report: &mut CheckReport) -> Result<()> {
    if !ReadOnlyDiskVfs.exists(inside)? {
        return Ok(());
    }
    let Some(identity) = report.identity else {
        report.notes.push(format!("{}: skipped because the node's identity is unknown", inside.display()));
        return Ok(());
    };

    for name in ReadOnlyDiskVfs.list(inside)? {
        let path = inside.join(&name);
        if name == "new" {
            report.notes.push(unfinished(&path));
        } else if let Ok(number) = u64::from_str_radix(&name, 16) {
            report.findings.extend(check_state(&path, number, identity).err());
        } else {
            report.unknown.push(path);
        }
    }
    Ok(())
}

/// Checks that the file is the log chunk with this number, and holds exactly one cluster state.
fn check_state(path: &Path, number: u64, identity: Identity) -> Result<()> {
    let of_file = |error| match error {
        Error::Corrupt(damage) => Corrupt { file: Some(path.to_owned()), ..damage }.into(),
        error => error,
    };

    let head = LogChunk::decode(&layout::chunk(identity.node, number), &read(path)?).map_err(of_file)?.head;
    if head.cluster != identity.cluster || head.states.len() != 1 {
        return Err(of_file(
            Corrupt::new("unarchived cluster state", "expected exactly one state of this cluster").into(),
        ));
    }

    head.states.into_iter().try_for_each(|reported| ClusterState::decode(reported.state).map(drop)).map_err(of_file)
}

fn read(path: &Path) -> Result<Bytes> {
    let file = ReadOnlyDiskVfs.open(path)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes.into())
}

/// The outer layout of a server's file, as `docs/formats.md` describes it: a header, then frames.
struct Layout {
    what: &'static str,
    /// The accepted headers, each a magic number and a version. All have the same length.
    beginnings: &'static [&'static str],
    /// The salt of the file's only frame; `None` if there are many frames, each salted with its offset.
    salt: Option<u64>,
}

impl Layout {
    fn new(what: &'static str, beginnings: &'static [&'static str], salt: Option<u64>) -> Layout {
        Layout { what, beginnings, salt }
    }

    /// The layout of a file in one of the checked directories; `None` if no node writes such a file.
    fn of(folder: &str, name: &str) -> Option<Layout> {
        Some(match (folder, name) {
            ("", "clock") => Layout::new("persisted clock bound", &["TRFLCLK1"], Some(1)),
            ("", "clock-trusted") => Layout::new("trusted time", &["TRFLCLK1"], Some(1)),
            ("", "clock-catch-up") => Layout::new("end of the catch-up", &["TRFLCLK1"], Some(1)),
            ("", "closed") => Layout::new("closed timestamp of a backup", &["TRFLCLK1"], Some(1)),
            ("", "heard") => Layout::new("clocks of other nodes", &["TRFLHRD1"], Some(2)),
            ("", "counters") => Layout::new("kept counter shards", &["TRFLCNT1"], Some(5)),
            ("", "drills") => Layout::new("results of drills", &["TRFLDRL1"], Some(4)),
            ("", "events") => Layout::new("event log", &["TRFLEVT1"], Some(4)),
            ("", "repair-progress") => Layout::new("repair progress", &["TRFLRPR1"], Some(3)),
            ("metadata", "state") => Layout::new("metadata state", &[""], Some(u64::from_le_bytes(*b"metastat"))),
            ("metadata", "vote") => Layout::new("metadata vote", &[""], Some(u64::from_le_bytes(*b"metavote"))),
            ("metadata", "origin") => Layout::new("metadata origin", &[""], Some(u64::from_le_bytes(*b"metaorig"))),
            ("metadata", "retired") => Layout::new("retired types", &[""], Some(u64::from_le_bytes(*b"metatype"))),
            ("metadata", "log") => Layout::new("metadata log", &["TRFLMLG1\x01"], None),
            ("restore", id) if Uuid::try_parse(id).is_ok() => {
                Layout::new("restore progress", &["TRFLRST1\x01\0\0\0", "TRFLRST1\x02\0\0\0"], Some(1))
            }
            _ => return None,
        })
    }

    /// Verifies the checksums of a file. Returns the offset of a torn last record, which a crash may have left.
    fn check(&self, path: &Path) -> Result<Option<usize>> {
        let compared = self.verify_frames(&read(path)?);
        compared.map_err(|damage| Corrupt { file: Some(path.to_owned()), ..damage }.into())
    }

    fn verify_frames(&self, bytes: &Bytes) -> Result<Option<usize>, Corrupt> {
        let corrupt = |at: usize, reason: &str| Corrupt { offset: Some(at as u64), ..Corrupt::new(self.what, reason) };
        let Some(begin) = self.beginnings.iter().find(|begin| bytes.starts_with(begin.as_bytes())) else {
            return Err(corrupt(0, "unknown magic number or version"));
        };

        let mut at = begin.len();
        if let Some(salt) = self.salt {
            return match read_frame(&bytes.slice(at..), salt) {
                Framed::Whole(_, taken) if at + taken == bytes.len() => Ok(None),
                Framed::Broken(reason) => Err(corrupt(at, reason)),
                _ => Err(corrupt(at, "expected exactly one complete frame")),
            };
        }

        let frame = |at: usize| read_frame(&bytes.slice(at..), at as u64);
        while at < bytes.len() {
            match frame(at) {
                Framed::Whole(_, taken) => at += taken,
                // Each record was durable before the next was written, so only the last can be torn.
                _ if (at + 1..bytes.len()).any(|behind| matches!(frame(behind), Framed::Whole(..))) => {
                    return Err(corrupt(at, "a damaged record is followed by an intact one"));
                }
                _ => return Ok(Some(at)),
            }
        }
        Ok(None)
    }
}
