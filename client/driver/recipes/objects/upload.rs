//! Uploads: chunks under a lease, then the publication.
//!
//! A chunk's number is recorded in the version's row before the chunk is written, so a cleanup finds every chunk. The
//! chunk gets the timestamp of that record. A cleanup's tombstones are therefore newer, even than the chunks that a
//! paused uploader writes after it.

use std::pin::pin;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{self, TryStreamExt};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Mutex;
use tokio::time::sleep;
use uuid::Uuid;

use super::{CHUNKS, CURRENT, HEAD, Manifest, Objects, UPLOADING};
use crate::recipes::context::ttl_s;
use crate::recipes::error::{RecipeError, Result};
use crate::request::condition::Condition;
use crate::request::write::Write;

/// The number of chunk numbers that are reserved at once.
const RESERVATION_CHUNKS: i64 = 128;

/// The longest time between renewals. It keeps the timestamps of chunks well within the table's `lateness`.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);

struct Upload<'a> {
    objects: &'a Objects,
    name: &'a str,
    version: Uuid,
    ttl_s: u32,
    reserved: Mutex<Reservation>,
}

/// The last record in the version's row.
#[derive(Default)]
struct Reservation {
    chunks: i64,
    timestamp_us: i64,
}

impl Objects {
    /// Stores the bytes of `source` as the new version of an object. Readers see the previous version until this one
    /// is complete. Of concurrent uploads, the last to finish wins.
    ///
    /// After an error, the object has either version, intact. Afterwards the object's garbage is removed, as by
    /// [`Objects::clean`].
    pub async fn put(&self, name: &str, source: impl AsyncRead + Unpin) -> Result<Manifest> {
        self.check()?;
        let ttl_s = ttl_s("a lease", self.lease)?;
        let upload = Upload { objects: self, name, version: Uuid::new_v4(), ttl_s, reserved: Mutex::default() };
        upload.begin().await?;

        let written = match select(pin!(upload.write_chunks(source)), pin!(upload.renew_until_lost())).await {
            Either::Left((written, _)) => written,
            Either::Right((error, _)) => Err(error),
        };

        let manifest = match written {
            Ok(manifest) => manifest,
            // The cluster has failed; the lease will end by itself.
            Err(error @ RecipeError::Request(_)) => return Err(error),
            Err(error) => {
                let abandon = upload.row().value("state", None::<String>).if_equal("state", UPLOADING);
                if self.recipes.decide(abandon).await.is_ok() {
                    let _ = self.clean(name).await;
                }
                return Err(error);
            }
        };

        upload.publish(&manifest).await?;
        // Ignore a failure: the next cleanup repeats the work.
        let _ = self.clean(name).await;
        Ok(manifest)
    }
}

