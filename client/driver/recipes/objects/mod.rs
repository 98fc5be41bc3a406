//! A store for objects of any size, in chunks.
//!
//! An upload writes immutable chunks under a random version. Each chunk is a partition of its own, so an object spreads
//! over the cluster. The partition of the object's name has a head row with the manifest, and one row per version:
//!
//! | `state` of a version | meaning |
//! |---|---|
//! | `uploading`, with a TTL | its writer renews this lease |
//! | `current` | the head row points to it |
//! | `retired`, with a TTL | replaced or deleted; readers have a grace period |
//! | null | garbage: `chunks` bounds the chunks to delete |
//!
//! One conditional batch changes the head, the new version and the old one, so a reader sees one complete version.

mod cleanup;
mod download;
mod upload;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use super::context::{Recipes, ttl_s};
use super::error::{RecipeError, Result};
use crate::request::write::Write;
use crate::row::Row;

const VERSIONS: &str = "recipe_objects";
const CHUNKS: &str = "recipe_chunks";

/// The `version` of the head row.
const HEAD: Uuid = Uuid::nil();

const UPLOADING: &str = "uploading";
const CURRENT: &str = "current";
const RETIRED: &str = "retired";

/// The maximum size of a chunk. Nodes warn about larger values.
const CHUNK_BYTES_MAX: u32 = 1 << 20;
const CHUNK_BYTES_MIN: u32 = 1 << 10;
const PARALLELISM_MAX: usize = 256;

/// The description of one version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Manifest {
    /// The object's name.
    pub name: String,
    /// The random ID of this version.
    pub version: Uuid,
    /// The length in bytes.
    pub length: u64,
    /// The length of each chunk but the last.
    pub chunk_bytes: u32,
    /// The SHA-256 of the content.
    pub sha256: [u8; 32],
}

impl Manifest {
    fn from_head(name: &str, head: &Row) -> Result<Manifest> {
        let damaged = || RecipeError::Unreadable { name: name.to_owned(), reason: "its manifest is invalid".into() };
        let chunk_bytes = u32::try_from(head.get::<i64>("chunk_bytes")?).ok().filter(|bytes| *bytes > 0);
        Ok(Manifest {
            name: name.to_owned(),
            version: head.get("current")?,
            length: u64::try_from(head.get::<i64>("length")?).map_err(|_| damaged())?,
            chunk_bytes: chunk_bytes.ok_or_else(damaged)?,
            sha256: head.get::<Bytes>("sha256")?[..].try_into().map_err(|_| damaged())?,
        })
    }

    fn chunks(&self) -> u64 {
        self.length.div_ceil(self.chunk_bytes.into())
    }
}

/// Named objects, in the tables `recipe_objects` and `recipe_chunks`.
///
/// A transfer holds [`Objects::parallelism`] chunks in memory, and copies of them in the client's buffers.
#[derive(Clone)]
pub struct Objects {
    recipes: Recipes,
    chunk_bytes: u32,
    parallelism: usize,
    lease: Duration,
    grace: Duration,
    progress: Arc<dyn Fn(u64) + Send + Sync>,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").field("recipes", &self.recipes).finish_non_exhaustive()
    }
}

impl Objects {
    /// Uses the objects of a keyspace.
    pub fn new(recipes: &Recipes) -> Objects {
        Objects {
            recipes: recipes.clone(),
            chunk_bytes: 512 << 10,
            parallelism: 8,
            lease: Duration::from_secs(300),
            grace: Duration::from_secs(3_600),
            progress: Arc::new(|_| {}),
        }
    }

    /// Sets the chunk size of uploads, from 1 KiB to 1 MiB. The default is 512 KiB.
    #[must_use]
    pub fn chunk_bytes(mut self, bytes: u32) -> Objects {
        self.chunk_bytes = bytes;
        self
    }

    /// Sets the number of chunks in flight, from 1 to 256. The default is 8.
    #[must_use]
    pub fn parallelism(mut self, chunks: usize) -> Objects {
        self.parallelism = chunks;
        self
    }

