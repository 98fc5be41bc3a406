//! Keeps this node's view of the restorable time of each keyspace up to date.
//!
//! The lowest live node follows all archived logs in the bucket, and the others copy its cursors. The cost in bucket
//! requests therefore grows with the number of nodes, not its square, and a node that takes over reads nothing twice.
//! A node whose copy becomes stale reads the bucket itself.
//!
//! The reader first asks the nodes how far they have archived, so that it requests only chunks that exist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use trefoil_backup::objects::{FollowedBackup, IndexEntry, LogCursor, Scope};
use trefoil_model::cold::CollectMap;
use trefoil_model::{KeyspaceId, NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_proto::v1::backup_call::Call;
use trefoil_s3::repository::{BucketId, Repository};
use trefoil_storage::commitlog::Position;
use uuid::Uuid;

use super::BackupContext;
use super::activity::ReadAt;
use super::calls::about;
use super::restorable::Restorable;
use crate::clock;

/// Rounds per `backup.log_every_s`.
const ROUNDS_PER_CHUNK: u32 = 3;

/// The shortest pause between two rounds.
const ROUND_MIN: Duration = Duration::from_millis(500);

/// The most peers that are asked in one round.
const PEERS_ASKED_MAX: usize = 3;

const WHAT: &str = "reading the archived logs for the recovery point";

/// The cursors, and when they were last at the ends of the logs.
#[derive(Debug, Clone, Default)]
pub(super) struct Followed {
    backups: Vec<FollowedBackup>,
    read_at: Option<Instant>,
}

/// What a node that reads the bucket keeps from one round to the next.
#[derive(Default)]
struct Reader {
    /// The entries of the index.
    index: Option<(Vec<IndexEntry>, ReadAt)>,
    /// The buckets that were available, if the cluster has several.
    buckets: Vec<BucketId>,
}

pub(super) async fn run(context: Arc<BackupContext>) {
    let round = ROUND_MIN.max(context.archive.settings.log_every / ROUNDS_PER_CHUNK);
    let mut restorable = Restorable::default();
    let mut reader = Reader::default();
    let mut was_behind = false;
    loop {
        let has_more = context.update_recovery_point(&mut restorable, &mut reader, round).await;
        if has_more {
            continue;
        }

        let points = context.archive.recovery_points();
        // A keyspace that loses its backup with a bucket has not caught up.
        let is_late = |age: Duration| age > context.archive.rpo_max();
        let is_behind = points.iter().any(|point| (point.has_backup || was_behind) && is_late(point.age));
        match (std::mem::replace(&mut was_behind, is_behind), is_behind) {
            (false, true) => {
                tracing::error!("the restorable time has missed the recovery point objective; see `trefoil status`");
            }
            (true, false) => tracing::info!("the restorable time has caught up"),
            _ => {}
        }
        clock::sleep_about(round).await;
    }
}

impl BackupContext {
    /// Runs one round. Returns whether more chunks wait to be read.
    async fn update_recovery_point(&self, restorable: &mut Restorable, reader: &mut Reader, round: Duration) -> bool {
        let state = self.shared.cluster.load_full();
        let mut followed = self.followed.lock().clone();
        let alive = self.shared.live_data_nodes();
        let peers = alive.iter().copied().filter(|node| *node != self.own());
        let peers: Vec<NodeId> = peers.take(PEERS_ASKED_MAX).collect();

        // Each node waits a round longer than the one before it, so that one reader is enough.
        let rank = peers.iter().filter(|node| **node < self.own()).count() as u32;
        let patience = if rank == 0 { Duration::ZERO } else { round * (rank + 1) };
        let fresh = round * 2;
        if rank > 0 || followed.read_at.is_none_or(|at| at.elapsed() >= fresh) {
            followed = self.copy_from_peers(followed, &peers, fresh).await;
        }

        let mut outcome = Ok(true);
        if state.schema().keyspaces().next().is_some() && followed.read_at.is_none_or(|at| at.elapsed() >= patience) {
            let repository = self.archive.reader();
            let buckets = available_buckets(&repository);
            outcome = tokio::select! {
                outcome = self.read_logs(reader, &repository, &mut followed.backups, round) => outcome,
                () = self.archive.buckets.until_any_fails(&buckets) => Ok(false),
            };
            // One bucket must not hold back the keyspaces of the others until the next check.
            if outcome.is_err() && buckets.len() > 1 {
                self.archive.buckets.outdated.notify_one();
            }
            if matches!(outcome, Ok(true)) {
                followed.read_at = Some(Instant::now());
            }
        }

        let updated = restorable.update(&self.archive, &followed.backups, &state).await;
        match (&outcome, updated) {
            (Err(error), _) => self.archive.failed(WHAT, error.to_string()),
            (_, Err(error)) => self.archive.failed(WHAT, error.to_string()),
            _ => self.archive.succeeded(WHAT),
        }

        *self.followed.lock() = followed;
        matches!(outcome, Ok(false))
    }

    /// Advances the cursors from the bucket. Returns whether all are at the ends of their logs.
    async fn read_logs(
        &self,
        reader: &mut Reader,
        repository: &Repository,
        backups: &mut Vec<FollowedBackup>,
        round: Duration,
    ) -> trefoil_s3::Result<bool> {
        let buckets = available_buckets(repository);
        if buckets != reader.buckets {
            repository.add_missing_logs(backups).await?;
            *reader = Reader { index: None, buckets };
        }

        let current = reader.index.take().filter(|(_, at)| self.activity.is_current(*at, &self.archive.settings));
        let (entries, _) = reader.index.insert(match current {
            Some(current) => current,
            None => {
                let read_at = self.activity.now();
                (repository.index().await?.entries, read_at)
            }
        });

        let ends = if entries.is_empty() { BTreeMap::new() } else { self.reported_ends(round).await };
        let outcome = repository.follow(backups, &self.shared.cluster.load_full(), entries, &ends).await;
        if outcome.is_err() {
            reader.index = None;
        }
        outcome
    }

    /// The closed timestamp through which each live node says that it has archived its log.
    async fn reported_ends(&self, patience: Duration) -> BTreeMap<NodeId, Stamp> {
        let call = about(Uuid::nil(), Call::Tell(v1::TellPart {}));
        let nodes = self.shared.live_data_nodes();
        let asked: Vec<_> = nodes.iter().map(|node| tokio::time::timeout(patience, self.ask(*node, &call))).collect();

        let answers = join_all(asked).await.into_iter().flatten().flatten();
        answers.filter(|it| it.log_told_us > 0).map(|it| (NodeId(it.node), Stamp(it.log_told_us))).collect_map()
    }

    /// The most recent cursors of this node and its peers. Stops at the first peer whose cursors are `fresh`.
    async fn copy_from_peers(&self, mut best: Followed, peers: &[NodeId], fresh: Duration) -> Followed {
        let call = v1::BackupCall { list_logs: true, ..v1::BackupCall::default() };
        for peer in peers {
            let asked_at = Instant::now();
            let answer = self.call(*peer, &call).await.ok();
            let Some(found) = answer.and_then(|answer| Followed::from_proto(answer, asked_at)) else { continue };

            let is_fresh = found.read_at.is_some_and(|at| at.elapsed() < fresh);
            if found.read_at > best.read_at {
                best = found;
            }
            if is_fresh {
                break;
            }
        }
        best
    }

    /// This node's cursors, for a peer.
    pub(crate) fn followed_logs(&self) -> v1::FollowedLogs {
        let Followed { backups, read_at } = self.followed.lock().clone();
        let log = |(node, cursor): (NodeId, LogCursor)| v1::FollowedLog {
            node: node.0,
            next_chunk: cursor.next,
            segment: cursor.from.map(|from| from.segment),
            offset: cursor.from.map_or(0, |from| from.offset),
            closed_us: cursor.closed.0,
        };
        let backup = |FollowedBackup { backup, scope, logs }| v1::FollowedBackup {
            backup: Bytes::copy_from_slice(backup.as_bytes()),
            keyspace: if let Scope::Keyspace(id) = scope { Some(id.0) } else { None },
            logs: logs.into_iter().map(log).collect(),
        };

        v1::FollowedLogs {
            age_ms: read_at.map(|at| at.elapsed().as_millis() as u64 + 1),
            backups: backups.into_iter().map(backup).collect(),
        }
    }
}

/// The buckets that a repository reads; none if the cluster has only one.
fn available_buckets(repository: &Repository) -> Vec<BucketId> {
    repository.buckets().iter().flat_map(|buckets| buckets.available().keys().copied()).collect()
}

impl Followed {
    /// Returns `None` if the peer has not read the logs yet, or the message is invalid. A copy never appears newer than
    /// its original.
    fn from_proto(message: v1::FollowedLogs, asked_at: Instant) -> Option<Followed> {
        let log = |log: v1::FollowedLog| {
            let from = log.segment.map(|segment| Position { segment, offset: log.offset });
            (NodeId(log.node), LogCursor { next: log.next_chunk, from, closed: Stamp(log.closed_us) })
        };
        let backup = |backup: v1::FollowedBackup| {
            Some(FollowedBackup {
                backup: Uuid::from_slice(&backup.backup).ok()?,
                scope: backup.keyspace.map_or(Scope::All, |id| Scope::Keyspace(KeyspaceId(id))),
                logs: backup.logs.into_iter().map(log).collect_map(),
            })
        };

        let read_at = asked_at.checked_sub(Duration::from_millis(message.age_ms?))?;
        Some(Followed {
            backups: message.backups.into_iter().map(backup).collect::<Option<_>>()?,
            read_at: Some(read_at),
        })
    }
}
