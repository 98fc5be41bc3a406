//! Persists two positions in a hint log: the acknowledged position and the synced position.
//!
//! ```text
//! acknowledged   TRFLHNP1 | frame (codec/frame.rs, salt 1) around segment u64 | offset u64     replaced by rename
//! durable        the same, salt 2                                                              written over, unsynced
//! ```
//!
//! Losing the first only causes duplicate deliveries. The second distinguishes a last segment that lost synced data
//! from one torn by a crash. It records a position that was already durable, so it is valid whether or not it reaches
//! the disk, and nothing waits for it; without it, the end counts as torn. An unreadable file is treated as absent.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, Error, Result};
use trefoil_storage::vfs::Vfs;

use super::Place;

const MAGIC: &[u8; 8] = b"TRFLHNP1";
const BYTES: usize = 8 + 8 + 16;

/// Selects one of the two position files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Note {
    Acknowledged,
    Durable,
}

impl Note {
    pub(super) fn path(self, directory: &Path) -> PathBuf {
        directory.join(match self {
            Note::Acknowledged => "acknowledged",
            Note::Durable => "durable",
        })
    }

    fn salt(self) -> u64 {
        match self {
            Note::Acknowledged => 1,
            Note::Durable => 2,
        }
    }

    fn encode(self, place: Place) -> Vec<u8> {
        let mut payload = [0; 16];
        payload[..8].copy_from_slice(&place.segment.to_le_bytes());
        payload[8..].copy_from_slice(&place.offset.to_le_bytes());
        let mut out = MAGIC.to_vec();
        put_frame(&mut out, self.salt(), &payload);
        out
    }

    /// Decodes the output of [`Note::encode`]. Returns `None` for any other bytes.
    fn decode(self, bytes: &Bytes) -> Option<Place> {
        if bytes.len() != BYTES || !bytes.starts_with(MAGIC) {
            return None;
        }
        let Framed::Whole(payload, _) = read_frame(&bytes.slice(MAGIC.len()..), self.salt()) else { return None };
        let mut reader = Reader::new("hint log position", payload);
        let place = Place { segment: reader.u64().ok()?, offset: reader.u64().ok()? };
        reader.end().ok().map(|()| place)
    }

    /// Reads the saved position, or `None` if the file does not exist. Fails with [`Error::Corrupt`] if it is
    /// unreadable.
    pub(super) fn read(self, vfs: &dyn Vfs, directory: &Path) -> Result<Option<Place>> {
        let path = self.path(directory);
        if !vfs.exists(&path)? {
            return Ok(None);
        }

        let file = vfs.open(&path)?;
        // Read one extra byte, so that a file that is too long fails to decode.
        let mut bytes = vec![0; file.len()?.min(BYTES as u64 + 1) as usize];
        file.read_at(&mut bytes, 0).map_err(|error| error.damage().map_or(error, Error::from))?;

        let Some(place) = self.decode(&bytes.into()) else {
            return Err(Corrupt::new("hint log position", "bad length, magic number or checksum").at(&path, 0).into());
        };
        Ok(Some(place))
    }

    /// Reads the position at startup, treating a corrupt file as absent.
    ///
    /// A corrupt file is removed. If the device returned its contents later, segment numbers might have been reused by
    /// then, and the stale position would skip new hints.
    pub(super) fn read_or_discard(self, vfs: &dyn Vfs, directory: &Path) -> Result<Place> {
        match self.read(vfs, directory) {
            Err(Error::Corrupt(damage)) => {
                tracing::warn!(%damage, "discarding a damaged hint position file; hint delivery continues without it");
                vfs.remove(&self.path(directory))?;
                Ok(Place::default())
            }
            read => Ok(read?.unwrap_or_default()),
        }
    }

    /// Saves a position durably, by renaming a temporary file.
    pub(super) fn replace(self, vfs: &dyn Vfs, directory: &Path, place: Place) -> Result<()> {
        let path = self.path(directory);
        let temporary = path.with_extension("new");
        if vfs.exists(&temporary)? {
            vfs.remove(&temporary)?;
        }

        let file = vfs.create(&temporary)?;
        file.write_at(&self.encode(place), 0)?;
        file.sync()?;

        vfs.rename(&temporary, &path)?;
        vfs.sync_dir(directory)
    }

    /// Overwrites the saved position in place, without syncing.
    pub(super) fn overwrite(self, vfs: &dyn Vfs, directory: &Path, place: Place) -> Result<()> {
        let path = self.path(directory);
        let file = if vfs.exists(&path)? { vfs.open(&path)? } else { vfs.create(&path)? };
        file.write_at(&self.encode(place), 0)
    }
}