    /// Sets the time after which an upload counts as abandoned if its client stops renewing it. The default is 5
    /// minutes.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Objects {
        self.lease = lease;
        self
    }

    /// Sets how long a version that this client replaces or deletes stays readable, for downloads in progress: zero,
    /// or at least 1 s. The default is one hour.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Objects {
        self.grace = grace;
        self
    }

    /// Calls `report` with the number of bytes transferred so far, after each chunk.
    #[must_use]
    pub fn on_progress(mut self, report: impl Fn(u64) + Send + Sync + 'static) -> Objects {
        self.progress = Arc::new(report);
        self
    }

    /// Creates the tables unless they exist.
    pub async fn create_tables(&self) -> Result<()> {
        let versions = "name text, version uuid, state text, chunks bigint, \
            current uuid, length bigint, chunk_bytes bigint, sha256 blob, PRIMARY KEY (name, version)";
        self.recipes.create_table(VERSIONS, versions).await?;
        self.recipes
            .create_table(CHUNKS, "version uuid, number bigint, data blob, PRIMARY KEY ((version, number))")
            .await
    }

    /// Describes the current version of an object, by a linearizable read; `None` if there is no such object.
    pub async fn manifest(&self, name: &str) -> Result<Option<Manifest>> {
        self.read(name, HEAD).await?.map(|head| Manifest::from_head(name, &head)).transpose()
    }

    /// Deletes an object, and returns whether it existed. Its chunks stay for the grace period.
    pub async fn delete(&self, name: &str) -> Result<bool> {
        self.check()?;
        let current = self.current(name).await?;
        if let Some(version) = current {
            // Not applied means that another write has retired this version; the delete then counts as the earlier one.
            let head = self.delete_row(name, HEAD).if_equal("current", version);
            let _ = self.recipes.decide(head.with(self.retire(name, version)?)).await?;
        }

        // Ignore a failure: the next cleanup repeats the work.
        let _ = self.clean(name).await;
        Ok(current.is_some())
    }

    fn check(&self) -> Result<()> {
        let Objects { chunk_bytes, parallelism, .. } = self;
        if !(CHUNK_BYTES_MIN..=CHUNK_BYTES_MAX).contains(chunk_bytes) {
            return Err(RecipeError::Invalid(format!("a chunk must have 1 KiB to 1 MiB, not {chunk_bytes} bytes")));
        }
        if !(1..=PARALLELISM_MAX).contains(parallelism) {
            return Err(RecipeError::Invalid(format!("parallelism must be 1 to {PARALLELISM_MAX}, not {parallelism}")));
        }
        self.grace_ttl_s().map(drop)
    }

    fn grace_ttl_s(&self) -> Result<Option<u32>> {
        (!self.grace.is_zero()).then(|| ttl_s("a grace period", self.grace)).transpose()
    }

    /// The write that starts a version's grace period.
    fn retire(&self, name: &str, version: Uuid) -> Result<Write> {
        Ok(match self.grace_ttl_s()? {
            Some(ttl_s) => self.update_row(name, version).value("state", RETIRED).ttl_s(ttl_s),
            None => self.update_row(name, version).value("state", None::<String>),
        })
    }

    async fn current(&self, name: &str) -> Result<Option<Uuid>> {
        self.read(name, HEAD).await?.map_or(Ok(None), |head| Ok(head.get("current")?))
    }

    async fn read(&self, name: &str, version: Uuid) -> Result<Option<Row>> {
        let select = self.recipes.client.select(self.recipes.table(VERSIONS));
        self.recipes.read(select.key("name", name).key("version", version)).await
    }

    fn update_row(&self, name: &str, version: Uuid) -> Write {
        self.recipes.client.update(self.recipes.table(VERSIONS)).key("name", name).key("version", version)
    }

    fn delete_row(&self, name: &str, version: Uuid) -> Write {
        self.recipes.client.delete(self.recipes.table(VERSIONS)).key("name", name).key("version", version)
    }
}
