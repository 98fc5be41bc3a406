//! Nodes that come back at other addresses, requests that reach the wrong node, and settings from the environment.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::process::Command;

use trefoil_client::Client;
use trefoil_proto::v1::Consistency::{All, Quorum};

use crate::cluster::Cluster;
use crate::process::{Place, Process, Settings, settings_text};
use crate::wait::until;

const RECORDED: &str = "recorded this node's new addresses";

/// New ports on `ip`, in the zone of node `id`.
fn fresh(cluster: &Cluster, id: u32, ip: impl Into<IpAddr>) -> Place {
    let (place, ip) = (Place::new(&cluster.node(id).place.zone), ip.into());
    let on_ip = |address: SocketAddr| SocketAddr::new(ip, address.port());
    Place { client: on_ip(place.client), peer: on_ip(place.peer), ..place }
}

/// Gives node `id` the addresses of `to` from its next start on.
fn relocate(cluster: &mut Cluster, id: u32, to: &Place, initial_members: &[Place]) {
    let place = Place { zone: cluster.node(id).place.zone.clone(), ..to.clone() };
    cluster.node(id).configure(&settings_text(&place, initial_members, cluster.settings()));
    cluster.node_mut(id).place = place;
}

/// Starts the stopped nodes, and checks that all nodes hold key 1, take writes, and show the present addresses.
async fn recover(cluster: &mut Cluster) {
    cluster.start_all().await;
    cluster.whole().await;
    let places = cluster.places();
    let expected: Vec<_> = places.iter().map(|place| (place.peer.to_string(), place.client.to_string())).collect();
    for id in cluster.ids() {
        let door = cluster.door(id);
        assert_eq!(door.read(1, All).await.unwrap(), Some(1));
        door.write(2, 2, All).await.unwrap();
        let topology = door.ring().await.unwrap();
        let shown: Vec<_> = topology.nodes.into_iter().map(|node| (node.peer_address, node.client_address)).collect();
        assert_eq!((topology.answered_by, &shown), (id, &expected));
    }
}

async fn logged(node: &Process, text: &str) {
    until(text, async || node.log().contains(text).then_some(()).ok_or("it is not in the log")).await;
}

async fn refusal(node: &mut Process) -> String {
    let before = node.log().len();
    node.start();
    assert_eq!(node.ended().await.code(), Some(1));
    node.log().split_off(before)
}

