//! Where exported rows are written: the standard output, or a file that replaces the previous one only when complete.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::rows::is_gzip;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Screened};

/// The maximum number of symbolic links that are followed to find the file. It equals the limit of Linux.
const LINKS_MAX: usize = 40;

/// The permissions of a new file with a table's rows: only its owner may read it.
pub const PRIVATE_MODE: u32 = 0o600;

/// The output of an export. Dropping it without [`Destination::finish`] leaves the previous file unchanged.
pub struct Destination {
    writer: Writer,
    /// The file being written; `None` for the standard output, a device or a pipe.
    temporary: Option<Temporary>,
}

enum Writer {
    Plain(Box<dyn Write + Send>),
    Gzip(Box<GzEncoder<Box<dyn Write + Send>>>),
}

/// An incomplete file beside the one that it will replace.
struct Temporary {
    file: File,
    path: PathBuf,
    target: PathBuf,
    is_renamed: bool,
}

impl Destination {
    /// Opens `path`, compressed if its name ends in `.gz`; `None` and `-` are the standard output. A device or a pipe is
    /// written to, never replaced, and a symbolic link is followed.
    pub fn open(path: Option<&Path>) -> Result<Destination> {
        Destination::open_as(path, path.is_some_and(is_gzip))
    }

    /// Like [`Destination::open`], but never compresses.
    pub fn open_uncompressed(path: Option<&Path>) -> Result<Destination> {
        Destination::open_as(path, false)
    }

    fn open_as(path: Option<&Path>, is_compressed: bool) -> Result<Destination> {
        let Some(path) = path.filter(|path| *path != Path::new("-")) else {
            return Ok(Destination { writer: Writer::Plain(Box::new(output::stdout())), temporary: None });
        };

        let failed = |source| Error::write(path.display(), source);
        let (output, temporary): (Box<dyn Write + Send>, _) = match fs::metadata(path).ok() {
            Some(found) if metadata_of(io::stdout()).is_some_and(|stdout| is_same_file(&stdout, &found)) => {
                (Box::new(output::stdout()), None)
            }
            Some(found) if !found.is_file() => {
                (Box::new(Screened::new(File::options().write(true).open(path).map_err(failed)?)), None)
            }
            previous => {
                let temporary = Temporary::create(follow_links(path).map_err(failed)?)?;
                if let Some(previous) = previous {
                    // Some file systems have no permissions.
                    let _ = temporary.file.set_permissions(previous.permissions());
                }
                (Box::new(temporary.file.try_clone().map_err(failed)?), Some(temporary))
            }
        };

        let writer = match is_compressed {
            true => Writer::Gzip(Box::new(GzEncoder::new(output, Compression::fast()))),
            false => Writer::Plain(output),
        };
        Ok(Destination { writer, temporary })
    }

    /// Whether the rows go to a regular file, which leaves the standard output free for a summary.
    pub fn is_file(&self) -> bool {
        self.temporary.is_some()
    }

    /// Completes the output. A file is synced and then renamed to its final name.
    pub fn finish(self) -> Result<()> {
        let flushed = match self.writer {
            Writer::Plain(mut output) => output.flush(),
            Writer::Gzip(gzip) => gzip.finish().and_then(|mut output| output.flush()),
        };

        let Some(mut temporary) = self.temporary else {
            return flushed.map_err(|source| Error::write("the output", source));
        };

        let synced = flushed.and_then(|()| temporary.file.sync_all());
        let renamed = synced.and_then(|()| fs::rename(&temporary.path, &temporary.target));
        temporary.is_renamed = renamed.is_ok();
        renamed.map_err(|source| Error::write(temporary.target.display(), source))
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.writer {
            Writer::Plain(output) => output.write(bytes),
            Writer::Gzip(gzip) => gzip.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.writer {
            Writer::Plain(output) => output.flush(),
            Writer::Gzip(gzip) => gzip.flush(),
        }
    }
}

impl Temporary {
    /// Creates `TARGET.part`, or a file with a random name if that one belongs to another export or to the user.
    fn create(target: PathBuf) -> Result<Temporary> {
        let named = |suffix: &str| {
            let mut name = target.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        };

        let create = |path: &Path| File::options().write(true).create_new(true).mode(PRIVATE_MODE).open(path);

        let mut path = named(".part");
        let mut created = create(&path);
        if created.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            path = named(&format!(".{:08x}.part", rand::random::<u32>()));
            created = create(&path);
        }

        let file = created.map_err(|source| Error::file("create", &path, source))?;
        Ok(Temporary { file, path, target, is_renamed: false })
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// The path that symbolic links lead to, whether or not a file is there.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..=LINKS_MAX {
        let Ok(next) = fs::read_link(&path) else { return Ok(path) };
        path.pop();
        path.push(next);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// The metadata of a standard stream, unless it is closed.
pub fn metadata_of(stream: impl AsFd) -> Option<Metadata> {
    File::from(stream.as_fd().try_clone_to_owned().ok()?).metadata().ok()
}

/// Whether both are the same file, under whatever names.
pub fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}
