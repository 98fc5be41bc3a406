//! Quotas on rate and concurrency for addresses, roles and tables.

use std::ops::Range;

use futures_util::future::join_all;
use tokio::time::Instant;
use trefoil_client::{Grant, Right, Scope};
use trefoil_meta::metadata::Subject;
use trefoil_proto::v1::Consistency;

use super::connection::{Answer, Connection, PASSWORD, PROTOCOLS, Protocol, Request, Tenant};
use super::{LONG_TIMEOUT, Nodes, pipe, refusals};
use crate::wait::until;

/// A tight quota, in requests per second.
const RATE: u32 = 5;

/// A quota that no test reaches.
const GENEROUS: u32 = 1_000_000;

/// The requests of a burst. [`RATE`] admits them all only if they take 19 seconds to arrive.
const BURST: i64 = 100;

fn address(host: u8) -> Subject {
    Subject::Address(Tenant::Host(host).address())
}

fn table(name: &str) -> Subject {
    Subject::Table("app".to_owned(), name.to_owned())
}

fn reads(table: &'static str) -> impl Iterator<Item = Request> {
    (0..BURST).map(move |key| Request { table, ..Request::read(key) })
}

/// The number of served requests. All others must have been refused by `limit`.
fn count_served(answers: &[Answer], limit: &str) -> usize {
    for answer in answers {
        assert!(*answer == Answer::Served || *answer == Answer::refused(limit), "{answer:?}, under the limit {limit}");
    }
    answers.iter().filter(|answer| **answer == Answer::Served).count()
}

/// A burst of reads is refused in part, by `limit` alone. Returns the number served.
async fn is_limited(connection: &Connection, table: &'static str, limit: &str) -> usize {
    let served = count_served(&connection.burst(reads(table)).await, limit);
    assert!(served < BURST as usize, "the limit {limit} refused nothing");
    served
}

async fn is_unlimited(connection: &Connection, table: &'static str) {
    for answer in connection.burst(reads(table)).await {
        assert_eq!(answer, Answer::Served);
    }
}

/// A quota admits at most one second's worth of requests ahead of its rate.
fn check_rate(served: usize, rate: u32, since: Instant) {
    let seconds = since.elapsed().as_secs_f64();
    assert!(served as f64 <= f64::from(rate) * (seconds + 1.0), "{served} served in {seconds} s at a rate of {rate}");
}

