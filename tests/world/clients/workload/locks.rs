//! Takes and releases one lock without pauses, by conditional and plain writes from clocks that are off.

use rand::RngExt;
use rand::seq::IndexedRandom;
use trefoil_proto::v1::{Consistency, SerialConsistency};

use super::{BATCH_LATENESS_MIN_S, Kind, Request};
use crate::clients::call::Call;
use crate::clients::route::Route;
use crate::ledger::{Key, Outcome, Selection, Write};
use crate::swarm::Switch;
use crate::tables::{LOCK_PARTITIONS, ROWS, Timestamps};

const STEPS: usize = 8;

impl Request<'_> {
    /// The last release loses such writes, and old timestamps are not a clock's.
    pub(super) fn may_use_locks(&self) -> bool {
        let swarm = &self.application.cluster.setup.swarm;
        swarm.is_on(Switch::SkewedClients)
            && !swarm.is_on(Switch::LevelRise)
            && self.table.timestamps == Timestamps::Driver
    }

    pub(super) async fn use_lock(mut self) -> Option<()> {
        let key = Key { partition: *LOCK_PARTITIONS.choose(&mut self.random)?, row: self.random.random_range(ROWS) };
        let mut acknowledged = None;

        for _ in 0..STEPS {
            let mut step = Request::new(self.application, self.table);
            let route = step.route(Some(key.partition))?;
            match (step.random.random_range(0..10), &acknowledged) {
                (0..4, _) => step.write(Kind::ConditionalWrite, key, route).await?,
                (4, _) => step.read(Selection::SerialRow(key), route).await?,
                // A driver that has missed the answer sends the write again.
                (5, Some((text, write))) => {
                    _ = step.send_plainly(String::clone(text), Write::clone(write), route).await
                }
                _ => {
                    let (text, write) = step.compose_plainly(key, &route);
                    step.send_plainly(text.clone(), write.clone(), route).await?;
                    let is_idempotent = write.claim().is_none();
                    acknowledged = is_idempotent.then_some((text, write));
                }
            }
        }
        Some(())
    }

    /// A write that releases the lock or takes it by force.
    fn compose_plainly(&mut self, key: Key, route: &Route) -> (String, Write) {
        let Request { application, table, number, .. } = *self;
        let timestamp = self.timestamp();
        let has_batches =
            application.cluster.setup.swarm.is_on(Switch::Batches) && table.lateness_s >= BATCH_LATENESS_MIN_S;

        let mut composer = self.composer(None, None);
        let text = match composer.random.random_range(0..10) {
            0 => composer.delete_partition(key.partition),
            1 => composer.delete_range(key),
            2 if has_batches => {
                let other = LOCK_PARTITIONS.into_iter().find(|other| *other != key.partition).unwrap();
                let parts = [key, Key { partition: other, ..key }].map(|key| composer.delete_row(key));
                format!("BEGIN BATCH {}; APPLY BATCH", parts.join("; "))
            }
            3 | 4 => composer.insert(key),
            _ => composer.delete_row(key),
        };

        let write = Write {
            table: table.name.clone(),
            description: String::new(),
            changes: composer.changes,
            condition: None,
            atomic_unit: Some(number),
            replicas: route.replicas(&application.cluster, table.keyspace()),
            timestamp,
            ttl_s: None,
        };
        (text, write)
    }

    /// Sends a write to the quorum of `serial_route`.
    async fn send_plainly(&self, text: String, write: Write, serial_route: Route) -> Option<()> {
        let is_local = serial_route.serial == Some(SerialConsistency::LocalSerial);
        let level = if is_local { Consistency::LocalQuorum } else { Consistency::Quorum };
        let route = Route { level, serial: None, ..serial_route };

        let call = Call { default_timestamp: write.timestamp, ..Call::new(route, text) };
        let write = Write { description: call.to_string(), ..write };
        matches!(self.application.write(&call, &[write]).await, Outcome::Acknowledged(_)).then_some(())
    }
}
