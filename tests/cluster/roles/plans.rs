//! Plans that the `schema` right on a keyspace starts.

use trefoil_client::Right;

use super::{Secured, on_keyspace};
use crate::cluster::Cluster;
use crate::topology;
use crate::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_sees_and_aborts_the_plan_of_a_role_and_others_do_not_learn_its_keyspace() {
    let mut secured = Secured::start(Cluster::prepare(1, topology::settings())).await;
    for name in ["payroll", "shop"] {
        secured.apply(&format!("CREATE KEYSPACE {name} WITH replication = {{'local': 1}}")).await;
        secured.create(name, &[on_keyspace(Right::Schema, name)]).await;
    }
    // The plan waits for this node.
    secured.cluster.kill(3);
    let prints = async |role: &str, words: &str, input: &str, expected: &str| {
        until(&format!("{words} prints {expected:?}"), async || match secured.trefoil(role, words, input).await {
            (_, printed) if printed.contains(expected) => Ok(printed),
            (_, printed) => Err(printed),
        })
        .await
    };
    let alter = |name: &str| format!("ALTER KEYSPACE {name} WITH replication = {{'local': 3}};");
    prints("payroll", "schema apply -", &alter("payroll"), "once the running plan ends").await;
    prints("root", "ring status", "", "role payroll").await;
    prints("root", "ring plan --remove 2", "", "a plan is running (change the replication of keyspace payroll)").await;
    for words in ["schema apply -", "cql"] {
        let refusal = prints("shop", words, &alter("shop"), "a plan is running").await;
        assert!(!refusal.contains("payroll"), "{refusal}");
    }
    prints("root", "ring abort --yes --wait", "", "the last plan was aborted").await;
}
