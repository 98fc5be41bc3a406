//! Downloads: chunks are fetched in parallel, written in order, and checked against the manifest.

use std::pin::pin;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::{CHUNKS, Manifest, Objects};
use crate::recipes::error::{RecipeError, Result};

impl Objects {
    /// Writes the current version of an object to `sink`; `None` if there is no such object. See
    /// [`Objects::download`].
    pub async fn get(&self, name: &str, sink: impl AsyncWrite + Unpin) -> Result<Option<Manifest>> {
        let Some(manifest) = self.manifest(name).await? else { return Ok(None) };
        self.download(&manifest, sink).await.map(|()| Some(manifest))
    }

    /// Writes one version to `sink`, and flushes it. The version must be current, or within its grace period.
    ///
    /// The SHA-256 is checked at the end: after an error, discard the bytes that `sink` has received.
    pub async fn download(&self, manifest: &Manifest, mut sink: impl AsyncWrite + Unpin) -> Result<()> {
        self.check()?;
        let failed = |source| RecipeError::Io { name: manifest.name.clone(), source };
        let reads = stream::iter(0..manifest.chunks()).map(|number| self.read_chunk(manifest, number));
        let mut chunks = pin!(reads.buffered(self.parallelism));
        let mut digest = Context::new(&SHA256);
        let mut length = 0;

        while let Some(data) = chunks.try_next().await? {
            digest.update(&data);
            sink.write_all(&data).await.map_err(failed)?;
            length += data.len() as u64;
            (self.progress)(length);
        }

        if length != manifest.length || digest.finish().as_ref() != manifest.sha256 {
            let reason = "its chunks do not match the SHA-256 of its manifest; upload it again".to_owned();
            return Err(RecipeError::Unreadable { name: manifest.name.clone(), reason });
        }
        sink.flush().await.map_err(failed)
    }

    async fn read_chunk(&self, manifest: &Manifest, number: u64) -> Result<Bytes> {
        let recipes = &self.recipes;
        let select = recipes.client.select(recipes.table(CHUNKS)).consistency(recipes.quorum());
        let select = select.key("version", manifest.version).key("number", number as i64);
        let row = recipes.persist(|| select.clone().one()).await?;
        row.map_or(Ok(None), |row| row.bytes("data"))?.ok_or_else(|| RecipeError::Unreadable {
            name: manifest.name.clone(),
            reason: format!("chunk {number} is missing; if the object was replaced meanwhile, read it again"),
        })
    }
}
