//! The file of `--html`, and reading an earlier one for `--compare`.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use super::page::{self, RUN_ELEMENT};
use super::summary::Summary;
use crate::formats::destination::Destination;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The maximum size of an earlier report, in bytes. That of a day's run with 32 tenants has about 4 MiB.
const REPORT_BYTES_MAX: u64 = 64 << 20;

/// A report that is yet to be written.
pub struct ReportFile {
    path: PathBuf,
    earlier: Option<Summary>,
}

impl ReportFile {
    /// Reads the earlier report, which may be the same file, and checks that `path` can be written. Both happen before
    /// the run, so that a mistake does not waste it.
    pub fn prepare(path: &Path, earlier: Option<&Path>) -> Result<ReportFile> {
        let earlier = earlier.map(read).transpose()?;
        // Opening a named pipe would wait for its reader.
        let is_special = path.metadata().is_ok_and(|found| !found.is_file());
        if is_special || !Destination::open_uncompressed(Some(path))?.is_file() {
            return Err(Error::Arguments(format!("--html needs a regular file, and {} is not one", path.display())));
        }
        Ok(ReportFile { path: path.to_owned(), earlier })
    }

    /// Replaces the file with the report of a run.
    pub fn write(self, run: &Summary) -> Result<()> {
        let mut file = Destination::open_uncompressed(Some(&self.path))?;
        let page = page::render(run, self.earlier.as_ref());
        file.write_all(page.as_bytes()).map_err(|source| Error::write(self.path.display(), source))?;
        file.finish()?;
        output::note(&format!("wrote the report to {}", self.path.display()));
        Ok(())
    }
}

fn read(path: &Path) -> Result<Summary> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(REPORT_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|source| Error::file("read", path, source))?;

    let parsed = match bytes.len() as u64 {
        ..=REPORT_BYTES_MAX => parse(&String::from_utf8_lossy(&bytes)),
        _ => Err(format!("it is larger than {}", output::bytes(REPORT_BYTES_MAX))),
    };
    parsed.map_err(|reason| {
        let path = path.display();
        Error::Arguments(format!("cannot compare with {path}: {reason}; pass a file that `--html` has written"))
    })
}

fn parse(page: &str) -> Result<Summary, String> {
    let data = page.split_once(RUN_ELEMENT).and_then(|(_, rest)| rest.split_once("</script>"));
    let (data, _) = data.ok_or("it contains no results of a run")?;
    serde_json::from_str(data).map_err(|error| format!("its results are damaged ({error})"))
}
