//! CREATE, ALTER, TRUNCATE and DROP.

use super::catalog::{Entry, Locked, Mark, Notes};
use super::change::{Change, Done};
use super::inquiry::{self, Evidence};
use super::terminal::{self, text};
use super::{Operator, streams};
use crate::ledger::{Effect, Presence, now_us};
use crate::shape::replication;
use crate::tables::{Part, keyspace_of};
use crate::wait::until;

/// Creates the schema in an empty cluster.
pub async fn create_tables(operator: &Operator<'_>) {
    for mut entry in operator.catalog.lock_all().await {
        create(operator, &mut entry).await;
    }
    note_readiness(operator).await;
}

pub async fn note_readiness(operator: &Operator<'_>) {
    let status = terminal::insist(operator, "status").await;
    let Notes { cluster_id, ready_us, .. } = &mut *operator.catalog.notes.borrow_mut();
    *cluster_id = text(&status.result()["cluster_id"]);
    *ready_us = now_us();
}

pub async fn apply(operator: &Operator<'_>, statement: &str, effects: Vec<Effect>, evidence: Evidence) -> Done {
    let change = Change::new(format!("schema apply - <<< {statement}"), effects, evidence);
    change.carry_out(operator).await.unwrap_or_else(|| panic!("`{statement}` was refused"))
}

pub async fn create(operator: &Operator<'_>, entry: &mut Entry) {
    let keyspace = entry.table.keyspace();
    let mut neighbours = operator.ledger.tables().into_iter().filter(|table| table.keyspace() == keyspace);
    if !neighbours.any(|table| operator.ledger.exists(&table.name) == Presence::Must) {
        let factors = replication(&operator.cluster.replication.latest(keyspace));
        let statement = format!("CREATE KEYSPACE IF NOT EXISTS {keyspace} WITH replication = {factors}");
        apply(operator, &statement, Vec::new(), Evidence::Schema).await;
    }

    // As from the output of DESCRIBE, which has another order of columns.
    let mut written = entry.table.clone();
    if !entry.removals.is_empty() && operator.one_in(2) {
        written.columns.sort_by_key(|column| column.name());
    }

    let mut statements = format!("{}; {}", written.create_type(), written.create());
    let kept_s = streams::initial_retention_s(operator);
    statements.extend(kept_s.map(|kept_s| format!(" AND changes_kept_s = {kept_s}")));
    apply(operator, &statements, vec![Effect::Create(entry.table.clone())], Evidence::Schema).await;
    entry.appear();

    if let Some(kept_s) = kept_s {
        let causes = operator.consumers.causes(&entry.table.name);
        causes.begin_setting(kept_s);
        causes.end_setting(kept_s);
    }

    for part in &entry.table.parts {
        add_part(operator, entry, *part).await;
    }
}

pub async fn add_part(operator: &Operator<'_>, entry: &Entry, part: Part) {
    if operator.ledger.has(&entry.name(), part) != Presence::Must {
        let effect = Effect::AddPart { table: entry.name(), part };
        apply(operator, &entry.table.add(part), vec![effect], Evidence::Schema).await;
    }
}

async fn drop_part(operator: &Operator<'_>, entry: &Entry, part: Part) {
    if operator.ledger.has(&entry.name(), part) != Presence::Never {
        let effect = Effect::DropPart { table: entry.name(), part };
        apply(operator, &entry.table.drop(part), vec![effect], Evidence::Schema).await;
    }
}

/// Adds or drops a column, an index or a view, or changes an option.
pub async fn alter(operator: &Operator<'_>, entry: &Entry) {
    let table = &entry.table;
    if table.is_counter || operator.one_in(4) {
        // The clients count on the lateness that the table was created with.
        let lateness = format!("lateness = {}", i64::from(table.lateness_s) * operator.draw(1..4));
        let option = operator.choose([&lateness, "comment = 'altered'", "compaction = {'scaling': 'L10'}"]).unwrap();
        terminal::insist(operator, &format!("schema apply - <<< ALTER TABLE {} WITH {option}", table.name)).await;
        return;
    }

    let part = operator.choose(table.parts.iter().copied().chain([Part::Column])).unwrap();
    if operator.ledger.has(&table.name, part) == Presence::Never {
        return add_part(operator, entry, part).await;
    }

    if part == Part::Column {
        drop_part(operator, entry, Part::View).await;
    }
    drop_part(operator, entry, part).await;
}

pub async fn truncate(operator: &Operator<'_>, entry: &mut Entry) {
    let table = entry.name();
    let event = format!("table {table} was truncated");
    let mark = remove(operator, &format!("TRUNCATE {table}"), vec![Effect::Truncate { table }], &event).await;
    entry.removals.push(mark);
}

pub async fn drop_table(operator: &Operator<'_>, entry: &mut Entry) {
    drop_part(operator, entry, Part::View).await;

    let table = entry.name();
    let event = format!("table {table} was dropped");
    let mark = remove(operator, &format!("DROP TABLE {table}"), vec![Effect::Drop { table }], &event).await;
    entry.removals.push(mark);
    entry.exists_since_us = None;
}

/// `all` must have every table of the keyspace.
pub async fn drop_keyspace(operator: &Operator<'_>, keyspace: &str, mut all: Vec<Locked<'_>>) {
    all.retain(|entry| entry.table.keyspace() == keyspace);
    let effects: Vec<_> = all.iter().filter(|it| it.exists()).map(|it| Effect::Drop { table: it.name() }).collect();
    if effects.is_empty() {
        return;
    }

    operator.cluster.replication.forget(keyspace);
    let event = format!("keyspace {keyspace} was dropped");
    let mark = remove(operator, &format!("DROP KEYSPACE {keyspace}"), effects, &event).await;
    operator.catalog.notes.borrow_mut().keyspace_dropped_us = mark.began_us;
    for entry in all.iter_mut().filter(|entry| entry.exists()) {
        entry.removals.push(mark.clone());
        entry.exists_since_us = None;
    }
}

/// Drops a table that was restored beside its original. The restore has chosen the names of its views.
pub async fn drop_copy(operator: &Operator<'_>, table: &str) {
    let drop_view = Effect::DropPart { table: table.to_owned(), part: Part::View };
    loop {
        let views =
            terminal::insist(operator, "cql <<< SELECT base_table_name, view_name FROM system_schema.views").await;
        for view in views.lines.iter().filter(|view| table.ends_with(&text(&view["base_table_name"]))) {
            let statement =
                format!("DROP MATERIALIZED VIEW IF EXISTS {}.{}", keyspace_of(table), text(&view["view_name"]));
            apply(operator, &statement, vec![drop_view.clone()], Evidence::Schema).await;
        }

        let effects = vec![Effect::Drop { table: table.to_owned() }];
        let mut change = Change::new(format!("schema apply - <<< DROP TABLE {table}"), effects, Evidence::Schema);
        // The list may have come from a node that is cut off.
        change.excuses.push("view");
        if change.carry_out(operator).await.is_some() {
            return;
        }
    }
}

async fn remove(operator: &Operator<'_>, statement: &str, effects: Vec<Effect>, event: &str) -> Mark {
    let tables = effects.iter().map(|effect| effect.table().to_owned()).collect();
    let Done { command, began_us, id, .. } =
        apply(operator, statement, effects, Evidence::Event(event.to_owned())).await;

    let find = async || inquiry::new_event(operator, event).await.ok_or("there is no such event");
    let id = match id {
        Some(id) => id,
        None => until(&format!("`trefoil events` says that {event}"), find).await,
    };
    Mark { id, command, began_us, tables }
}