impl Upload<'_> {
    fn row(&self) -> Write {
        self.objects.update_row(self.name, self.version)
    }

    fn lease(&self) -> Write {
        self.row().value("state", UPLOADING).ttl_s(self.ttl_s)
    }

    fn expired(&self) -> RecipeError {
        RecipeError::Expired { what: format!("the upload of object {:?}", self.name) }
    }

    async fn begin(&self) -> Result<()> {
        let bound = self.row().value("chunks", RESERVATION_CHUNKS).if_equal("chunks", None::<i64>);
        let result = self.objects.recipes.decide(bound.with(self.lease())).await?;

        let mut reserved = self.reserved.lock().await;
        match result.timestamp_us {
            Some(timestamp_us) => *reserved = Reservation { chunks: RESERVATION_CHUNKS, timestamp_us },
            // An earlier attempt was applied.
            None => *reserved = self.renew(RESERVATION_CHUNKS).await?,
        }
        Ok(())
    }

    /// Restarts the lease, and reserves the numbers below `chunks`. A delayed attempt cannot lower the bound.
    async fn renew(&self, chunks: i64) -> Result<Reservation> {
        let bound = self.row().value("chunks", chunks).if_equal("state", UPLOADING);
        let bound = bound.only_if(Condition::column("chunks").at_most(chunks));
        let result = self.objects.recipes.decide(bound.with(self.lease())).await?;
        result.timestamp_us.map(|timestamp_us| Reservation { chunks, timestamp_us }).ok_or_else(|| self.expired())
    }

    async fn renew_until_lost(&self) -> RecipeError {
        loop {
            sleep(RENEWAL_INTERVAL_MAX.min(self.objects.lease / 3)).await;
            let mut reserved = self.reserved.lock().await;
            match self.renew(reserved.chunks).await {
                Ok(renewed) => *reserved = renewed,
                Err(error) => return error,
            }
        }
    }

    async fn write_chunks(&self, mut source: impl AsyncRead + Unpin) -> Result<Manifest> {
        let mut digest = Context::new(&SHA256);
        let chunk_bytes = self.objects.chunk_bytes;
        let writes = stream::try_unfold((&mut source, &mut digest, Some(0)), |(source, digest, number)| async move {
            let Some(number) = number else { return Ok(None) };
            let mut data = Vec::with_capacity(chunk_bytes as usize);
            let read = (&mut *source).take(chunk_bytes.into()).read_to_end(&mut data).await;
            read.map_err(|source| RecipeError::Io { name: self.name.to_owned(), source })?;
            if data.is_empty() {
                return Ok::<_, RecipeError>(None);
            }

            digest.update(&data);
            // Only the last chunk may be short, even if the source grows after its end.
            let next = (data.len() == chunk_bytes as usize).then_some(number + 1);
            Ok(Some((self.write_chunk(number, data.into()), (source, digest, next))))
        });

        let count = |length: u64, bytes: u64| {
            (self.objects.progress)(length + bytes);
            std::future::ready(Ok(length + bytes))
        };
        let length = writes.try_buffer_unordered(self.objects.parallelism).try_fold(0, count).await?;

        let mut sha256 = [0; 32];
        sha256.copy_from_slice(digest.finish().as_ref());
        Ok(Manifest { name: self.name.to_owned(), version: self.version, length, chunk_bytes, sha256 })
    }

    /// Writes a chunk, and returns its length.
    async fn write_chunk(&self, number: i64, data: Bytes) -> Result<u64> {
        let timestamp_us = {
            let mut reserved = self.reserved.lock().await;
            if number >= reserved.chunks {
                *reserved = self.renew(number + RESERVATION_CHUNKS).await?;
            }
            reserved.timestamp_us
        };

        let recipes = &self.objects.recipes;
        let length = data.len() as u64;
        let write = recipes.client.update(recipes.table(CHUNKS)).key("version", self.version).key("number", number);
        let write = write.value("data", data).timestamp_us(timestamp_us).consistency(recipes.quorum());
        recipes.persist(|| write.clone().send()).await.map(|_| length)
    }

    async fn publish(&self, manifest: &Manifest) -> Result<()> {
        let Upload { objects, name, version, .. } = *self;
        let recipes = &objects.recipes;
        let sha256 = &manifest.sha256[..];
        // The version's own `sha256` proves, after an unknown outcome, that it was published.
        let own = self.row().value("state", CURRENT).value("chunks", manifest.chunks() as i64).value("sha256", sha256);
        let own = own.if_equal("state", UPLOADING);
        let head = objects.update_row(name, HEAD).value("current", version).value("sha256", sha256);
        let head = head.value("length", manifest.length as i64).value("chunk_bytes", i64::from(manifest.chunk_bytes));

        let mut waiting = recipes.waiting();
        loop {
            let previous = objects.current(name).await?;
            let head = head.clone().if_equal("current", previous);
            let own = own.clone();
            let result = match previous {
                Some(previous) if previous == version => return Ok(()),
                Some(previous) => recipes.decide(head.and(own).with(objects.retire(name, previous)?)).await?,
                None => recipes.decide(head.and(own)).await?,
            };
            if result.applied {
                return Ok(());
            }

            let row = objects.read(name, version).await?.ok_or_else(|| self.expired())?;
            if row.bytes("sha256")?.is_some() {
                return Ok(());
            }
            if row.bytes("state")?.is_none() {
                return Err(self.expired());
            }
            waiting.pause_for(format!("object {name:?}")).await?;
        }
    }
}
