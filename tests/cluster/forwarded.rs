//! The command line and the Rust client behind a forwarded port, where no advertised address works.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use trefoil_client::Client;

use crate::cluster::Cluster;
use crate::process::{Place, Settings, settings_text};
use crate::wait::until;

/// A port that leads to another one. Changing that ends its connections.
struct Forwarder {
    address: String,
    target: watch::Sender<SocketAddr>,
}

impl Forwarder {
    async fn to(target: SocketAddr) -> Forwarder {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, (target, mut current)) = (listener.local_addr().unwrap().to_string(), watch::channel(target));
        tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let (mut near, target) = (accepted.unwrap().0, *current.borrow());
                        connections.spawn(async move { copy_bidirectional(&mut near, &mut TcpStream::connect(target).await?).await });
                    }
                    changed = current.changed() => match changed {
                        Ok(()) => connections.abort_all(),
                        Err(_) => return,
                    },
                }
            }
        });
        Forwarder { address, target }
    }
}

/// Three nodes that advertise addresses at which nothing listens.
async fn hidden() -> (Cluster, Vec<Place>) {
    let mut cluster = Cluster::start(1).await;
    let advertised: Vec<Place> = cluster.ids().map(|_| Place::new("none")).collect();
    cluster.kill_all();
    for (id, other) in cluster.ids().zip(&advertised) {
        let own = cluster.node(id).place.client;
        let settings = settings_text(&cluster.node(id).place, &cluster.places(), cluster.settings());
        let both = format!("client_address = \"{}\"\nclient_listen = \"{own}\"", other.client);
        cluster.node(id).configure(&settings.replace(&format!("client_address = \"{own}\""), &both));
        cluster.node_mut(id).start();
    }

    let expected: Vec<String> = advertised.iter().map(|place| place.client.to_string()).collect();
    for id in cluster.ids() {
        until("the new addresses are advertised", async || match cluster.door(id).ring().await {
            Ok(ring) if ring.nodes.iter().map(|node| &node.client_address).eq(&expected) => Ok(()),
            found => Err(format!("{found:?}")),
        })
        .await;
    }
    cluster.whole().await;
    (cluster, advertised)
}

async fn trefoil(endpoint: &str, words: &[&str]) -> (bool, String) {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    let output = command.args(["--endpoint", endpoint]).args(words).kill_on_drop(true).output().await.unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_work_whether_the_advertised_addresses_refuse_or_stay_silent() {
    let (cluster, advertised) = hidden().await;
    let tunnel = Forwarder::to(cluster.node(2).place.client).await;
    let run = async |words: &[&str], expected: &str| {
        let (is_ok, printed) = trefoil(&tunnel.address, words).await;
        assert!(is_ok && printed.contains(expected), "{words:?}: {printed}");
    };
    run(&["cql", "CREATE TABLE app.hits (k int PRIMARY KEY, n counter)"], "").await;

    let mut silent = Vec::new();
    for round in 1..=2 {
        run(&["cql", "UPDATE app.hits SET n = n + 1 WHERE k = 1"], "").await;
        run(&["cql", "--json", "SELECT n FROM app.hits"], &format!(r#"{{"n":{round}}}"#)).await;
        run(&["status", "--coordinator", "2"], "reported by node 2").await;
        run(&["repair", "start", "--wait"], "proven").await;
        let (is_ok, printed) = trefoil(&tunnel.address, &["status", "--coordinator", "1"]).await;
        assert!(!is_ok && printed.contains("node 1 was chosen as the coordinator"), "{printed}");

        for place in advertised.iter().filter(|_| round == 1) {
            silent.push(TcpListener::bind(place.client).await.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_follows_its_endpoint_to_another_node_but_not_to_another_cluster() {
    let (mut cluster, _advertised) = hidden().await;
    let tunnel = Forwarder::to(cluster.node(1).place.client).await;
    let client = Client::connect(tunnel.address.clone()).await.unwrap();
    let write = async |key: i64| client.insert("app.kv").key("k", key).value("v", key).send().await;
    write(1).await.unwrap();

    tunnel.target.send_replace(cluster.node(3).place.client);
    cluster.kill(1);
    let (written, coordinator) = trefoil_client::with_coordinator(write(2)).await;
    assert_eq!((written.is_ok(), coordinator), (true, Some(3)));

    let mut other = Cluster::prepare_in(&["a"], Settings::default());
    other.begin().await;
    tunnel.target.send_replace(other.node(1).place.client);
    until("the client refuses", async || match client.ring().await {
        Err(error) if error.to_string().contains("another cluster") => Ok(()),
        found => Err(format!("{found:?}")),
    })
    .await;
}
