//! Metadata versions that await archiving in a log chunk. A point-in-time restore uses the version that was current at
//! its point in time.
//!
//! While the bucket is unreachable, the versions are kept in decoded form, so that data they share (mainly tables) is
//! in memory only once. Afterwards each chunk records some of them, and is closed only up to the time at which the
//! first unrecorded one was applied.
//!
//! ```text
//! untold/<number, 16 hex digits>    a log chunk (backup/objects/log_chunk.rs) of this number: one state, no records
//! ```
//!
//! **Invariant:** a state is on disk before any request is coordinated under it, and stays there until a chunk has
//! recorded it. Otherwise a restarted node would report that another state had been in force.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::{Corrupt, Error, Identity, Result, Stamp};
use trefoil_storage::commitlog::Position;
use trefoil_storage::received::ReceivedSets;
use trefoil_storage::vfs::Vfs;

use crate::objects::formats::origin::LoadMarker;
use crate::objects::{LogChunk, LogChunkHead, StateAt, layout};
use parking_lot::Mutex;

/// The limit for the encoded states in one chunk, in bytes. A chunk always has room for two: one that was recorded
/// before, and a new one.
const CHUNK_STATE_BYTES_MAX: usize = 4 << 20;

/// The name of the directory, which lies beside the store's.
const NAME: &str = "untold";

/// The temporary file of a state that is being written.
const NEW: &str = "new";

/// The cluster states that no chunk has recorded yet, oldest first.
///
/// A state with a running restore is repeated in every chunk until a newer state is recorded. Restored data is in no
/// log, so a later restore from a backup of that period must learn of the load, and it reads only the chunks after that
/// backup. The same holds while this node catches up on a restore, and until both this node and a quorum have loaded an
/// undo.
pub struct PendingStates {
    vfs: Arc<dyn Vfs>,
    directory: PathBuf,
    identity: Identity,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    known: Vec<Known>,
    /// The number of the newest state, whether it is archived or not.
    last: u64,
    /// The level of the newest state since the start.
    level: Option<Level>,
}

struct Known {
    number: u64,
    /// Every write that was coordinated under this state has a later HLC timestamp.
    applied_at: Stamp,
    state: ClusterState,
}

impl PendingStates {
    /// Loads the states that earlier runs left in a data directory. An unreadable one is logged and skipped, because
    /// other nodes archive the same states. Blocks.
    pub fn open(vfs: Arc<dyn Vfs>, data_directory: &Path, identity: Identity) -> Result<PendingStates> {
        let directory = data_directory.join(NAME);
        vfs.create_dir(&directory)?;
        let names = vfs.list(&directory)?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok()).collect();
        numbers.sort_unstable();

        let states = PendingStates { vfs, directory, identity, memory: Mutex::default() };
        let mut memory = Memory { known: Vec::new(), last: numbers.last().copied().unwrap_or(0), level: None };
        for number in numbers {
            match states.read(number) {
                Ok(known) => memory.known.push(known),
                Err(error) => {
                    tracing::error!(%error, "cannot read a metadata version that awaits archiving; restores will use other nodes' copies");
                    if matches!(error, Error::Corrupt(_)) {
                        states.remove(number);
                    }
                }
            }
        }

