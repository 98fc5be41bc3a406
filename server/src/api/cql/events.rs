//! Tells registered clients about changes of the schema, the members and their liveness.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use trefoil::metadata::Object;
use trefoil_cql::native::{Event, EventKind};
use trefoil_cql::system::{self, RingWatcher, SchemaObject};

use crate::admin::Admin;
use crate::auth::Call;
use crate::coordinate::Shared;
use crate::coordinate::cql::Outbox;

/// How often the cluster is compared with its previous state.
const INTERVAL: Duration = Duration::from_millis(250);

/// A client that lags by more events is disconnected. Its driver then reconnects and reads the system tables.
const LAG_MAX: usize = 4_096;

/// The source of a node's events.
pub(super) struct Events(broadcast::Sender<Arc<Event>>);

impl Events {
    pub(super) fn new() -> Events {
        Events(broadcast::Sender::new(LAG_MAX))
    }

    /// Runs until the future is dropped.
    pub(super) async fn publish(&self, shared: &Shared, admin: &Arc<Admin>) {
        let (mut previous, mut ring) = (shared.cluster.load_full(), RingWatcher::default());
        loop {
            let state = shared.cluster.load_full();
            let mut events = Vec::new();
            if state.epoch() != previous.epoch() {
                events.extend(system::schema_changes(&previous, &state).into_iter().map(Event::Schema));
            }
            events.extend(ring.update(&state, &admin.cql_members().await).into_iter().map(Event::Ring));
            for event in events {
                // An error means that no client has registered.
                let _ = self.0.send(Arc::new(event));
            }
            previous = state;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Subscribes at once. The future sends the events of `kinds` to a client until it is dropped.
    pub(super) fn forward(
        &self,
        kinds: Vec<EventKind>,
        call: Arc<Call>,
        outbox: Arc<Outbox>,
    ) -> impl Future<Output = ()> + use<> {
        let mut events = self.0.subscribe();
        async move {
            while let Ok(event) = events.recv().await {
                if kinds.contains(&event.kind()) && is_visible(&event, &call) {
                    outbox.room().await;
                    outbox.push_event(&event);
                }
            }
            outbox.close();
        }
    }
}

fn is_visible(event: &Event, call: &Call) -> bool {
    let Event::Schema(change) = event else { return true };
    call.sees(match &change.object {
        SchemaObject::Table(table) => Object::Table(&change.keyspace, table),
        SchemaObject::Keyspace | SchemaObject::Type(_) => Object::Keyspace(&change.keyspace),
    })
}
