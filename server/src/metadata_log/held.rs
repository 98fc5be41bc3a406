//! The cluster state that this node holds, in memory and on disk, and the last entries that led to it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use trefoil_meta::metadata::{ClusterState, Entry, Epoch, Level, Verdict, apply};
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::{Error, NodeId, Result};

use super::ENTRY_BYTES_MAX;
use super::files::{Files, Position, Saved};
use super::retired::{self, Facts, RetiredTypes};

/// The maximum number of recent entries kept for peers that lag slightly. A peer that lags further gets the whole
/// state.
const TAIL_ENTRIES_MAX: usize = 64;

/// The maximum total size of those entries in bytes, which also bounds an answer with entries.
const TAIL_BYTES_MAX: usize = 2 * ENTRY_BYTES_MAX;

/// The state and its bytes on disk. Both Raft and the puller advance it, with committed entries; the later state wins.
pub(super) struct Held {
    me: NodeId,
    files: Files,
    state: ArcSwap<ClusterState>,
    /// The types of former columns. They are updated before `state`, in memory and on disk.
    pub(super) retired: Arc<ArcSwap<RetiredTypes>>,
    epoch: watch::Sender<Epoch>,
    tail: Mutex<Tail>,
    /// Raft's position in the file `state`. Locked while that file is written.
    position: Mutex<Position>,
    /// Shared by the proposals in flight on this node. The puller yields to them: Raft has no verdict for an entry that
    /// the puller has applied first.
    pub(super) proposing: tokio::sync::RwLock<()>,
    /// The level of the last [`Held::pin`]. Readers do not wait for the disk.
    pinned: AtomicU32,
    /// Why a peer's later state was most recently rejected as belonging to another history.
    pub(super) fork: Mutex<Option<String>>,
}

/// The entries after `from`, up to the held state and without a gap.
struct Tail {
    from: Epoch,
    entries: VecDeque<(u64, Bytes)>,
}

/// The next state. It is not durable yet, so it must not be made visible.
pub(super) struct Advance {
    pub(super) state: Arc<ClusterState>,
    entries: Vec<(u64, Bytes)>,
    retired: Facts,
}

impl Held {
    pub(super) fn new(files: Files, saved: Saved) -> Arc<Held> {
        let epoch = saved.state.epoch();
        let retired = files.read_retired().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the types of dropped columns; fetching them from other nodes");
            Facts::new()
        });
        let held = Held {
            me: saved.node,
            files,
            state: ArcSwap::from_pointee(saved.state),
            retired: Arc::new(ArcSwap::from_pointee(RetiredTypes::new(retired))),
            epoch: watch::Sender::new(epoch),
            tail: Mutex::new(Tail { from: epoch, entries: VecDeque::new() }),
            position: Mutex::new(saved.position),
            proposing: tokio::sync::RwLock::new(()),
            pinned: AtomicU32::new(saved.pinned.0),
            fork: Mutex::default(),
        };
        Arc::new(held)
    }

    pub(super) fn me(&self) -> NodeId {
        self.me
    }

    pub(super) fn state(&self) -> Arc<ClusterState> {
        self.state.load_full()
    }

    pub(super) fn position(&self) -> Position {
        self.position.lock().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Epoch> {
        self.epoch.subscribe()
    }

    /// Decodes a whole state that another node has sent. Fails if it belongs to another cluster, generation or history.
    pub(super) fn read(&self, bytes: Bytes) -> Result<ClusterState> {
        let state = ClusterState::decode(bytes)?;
        let own = self.state().cluster();
        if state.cluster() != own {
            let reason = format!("it belongs to {}, but this node belongs to {own}", state.cluster());
            return Err(Error::invalid("state of a peer", reason));
        }

        let theirs = state.epoch().generation;
        let own = self.state().epoch().generation;
        if theirs != own {
            let reason =
                format!("it is of generation {theirs} of the metadata log, but this node has generation {own}");
            return Err(Error::invalid("state of a peer", reason));
        }

        self.check_history(&state)?;
        Ok(state)
    }

    /// Rejects a later state that cannot have followed from the held one. The store would delete the tables it lacks,
    /// and acknowledged grants and options would vanish.
    fn check_history(&self, later: &ClusterState) -> Result<()> {
        let held = self.state();
        if later.epoch() <= held.epoch() {
            return Ok(());
        }

        let fork = held.unknown_to(later).map(|what| format!("a peer at epoch {} does not know {what}", later.epoch()));
        self.fork.lock().clone_from(&fork);
        fork.map_or(Ok(()), |reason| Err(Error::invalid("state of a peer", reason)))
    }

    /// Rewrites the files `state` and `vote`, before Raft starts on them. Blocks on the disk.
    pub(super) fn settle(&self) -> Result<()> {
        let _writing = self.position.lock();
        self.files.settle()
    }

    pub(super) fn advance(&self) -> Advance {
        Advance { state: self.state(), entries: Vec::new(), retired: Facts::new() }
    }

    /// Makes the advanced state durable, then visible, unless a later one is held already. Only Raft passes a
    /// `position`. Blocks on the disk.
    pub(super) fn publish(&self, advance: Advance, position: Option<&Position>) -> Result<()> {
        self.retire(advance.retired, &advance.state)?;
        self.store(advance.state, Some(advance.entries), position)
    }

    /// Like `publish`, for a whole state.
    pub(super) fn replace(&self, state: ClusterState, position: Option<&Position>) -> Result<()> {
        let held = self.state();
        if state.epoch() > held.epoch() {
            // Below level 6, or after very many changes, `check_history` cannot tell these from ordinary changes.
            let unexplained = held.unexplained_in(&state);
            if !unexplained.is_empty() {
                let replaced = unexplained.join(", ");
                tracing::warn!(replaced, "adopting later metadata; if a disk was rolled back, check what it replaces");
            }
            self.retire(retired::between(&held, &state), &state)?;
        }
        self.store(Arc::new(state), None, position)
    }

    /// Durably adds to the types of former columns. Blocks on the disk.
    pub(super) fn retire(&self, facts: Facts, state: &ClusterState) -> Result<()> {
        let _writing = self.position.lock();
        if let Some(merged) = self.retired.load_full().merged(facts, state) {
            self.files.write_retired(merged.facts())?;
            self.retired.store(Arc::new(merged));
        }
        Ok(())
    }

    fn store(
        &self,
        state: Arc<ClusterState>,
        entries: Option<Vec<(u64, Bytes)>>,
        position: Option<&Position>,
    ) -> Result<()> {
        let mut written = self.position.lock();
        let held = self.state();
        let is_later = state.epoch() > held.epoch();

        // A Raft that has been stopped may still finish a write after its successor has started.
        let position = position.filter(|position| position.applied >= written.applied).unwrap_or(&written).clone();
        self.files.write_state(self.me, &position, if is_later { &state } else { &held }, self.pinned_level())?;
        *written = position;

        if is_later {
            match entries {
                Some(entries) => self.tail.lock().extend(entries, held.epoch().index),
                None => *self.tail.lock() = Tail { from: state.epoch(), entries: VecDeque::new() },
            }
            self.make_visible(state);
        }
        Ok(())
    }

    /// The level that a build must support to open the directory.
    pub(super) fn pinned_level(&self) -> Level {
        Level(self.pinned.load(Ordering::Relaxed)).max(self.state().level())
    }

    /// Makes the directory durably refuse builds that do not support `level`. Blocks on the disk.
    pub(super) fn pin(&self, level: Level) -> Result<()> {
        if level > Level::NEWEST {
            let reason = format!("this build supports up to level {}", Level::NEWEST);
            return Err(Error::invalid(format!("cluster level {level}"), reason));
        }

        let position = self.position.lock();
        if level > self.pinned_level() {
            self.files.write_state(self.me, &position, &self.state(), level)?;
            self.pinned.store(level.0, Ordering::Relaxed);
            tracing::info!(%level, "finishing an upgrade: builds below this level no longer open the data directory");
        }
        Ok(())
    }

    fn make_visible(&self, state: Arc<ClusterState>) {
        let epoch = state.epoch();
        self.state.store(state);
        self.epoch.send_replace(epoch);
    }

    /// The update for a peer whose state is at epoch `after`.
    pub(super) fn newer_than(&self, after: Epoch) -> MetadataUpdate {
        let tail = self.tail.lock();
        let state = self.state();
        if state.epoch() <= after {
            return MetadataUpdate::Nothing;
        }
        if after >= tail.from && after.generation == state.epoch().generation {
            let lacking = tail.entries.iter().filter(|(index, _)| *index > after.index);
            return MetadataUpdate::Entries(lacking.cloned().collect());
        }
        MetadataUpdate::State(state.encode().into())
    }
}

