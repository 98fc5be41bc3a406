//! Passwords: at a node's start, under a flood, and on the HTTP port.

use std::net::SocketAddr;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use tokio::net::TcpSocket;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use trefoil_client::Right;
use trefoil_proto::v1::roles_client::RolesClient;
use trefoil_proto::v1::{Password, SetPasswordRequest};

use super::{Secured, basic, code, get_as, login, on_everything, on_table, password, read};
use crate::cluster::Cluster;
use crate::process::{Settings, get};
use crate::wait::until;

const HASHES: &str = "trefoil_auth_password_hashes_total";

/// A channel whose connections come from another loopback address.
fn from_host(host: u8, address: SocketAddr) -> Channel {
    let connect = move |_| async move {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, host], 0).into())?;
        socket.connect(address).await.map(TokioIo::new)
    };
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect_with_connector_lazy(tower::service_fn(connect))
}

/// In Cassandra, a starting node could bring back the default password, or serve clients before it knew the roles.
#[tokio::test(flavor = "multi_thread")]
async fn b026_a_starting_node_accepts_no_default_or_replaced_password() {
    let mut secured = Secured::start(Cluster::prepare(1, Settings::default())).await;
    secured.create("app", &[on_everything(Right::Read), on_everything(Right::Monitor)]).await;
    secured.cluster.kill(3);
    let changed =
        until("it is changed", async || secured.root.set_password("app", Some("the new password")).await).await;
    assert_eq!(changed.nodes_behind, [3]);

    secured.cluster.node_mut(3).start();
    let http = secured.cluster.node(3).place.http;
    until("node 3 accepts the new password", async || {
        get(http, "/healthz").await.map_err(|error| error.to_string())?;
        let metrics = get_as(http, "/metrics", &basic("app", &password("app"))).await;
        assert!(metrics.starts_with("HTTP/1.1 503") || metrics.starts_with("HTTP/1.1 401"), "{metrics}");
        assert_ne!(code(read(&login(secured.channel(3), "app", &password("app"))).await), Code::Ok);
        read(&login(secured.channel(3), "app", "the new password")).await.map_err(|status| status.to_string())
    })
    .await;
    for (role, password) in
        [("cassandra", "cassandra"), ("admin", "admin"), ("trefoil", "trefoil"), ("root", ""), ("", "")]
    {
        let refusal = read(&login(secured.channel(3), role, password)).await.unwrap_err();
        assert_eq!((refusal.code(), refusal.message()), (Code::Unauthenticated, "wrong user name or password"));
    }
    assert_eq!(secured.root.roles().await.unwrap().len(), 2);
}

/// Cassandra hashed passwords on its request threads, so that one client's logins or password changes slowed everybody.
#[tokio::test(flavor = "multi_thread")]
async fn b047_a_flood_of_logins_is_throttled_and_others_are_served() {
    let secured = Secured::one_node().await;
    for role in ["app", "late", "restless"] {
        secured.create(role, &[on_table(Right::Read, "kv")]).await;
    }
    let (address, app) = (secured.cluster.node(1).place.client, secured.caller("app"));
    let before = secured.metric(HASHES).await;
    stream::iter(0..100).for_each_concurrent(None, async |_| read(&app).await.unwrap()).await;
    assert!(code(read(&login(secured.channel(1), "unknown", "a password")).await) == Code::Unauthenticated);
    assert_eq!(secured.metric(HASHES).await - before, 2, "one for all calls of the role, and one for the unknown user");

    let (flooder, started) = (from_host(2, address), Instant::now());
    let guess = async |number| code(read(&login(flooder.clone(), "root", &format!("guess {number}"))).await);
    let logins = stream::iter(0..2_000).map(guess).buffer_unordered(50).collect::<Vec<_>>();
    let restless = RolesClient::new(login(from_host(3, address), "restless", &password("restless")));
    let change = async |_| {
        let password = Some(Password { text: password("restless") });
        code(restless.clone().set_password(SetPasswordRequest { role: "restless".to_owned(), password }).await)
    };
    let changes = stream::iter(0..50).map(change).buffer_unordered(50).collect::<Vec<_>>();
    let others = async {
        for _ in 0..200 {
            read(&app).await.unwrap();
        }
        read(&secured.caller("late")).await.unwrap();
    };
    let (logins, changes, ()) = tokio::join!(logins, changes, others);
    let allowed = 2 * (20 + 5 * (started.elapsed().as_secs() + 1)) + 10;
    assert!(secured.metric(HASHES).await - before <= allowed);
    assert!(logins.iter().all(|code| matches!(code, Code::Unauthenticated | Code::ResourceExhausted)));
    assert!(logins.contains(&Code::ResourceExhausted) && changes.contains(&Code::ResourceExhausted), "{changes:?}");

    let refused = 1 + logins.iter().chain(&changes).filter(|code| **code != Code::Ok).count() as u64;
    until("the audit log accounts for every refusal", async || {
        let counted: u64 = secured.audit("denied").iter().map(|record| record["omitted"].as_u64().unwrap_or(1)).sum();
        if counted == refused { Ok(()) } else { Err(format!("{counted} of {refused}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_need_the_monitor_right_and_probes_get_one_word() {
    let secured = Secured::one_node().await;
    secured.create("app", &[on_everything(Right::Read)]).await;
    secured.create("prometheus", &[on_everything(Right::Monitor)]).await;
    let http = secured.cluster.node(1).place.http;
    let anonymous = get(http, "/metrics").await.unwrap();
    assert!(anonymous.starts_with("HTTP/1.1 401") && anonymous.contains("www-authenticate: Basic"), "{anonymous}");
    for (authorization, status) in [
        (basic("prometheus", &password("prometheus")), 200),
        (basic("prometheus", "a wrong password"), 401),
        ("Bearer token".to_owned(), 401),
        (basic("app", &password("app")), 403),
    ] {
        let response = get_as(http, "/metrics", &authorization).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        assert_eq!(response.contains("trefoil_uptime_seconds"), status == 200);
        assert!(get_as(http, "/healthz", &authorization).await.starts_with("HTTP/1.1 200"));
    }

    let mut waiting = Cluster::prepare(1, Settings::default());
    super::edit_settings(waiting.node(1), |text| text + "[auth]\nrequired = true\n");
    waiting.node_mut(1).start();
    let health = until("the port opens", async || get(waiting.node(1).place.http, "/healthz").await).await;
    assert!(health.starts_with("HTTP/1.1 503") && health.ends_with("\r\n\r\nstarting\n"), "{health}");
}
