//! The file of `--cursor`, and its lock. `docs/formats.md` has its format.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use trefoil_model::Token;

use super::first_snapshot::Keys;
use crate::terminal::error::{Error, Result};

const HEADER: &str = "trefoil changes cursor 1";
/// The maximum number of bytes that are read from a cursor file.
const FILE_BYTES_MAX: u64 = 256 << 20;

const LOCK_SUFFIX: &str = ".lock";
const EVENTS_SUFFIX: &str = ".events";
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The position from which a stream continues.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The cursors. There are none at the start, and several when the number of parts changes.
    pub cursors: Vec<Bytes>,
    /// During the first snapshot with row keys: the rows that a repeated reset must remove.
    pub keys: Keys,
}

/// A cursor file that only this process writes.
pub struct CursorFile {
    path: PathBuf,
    /// The lock is a separate file, because saving replaces the cursor file.
    lock: File,
}

impl CursorFile {
    /// Takes the lock, and checks that the file can be saved. It does not create the file.
    pub fn open(path: &Path) -> Result<CursorFile> {
        let path = resolved(path);
        if path.exists() && !path.is_file() {
            return Err(Error::Arguments(format!("the cursor {} is not a regular file", path.display())));
        }

        let failed = |source| Error::file("write the cursor", &path, source);
        let lock = open_private(&beside(&path, LOCK_SUFFIX)).map_err(failed)?;
        lock.try_lock().map_err(|error| not_locked(&path, error))?;

        let temporary = beside(&path, TEMPORARY_SUFFIX);
        write_synced(&temporary, HEADER).and_then(|()| fs::remove_file(&temporary)).map_err(failed)?;
        Ok(CursorFile { path, lock })
    }

    /// The path of the file that holds the input of `--exec`.
    pub fn events_path(&self) -> PathBuf {
        beside(&self.path, EVENTS_SUFFIX)
    }

    /// Replaces the file atomically and durably.
    pub fn save(&self, position: &Position) -> Result<()> {
        let temporary = beside(&self.path, TEMPORARY_SUFFIX);
        let replace = || -> io::Result<()> {
            write_synced(&temporary, &print(position))?;
            fs::rename(&temporary, &self.path)?;
            File::open(self.path.with_file_name("."))?.sync_all()
        };
        replace().map_err(|source| Error::file("write the cursor", &self.path, source))
    }
}

impl Drop for CursorFile {
    fn drop(&mut self) {
        // Closing would not release the lock while another thread is starting a process.
        let _ = self.lock.unlock();
    }
}

/// The position in `own` if that exists, or else in the files of `earlier` exporters, which must have stopped.
pub fn start(own: Option<&CursorFile>, earlier: &[PathBuf]) -> Result<Position> {
    let earlier: Vec<PathBuf> = earlier.iter().map(|path| resolved(path)).collect();
    if let Some(own) = own {
        if earlier.contains(&own.path) {
            return Err(Error::Usage(
                "--cursor must name a new file, not one of --from-cursor: other parts need those",
            ));
        }
        if !fs::symlink_metadata(&own.path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let position = read(&own.path)?;
            // A file that is a mount point cannot be replaced, although its directory is writable.
            own.save(&position)?;
            return Ok(position);
        }
    }

    let mut cursors = Vec::new();
    for path in &earlier {
        for suffix in [LOCK_SUFFIX, EVENTS_SUFFIX] {
            match File::open(beside(path, suffix)) {
                Ok(lock) => lock.try_lock_shared().map_err(|error| not_locked(path, error))?,
                Err(source) if source.kind() == ErrorKind::NotFound => {}
                Err(source) => return Err(Error::file("lock", path, source)),
            }
        }

        let position = read(path)?;
        if !position.keys.is_empty() {
            return Err(Error::Changes(format!(
                "the first snapshot of {} is incomplete; finish it with its own --part and --until-caught-up",
                path.display()
            )));
        }
        cursors.extend(position.cursors);
    }
    Ok(Position { cursors, keys: Keys::new() })
}

fn read(path: &Path) -> Result<Position> {
    let mut bytes = Vec::new();
    let filled = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    filled.map_err(|source| Error::file("read the cursor", path, source))?;

    parse(&bytes).ok_or_else(|| {
        let fault = if bytes.trim_ascii().is_empty() { "is empty" } else { "is damaged, or is not a cursor file" };
        let advice = "restore a copy, or name a file that does not exist to start again";
        Error::Changes(format!("the cursor {} {fault}; {advice}", path.display()))
    })
}

/// Formats a position as the text of a cursor file.
pub fn print(position: &Position) -> String {
    let mut text = format!("{HEADER}\n");
    for cursor in &position.cursors {
        text += &format!("cursor {}\n", STANDARD.encode(cursor));
    }
    for (vnode, key) in &position.keys {
        text += &format!("key {vnode} {}\n", STANDARD.encode(key));
    }
    format!("{text}{:016x}\n", Token::of(text.as_bytes()).0)
}

/// Parses a cursor file; `None` if it is damaged. An editor may have changed its white space and encoding.
pub fn parse(bytes: &[u8]) -> Option<Position> {
    let (text, _, _) = encoding_rs::UTF_8.decode(bytes);
    let decoded = |word: &str| STANDARD.decode(word).ok();

    let mut position = Position::default();
    let mut words = text.split_whitespace().skip(HEADER.split(' ').count());
    loop {
        match words.next()? {
            "cursor" => position.cursors.push(Bytes::from(decoded(words.next()?)?)),
            "key" => {
                let vnode = words.next()?.parse().ok()?;
                position.keys.insert((vnode, String::from_utf8(decoded(words.next()?)?).ok()?));
            }
            _ => break,
        }
    }

    // This checks the header and the checksum.
    let is_intact = print(&position).split_whitespace().eq(text.split_whitespace());
    (is_intact && position != Position::default()).then_some(position)
}

/// Opens or creates a file that only its owner can read: events contain rows, and cursors may contain keys.
pub fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = open_private(path)?;
    file.set_len(0)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

fn not_locked(path: &Path, error: TryLockError) -> Error {
    match error {
        TryLockError::WouldBlock => Error::Changes(format!(
            "the cursor {} is in use by another `trefoil changes` or its command; stop that, or name another file",
            path.display()
        )),
        TryLockError::Error(source) => Error::file("lock", path, source),
    }
}

/// Follows symbolic links, so that all names of a file share its lock.
fn resolved(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
