//! The file in which a copy records the tokens that the target has acknowledged. `docs/formats.md` has its format.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use trefoil_model::Token;

use super::span::{Span, Spans};
use crate::terminal::error::{Error, Result};

const HEADER: &str = "trefoil migrate progress 1";
/// The maximum number of bytes read from the file.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The minimum time between saves, which is about how much work a killed copy may lose.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The copied tokens by table.
pub type Copied = BTreeMap<String, Spans>;

/// The progress of a copy.
pub struct ProgressFile {
    path: PathBuf,
    copied: RefCell<Copied>,
    saved: Cell<Instant>,
}

impl ProgressFile {
    /// Reads the file, or creates it.
    pub fn open(path: &Path) -> Result<ProgressFile> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(source) if source.kind() != ErrorKind::NotFound => return Err(Error::file("read", path, source)),
            _ => {}
        }

        let copied = if bytes.is_empty() { Some(Copied::new()) } else { parse(&bytes) };
        let copied = copied.ok_or_else(|| {
            let advice = "name another file to copy everything again";
            Error::Migration(format!("{} is not a progress file, or is damaged; {advice}", path.display()))
        })?;

        let file =
            ProgressFile { path: path.to_owned(), copied: RefCell::new(copied), saved: Cell::new(Instant::now()) };
        file.save()?;
        Ok(file)
    }

    /// The tokens of `span` that remain to be copied.
    pub fn missing(&self, table: &str, span: Span) -> Vec<Span> {
        self.copied.borrow().get(table).map_or_else(|| vec![span], |copied| copied.missing(span))
    }

    /// Records copied tokens, and saves the file if that is due.
    pub fn add(&self, table: &str, span: Span) -> Result<()> {
        self.copied.borrow_mut().entry(table.to_owned()).or_default().add(span);
        if self.saved.get().elapsed() < SAVE_INTERVAL { Ok(()) } else { self.save() }
    }

    /// Replaces the file atomically.
    pub fn save(&self) -> Result<()> {
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".tmp");

        let replace = || -> io::Result<()> {
            let mut file = File::create(&temporary)?;
            file.write_all(print(&self.copied.borrow()).as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &self.path)
        };
        replace().map_err(|source| Error::file("write", &self.path, source))?;

        self.saved.set(Instant::now());
        Ok(())
    }
}

/// Formats the text of a progress file, with its checksum.
pub fn print(copied: &Copied) -> String {
    let mut text = format!("{HEADER}\n");
    for (table, spans) in copied {
        text += table;
        for Span { after, up_to } in spans.ranges() {
            text += &format!(" {after}..{up_to}");
        }
        text.push('\n');
    }

    sealed(&text)
}

/// Appends the checksum.
pub fn sealed(text: &str) -> String {
    format!("{text}{:016x}\n", Token::of(text.as_bytes()).0)
}

/// Parses a progress file; `None` if it is damaged.
pub fn parse(bytes: &[u8]) -> Option<Copied> {
    let text = std::str::from_utf8(bytes).ok()?;
    let body = &text[..=text.strip_suffix('\n')?.rfind('\n')?];
    let mut lines = body.lines();
    if sealed(body) != text || lines.next()? != HEADER {
        return None;
    }

    let mut copied = Copied::new();
    for line in lines {
        let mut words = line.split(' ');
        let spans = copied.entry(words.next()?.to_owned()).or_default();
        for word in words {
            let (after, up_to) = word.split_once("..")?;
            spans.add(Span { after: after.parse().ok()?, up_to: up_to.parse().ok()? });
        }
    }

    Some(copied)
}
