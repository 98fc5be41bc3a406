//! Waiting for a restore.

#![allow(clippy::unwrap_used, reason = "tests")]

use trefoil_driver::Error as ClientError;
use trefoil_model::{Keyspace, KeyspaceId, Table};
use trefoil_proto::v1::PlannedTable;

use super::*;
use crate::values::json::tests::table;

const RESTORE: Uuid = Uuid::from_u128(0xe5);

fn nothing() -> trefoil_driver::Result<Found> {
    Ok(Found::Missing("table app.before".to_owned()))
}

/// A restore that somebody gave up was said to be done, with 0.
#[tokio::test(start_paused = true)]
async fn a_restore_is_done_once_its_tables_are_there_and_not_where_it_was_given_up() {
    let under_way = || Ok(Found::UnderWay(RestoreProgress::default()));
    let silence = Err(ClientError::Unreachable { tried: "a:1".to_owned(), reason: "it restarts".to_owned() });
    // The first node that is asked has yet to hear of it.
    let mut looks = [nothing(), under_way(), silence, under_way(), nothing(), Ok(Found::Made)].into_iter();
    wait(RESTORE, async || looks.next().unwrap()).await.unwrap();
    assert_eq!(looks.len(), 0);

    let mut looks = [under_way(), under_way()].into_iter();
    let error = wait(RESTORE, async || looks.next().unwrap_or_else(nothing)).await.unwrap_err();
    assert_eq!(error.exit_code(), 1);
    assert!(error.to_string().starts_with("cannot restore table app.before: restore "), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_undo_with_a_forgotten_outcome_is_not_reported_as_complete() {
    let error = wait(RESTORE, async || Ok(Found::Forgotten)).await.unwrap_err();

    assert_eq!(error.exit_code(), 1);
    assert!(error.to_string().contains("whether it was completed or cancelled"), "{error}");
}

#[test]
fn what_a_plan_makes_is_sought_under_the_names_that_it_gets() {
    let there = |keyspace: &str, name: &str| (keyspace.to_owned(), Table { name: name.to_owned(), ..table() });
    let keyspace = Keyspace { id: KeyspaceId(1), name: "app".to_owned(), replication: Default::default() };
    let tables = vec![there("app", "kv"), there("other", "before")];
    let schema = Schema { keyspaces: vec![keyspace], tables, types: Default::default() };
    let planned = |name_here: &str| {
        let (keyspace, name) = ("app".to_owned(), "kv".to_owned());
        vec![PlannedTable { keyspace, name, name_here: name_here.to_owned(), ..PlannedTable::default() }]
    };
    let plan = |keyspace: &str, tables| {
        let keyspaces = vec![keyspace.to_owned()];
        RestorePlan { keyspaces, tables, ..RestorePlan::default() }
    };
    assert_eq!(missing(&plan("app", planned("kv")), &schema), None);
    assert_eq!(missing(&plan("app", planned("before")), &schema), Some("table app.before".to_owned()));
    assert_eq!(missing(&plan("idle", Vec::new()), &schema), Some("keyspace idle".to_owned()));
}
