//! Turns change streams on and off, and changes their retention.

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::catalog::Entry;
use super::change::BURST;
use super::inquiry::Evidence;
use super::{Operator, schema};
use crate::swarm::Switch;

/// With the first, cursors expire in a long fault or pause.
const RETENTIONS_S: [u32; 5] = [30, 3_600, 7_200, 86_400, 2_592_000];

fn draw_retention_s(operator: &Operator) -> u32 {
    *RETENTIONS_S.choose(&mut *operator.stream_random.borrow_mut()).unwrap()
}

/// Half of the tables are created with a stream.
pub fn initial_retention_s(operator: &Operator) -> Option<u32> {
    let has_stream = operator.may(Switch::Changes) && operator.stream_random.borrow_mut().random_ratio(1, 2);
    has_stream.then(|| draw_retention_s(operator))
}

/// Turns on a stream that may be off. If there is none, it sometimes turns one off or changes its retention.
pub async fn change_one(operator: &Operator<'_>) {
    if !operator.may(Switch::Changes) {
        return;
    }

    let mut idle = operator.catalog.lock_idle();
    idle.retain(|entry| entry.exists());
    if idle.is_empty() {
        return;
    }

    let off = idle.iter().position(|entry| !operator.consumers.causes(&entry.table.name).is_on());
    let any = operator.stream_random.borrow_mut().random_range(0..idle.len());
    let entry = idle.swap_remove(off.unwrap_or(any));
    drop(idle);

    let choice: u32 = operator.stream_random.borrow_mut().random_range(0..10);
    if off.is_some() || choice == 0 {
        set_retention(operator, &entry, draw_retention_s(operator)).await;
    } else if choice == 1 {
        set_retention(operator, &entry, 0).await;
    }
}

/// Every table must exist.
pub async fn turn_all_on(operator: &Operator<'_>) {
    for entry in operator.catalog.lock_all().await {
        if operator.may(Switch::Changes) && !operator.consumers.causes(&entry.table.name).is_on() {
            set_retention(operator, &entry, draw_retention_s(operator)).await;
        }
    }
}

async fn set_retention(operator: &Operator<'_>, entry: &Entry, kept_s: u32) {
    let table = &entry.table.name;
    let _during = operator.during(Switch::Changes);
    let causes = operator.consumers.causes(table);
    operator.clients.burst(table, BURST);

    causes.begin_setting(kept_s);
    let statement = format!("ALTER TABLE {table} WITH changes_kept_s = {kept_s}");
    schema::apply(operator, &statement, Vec::new(), Evidence::Schema).await;
    causes.end_setting(kept_s);
}
