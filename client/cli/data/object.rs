//! `trefoil object`: files of any size in the chunked object store of the client's recipes.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tokio::io::AsyncWrite;
use trefoil_driver::recipes::{Manifest, Objects, Reach, RecipeError, Recipes};

use crate::connection::global::Global;
use crate::formats::destination::Destination;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::progress::{Progress, peak_memory_bytes};

/// The end of `trefoil object --help`.
pub const EXAMPLES: &str = "\
Objects are kept in the tables recipe_objects and recipe_chunks, which the first `put` creates.
These commands have no --consistency: they use SERIAL and QUORUM, or with --local the LOCAL levels.

Examples:
  echo 'hello' > hello.txt
  trefoil object put demo greetings/hello hello.txt
  trefoil object get demo greetings/hello copy.txt
  trefoil object delete demo greetings/hello
  trefoil object clean demo";

/// The subcommands of `trefoil object`.
#[derive(Debug, Subcommand)]
pub enum ObjectCommand {
    /// Upload a file; it replaces the object atomically when it is complete
    Put(Put),
    /// Download an object and check its SHA-256
    Get(Get),
    /// Delete an object
    Delete(Delete),
    /// Remove the chunks of abandoned uploads, and of old versions after their grace period
    Clean(Store),
}

/// The place of the objects.
#[derive(Debug, Args)]
pub struct Store {
    /// The keyspace
    keyspace: String,
    /// Use only the local region's replicas; all users of the object must do so, in the same region
    #[arg(long)]
    local: bool,
}

/// Arguments of `trefoil object put`.
#[derive(Debug, Args)]
pub struct Put {
    #[command(flatten)]
    store: Store,
    /// The object's name
    name: String,
    /// The file to upload; - is the standard input
    file: PathBuf,
    /// The chunk size in KiB
    #[arg(long, default_value_t = 512, value_name = "KIB", value_parser = clap::value_parser!(u32).range(1..=1_024))]
    chunk_kib: u32,
    /// Chunks in flight
    #[arg(long, default_value_t = 8, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    in_flight: u16,
    /// How long the replaced version stays readable for downloads in progress
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = grace)]
    grace: Duration,
}

/// Arguments of `trefoil object get`.
#[derive(Debug, Args)]
pub struct Get {
    #[command(flatten)]
    store: Store,
    /// The object's name
    name: String,
    /// The file to write, which is replaced only by a complete download [default: the standard output]
    file: Option<PathBuf>,
    /// Chunks in flight
    #[arg(long, default_value_t = 8, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    in_flight: u16,
}

/// Arguments of `trefoil object delete`.
#[derive(Debug, Args)]
pub struct Delete {
    #[command(flatten)]
    store: Store,
    /// The object's name
    name: String,
    /// How long the object stays readable for downloads in progress; 0s removes its chunks at once
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = grace)]
    grace: Duration,
}

fn grace(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<jiff::SignedDuration>().ok().and_then(|parsed| Duration::try_from(parsed).ok());
    parsed.ok_or_else(|| "expected a duration like 0s, 10m or 24h".to_owned())
}

impl ObjectCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        match self {
            ObjectCommand::Put(put) => put.run(global).await,
            ObjectCommand::Get(get) => get.run(global).await,
            ObjectCommand::Delete(Delete { store, name, grace }) => {
                let existed = store.open(global).await?.grace(grace).delete(&name).await?;
                output::line(&match (global.json, existed) {
                    (true, _) => json!({ "name": name, "deleted": existed }).to_string(),
                    (false, true) => format!("deleted {name:?}"),
                    (false, false) => format!("there is no object {name:?}"),
                })
            }
            ObjectCommand::Clean(store) => {
                let removed = store.open(global).await?.clean_all().await?;
                output::line(&match global.json {
                    true => json!({ "removed_versions": removed }).to_string(),
                    false => format!("removed {}", output::count(removed, "version")),
                })
            }
        }
    }
}

impl Store {
    async fn open(&self, global: &Global) -> Result<Objects> {
        let reach = if self.local { Reach::LocalRegion } else { Reach::AllRegions };
        Ok(Objects::new(&Recipes::new(&global.connect().await?, &self.keyspace).reach(reach)))
    }
}

impl Put {
    async fn run(self, global: &Global) -> Result<()> {
        let unreadable = |source| Error::file("read", &self.file, source);
        let file = match self.file == Path::new("-") {
            true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            false => File::open(&self.file),
        };
        let file = tokio::fs::File::from_std(file.map_err(unreadable)?);
        let metadata = file.metadata().await.map_err(unreadable)?;

        let objects = self.store.open(global).await?.chunk_bytes(self.chunk_kib << 10).grace(self.grace);
        objects.create_tables().await?;

        let progress = Progress::bytes(metadata.is_file().then_some(metadata.len()));
        let result = watched(objects, self.in_flight, &progress).put(&self.name, file).await;
        progress.clear();

        match result {
            Err(RecipeError::Io { source, .. }) => Err(unreadable(source)),
            result => output::line(&summary(&result?, global.json)),
        }
    }
}

impl Get {
    async fn run(self, global: &Global) -> Result<()> {
        let objects = self.store.open(global).await?;
        let Some(manifest) = objects.manifest(&self.name).await? else {
            return Err(Error::NoObject { keyspace: self.store.keyspace, name: self.name });
        };

        let mut sink = Blocking(Destination::open_uncompressed(self.file.as_deref())?);
        let progress = Progress::bytes(Some(manifest.length));
        let result = watched(objects, self.in_flight, &progress).download(&manifest, &mut sink).await;
        progress.clear();

        match result {
            Err(RecipeError::Io { source, .. }) => return Err(Error::write("the output", source)),
            result => result?,
        }

        let is_file = sink.0.is_file();
        sink.0.finish()?;
        if is_file { output::line(&summary(&manifest, global.json)) } else { Ok(()) }
    }
}

fn watched(objects: Objects, in_flight: u16, progress: &Progress) -> Objects {
    let progress = progress.clone();
    objects.parallelism(in_flight.into()).on_progress(move |bytes| progress.bytes_done(bytes))
}

fn summary(manifest: &Manifest, as_json: bool) -> String {
    let Manifest { name, version, length, .. } = manifest;
    let sha256 = hex::encode(manifest.sha256);
    if !as_json {
        return format!("{name:?}: {}, SHA-256 {sha256}", output::bytes(*length));
    }

    let version = version.to_string();
    let peak = peak_memory_bytes();
    json!({ "name": name, "version": version, "bytes": length, "sha256": sha256, "peak_memory_bytes": peak })
        .to_string()
}

/// An `AsyncWrite` that does blocking writes on the runtime's thread, as the other commands do.
struct Blocking(Destination);

impl AsyncWrite for Blocking {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write_all(bytes).map(|()| bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}
