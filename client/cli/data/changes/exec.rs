//! Runs the command of `--exec` for a group of events.
//!
//! Its standard input is a locked file, not a pipe. If this process is killed, the command still reads whole lines (one
//! that ended after its key would be a tombstone), and keeps the lock, so that the next exporter cannot overtake it.
//! The shared offset shows whether the command has read everything.

use std::fs::{File, TryLockError};
use std::io::{self, Seek, Write};
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use super::cursor_file::open_private;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

const LOCK_POLL: Duration = Duration::from_millis(100);

/// A shell command and its input. Messages never quote the command, which may contain a password.
pub struct Exec {
    command: String,
    path: PathBuf,
    input: File,
}

impl Exec {
    /// Waits until no command of an earlier exporter has the file at `path` open.
    pub async fn open(command: &str, path: PathBuf) -> Result<Exec> {
        let input = open_private(&path).map_err(|source| Error::file("create", &path, source))?;
        let mut notice = Some(format!("waiting for the command of an earlier run, which has {} open", path.display()));
        loop {
            match input.try_lock() {
                Ok(()) => return Ok(Exec { command: command.to_owned(), path, input }),
                Err(TryLockError::Error(source)) => return Err(Error::file("lock", &path, source)),
                Err(TryLockError::WouldBlock) => {}
            }

            if let Some(notice) = notice.take() {
                output::note(&notice);
            }
            tokio::time::sleep(LOCK_POLL).await;
        }
    }

    /// Succeeds if the command reads all lines and exits with 0. Dropping the future kills the command.
    pub async fn deliver(&self, lines: &str) -> Result<()> {
        let not_written = |source| Error::file("write", &self.path, source);
        let not_run = |source| Error::io("run", "the command of --exec", source);

        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(&self.command).stdin(self.filled(lines).map_err(not_written)?).process_group(0);
        let mut running = ProcessGroup(shell.spawn().map_err(not_run)?);
        let status = running.0.wait().await.map_err(not_run)?;

        let mut input = &self.input;
        let read = input.stream_position().map_err(not_written)?;
        let fault = if !status.success() {
            format!("failed ({status})")
        } else if read < lines.len() as u64 {
            format!("read only {read} of {} bytes from its standard input", lines.len())
        } else {
            return input.set_len(0).map_err(not_written);
        };
        Err(Error::Changes(format!(
            "the command of --exec {fault}; the next run repeats these events, which you can inspect in {}",
            self.path.display()
        )))
    }

    /// Replaces the contents of the input file with `lines`, and returns a handle that is positioned at the start.
    fn filled(&self, lines: &str) -> io::Result<File> {
        let mut input = self.input.try_clone()?;
        input.set_len(0)?;
        input.rewind()?;
        input.write_all(lines.as_bytes())?;
        input.rewind()?;
        Ok(input)
    }
}

/// A shell and its children. Ctrl-C must not reach them: kcat would exit with 0 without having delivered.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A shell that has been waited for has no ID.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}
