//! The routing and the retries of CQL statements.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use trefoil_proto::convert::{schema, types};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{InvalidDetail, PrepareResponse, TimeoutDetail};

use super::{Reply, all_up, connect, start, written};
use crate::{BatchKind, Outcome, Query, Repetition, Type};

/// The description of a statement on the keyspace `one`, whose second marker is the partition key.
fn described(text: &str) -> Reply {
    let variables = [("v", Type::Int), ("k", Type::BigInt)].map(|(name, ty)| types::result_column(name, &ty));
    Reply::Answer(Answer::Prepared(Box::new(PrepareResponse {
        id: "id".into(),
        variables: variables.into(),
        partition_key_indexes: vec![1],
        keyspace: "one".to_owned(),
        idempotent: text == "idempotent",
        idempotent_with_request_id: text != "other",
        ..PrepareResponse::default()
    })))
}

fn executed() -> Reply {
    Reply::Answer(Answer::Executed(Box::default()))
}

#[tokio::test]
async fn a_prepared_statement_goes_to_the_replica_of_its_key() {
    let cluster = start(|_, op, _| match op {
        Op::Prepare(_) => described("idempotent"),
        Op::Execute(_) => executed(),
        _ => written(),
    })
    .await;
    let schema =
        "CREATE KEYSPACE one WITH replication = {'local': 1}; CREATE TABLE one.t (k bigint PRIMARY KEY, v int)";
    for statement in trefoil_meta::cql::parse(schema).unwrap() {
        cluster.apply(schema::ddl(&statement)).unwrap();
    }
    let client = connect(&cluster).await;
    all_up(&client).await;
    let update = client.prepare("UPDATE one.t SET v = ? WHERE k = ?").await.unwrap();
    let last_node = || cluster.seen().last().unwrap().0;
    let mut replicas = BTreeSet::new();
    for key in 0..20 {
        client.insert("one.t").key("k", key).send().await.unwrap();
        let replica = last_node();
        update.query().bind(0).bind(key).send().await.unwrap();
        assert_eq!(last_node(), replica);
        update.query().bind_named("k", key).send().await.unwrap();
        assert_eq!(last_node(), replica);
        let first = update.query().bind_unset().bind(key);
        let batch = client.query_batch(BatchKind::Logged, [first, update.query().bind_all((0, key + 1))]);
        for query in [update.query().bind_named("K", key), batch] {
            query.send().await.unwrap();
            assert_eq!(last_node(), replica);
        }
        replicas.insert(replica);
    }
    assert_eq!(replicas.len(), 3);
}

#[tokio::test]
async fn only_an_idempotent_statement_is_retried_after_an_unknown_outcome() {
    // Every first attempt of a statement times out. Only a retry has the timestamp of the request before it.
    let previous = parking_lot::Mutex::new(None);
    let cluster = start(move |_, op, _| match op {
        Op::Prepare(request) => described(&request.text),
        Op::Execute(request)
            if previous.lock().replace(request.default_timestamp_us) == Some(request.default_timestamp_us) =>
        {
            executed()
        }
        _ => Reply::error(trefoil_proto::v1::Error::timeout(TimeoutDetail::default(), Outcome::Unknown)),
    })
    .await;
    let client = connect(&cluster).await;
    let (idempotent, other) = (client.prepare("idempotent").await.unwrap(), client.prepare("other").await.unwrap());
    let append = client.prepare("append").await.unwrap();
    let batch = |second: Query| client.query_batch(BatchKind::Unlogged, [idempotent.query(), second]);
    for (query, is_retried) in [
        (client.query(" select*from t"), true),
        (client.query("DESC KEYSPACES"), true),
        (client.query("UPDATE t SET n = n + 1 WHERE k = 1"), false),
        (client.query("/* SELECT */ TRUNCATE t"), false),
        (client.query("DELETE FROM t WHERE k = 1").repetition(Repetition::Safe), true),
        (idempotent.query(), true),
        (idempotent.query().keyspace("another"), false),
        (other.query(), false),
        (idempotent.query().timestamp_us(1), true),
        (append.query(), true),
        (append.query().timestamp_us(2), false),
        (batch(append.query()), true),
        (batch(append.query()).timestamp_us(3), false),
        (batch(other.query()), false),
        (batch(idempotent.query().repetition(Repetition::Unsafe)), false),
    ] {
        let before = cluster.seen().len();
        let result = query.send().await.map(drop).map_err(|error| error.outcome());
        let expected = if is_retried { (Ok(()), 2) } else { (Err(Outcome::Unknown), 1) };
        assert_eq!((result, cluster.seen().len() - before), expected, "{:?}", cluster.seen().last());
    }
}