async fn with_a_row() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_move_one_by_one_and_a_client_follows_them() {
    let mut cluster = with_a_row().await;
    let (founders, client) = (cluster.places(), Client::builder(cluster.endpoints()).connect().await.unwrap());
    let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    for id in cluster.ids() {
        let ip: IpAddr = if id == 1 && has_ipv6 { Ipv6Addr::LOCALHOST.into() } else { [127, 0, 0, 2].into() };
        cluster.kill(id);
        let place = fresh(&cluster, id, ip);
        relocate(&mut cluster, id, &place, &founders);
        recover(&mut cluster).await;
        logged(cluster.node(id), RECORDED).await;
        until("the client's status shows the new address", async || {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let node = &status.nodes[id as usize - 1];
            let is_new = node.node.as_ref().unwrap().client_address == place.client.to_string();
            if is_new && node.report.is_some() { Ok(()) } else { Err(format!("{node:?}")) }
        })
        .await;
    }
    // No setting leads to another node now, so the addresses must come from the metadata log.
    cluster.door(1).apply("CREATE KEYSPACE after").await.unwrap();
    cluster.kill_all();
    recover(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_exchange_their_addresses() {
    let mut cluster = with_a_row().await;
    let founders = cluster.places();
    // The second round returns to the addresses from bootstrap.
    for shift in [1, 0] {
        cluster.kill_all();
        for id in cluster.ids() {
            relocate(&mut cluster, id, &founders[(id as usize - 1 + shift) % 3], &founders);
        }
        recover(&mut cluster).await;
        let statement = format!("CREATE KEYSPACE IF NOT EXISTS after{shift}");
        until("Raft has a quorum", async || cluster.door(1).apply(&statement).await.map_err(|error| error.message))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_get_new_addresses_and_find_each_other_through_one_seed() {
    let mut cluster = with_a_row().await;
    let founders = cluster.places();
    for by_seed in [true, false] {
        cluster.kill_all();
        let places: Vec<Place> = cluster.ids().map(|id| fresh(&cluster, id, [127, 0, 0, 1 + id as u8])).collect();
        let seeds = if by_seed { places[2].peer.to_string() } else { String::new() };
        for id in cluster.ids() {
            relocate(&mut cluster, id, &places[id as usize - 1], if by_seed { &founders } else { &places });
            cluster.node_mut(id).set_variable("TREFOIL_CLUSTER_SEEDS", &seeds);
        }
        recover(&mut cluster).await;
    }
}

/// Without a quorum nothing is recorded, so only node 1 remembers the first move and its high version.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_wins_over_an_earlier_one_made_with_a_clock_that_was_ahead() {
    let mut cluster = Cluster::prepare_in(&["a", "b", "c", "d", "e"], Settings::default());
    cluster.begin().await;
    let founders = cluster.places();
    (3..=5).for_each(|id| cluster.kill(id));
    for offset_ms in ["0", "-600000"] {
        cluster.kill(2);
        let place = fresh(&cluster, 2, Ipv4Addr::LOCALHOST);
        relocate(&mut cluster, 2, &place, &founders);
        cluster.node_mut(2).set_variable("TREFOIL_CLOCK_OFFSET_MS", offset_ms);
        cluster.node_mut(2).start();
        until("node 1 knows the new address", async || {
            let shown = cluster.door(1).ring().await.map_err(|error| error.message)?.nodes.remove(1).peer_address;
            if shown == place.peer.to_string() { Ok(()) } else { Err(shown) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_an_empty_directory_nor_a_copy_becomes_an_existing_node() {
    let mut cluster = with_a_row().await;
    let (founders, directory) = (cluster.places(), tempfile::tempdir().unwrap());
    let settings = cluster.settings().clone();
    let process = |name: &str, place: &Place, members: &[Place]| {
        Process::new(directory.path().join(name), place.clone(), &settings_text(place, members, &settings))
    };
    cluster.kill(2);
    let (moved, elsewhere) = (fresh(&cluster, 2, [127, 0, 0, 2]), fresh(&cluster, 2, [127, 0, 0, 3]));
    relocate(&mut cluster, 2, &moved, &founders);
    recover(&mut cluster).await;
    logged(cluster.node(2), RECORDED).await;

    let updated = [founders[0].clone(), elsewhere.clone(), founders[2].clone()];
    for (place, members) in [(&founders[1], &founders[..]), (&elsewhere, &updated[..])] {
        let said = refusal(&mut process("empty", place, members)).await;
        assert!(said.contains("n2") && said.contains("its data directory is empty"), "{said}");
    }

    let mut copy = process("copy", &elsewhere, &founders);
    cluster.node(2).pause();
    let copied = Command::new("cp").arg("-r").arg(cluster.node(2).data_directory()).arg(copy.data_directory()).status();
    cluster.node(2).resume();
    assert!(copied.unwrap().success());
    cluster.settled().await;
    let said = refusal(&mut copy).await;
    assert!(said.contains(&format!("already running at {}", moved.peer)), "{said}");
    cluster.door(2).write(3, 3, Quorum).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_by_dns_names_given_in_the_environment() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let places = cluster.places();
    let name = |address: SocketAddr| format!("localhost:{}", address.port());
    let member =
        |place: &Place| format!("{{ address = '{}', region = 'local', zone = '{}' }}", name(place.peer), place.zone);
    let members = format!("[{}]", places.iter().map(member).collect::<Vec<_>>().join(", "));
    for (id, place) in cluster.ids().zip(&places) {
        let node = cluster.node_mut(id);
        node.set_variable("TREFOIL_CLUSTER_INITIAL_MEMBERS", &members);
        node.set_variable("TREFOIL_NODE_PEER_ADDRESS", &name(place.peer));
        // Clients would reach this address through port forwarding.
        node.set_variable("TREFOIL_NODE_CLIENT_ADDRESS", &format!("127.0.0.9:{}", place.client.port()));
        node.set_variable("TREFOIL_NODE_CLIENT_LISTEN", &place.client.to_string());
        node.set_variable("TREFOIL_BACKUP_BUCKET", "of-the-command");
    }
    cluster.node_mut(1).set_variable("TREFOIL_STORAGE_CACHE_MIB", "lots");
    let said = refusal(cluster.node_mut(1)).await;
    assert!(said.contains("TREFOIL_STORAGE_CACHE_MIB = \"lots\": must be a whole number"), "{said}");
    cluster.node_mut(1).set_variable("TREFOIL_STORAGE_CACHE_MIB", "16");

    cluster.begin().await;
    cluster.door(1).write(1, 1, All).await.unwrap();
    let shown = cluster.door(1).ring().await.unwrap().nodes.remove(1);
    assert_eq!(shown.peer_address, name(places[1].peer));
    assert_eq!(shown.client_address, format!("127.0.0.9:{}", places[1].client.port()));
    assert!(cluster.node(1).log().contains("for the node, set TREFOILD_BACKUP_BUCKET"));
}
