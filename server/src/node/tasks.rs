//! The background tasks of a node: those of the lanes, and those that follow the metadata and the peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::Stamp;

use super::links::Links;
use super::live_settings::LiveSettings;
use super::own_table_specs;
use crate::clock;
use crate::coordinate::{Lane, Shared};
use crate::metadata_log::{MetadataLog, RaftLog};
use crate::runtime::ThreadRuntime;
use crate::runtime::erased::spawn_blocking;

/// The pause before a cluster state that could not be applied is retried.
const FOLLOW_RETRY: Duration = Duration::from_secs(1);

/// How often liveness is refreshed.
const REFRESH: Duration = Duration::from_millis(100);

/// Starts a lane's two tasks: one handles the completions of the local replica, and the other checks deadlines.
pub(super) fn run_lane(
    lane: &Arc<Lane>,
    runtime: &ThreadRuntime,
    mut completions: mpsc::UnboundedReceiver<Vec<crate::replica::Completion>>,
) -> [JoinHandle<()>; 2] {
    let completing = lane.clone();
    let completer = lane.complete_directly(runtime.handle().clone());
    let complete = runtime.handle().spawn(async move {
        let _ends_with_this_task = completer;
        while let Some(done) = completions.recv().await {
            completing.complete(done);
        }
    });
    [complete, runtime.handle().spawn(lane.clone().keep_deadlines())]
}

/// Applies each new cluster state: first its tables and new vnodes to the store, then its members to the links, and
/// finally publishes it to requests.
pub(super) struct Follower {
    shared: Arc<Shared>,
    log: Arc<RaftLog>,
    lanes: Vec<Arc<Lane>>,
    links: Links,
    settings: LiveSettings,
}

impl Follower {
    /// Starts the links. `runtimes[i]` is the runtime of `lanes[i]`.
    pub(super) fn new(
        shared: Arc<Shared>,
        log: Arc<RaftLog>,
        lanes: Vec<Arc<Lane>>,
        runtimes: Vec<tokio::runtime::Handle>,
        mut settings: LiveSettings,
    ) -> Follower {
        settings.follow(&shared, &log.state());
        let mut links = Links::new(&lanes, runtimes);
        links.follow(&log.state());
        Follower { shared, log, links, lanes, settings }
    }

    pub(super) async fn run(mut self) {
        let mut epochs = self.log.watch();
        loop {
            let state = self.log.state();
            self.shared.peers.removals.lock().observe(&state);
            let behind = state.epoch() > self.shared.cluster.load().epoch();
            let followed = if behind { self.follow(state).await } else { Ok(()) };
            if let Err(error) = &followed {
                tracing::error!(
                    error,
                    "cannot apply the new cluster state; requests use the previous one until a retry succeeds"
                );
            }

            tokio::select! {
                changed = epochs.changed() => if changed.is_err() {
                    return;
                },
                () = tokio::time::sleep(FOLLOW_RETRY), if followed.is_err() => {}
            }
        }
    }

    async fn follow(&mut self, state: Arc<ClusterState>) -> Result<(), String> {
        // Settings come first, so that they can change while the store fails, and are in force once the epoch is
        // announced.
        self.settings.follow(&self.shared, &state);

        let replica = self.shared.replica.clone();
        let specs = own_table_specs(&state, self.shared.identity.node);
        let next = state.clone();
        let replication = self.shared.replication.clone();
        let set = spawn_blocking(move || {
            let store = replica.store();
            store.purge_rules().set_purge_rules(|table| next.purge_rule(table));
            store.table_lifecycle().set_tables(&specs)?;
            store.follow_bases(|table| next.loads().is_hydrating(table));
            store.indexer().set_indexes(next.schema().tables());
            store.purge_rules().set_purge_rules(|table| next.purge_rule(table));
            store.table_lifecycle().record_loading_tables()?;
            replication.take_up(&next)
        });
        let set = set.await;
        set.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.shared.replica.tables_changed();

        self.links.follow(&state);
        self.archive(&state).await?;

        self.shared.cluster.store(state);
        for lane in &self.lanes {
            lane.ping_all();
        }
        Ok(())
    }

    /// Informs the archive of a state before any request is coordinated with it.
    async fn archive(&self, state: &Arc<ClusterState>) -> Result<(), String> {
        let shared = self.shared.clone();
        let state = state.clone();
        let learned = spawn_blocking(move || {
            let Some(archive) = &shared.archive else { return Ok(()) };
            // Every mutation that gets its ID from here on has a later HLC timestamp.
            let before = shared.naming.turn(Stamp::default()).map(|turn| turn.stamp);
            archive.learned(&state, before.unwrap_or(shared.naming.seen().max(Stamp(clock::stamp_us()))))
        });
        learned.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// Refreshes the set of live peers, and reports peers with a later epoch to the metadata log.
pub(super) async fn watch_peers(shared: Arc<Shared>, log: Arc<RaftLog>) {
    let mut ticks = clock::in_step(REFRESH);
    let mut changes = shared.peers.changes();
    loop {
        tokio::select! {
            _ = ticks.tick() => shared.peers.refresh(),
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }

        shared.peers.agreement().update(&log.state(), log.recovery());
        shared.peers.agreement().set_fork(log.fork());

        let own = log.state().epoch();
        for node in shared.peers.alive().iter() {
            if let Some(epoch) = shared.peers.epoch_of(*node).filter(|epoch| *epoch > own) {
                log.heard(*node, epoch);
            }
        }
    }
}
