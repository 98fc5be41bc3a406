//! Writes the objects of the development bucket to the disk at a steady pace.
//!
//! The S3 server never syncs its files. Left to itself, the kernel would write hundreds of MiB at once, half a minute
//! later, and the commit log syncs of the nodes on that disk would wait for them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// One step of this many bytes, then one pause: 100 MiB/s.
const STEP_BYTES: u64 = 256 << 10;
const PAUSE: Duration = Duration::from_micros(2_500);

/// A round writes what arrived during the previous one. Its pauses shrink to fit, so that it stays ahead of the kernel.
const ROUND_MIN: Duration = Duration::from_secs(2);
const ROUND_MAX: Duration = Duration::from_secs(8);

/// The files that one round keeps open. Any others are left to the kernel.
const FILES_MAX: usize = 256;

/// How the S3 server names the files of uploads in progress, which can take longer than the kernel waits.
const UNFINISHED_PREFIXES: [&str; 2] = [".tmp.", ".upload_id-"];

/// Starts a thread that writes back the uploads in progress in `root`, and each file that is sent to it. It ends after
/// the last sender.
pub(super) fn start(root: PathBuf) -> io::Result<Sender<PathBuf>> {
    let (sender, stored) = mpsc::channel::<PathBuf>();
    std::thread::Builder::new().name("write-back".to_owned()).spawn(move || run(&root, &stored))?;
    Ok(sender)
}

fn run(root: &Path, stored: &Receiver<PathBuf>) {
    let mut paths = Vec::new();
    let mut steps_done = BTreeMap::new();
    let mut began = Instant::now();
    loop {
        match stored.recv_timeout(ROUND_MIN.saturating_sub(began.elapsed())) {
            Ok(path) => paths.push(path),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                began = Instant::now();
                paths.extend(unfinished(root));
                write_back(plan(&paths, &mut steps_done));
                paths.clear();
            }
        }
    }
}

fn unfinished(root: &Path) -> Vec<PathBuf> {
    let is_unfinished = |name: &str| UNFINISHED_PREFIXES.iter().any(|prefix| name.starts_with(*prefix));
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_unfinished)).map(|entry| entry.path()).collect()
}

/// The new steps of each file that still exists. `steps_done` is by inode, because a finished upload is renamed.
fn plan(paths: &[PathBuf], steps_done: &mut BTreeMap<u64, u64>) -> Vec<(File, Range<u64>)> {
    let before = std::mem::take(steps_done);
    let new_steps = |path: &PathBuf| {
        let file = File::open(path).ok()?;
        let metadata = file.metadata().ok()?;
        let steps = before.get(&metadata.ino()).copied().unwrap_or(0)..metadata.len() / STEP_BYTES;
        steps_done.insert(metadata.ino(), steps.end);
        (!steps.is_empty()).then_some((file, steps))
    };
    paths.iter().filter_map(new_steps).take(FILES_MAX).collect()
}

fn write_back(files: Vec<(File, Range<u64>)>) {
    let count: u64 = files.iter().map(|(_, steps)| steps.end - steps.start).sum();
    let pause = PAUSE.min(ROUND_MAX.div_f64(count.max(1) as f64));
    for (file, steps) in files {
        for step in steps {
            // The kernel writes the file in the end.
            if start_writing(&file, step * STEP_BYTES).is_err() {
                break;
            }
            std::thread::sleep(pause);
        }
    }
}

/// On Linux, this advice starts writing the dirty pages of the range, without waiting for them.
#[cfg(target_os = "linux")]
fn start_writing(file: &File, offset: u64) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, offset, std::num::NonZero::new(STEP_BYTES), rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
fn start_writing(_: &File, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn an_upload_is_followed_while_it_grows_and_after_it_is_renamed() {
        let root = tempfile::tempdir().unwrap();
        let mut steps_done = BTreeMap::new();
        let mut round = |paths: &[PathBuf]| plan(paths, &mut steps_done).pop().map(|(_, steps)| steps);

        let temporary = root.path().join(".tmp.0.internal.part");
        let file = File::create(&temporary).unwrap();
        file.set_len(2 * STEP_BYTES).unwrap();
        assert_eq!(round(&unfinished(root.path())), Some(0..2));
        assert_eq!(round(&unfinished(root.path())), None);

        let object = root.path().join("object");
        file.set_len(5 * STEP_BYTES).unwrap();
        fs::rename(&temporary, &object).unwrap();
        assert_eq!(round(&[temporary, object]), Some(2..5));
    }
}
