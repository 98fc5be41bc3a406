//! `trefoild serve --rejoin`: the directory of a retired node joins again, and no other directory is erased.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::Path;

use trefoil_client::certs::ISSUER_FILE;
use trefoil_proto::v1::Consistency::{All, One};

use super::{Newcomer, members_are, secured};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, SCHEMA};
use crate::process::{Place, Process, Settings};
use crate::topology::{self, backups, connect, operate, shell, states, status_where};
use crate::wait::until;

/// Makes a node's next starts pass `--rejoin`, with node `seed` as the seed.
fn set_rejoin(cluster: &mut Cluster, id: u32, seed: u32, token: &str) {
    let seed = cluster.node(seed).place.client.to_string();
    let node = cluster.node_mut(id);
    let (file, zone) = (node.settings_file(), node.place.zone.clone());
    let config = file.to_str().unwrap();
    node.set_arguments(&["--config", config, "--zone", &zone, "--join", &seed, "--token", token, "--rejoin"]);
}

async fn logs(node: &Process, expected: &str) {
    until(expected, async || node.log().contains(expected).then_some(()).ok_or("not yet")).await;
}

async fn fails(node: &mut Process, expected: &str) {
    let before = node.log().len();
    node.start();
    let (code, log) = (node.ended().await.code(), node.log());
    assert!(code == Some(1) && log[before..].contains(expected), "{expected:?}: exit {code:?}: {}", &log[before..]);
}

fn names(directory: &Path) -> BTreeSet<String> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn assert_intact(node: &Process) {
    let data = node.data_directory();
    assert!(data.join("metadata/state").exists() && data.join("store/MANIFEST").exists(), "{:?}", names(&data));
}

