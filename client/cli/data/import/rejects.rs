//! The `--reject` file of an import: the bad lines, each once, over all runs that continue the import.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

use crate::formats::destination::{PRIVATE_MODE, is_same_file, metadata_of};
use crate::formats::rows::is_gzip;
use crate::terminal::error::{Error, Result};

/// An open reject file, shared with the thread that reads the input.
#[derive(Clone)]
pub struct RejectFile(Arc<Mutex<Option<Open>>>);

struct Open {
    file: File,
    is_gzip: bool,
    /// The length of the file.
    bytes: u64,
    /// For each line that this run has written, its number in the input and its offset in the file.
    written: Vec<(u64, u64)>,
}

/// Refuses a reject file that is the import's input under any name, the standard input included, or a part of it.
pub fn check_is_not_input(reject: &Path, input: &Path) -> Result<()> {
    let read = if input == Path::new("-") { metadata_of(io::stdin()) } else { fs::metadata(input).ok() };
    if let Some(directory) = read.as_ref().filter(|read| read.is_dir()) {
        let absolute = std::path::absolute(reject).map_err(|source| Error::file("create", reject, source))?;
        let real = absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        if real.ancestors().filter_map(|path| fs::metadata(path).ok()).any(|above| is_same_file(directory, &above)) {
            return Err(Error::Usage("the --reject file is in the input directory; choose another place"));
        }
    }

    match read.zip(fs::metadata(reject).ok()) {
        Some((read, written)) if read.is_file() && is_same_file(&read, &written) => {
            Err(Error::Arguments(format!("--reject {} is the input file; choose another file", reject.display())))
        }
        _ => Ok(()),
    }
}

impl RejectFile {
    /// Opens the file. An import that `continues` an earlier one appends to it; a new one empties it.
    pub fn open(path: &Path, continues: bool) -> Result<RejectFile> {
        let failed = |source| Error::file("create", path, source);
        let mut options = File::options();
        options.write(true).create(true).append(continues).truncate(!continues).mode(PRIVATE_MODE);
        let file = options.open(path).map_err(failed)?;
        let bytes = file.metadata().map_err(failed)?.len();
        let open = Open { file, is_gzip: is_gzip(path), bytes, written: Vec::new() };
        Ok(RejectFile(Arc::new(Mutex::new(Some(open)))))
    }

    /// Appends a line of the input, after the `header` if it is the first. In a `.gz` file each line is a gzip member,
    /// so the file is always complete.
    pub fn write(&self, line: u64, header: &[u8], raw: &[u8]) -> io::Result<()> {
        let mut guard = self.0.lock();
        let Some(open) = guard.as_mut() else { return Ok(()) };

        let mut bytes = if open.bytes == 0 { [header, raw].concat() } else { raw.to_vec() };
        if !raw.ends_with(b"\n") {
            bytes.push(b'\n');
        }
        if open.is_gzip {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
            gzip.write_all(&bytes)?;
            bytes = gzip.finish()?;
        }

        open.written.push((line, open.bytes));
        open.bytes += bytes.len() as u64;
        open.file.write_all(&bytes)
    }

    /// Closes the file of an import that stopped after line `done_through`. The reader runs ahead of the writes, so the
    /// file may have later lines; they are removed, because the run that continues rejects them again.
    pub fn stop_after(&self, done_through: u64) {
        let Some(open) = self.0.lock().take() else { return };
        if let Some((_, offset)) = open.written.iter().find(|(line, _)| *line > done_through) {
            // A pipe cannot be truncated; its reader sees those lines twice.
            let _ = open.file.set_len(*offset);
        }
    }
}
