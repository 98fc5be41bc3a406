//! Writes the objects of the development bucket to the disk at a steady pace.
//!
//! The S3 server never syncs its files. Left to itself, the kernel would write hundreds of MiB at once, half a minute
//! later, and the commit log syncs of the nodes on that disk would wait for them.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

/// One step of this many bytes, then one pause: 100 MiB/s.
const STEP_BYTES: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(10);

/// Starts a thread that writes back each file that is sent to it. It ends after the last sender.
pub(super) fn start() -> io::Result<Sender<PathBuf>> {
    let (sender, paths) = mpsc::channel::<PathBuf>();
    // A file may be gone already, and the kernel writes any other in the end.
    let work = move || paths.into_iter().for_each(|path| drop(write_back(&path)));
    std::thread::Builder::new().name("write-back".to_owned()).spawn(work)?;
    Ok(sender)
}

fn write_back(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    for step in 0..bytes / STEP_BYTES {
        start_writing(&file, step * STEP_BYTES)?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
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