/// The node is an initial member, whose settings go on naming its first certificate.
#[tokio::test(flavor = "multi_thread")]
async fn a_retired_node_rejoins_although_the_erasing_is_interrupted() {
    let (mut cluster, authority) = secured().await;
    fs::copy(authority.add_issuer().unwrap(), authority.node_path(1).join(ISSUER_FILE)).unwrap();
    let schema = SCHEMA.join("; ");
    let script = format!("trefoil cql '{schema}; INSERT INTO app.kv (k, v) VALUES (1, 42); DROP TABLE app.kv'");
    shell(&cluster, &script).await;
    cluster.join("a").await;
    let token = cluster.token(600, 9).await;
    operate(&cluster, "node replace 1 --yes --wait").await;
    assert!(cluster.node_mut(1).ended().await.success());

    let revoked = cluster.client().await.create_join_token(600, 1).await.unwrap();
    operate(&cluster, &format!("token revoke {}", revoked.info.unwrap().id)).await;
    for (token, expected) in [("hunter2", "malformed"), (&revoked.token, "it was revoked")] {
        set_rejoin(&mut cluster, 1, 2, token);
        fails(cluster.node_mut(1), expected).await;
        assert_intact(cluster.node(1));
    }

    // A file in the place of a directory stops the erasing after its first step.
    let data = cluster.node(1).data_directory();
    fs::write(data.join("notes.txt"), "").unwrap();
    fs::write(data.join("former-snapshots"), "").unwrap();
    set_rejoin(&mut cluster, 1, 2, &token);
    fails(cluster.node_mut(1), "the next start continues").await;
    fs::remove_file(data.join("former-snapshots")).unwrap();
    fs::remove_file(data.join("store/MANIFEST")).unwrap();
    let file = cluster.node(1).settings_file();
    cluster.node_mut(1).set_arguments(&["--config", file.to_str().unwrap()]);
    fails(cluster.node_mut(1), "the remains of a retired node").await;

    // A port that is in use stops the join after the erasing.
    set_rejoin(&mut cluster, 1, 2, &token);
    let taken = TcpListener::bind(cluster.node(1).place.http).unwrap();
    fails(cluster.node_mut(1), "--http-address").await;
    assert_eq!(Vec::from_iter(names(&data)), ["audit", "former-snapshots", "notes.txt", "tls"]);
    assert_eq!(Vec::from_iter(names(&data.join("tls"))), ["tls.key"]);
    drop(taken);

    fs::remove_file(authority.node_path(1).join("tls.crt")).unwrap();
    for _ in 0..2 {
        cluster.kill(1);
        cluster.node_mut(1).start();
        cluster.node_mut(1).ready().await;
        members_are(&cluster.client().await, &[2, 3]).await;
    }
    let snapshots = format!("{}/former-snapshots/*", data.display());
    let export = format!("trefoil snapshot export --table app.kv --accept-incomplete {snapshots}");
    assert!(shell(&cluster, &export).await.contains("42"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_replaced_while_it_was_down_rejoins_and_a_member_stays() {
    let mut other = Cluster::prepare_in(&["a"], Settings::default());
    let (mut cluster, ()) = tokio::join!(Cluster::start_with(1, topology::settings()), other.start_all());
    cluster.door(1).write(1, 2, All).await.unwrap();
    let token = cluster.token(600, 9).await;

    for token in [token.as_str(), "hunter2"] {
        cluster.kill(3);
        set_rejoin(&mut cluster, 3, 1, token);
        cluster.start_one(3).await;
        members_are(&cluster.client().await, &[1, 2, 3]).await;
    }

    cluster.join("c").await;
    cluster.kill(3);
    cluster.settled().await;
    operate(&cluster, "node replace 3 --yes --wait").await;

    // The first start learns of the removal from its peers.
    set_rejoin(&mut cluster, 3, 1, &other.token(600, 1).await);
    fails(cluster.node_mut(3), "belongs to another cluster").await;
    fails(cluster.node_mut(3), "its data is kept: the join token belongs to another cluster").await;
    assert_intact(cluster.node(3));

    fs::remove_file(cluster.node(3).data_directory().join("removed")).unwrap();
    set_rejoin(&mut cluster, 3, 1, &token);
    cluster.node_mut(3).start();
    cluster.node_mut(3).ready().await;
    states(&cluster, "1 serving, 2 serving, 4 serving, 5 spare").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_peers_are_all_gone_rejoins_and_so_does_an_unfinished_join() {
    let mut cluster = Cluster::prepare_in(&["a"], topology::settings());
    cluster.start_all().await;
    let token = cluster.token(600, 9).await;
    cluster.join("a").await;
    cluster.kill(2);
    cluster.settled().await;
    operate(&cluster, "node remove 2 --yes --wait").await;
    cluster.join("a").await;
    operate(&cluster, "node replace 1 --yes --wait").await;
    cluster.node_mut(1).ended().await;

    cluster.kill(3);
    set_rejoin(&mut cluster, 2, 3, &token);
    cluster.node_mut(2).start();
    logs(cluster.node(2), "starting it as usual").await;
    cluster.node_mut(3).start();
    assert_eq!(cluster.node_mut(2).ended().await.code(), Some(1));
    logs(cluster.node(2), "the next start rejoins it").await;
    cluster.node_mut(2).start();
    cluster.node_mut(2).ready().await;
    states(&cluster, "3 serving, 4 spare").await;

    let mut new = Newcomer::new();
    let command = new.joining(&cluster.node(3).place.client.to_string(), &format!("--zone a --token {token}"));
    let obstacle = new.process.data_directory().join("metadata/state.new");
    fs::create_dir_all(&obstacle).unwrap();
    new.fails(&command, "metadata/state").await;
    fs::remove_dir(obstacle).unwrap();
    operate(&cluster, "node remove 5 --yes --wait").await;
    new.fails(&command, "has run before or was removed").await;
    new.fails("--rejoin", "--rejoin needs --join").await;
    new.start(&format!("{command} --rejoin"));
    new.process.ready().await;
    states(&cluster, "3 serving, 4 spare, 6 spare").await;
}

/// Three nodes with a keyspace of one replica, a spare for node 3, and a token.
async fn with_one_replica(settings: Settings) -> (Cluster, String) {
    let mut cluster = Cluster::prepare_in(&["a", "b", "c"], settings);
    cluster.start_all().await;
    for statement in ["CREATE KEYSPACE app WITH replication = {'local': 1}", SCHEMA[1]] {
        cluster.door(1).apply(statement).await.unwrap();
    }
    for key in 0..20 {
        cluster.door(1).write(key, key, One).await.unwrap();
    }
    cluster.join("c").await;
    let token = cluster.token(600, 1).await;
    (cluster, token)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_is_kept_before_and_after_its_loss_is_accepted() {
    let (mut cluster, token) = with_one_replica(topology::settings()).await;
    cluster.kill(3);
    cluster.settled().await;
    operate(&cluster, "node replace 3 --yes").await;
    until("the rebuild is blocked", async || {
        let printed = operate(&cluster, "rebuild").await;
        if printed.contains("--accept-loss continues") { Ok(()) } else { Err(printed) }
    })
    .await;

    set_rejoin(&mut cluster, 3, 1, &token);
    cluster.node_mut(3).start();
    logs(cluster.node(3), "has not rebuilt its vnodes elsewhere yet").await;
    assert_intact(cluster.node(3));

    until("node 3 has retired", async || {
        operate(&cluster, "rebuild --accept-loss --yes").await;
        if cluster.node(3).log().contains("last copy") { Ok(()) } else { Err("not yet") }
    })
    .await;
    assert_eq!(cluster.node_mut(3).ended().await.code(), Some(1));
    logs(cluster.node(3), "because vnodes were rebuilt with --accept-loss; nothing was erased").await;
    assert_intact(cluster.node(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_died_while_it_handed_over_is_kept() {
    let bucket = Bucket::serve().await;
    let (mut cluster, token) = with_one_replica(backups::settings(&bucket)).await;
    operate(&cluster, "backup create --wait").await;
    backups::refuse_manifests(&bucket);
    operate(&cluster, "node replace 3 --yes").await;
    status_where(&connect(&cluster).await, "all vnodes are switching", |status| {
        status.running.as_ref().is_some_and(|plan| plan.vnodes_switching == 16)
    })
    .await;
    cluster.kill(3);
    cluster.settled().await;

    operate(&cluster, "node remove 3 --accept-loss --yes").await;
    bucket.fail(|_| None);
    set_rejoin(&mut cluster, 3, 1, &token);
    fails(cluster.node_mut(3), "because it stopped while its vnodes were moving").await;
    assert_intact(cluster.node(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_of_a_lost_region_are_kept() {
    let places = [("us", "a"), ("us", "b"), ("eu", "a")].map(|(region, zone)| Place::in_region(region, zone));
    let mut cluster = Cluster::prepare_at(places.into(), topology::settings());
    cluster.begin().await;
    let token = cluster.token(600, 1).await;
    cluster.kill(3);
    cluster.settled().await;
    operate(&cluster, "region remove eu --accept-loss --yes").await;

    set_rejoin(&mut cluster, 3, 1, &token);
    fails(cluster.node_mut(3), "because region eu was removed with --accept-loss").await;
    assert_intact(cluster.node(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_that_a_forced_recovery_gave_up_are_kept() {
    let mut cluster = Cluster::start_with(1, topology::settings()).await;
    let token = cluster.token(600, 1).await;
    cluster.kill_all();
    let script = format!(
        "cd {}/..; trefoild recover inspect --data-dir data --output one; trefoild recover plan one --output plan; \
         trefoild recover apply plan --data-dir data --yes",
        cluster.node(1).data_directory().display()
    );
    shell(&cluster, &script).await;
    cluster.start_one(1).await;

    set_rejoin(&mut cluster, 3, 1, &token);
    fails(cluster.node_mut(3), "because it has missed a forced recovery").await;
    assert_intact(cluster.node(3));
}
