//! ALTER KEYSPACE.

use super::inquiry::{self, Evidence};
use super::terminal;
use super::{Operator, ring, schema};
use crate::cluster::Extent;
use crate::shape::{Factors, replication};
use crate::swarm::Switch;

/// Gives a keyspace other factors, and sometimes aborts that.
pub async fn change(operator: &Operator<'_>) {
    // The lock of one table keeps its keyspace from being dropped.
    let mut idle = operator.catalog.lock_idle();
    idle.retain(|entry| entry.exists());
    let Some(index) = operator.choose(0..idle.len()) else { return };
    let entry = idle.swap_remove(index);
    drop(idle);

    let cluster = operator.cluster;
    let keyspace = entry.table.keyspace();
    let _during = operator.during(Switch::Replication);
    let _incident = cluster.incidents.begin(Switch::Moves, Extent::Nothing);
    let factors = cluster.shape.draw_factors(cluster.replication.regions(keyspace), &mut operator.random.borrow_mut());
    alter(operator, keyspace, factors).await;
    drop(entry);

    if operator.picks(Switch::Interruptions, 2) {
        cluster.replication.doubt_change(keyspace);
        ring::abort(operator).await;
    }
    inquiry::agree_on_metadata(operator).await;
    ring::await_rest(operator).await;

    let idle = operator.catalog.lock_idle();
    if let Some(_entry) = idle.into_iter().find(|entry| entry.exists() && entry.table.keyspace() == keyspace) {
        confirm(operator, keyspace).await;
    }
}

/// Returns when the plan has begun.
pub async fn alter(operator: &Operator<'_>, keyspace: &str, factors: Factors) {
    let statement = format!("ALTER KEYSPACE {keyspace} WITH replication = {}", replication(&factors));
    operator.cluster.replication.begin_change(keyspace, factors);
    schema::apply(operator, &statement, Vec::new(), Evidence::Schema).await;
}

/// Asks for the factors of a keyspace that exists, while no plan runs.
pub async fn confirm(operator: &Operator<'_>, keyspace: &str) {
    let known = &operator.cluster.replication;
    if known.possible(keyspace).len() == 1 {
        return;
    }

    inquiry::agree_on_metadata(operator).await;
    let query = format!("cql <<< SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = '{keyspace}'");
    let reply = terminal::insist(operator, &query).await;
    let factor = |region| terminal::text(&reply.result()["replication"][region]).parse().unwrap();
    known.confirm(keyspace, known.regions(keyspace).into_iter().map(|region| (region, factor(region))).collect());
}