#[tokio::test]
async fn the_attempts_of_a_list_write_share_a_request_id() {
    let cluster = start(|_, op, nth| match (op, nth) {
        (Op::Prepare(_), _) => described("append"),
        (_, 1) => Reply::error(trefoil_proto::v1::Error::timeout(TimeoutDetail::default(), Outcome::Unknown)),
        _ => executed(),
    })
    .await;
    let append = connect(&cluster).await.prepare("append").await.unwrap();
    assert!(!append.is_idempotent());
    for query in [append.query(), append.query(), append.query().timestamp_us(1)] {
        query.send().await.unwrap();
    }

    let id = |(_, op): (u32, Op)| match op {
        Op::Execute(request) => Some(request.request_id.to_vec()),
        _ => None,
    };
    let ids: Vec<Vec<u8>> = cluster.seen().into_iter().filter_map(id).collect();
    assert_eq!(ids.iter().map(Vec::len).collect::<Vec<_>>(), [16, 16, 16, 0]);
    assert_eq!(ids[0], ids[1]);
    assert_ne!(ids[1], ids[2]);
}

/// The description of an idempotent statement with one marker.
fn with_marker(ty: &Type) -> Reply {
    Reply::Answer(Answer::Prepared(Box::new(PrepareResponse {
        id: ty.to_string().into(),
        variables: vec![types::result_column("v", ty)],
        idempotent: true,
        ..PrepareResponse::default()
    })))
}

#[tokio::test]
async fn new_types_are_learned_once_per_text_and_kept() {
    let cluster = start(|_, op, nth| match (op, nth) {
        (Op::Prepare(_), 0) => with_marker(&Type::Date),
        (Op::Prepare(_), _) => with_marker(&Type::Timestamp),
        _ => executed(),
    })
    .await;
    let client = connect(&cluster).await;
    let prepared = client.prepare("write").await.unwrap();
    let batch = |query: Query| client.query_batch(BatchKind::Logged, vec![query.bind(UNIX_EPOCH); 3]);

    batch(prepared.query()).send().await.unwrap();
    prepared.query().bind(UNIX_EPOCH).send().await.unwrap();
    batch(client.query("write")).send().await.unwrap();

    let prepares: Vec<bool> = cluster.seen().iter().map(|(_, op)| matches!(op, Op::Prepare(_))).collect();
    assert_eq!(prepares, [true, true, false, false, true, false]);
}

#[tokio::test]
async fn a_refused_statement_is_sent_again_only_with_new_types_and_a_known_outcome() {
    for (later, times_out, executions) in [(Type::Int, false, 1), (Type::Text, false, 2), (Type::Text, true, 2)] {
        let cluster = start(move |_, op, nth| match (op, nth) {
            (Op::Prepare(_), 0) => with_marker(&Type::Int),
            (Op::Prepare(_), _) => with_marker(&later),
            (_, 1) if times_out => {
                Reply::error(trefoil_proto::v1::Error::timeout(TimeoutDetail::default(), Outcome::Unknown))
            }
            _ => Reply::error(trefoil_proto::v1::Error::invalid(InvalidDetail::new("refused"))),
        })
        .await;
        let prepared = connect(&cluster).await.prepare("write").await.unwrap();

        let error = prepared.query().bind(1).send().await.unwrap_err();
        assert_eq!(error.outcome(), if times_out { Outcome::Unknown } else { Outcome::NotApplied });
        assert_eq!(cluster.seen().iter().filter(|(_, op)| matches!(op, Op::Execute(_))).count(), executions);
    }
}