async fn rate_quota_of_an_address(protocol: Protocol) {
    const LIMIT: &str = "rate of address 127.0.0.2";
    let nodes = Nodes::single().await;
    let limited = nodes.connect(1, protocol, Tenant::Host(2)).await;
    let second = nodes.connect(1, protocol, Tenant::Host(2)).await;
    let neighbour = nodes.connect(1, protocol, Tenant::Host(3)).await;
    is_unlimited(&limited, "kv").await;

    let since = Instant::now();
    nodes.set_quota(&address(2), RATE, 0).await;
    let mut answers = Vec::new();
    // The quota covers all connections of the tenant, and refills.
    until("the quota has admitted more than its burst", async || {
        for connection in [&limited, &second] {
            let first = answers.len() as i64;
            answers.extend(connection.burst((first..first + BURST).map(Request::write)).await);
        }
        let served = count_served(&answers, LIMIT);
        check_rate(served, RATE, since);
        if served >= 2 * RATE as usize { Ok(()) } else { Err(served) }
    })
    .await;
    is_unlimited(&neighbour, "kv").await;

    let served = (0..).zip(&answers).filter(|(_, answer)| **answer == Answer::Served);
    let rows: Vec<(i64, i64)> = served.map(|(key, _)| (key, key)).collect();
    assert_eq!(nodes.cluster.door(1).scan(Consistency::One).await.unwrap(), rows, "no refused write is applied");
    nodes.until_metric(&refusals("rate"), |count| count == answers.len() - rows.len()).await;

    nodes.admin.remove_quota(&address(2)).await.unwrap();
    is_unlimited(&limited, "kv").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_quota_limits_one_address_until_it_is_removed_over_grpc() {
    rate_quota_of_an_address(Protocol::Grpc).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_quota_limits_one_address_until_it_is_removed_over_cql() {
    rate_quota_of_an_address(Protocol::Cql).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_has_one_quota_for_all_tenants_and_protocols() {
    const LIMIT: &str = "rate of table app.kv";
    let nodes = Nodes::single().await;
    let (since, mut served) = (Instant::now(), 0);
    nodes.set_quota(&table("kv"), RATE, 0).await;
    for (host, protocol) in (2..).zip(PROTOCOLS) {
        let connection = nodes.connect(1, protocol, Tenant::Host(host)).await;
        served += is_limited(&connection, "kv", LIMIT).await;
        is_unlimited(&connection, "other").await;
    }
    let door = nodes.cluster.door(1);
    let unary = join_all((0..BURST).map(|key| door.write(key, key, Consistency::One))).await;
    let answers = unary.iter().map(|result| result.as_ref().map_or_else(pipe::classify, |_| Answer::Served));
    served += count_served(&answers.collect::<Vec<_>>(), LIMIT);
    assert!(served > 0);
    check_rate(served, RATE, since);
}

/// First come, first served would give the modest tenant a twentieth of the quota or less.
#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_tenant_leaves_another_its_share_of_a_table() {
    const LIMIT: &str = "rate of table app.kv";
    const SHARED_RATE: u32 = 40;
    let nodes = Nodes::single().await;
    let greedy = nodes.connect(1, Protocol::Grpc, Tenant::Host(2)).await;
    let modest = nodes.connect(1, Protocol::Cql, Tenant::Host(3)).await;
    nodes.set_quota(&table("kv"), SHARED_RATE, 0).await;
    is_limited(&greedy, "kv", LIMIT).await;
    let (mut greedy_served, mut modest_served, mut modest_sent) = (0, 0, 0);
    until("the tenants have used the quota of three seconds", async || {
        greedy_served += count_served(&greedy.burst(reads("kv").take(40)).await, LIMIT);
        modest_served += count_served(&modest.burst(reads("kv").take(2)).await, LIMIT);
        modest_sent += 2;
        let served = greedy_served + modest_served;
        if served >= 3 * SHARED_RATE as usize { Ok(()) } else { Err(served) }
    })
    .await;
    // On a slow machine the modest tenant asks for less than its half.
    let share = modest_sent.min((greedy_served + modest_served) / 2);
    assert!(modest_served >= share / 2, "{modest_served} of {modest_sent} served, beside {greedy_served}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_must_pass_every_quota_that_matches_it() {
    let nodes = Nodes::single().await;
    nodes.set_quota(&Subject::EachAddress, RATE, 0).await;
    nodes.set_quota(&address(2), GENEROUS, 0).await;
    nodes.set_quota(&table("kv"), GENEROUS, GENEROUS).await;
    nodes.set_quota(&table("other"), RATE, 0).await;
    for (host, protocol) in (3..).zip(PROTOCOLS) {
        // Its own quota replaces that for each address, but not that of a table.
        let favoured = nodes.connect(1, protocol, Tenant::Host(2)).await;
        is_unlimited(&favoured, "kv").await;
        is_limited(&favoured, "other", "rate of table app.other").await;

        let ordinary = nodes.connect(1, protocol, Tenant::Host(host)).await;
        let served = is_limited(&ordinary, "kv", &format!("rate of address 127.0.0.{host}")).await;
        assert!(served > 0, "each address has a separate quota");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_tell_roles_at_one_address_apart_and_hold_after_a_restart() {
    let mut nodes = Nodes::single().await;
    for role in ["reports", "shop", "guest"] {
        nodes.admin.create_role(role, Some(PASSWORD), false).await.unwrap();
        nodes.admin.grant(role, &[Grant { right: Right::Admin, scope: Scope::Everything }]).await.unwrap();
    }
    nodes.set_quota(&Subject::Role("reports".to_owned()), RATE, 0).await;
    nodes.set_quota(&Subject::Role("shop".to_owned()), GENEROUS, 0).await;
    nodes.set_quota(&Subject::EachRole, RATE, 0).await;
    nodes.cluster.kill(1);
    let (node, since) = (nodes.cluster.node_mut(1), Instant::now());
    node.add_settings("[auth]\nrequired = true\n");
    node.start();
    node.ready().await;

    for role in ["reports", "guest"] {
        let mut served = 0;
        for protocol in PROTOCOLS {
            let connection = nodes.connect(1, protocol, Tenant::Role(role)).await;
            served += is_limited(&connection, "kv", &format!("rate of role {role}")).await;
        }
        assert!(served > 0, "{role}");
        check_rate(served, RATE, since);
    }
    for protocol in PROTOCOLS {
        is_unlimited(&nodes.connect(1, protocol, Tenant::Role("shop")).await, "kv").await;
    }
}

/// Writes at ALL stay in flight while node 3 is paused, until the others take it for dead.
async fn concurrency_quota(protocol: Protocol, subject: Subject) {
    const CONCURRENCY: i64 = 4;
    const EXCESS: Range<i64> = 100..120;
    let nodes = Nodes::start(&[0; 3], LONG_TIMEOUT).await;
    let limited = nodes.connect(1, protocol, Tenant::Host(2)).await;
    let neighbour = nodes.connect(1, protocol, Tenant::Host(3)).await;
    nodes.set_quota(&subject, GENEROUS, CONCURRENCY as u32).await;
    let write = |key| Request { level: Consistency::All, ..Request::write(key) };
    nodes.cluster.settled().await;

    nodes.cluster.node(3).pause();
    let held: Vec<_> = (0..CONCURRENCY).map(|key| limited.send(write(key)).answer()).collect();
    for answer in limited.burst(EXCESS.map(write)).await {
        assert_eq!(answer, Answer::refused(&format!("concurrency of {subject}")));
    }
    is_unlimited(&neighbour, "other").await;
    nodes.cluster.node(3).resume();
    for answer in join_all(held).await {
        assert!(!matches!(answer, Answer::Refused(_)), "{answer:?} within the quota");
    }

    // Answered requests have freed their slots, and refused ones have taken none.
    for _ in 0..3 {
        assert_eq!(limited.burst((0..CONCURRENCY).map(Request::write)).await, vec![Answer::Served; 4]);
    }
    nodes.until_metric(&refusals("concurrency"), |count| count == EXCESS.count()).await;
    let rows = until("all nodes answer a scan", async || {
        nodes.cluster.door(2).scan(Consistency::All).await.map_err(|error| error.message)
    });
    assert!(rows.await.iter().all(|(key, _)| !EXCESS.contains(key)), "a refused write was applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrency_quota_limits_an_address_over_grpc() {
    concurrency_quota(Protocol::Grpc, address(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrency_quota_limits_a_table_over_cql() {
    concurrency_quota(Protocol::Cql, table("kv")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_waits_for_a_rate_quota_and_loses_no_request() {
    const CLIENT_RATE: u32 = 10;
    const KEYS: i64 = 25;
    let nodes = Nodes::single().await;
    let (client, since) = (nodes.cluster.client().await, Instant::now());
    nodes.set_quota(&table("kv"), CLIENT_RATE, 0).await;
    for written in join_all((0..KEYS).map(|key| client.insert("app.kv").key("k", key).value("v", key).send())).await {
        written.unwrap();
    }
    check_rate(KEYS as usize, CLIENT_RATE, since);
    assert!(client.retried() > 0, "the quota refused nothing");
    nodes.admin.remove_quota(&table("kv")).await.unwrap();
    assert_eq!(nodes.cluster.door(1).scan(Consistency::One).await.unwrap().len(), KEYS as usize);
}
