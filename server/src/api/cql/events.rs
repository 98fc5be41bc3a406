//! Notifies registered clients of changes of the schema, the members and their liveness.
//!
//! A role gets the changes of the schema as it sees it, so a GRANT creates objects and a REVOKE drops them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use trefoil_cql::native::{Event, EventKind};
use trefoil_cql::system::{self, RingEvent, RingWatcher, SchemaChange, Viewer};
use trefoil_meta::metadata::{ClusterState, Object, Rights};

use crate::admin::Admin;
use crate::auth::{Call, sight};
use crate::clock;
use crate::coordinate::Shared;
use crate::coordinate::cql::Outbox;
use crate::runtime::erased::spawn_blocking;

/// How often the cluster is compared with its previous state.
const INTERVAL: Duration = Duration::from_millis(250);

/// A client that lags by more batches is disconnected. Its driver then reconnects and reads the system tables.
const LAG_MAX: usize = 256;

/// A channel of batches for each role with registered clients. `None` stands for the clients that see everything.
type Audiences = HashMap<Option<Arc<str>>, broadcast::Sender<Arc<[Event]>>>;

/// The source of a node's events.
pub(super) struct Events(Mutex<Audiences>);

impl Events {
    pub(super) fn new() -> Events {
        Events(Mutex::default())
    }

    /// Polls the cluster for changes and publishes them, until the future is dropped.
    pub(super) async fn publish(&self, shared: &Shared, admin: &Arc<Admin>) {
        let mut previous = shared.cluster.load_full();
        let mut ring = RingWatcher::default();
        loop {
            let state = shared.cluster.load_full();
            let members = admin.system_tables.cql_members().await;
            let of_ring = ring.update(&state, &members);

            if state.epoch() != previous.epoch() || !of_ring.is_empty() {
                self.0.lock().retain(|_, channel| channel.receiver_count() > 0);
                let (audiences, state) = (self.0.lock().clone(), state.clone());
                // This fails only if the node is stopping.
                let _ = spawn_blocking(move || send(audiences, &previous, &state, &of_ring)).await;
            }

            previous = state;
            clock::sleep_about(INTERVAL).await;
        }
    }

    /// Subscribes immediately. The returned future sends the events of `kinds` to a client until it is dropped.
    pub(super) fn forward(
        &self,
        kinds: Vec<EventKind>,
        call: Arc<Call>,
        outbox: Arc<Outbox>,
    ) -> impl Future<Output = ()> + use<> {
        let role = call.role().filter(|_| !call.is_unrestricted()).cloned();
        let mut batches = self.0.lock().entry(role).or_insert_with(|| broadcast::Sender::new(LAG_MAX)).subscribe();
        async move {
            while let Ok(batch) = batches.recv().await {
                for event in batch.iter() {
                    if kinds.contains(&event.kind()) {
                        outbox.room().await;
                        outbox.push_event(event);
                    }
                }
            }
            outbox.close();
        }
    }
}

fn send(audiences: Audiences, old: &ClusterState, new: &ClusterState, of_ring: &[RingEvent]) {
    let changes = system::schema_changes(old, new);
    for (role, channel) in audiences {
        let of_schema = role.map_or_else(|| changes.clone(), |role| seen_by(&role, &changes, old, new));
        let batch: Arc<[Event]> =
            of_schema.into_iter().map(Event::Schema).chain(of_ring.iter().copied().map(Event::Ring)).collect();
        if !batch.is_empty() {
            // An error means that the clients have left.
            let _ = channel.send(batch);
        }
    }
}

fn seen_by(role: &str, changes: &[SchemaChange], old: &ClusterState, new: &ClusterState) -> Vec<SchemaChange> {
    let before = old.roles().rights(role);
    let after = new.roles().rights(role);
    let is_same = || before.zip(after).is_some_and(|(before, after)| before.roles().eq(after.roles()));
    if after.is_none() || (changes.is_empty() && is_same()) {
        return Vec::new();
    }
    system::visible_changes(changes, (old, &RoleView(before)), (new, &RoleView(after)))
}

/// A role's rights in one state. A [`Call`] has only the current rights, which a DROP has already removed.
struct RoleView<'a>(Option<Rights<'a>>);

impl Viewer for RoleView<'_> {
    fn sees(&self, object: Object<'_>) -> bool {
        self.0.is_some_and(|role| sight::sees(role, object))
    }

    fn sees_all_of(&self, keyspace: &str) -> bool {
        self.0.is_some_and(|role| sight::sees_all_of(role, Object::Keyspace(keyspace)))
    }

    fn sees_role(&self, _: &str) -> bool {
        false
    }
}
