//! A file of lines that is rotated by size: `NAME.jsonl`, then `NAME.1.jsonl` to `NAME.3.jsonl`, the oldest.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;

/// The number of files, including the current one.
const FILES: u64 = 4;

pub(super) struct RotatingFile {
    directory: PathBuf,
    name: &'static str,
    file_bytes_max: u64,
    /// The current file and its size; `None` after an error, until it is opened again.
    current: Option<(File, u64)>,
    is_dirty: bool,
    /// Whether the present failure has been logged.
    is_failing: bool,
}

impl RotatingFile {
    /// Files that take at most `bytes_max` together.
    pub(super) fn new(directory: PathBuf, name: &'static str, bytes_max: u64) -> RotatingFile {
        let file_bytes_max = bytes_max / FILES;
        RotatingFile { directory, name, file_bytes_max, current: None, is_dirty: false, is_failing: false }
    }

    /// Opens the current file, creating it and its directory if necessary.
    pub(super) fn open(&mut self) -> io::Result<()> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.path(0).display()));
        self.current = Some(self.reopen().map_err(named)?);
        Ok(())
    }

    /// Appends a line, and returns whether that succeeded.
    pub(super) fn append(&mut self, line: &str) -> bool {
        let written = self.write(format!("{line}\n").as_bytes());
        self.check(written)
    }

    /// Makes the appended lines durable.
    pub(super) fn sync(&mut self) {
        if std::mem::take(&mut self.is_dirty)
            && let Some((file, _)) = &self.current
        {
            self.check(file.sync_data());
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (mut file, mut size) = self.current.take().map_or_else(|| self.reopen(), Ok)?;
        if size > 0 && size + bytes.len() as u64 > self.file_bytes_max {
            file.sync_data()?;
            self.rotate()?;
            (file, size) = self.reopen()?;
        }

        file.write_all(bytes)?;
        (self.current, self.is_dirty) = (Some((file, size + bytes.len() as u64)), true);
        Ok(())
    }

    fn reopen(&self) -> io::Result<(File, u64)> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(self.path(0))?;

        let size = file.metadata()?.len();
        let mut last = *b"\n";
        if size > 0 {
            file.read_exact_at(&mut last, size - 1)?;
        }
        if last == *b"\n" {
            return Ok((file, size));
        }

        // A crash or a full disk has cut the last line short; the next one must not be joined to it.
        file.write_all(b"\n")?;
        Ok((file, size + 1))
    }

    fn rotate(&self) -> io::Result<()> {
        (1..FILES).rev().try_for_each(|age| match fs::rename(self.path(age - 1), self.path(age)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        })
    }

    fn check(&mut self, result: io::Result<()>) -> bool {
        if let Err(error) = &result
            && !self.is_failing
        {
            tracing::error!(%error, file = %self.path(0).display(), "cannot write the audit log; records are omitted");
        }
        self.is_failing = result.is_err();
        result.is_ok()
    }

    fn path(&self, age: u64) -> PathBuf {
        let name = self.name;
        self.directory.join(if age == 0 { format!("{name}.jsonl") } else { format!("{name}.{age}.jsonl") })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_newest_lines_are_kept_within_the_limit_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let open = || RotatingFile::new(directory.path().join("audit"), "admin", 40);
        let mut file = open();
        for number in 1_000..1_021 {
            assert!(file.append(&number.to_string()));
            if number % 3 == 0 {
                file = open();
            }
        }
        let kept: String = (0..FILES).rev().map(|age| fs::read_to_string(file.path(age)).unwrap()).collect();
        assert_eq!(kept, "1014\n1015\n1016\n1017\n1018\n1019\n1020\n");
        assert_eq!(fs::read_dir(&file.directory).unwrap().count() as u64, FILES);
    }

    #[test]
    fn writing_resumes_after_a_failure_and_a_torn_line() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = RotatingFile::new(directory.path().to_owned(), "admin", 1_000);
        fs::create_dir(file.path(0)).unwrap();
        assert!(file.open().unwrap_err().to_string().contains("admin.jsonl"));
        assert!(!file.append("lost"));
        fs::remove_dir(file.path(0)).unwrap();
        fs::write(file.path(0), "torn").unwrap();
        assert!(file.append("next"));
        assert_eq!(fs::read_to_string(file.path(0)).unwrap(), "torn\nnext\n");
    }
}
