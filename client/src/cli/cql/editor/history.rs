//! Earlier inputs, and the file that keeps them: one JSON string per line, readable only by its owner.
//!
//! Each input is appended at once, so several shells can share the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::cli::output;

/// The most inputs that a starting shell keeps.
pub const ENTRIES_MAX: usize = 1_000;

/// Earlier inputs. A file that cannot be used only causes a warning.
pub struct History {
    entries: Vec<String>,
    /// `None` also after the file has failed.
    path: Option<PathBuf>,
}

impl History {
    /// Reads the file, and removes its oldest entries if it has too many.
    pub fn load(path: Option<PathBuf>) -> History {
        let mut history = History { entries: Vec::new(), path };
        history.entries = history.with_file(read).unwrap_or_default();
        history
    }

    /// From the oldest to the newest.
    pub fn entries(&self) -> &[String] {
        &self.entries
    }

    /// Adds an input, unless it is empty or repeats the last one.
    pub fn add(&mut self, input: &str) {
        if input.is_empty() || self.entries.last().is_some_and(|last| last == input) {
            return;
        }
        self.entries.push(input.to_owned());
        let open = |path: &Path| File::options().append(true).create(true).mode(0o600).open(path);
        self.with_file(|path| open(path)?.write_all(encoded(input).as_bytes()));
    }

    fn with_file<T>(&mut self, action: impl FnOnce(&Path) -> io::Result<T>) -> Option<T> {
        let path = self.path.take()?;
        let warn = |error: &io::Error| {
            output::note(&format!("warning: cannot keep the history in {}: {error}", path.display()));
        };
        let result = action(&path).inspect_err(warn).ok()?;
        self.path = Some(path);
        Some(result)
    }
}

fn read(path: &Path) -> io::Result<Vec<String>> {
    if !path.is_file() {
        return Ok(Vec::new());
    }
    let bytes = fs::read(path)?;
    let lines = bytes.split(|byte| *byte == b'\n');
    let mut entries: Vec<String> = lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
    if entries.len() > ENTRIES_MAX {
        entries.drain(..entries.len() - ENTRIES_MAX);
        fs::write(path, entries.iter().map(|entry| encoded(entry)).collect::<String>())?;
    }
    Ok(entries)
}

fn encoded(entry: &str) -> String {
    format!("{}\n", serde_json::Value::from(entry))
}