impl Tail {
    fn extend(&mut self, entries: Vec<(u64, Bytes)>, after: u64) {
        self.entries.extend(entries.into_iter().filter(|(index, _)| *index > after));
        let mut bytes: usize = self.entries.iter().map(|(_, entry)| entry.len()).sum();
        while self.entries.len() > TAIL_ENTRIES_MAX || bytes > TAIL_BYTES_MAX {
            let Some((index, entry)) = self.entries.pop_front() else { break };
            self.from.index = index;
            bytes -= entry.len();
        }
    }
}

impl Advance {
    /// Applies the entry at `index`. Does nothing and returns `None` if the state contains it already.
    pub(super) fn apply(&mut self, index: u64, bytes: Bytes) -> Result<Option<Verdict>> {
        let epoch = Epoch { index, ..self.state.epoch() };
        if epoch <= self.state.epoch() {
            return Ok(None);
        }

        let entry = Entry::decode(bytes.clone())?;
        let (next, verdict) = apply(&self.state, epoch, &entry);
        self.retired.extend(retired::between(&self.state, &next));
        self.state = Arc::new(next);
        self.entries.push((index, bytes));
        Ok(Some(verdict))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// The update that is sent to a node whose metadata is behind.
///
/// `0` | `1`, count varint, (index varint, bytes) ... | `2`, state
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MetadataUpdate {
    Nothing,
    Entries(Vec<(u64, Bytes)>),
    State(Bytes),
}

impl MetadataUpdate {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            MetadataUpdate::Nothing => out.push(0),
            MetadataUpdate::Entries(entries) => {
                out.push(1);
                put_varint(&mut out, entries.len() as u64);
                for (index, bytes) in entries {
                    put_varint(&mut out, *index);
                    put_bytes(&mut out, bytes);
                }
            }
            MetadataUpdate::State(state) => {
                out.push(2);
                out.extend_from_slice(state);
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<MetadataUpdate> {
        let mut reader = Reader::new("metadata news", bytes);
        let news = match reader.u8()? {
            0 => MetadataUpdate::Nothing,
            1 => {
                let count = reader.varint()?;
                if count > reader.remaining() as u64 {
                    return Err(reader.corrupt(format!("{count} entries in {} bytes", reader.remaining())).into());
                }
                let entries: Result<_> = (0..count).map(|_| Ok((reader.varint()?, reader.bytes()?))).collect();
                MetadataUpdate::Entries(entries?)
            }
            2 => MetadataUpdate::State(reader.rest()),
            other => return Err(reader.corrupt(format!("unknown update kind {other}")).into()),
        };
        reader.end()?;
        Ok(news)
    }
}