        *states.memory.lock() = memory;
        Ok(states)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:016x}"))
    }

    fn read(&self, number: u64) -> Result<Known> {
        let path = self.path(number);
        let file = self.vfs.open(&path)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(&mut bytes, 0)?;

        let head = LogChunk::decode(&layout::chunk(self.identity.node, number), &bytes.into())?.head;
        match <[StateAt; 1]>::try_from(head.states) {
            Ok([StateAt { applied_at, state }]) if head.cluster == self.identity.cluster => {
                Ok(Known { number, applied_at, state: ClusterState::decode(state)? })
            }
            _ => Err(Corrupt::new(
                "unarchived cluster state",
                "it belongs to another cluster, or does not hold exactly one state",
            )
            .at(&path, 0)
            .into()),
        }
    }

    /// Removes a state's file. If that fails, the state is archived again after the next start, which is harmless.
    fn remove(&self, number: u64) {
        if let Err(error) = self.vfs.remove(&self.path(number)) {
            tracing::warn!(%error, "cannot remove the local copy of a metadata version that is no longer needed");
        }
    }

    /// Saves a state durably before the node serves requests under it. Every write coordinated under it must have an
    /// HLC timestamp after `applied_at`. First, `on_change` gets the previous state if that is still pending. Blocks.
    pub fn learn(
        &self,
        state: &ClusterState,
        applied_at: Stamp,
        on_change: impl FnOnce(&ClusterState) -> Result<()>,
    ) -> Result<()> {
        let mut memory = self.memory.lock();
        memory.level = Some(state.level());
        // After a restart, the node applies the state again that was in force when it stopped.
        if memory.known.last().is_some_and(|last| last.state.epoch() == state.epoch()) {
            return Ok(());
        }

        // A state with a running restore is kept until the next one, also across a restart.
        if let Some(before) = memory.known.last() {
            on_change(&before.state)?;
        }

        let number = memory.last + 1;
        self.write(number, applied_at, state)?;
        memory.last = number;
        memory.known.push(Known { number, applied_at, state: state.clone() });
        Ok(())
    }

    fn write(&self, number: u64, applied_at: Stamp, state: &ClusterState) -> Result<()> {
        let head = LogChunkHead {
            cluster: self.identity.cluster,
            node: self.identity.node,
            number,
            from: Position::default(),
            to: Position::default(),
            reported: Stamp::default(),
            made_at: applied_at,
            records: 0,
            stamps: None,
            names: ReceivedSets::new(),
            states: vec![StateAt { applied_at, state: state.encode().into() }],
        };

        let temporary = self.directory.join(NEW);
        if self.vfs.exists(&temporary)? {
            self.vfs.remove(&temporary)?;
        }
        let file = self.vfs.create(&temporary)?;
        file.write_at(&LogChunk::new(head, &[], self.identity.vnode_bits).encode(), 0)?;
        file.sync()?;
        self.vfs.rename(&temporary, &self.path(number))?;
        self.vfs.sync_dir(&self.directory)
    }

    /// The cluster level whose formats the next chunk may use.
    pub(super) fn level(&self) -> Level {
        self.memory.lock().level.unwrap_or(Level::RELEASED)
    }

    /// Returns the states for the next chunk, and the limit for its closed timestamp. After that time a state is in
    /// force that the chunk does not record.
    pub fn next(&self) -> (Vec<StateAt>, Stamp) {
        let mut reported = Vec::new();
        let mut bytes = 0;

        for Known { applied_at, state, .. } in &self.memory.lock().known {
            let state = StateAt { applied_at: *applied_at, state: state.encode().into() };
            bytes += state.state.len();
            if bytes > CHUNK_STATE_BYTES_MAX && reported.len() >= 2 {
                return (reported, *applied_at);
            }
            reported.push(state);
        }

        (reported, Stamp(i64::MAX))
    }

    /// The markers of the loads in the pending states. They must be in the bucket before the next chunk is.
    pub fn markers(&self) -> Vec<LoadMarker> {
        let mut markers: Vec<LoadMarker> = Vec::new();
        for marker in self.memory.lock().known.iter().flat_map(|known| LoadMarker::all_of(&known.state)) {
            if !markers.iter().any(|other| other.restore == marker.restore && other.plan == marker.plan) {
                markers.push(marker);
            }
        }
        markers
    }

    /// Removes the first `count` states, which an uploaded chunk has recorded. The last of them is kept if it has an
    /// unfinished load. Blocks.
    pub fn reported(&self, count: usize) {
        let mut memory = self.memory.lock();
        let last = count.checked_sub(1).and_then(|last| memory.known.get(last));
        let is_kept = last.is_some_and(|Known { state, .. }| {
            state.loads().iter().any(|(_, load)| !load.is_open() || load.is_pending(self.identity.node))
                || !state.loading_tables().is_empty()
        });

        let recorded = count - usize::from(is_kept);
        for known in memory.known.drain(..recorded) {
            self.remove(known.number);
        }
    }
}
