//! The routing and the retries of CQL statements.

use std::collections::BTreeSet;

use trefoil_proto::convert::{schema, types};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{PrepareResponse, TimeoutDetail};

use super::{Reply, all_up, connect, start, written};
use crate::{Outcome, Repetition, Type};

/// The description of a statement on the keyspace `one`, whose second marker is the partition key.
fn described(idempotent: bool) -> Reply {
    let variables = [("v", Type::Int), ("k", Type::BigInt)].map(|(name, ty)| types::result_column(name, &ty));
    Reply::Answer(Answer::Prepared(Box::new(PrepareResponse {
        id: "id".into(),
        variables: variables.into(),
        partition_key_indexes: vec![1],
        keyspace: "one".to_owned(),
        idempotent,
        ..PrepareResponse::default()
    })))
}

fn executed() -> Reply {
    Reply::Answer(Answer::Executed(Box::default()))
}

#[tokio::test]
async fn a_prepared_statement_goes_to_the_replica_of_its_key() {
    let cluster = start(|_, op, _| match op {
        Op::Prepare(_) => described(true),
        Op::Execute(_) => executed(),
        _ => written(),
    })
    .await;
    let schema =
        "CREATE KEYSPACE one WITH replication = {'local': 1}; CREATE TABLE one.t (k bigint PRIMARY KEY, v int)";
    for statement in trefoil::cql::parse(schema).unwrap() {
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
        replicas.insert(replica);
    }
    assert_eq!(replicas.len(), 3);
}

#[tokio::test]
async fn only_an_idempotent_statement_is_retried_after_an_unknown_outcome() {
    // Every first attempt of a statement times out. Only a retry has the timestamp of the request before it.
    let previous = parking_lot::Mutex::new(None);
    let cluster = start(move |_, op, _| match op {
        Op::Prepare(request) => described(request.text == "idempotent"),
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
    for (query, is_retried) in [
        (client.query(" select*from t"), true),
        (client.query("DESC KEYSPACES"), true),
        (client.query("UPDATE t SET n = n + 1 WHERE k = 1"), false),
        (client.query("/* SELECT */ TRUNCATE t"), false),
        (client.query("DELETE FROM t WHERE k = 1").repetition(Repetition::Safe), true),
        (idempotent.query(), true),
        (idempotent.query().keyspace("another"), false),
        (other.query(), false),
    ] {
        let before = cluster.seen().len();
        let result = query.send().await.map(drop).map_err(|error| error.outcome());
        let expected = if is_retried { (Ok(()), 2) } else { (Err(Outcome::Unknown), 1) };
        assert_eq!((result, cluster.seen().len() - before), expected, "{:?}", cluster.seen().last());
    }
}
