//! The highest timestamp that each node has reported. It is kept on disk, so that a node whose data directory was
//! rolled back finds out even if its peers have restarted. It also records this node's own timestamp if peers report a
//! higher one than its disk has.
//!
//! ```text
//! heard    TRFLHRD1 | frame (codec/frame.rs, salt 2) around: count varint | (node u32 | stamp i64) ...
//!          replaced by rename
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::codec::frame::{Framed, put_frame, read_frame};
use trefoil_model::codec::varint::{Reader, put_varint};
use trefoil_model::{Corrupt, Error, NodeId, Result, Stamp};
use trefoil_storage::vfs::Vfs;

const MAGIC: &[u8; 8] = b"TRFLHRD1";
const SALT: u64 = 2;
const NAME: &str = "heard";

/// The size of one node's entry, in bytes.
const ENTRY_BYTES: usize = 12;

/// The highest timestamp that each node has reported, and the file that stores them.
pub struct HeardClocks {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) directory: PathBuf,
    clocks: Mutex<BTreeMap<NodeId, Stamp>>,
}

impl HeardClocks {
    /// Reads the file in the data directory. Without a file, no node has been heard. Damage is an error, because a peer
    /// that has lost data would otherwise not find out.
    pub fn open(vfs: Arc<dyn Vfs>, directory: &Path) -> Result<HeardClocks> {
        let path = directory.join(NAME);
        let mut clocks = BTreeMap::new();
        if vfs.exists(&path)? {
            let file = vfs.open(&path)?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_at(&mut bytes, 0)?;
            clocks = decode(Bytes::from(bytes)).map_err(|error| error.in_file(&path, 0))?;
        }
        Ok(HeardClocks { vfs, directory: directory.to_owned(), clocks: Mutex::new(clocks) })
    }

    /// The highest timestamp that a node has reported, or 0 if it was never heard.
    pub fn of(&self, node: NodeId) -> Stamp {
        self.clocks.lock().get(&node).copied().unwrap_or_default()
    }

    /// Merges reported timestamps, and writes the file if any is higher. Blocks the calling thread.
    pub fn learn(&self, heard: impl IntoIterator<Item = (NodeId, Stamp)>) -> Result<()> {
        let mut clocks = self.clocks.lock();
        let mut next = clocks.clone();
        for (node, stamp) in heard {
            let known = next.entry(node).or_default();
            *known = stamp.max(*known);
        }
        if next == *clocks {
            return Ok(());
        }

        trefoil_storage::vfs::replace(&*self.vfs, &self.directory, NAME, &encode(&next))?;
        *clocks = next;
        Ok(())
    }
}

fn encode(clocks: &BTreeMap<NodeId, Stamp>) -> Vec<u8> {
    let mut payload = Vec::new();
    put_varint(&mut payload, clocks.len() as u64);
    for (node, stamp) in clocks {
        payload.extend(node.0.to_le_bytes());
        payload.extend(stamp.0.to_le_bytes());
    }

    let mut out = MAGIC.to_vec();
    put_frame(&mut out, SALT, &payload);
    out
}

fn decode(bytes: Bytes) -> Result<BTreeMap<NodeId, Stamp>> {
    let corrupt = |reason: &str| Error::from(Corrupt::new("peer clocks", reason));
    if bytes.len() < MAGIC.len() || bytes[..MAGIC.len()] != *MAGIC {
        return Err(corrupt("the magic number is not TRFLHRD1"));
    }

    let frame = bytes.slice(MAGIC.len()..);
    let Framed::Whole(payload, taken) = read_frame(&frame, SALT) else {
        return Err(corrupt("checksum mismatch"));
    };
    if taken != frame.len() {
        return Err(corrupt("unexpected bytes after the end"));
    }

    let mut reader = Reader::new("peer clocks", payload);
    let mut clocks = BTreeMap::new();
    for _ in 0..reader.count(ENTRY_BYTES)? {
        let node = NodeId(reader.u32()?);
        let stamp = Stamp(reader.i64()?);
        if clocks.last_key_value().is_some_and(|(last, _)| *last >= node) {
            return Err(reader.corrupt("node IDs are not in ascending order").into());
        }
        clocks.insert(node, stamp);
    }
    reader.end()?;
    Ok(clocks)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_model::codec::frame::FRAME_HEADER_BYTES;
    use trefoil_storage::vfs::memory::MemoryVfs;

    use super::*;

    #[test]
    fn what_was_heard_survives_and_damage_is_noticed() {
        let vfs: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
        let directory = Path::new("/data");
        vfs.create_dir(directory).unwrap();
        let heard = HeardClocks::open(vfs.clone(), directory).unwrap();
        heard.learn([(NodeId(2), Stamp(7)), (NodeId(3), Stamp(9))]).unwrap();
        heard.learn([(NodeId(2), Stamp(6))]).unwrap();
        let again = HeardClocks::open(vfs, directory).unwrap();
        assert_eq!([1, 2, 3].map(|node| again.of(NodeId(node))), [Stamp(0), Stamp(7), Stamp(9)]);
        // The example of docs/formats.md: files written once must be readable for ever.
        let good = encode(&[(NodeId(2), Stamp(7))].into());
        let kept: String = good.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(kept, "5452464c485244310d000000c3c57f5001020000000700000000000000");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(decode(Bytes::from(bad)).is_err(), "byte {at}");
            assert!(decode(Bytes::copy_from_slice(&good[..at])).is_err(), "cut at {at}");
        }
    }

    /// Also under a right checksum nothing is read but what is written.
    #[test]
    fn what_is_read_is_as_it_is_written() {
        let clocks = [(NodeId(2), Stamp(7)), (NodeId(3), Stamp(9))].into();
        let payload = encode(&clocks).split_off(MAGIC.len() + FRAME_HEADER_BYTES);
        let mut read = 0;
        for (at, byte) in (0..payload.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut changed = payload.clone();
            changed[at] = byte;
            let mut file = MAGIC.to_vec();
            put_frame(&mut file, SALT, &changed);
            if let Ok(clocks) = decode(Bytes::from(file.clone())) {
                read += 1;
                assert_eq!(encode(&clocks), file, "byte {at} as {byte}");
            }
        }
        assert!(read > payload.len(), "stamps may be any");
    }
}
