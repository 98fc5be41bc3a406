//! The web console's routes, without a browser. `roles/console.rs` has its rights, and `tests/python/web_console.py`
//! its page.

use std::fs;

use serde_json::{Value as Json, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::process::{Process, Settings};
use crate::wait::{PATIENCE, until};

/// The headers of the console's own script.
pub const OWN: &str = "Host: 127.0.0.1\r\nX-Trefoil-Console: 1\r\n";

pub const CQL: &str = "POST /console/api/cql";

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Json {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).unwrap()
    }

    #[track_caller]
    pub fn assert_refused(&self, status: u16, words: &str) {
        assert!(self.status == status && self.body.contains(words), "expected {status} and {words:?}: {self:?}");
    }
}

/// Sends a request such as `GET /`. The status is 0 if the answer is not HTTP/1.1.
pub async fn send_over(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    headers: &str,
    body: &str,
) -> Response {
    let text = format!("{request} HTTP/1.1\r\n{headers}Content-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    let mut answer = Vec::new();
    // A node that refuses a request may close the connection before it has read the body.
    let _ = stream.write_all((text + body).as_bytes()).await;
    let _ = timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap();
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.strip_prefix("HTTP/1.1 ").map_or(0, |rest| rest[..3].parse().unwrap());
    Response { status, head: head.to_owned(), body: body.to_owned() }
}

pub async fn send(node: &Process, request: &str, headers: &str, body: &str) -> Response {
    send_over(TcpStream::connect(node.place.http).await.unwrap(), request, headers, body).await
}

/// The body of a request that runs a statement.
pub fn query(text: &str) -> Json {
    json!({ "text": text, "consistency": "QUORUM", "page_rows": 100 })
}

async fn run(node: &Process, text: &str) -> Json {
    send(node, CQL, OWN, &query(text).to_string()).await.json()
}

/// A node whose `[node]` section has these further lines, in place of its HTTP address.
async fn one_node(lines: impl Fn(&Process) -> String) -> Cluster {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let node = cluster.node(1);
    let (settings, address) = (fs::read_to_string(node.settings_file()).unwrap(), node.place.http);
    let lines = format!("http_listen = \"{address}\"\n{}", lines(node));
    node.configure(&settings.replace(&format!("http_address = \"{address}\""), &lines));
    cluster.begin().await;
    cluster
}

fn own_address(node: &Process) -> String {
    format!("http_address = \"{}\"\n", node.place.http)
}

#[tokio::test]
async fn a_node_on_loopback_shows_a_foreign_host_name_only_the_first_word_of_its_health() {
    let cluster = one_node(|_| String::new()).await;
    let node = cluster.node(1);
    let foreign = "Host: evil.invalid:9442\r\n";

    send(node, "GET /metrics", foreign, "").await.assert_refused(403, "host name");
    let health = send(node, "GET /healthz?removable", foreign, "").await;
    assert_eq!((health.status, health.body.as_str()), (503, "not\n"));

    for own in ["Host: localhost:9442\r\n", "Host: 127.0.0.1:9442\r\n", ""] {
        assert_eq!(send(node, "GET /metrics", own, "").await.status, 200, "{own}");
    }
}

#[tokio::test]
async fn other_sites_and_host_names_are_refused_without_authentication() {
    // The name is only advertised, and never resolved.
    let cluster = one_node(|_| "http_address = \"db.invalid:9442\"\nallow_insecure = true".to_owned()).await;
    let node = cluster.node(1);
    run(node, "CREATE TABLE app.planted (k int PRIMARY KEY)").await;
    let write = query("INSERT INTO app.planted (k) VALUES (1)").to_string();
    let script = "X-Trefoil-Console: 1\r\n";
    for host in ["evil.invalid", "evil.invalid:9442", "127.0.0.1.evil.invalid", "localhost.evil.invalid", "", "a b"] {
        let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\nSec-Fetch-Site: same-origin\r\n{script}");
        for request in ["GET /", "GET /console/main.js", "GET /console/api/cluster", CQL] {
            send(node, request, &headers, &write).await.assert_refused(403, "host name");
        }
    }
    for (headers, words) in [
        ("Host: 127.0.0.1\r\n".to_owned(), "X-Trefoil-Console"),
        ("Host: 127.0.0.1\r\nOrigin: http://127.0.0.1\r\n".to_owned(), "X-Trefoil-Console"),
        (format!("{OWN}Origin: http://evil.invalid\r\n"), "other sites"),
        (format!("{OWN}Origin: http://127.0.0.1:8080\r\n"), "other sites"),
        (format!("{OWN}Origin: null\r\n"), "other sites"),
        (format!("{OWN}Sec-Fetch-Site: cross-site\r\n"), "other sites"),
        (format!("{OWN}Sec-Fetch-Site: same-site\r\n"), "other sites"),
    ] {
        for request in ["GET /console/api/cluster", "OPTIONS /console/api/cql", CQL] {
            let response = send(node, request, &headers, &write).await;
            response.assert_refused(403, words);
            assert!(!response.head.contains("access-control"), "{response:?}");
        }
    }
    assert_eq!(run(node, "SELECT * FROM app.planted").await["rows"], json!([]));

    for host in ["127.0.0.1:9442", "[::1]:9442", "localhost:8000", "DB.invalid:9442"] {
        let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\n{script}");
        send(node, CQL, &headers, &write).await.json();
        let page = send(node, "GET /", &headers, "").await;
        assert!(page.status == 200 && page.head.contains("frame-ancestors 'none'"), "{page:?}");
    }
    assert_eq!(run(node, "SELECT * FROM app.planted").await["rows"], json!([["1"]]));
    // With `allow_insecure`, scrapers use any name.
    assert_eq!(send(node, "GET /metrics", "Host: scraper.invalid\r\n", "").await.status, 200);
    // Browsers speak no HTTP/2 without TLS, so they cannot call the gRPC ports.
    for port in [node.place.client, node.place.peer] {
        let stream = TcpStream::connect(port).await.unwrap();
        assert_eq!(send_over(stream, "POST /trefoil.v1.Cluster/Status", OWN, "\0\0\0\0\0").await.status, 0);
    }
}

#[tokio::test]
async fn statements_are_paged_exactly_and_bad_requests_are_explained() {
    let cluster = one_node(own_address).await;
    let node = cluster.node(1);
    let created =
        run(node, "CREATE TABLE app.t (k int, c bigint, d double, m map<text, int>, PRIMARY KEY (k, c))").await;
    assert_eq!(created["schema_changed"], true);
    run(node, "INSERT INTO app.t (k, c, d) VALUES (1, 9007199254740993, NaN)").await;
    run(node, "INSERT INTO app.t (k, c, m) VALUES (1, 9007199254740995, {'a': 1})").await;
    let mut select =
        json!({ "text": "SELECT c, d, m FROM t", "keyspace": "app", "consistency": "ONE", "page_rows": 1 });
    let first = send(node, CQL, OWN, &select.to_string()).await.json();
    assert_eq!(first["columns"][2], json!({ "name": "m", "type": "map<text, int>" }));
    assert_eq!(first["rows"], json!([["9007199254740993", "NaN", null]]));
    select["paging_state"] = first["paging_state"].clone();
    let second = send(node, CQL, OWN, &select.to_string()).await.json();
    assert_eq!(second["rows"], json!([["9007199254740995", null, "{\"a\": 1}"]]));

    // A page of large values ends early.
    run(node, "CREATE TABLE app.large (k int PRIMARY KEY, v text)").await;
    for k in 0..8 {
        run(node, &format!("INSERT INTO app.large (k, v) VALUES ({k}, '{}')", "x".repeat(900_000))).await;
    }
    let large = run(node, "SELECT * FROM app.large").await;
    assert!(large["rows"].as_array().unwrap().len() < 8 && large["paging_state"].is_string());

    for (key, value, words) in [
        ("text", json!("SELECT * FROM nothing"), "nothing"),
        ("text", json!("SELEKT"), "SELEKT"),
        ("text", json!("SELECT * FROM t WHERE k = ?"), "value"),
        ("consistency", json!("SOME"), "LOCAL_QUORUM"),
        ("page_rows", json!(0), "from 1 to 1000"),
        ("page_rows", json!(1_001), "from 1 to 1000"),
        ("page_rows", json!(-1), "not valid"),
        ("paging_state", json!("!"), "paging"),
        ("paging_state", json!("AAAA"), "paging"),
        ("rows", json!(1), "unknown field `rows`"),
    ] {
        let mut bad = select.clone();
        bad[key] = value;
        send(node, CQL, OWN, &bad.to_string()).await.assert_refused(400, words);
    }
    send(node, CQL, OWN, &"[".repeat(10_000)).await.assert_refused(400, "not valid");
    send(node, CQL, OWN, &" ".repeat((1 << 20) + 1)).await.assert_refused(413, "1048576 bytes");
    send(node, "GET /console/..%2Fnode.toml", OWN, "").await.assert_refused(404, "no such file");
    send(node, "GET /console/api/backups", OWN, "").await.assert_refused(409, "[backup]");
}

#[tokio::test]
async fn a_node_reports_the_activity_of_the_others() {
    let mut cluster = Cluster::start(1).await;
    let nodes = async |cluster: &Cluster| {
        send(cluster.node(1), "GET /console/api/cluster", OWN, "").await.json()["nodes"].clone()
    };
    let second = async |cluster: &Cluster| {
        until("node 2 reports", async || nodes(cluster).await[1]["activity"].as_object().cloned().ok_or("not yet"))
            .await
    };
    run(cluster.node(2), "CREATE TABLE app.t (k int PRIMARY KEY)").await;
    let before = second(&cluster).await;
    for text in ["INSERT INTO app.t (k) VALUES (1)", "SELECT * FROM app.t WHERE k = 1", "SELECT * FROM app.t"] {
        run(cluster.node(2), text).await;
    }
    let after = second(&cluster).await;
    let grown = |key: &str| after[key].as_u64().unwrap() - before[key].as_u64().unwrap();
    assert_eq!([grown("reads"), grown("writes"), grown("errors")], [2, 1, 0]);
    assert!(grown("cpu_us") > 0 && grown("uptime_us") > 0);
    let timed: u64 = after["latency_counts"].as_array().unwrap().iter().filter_map(Json::as_u64).sum();
    assert_eq!(timed, after["reads"].as_u64().unwrap() + after["writes"].as_u64().unwrap());

    cluster.kill(3);
    until("node 3 is down", async || {
        let node = nodes(&cluster).await[2].clone();
        if node["state"] == "down" && node["activity"].is_null() { Ok(()) } else { Err(node) }
    })
    .await;
    let all = json!({ "text": "SELECT * FROM app.t WHERE k = 1", "consistency": "ALL", "page_rows": 1 });
    assert_ne!(send(cluster.node(2), CQL, OWN, &all.to_string()).await.status, 200);
    let errors = second(&cluster).await["errors"].as_u64();
    assert_eq!(errors, after["errors"].as_u64().map(|errors| errors + 1));
}

#[tokio::test]
async fn a_starting_node_says_what_it_waits_for() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(1).start();
    let node = cluster.node(1);
    until("the HTTP port is open", async || node.get("/healthz").await).await;
    assert_eq!(send(node, "GET /", OWN, "").await.status, 200);
    send(node, "GET /console/api/cluster", OWN, "").await.assert_refused(503, "the node is starting: ");
}

#[tokio::test]
async fn the_console_can_be_turned_off() {
    let cluster = one_node(|node| own_address(node) + "console = false").await;
    for (request, status) in [("GET /", 404), (CQL, 404), ("GET /metrics", 200)] {
        assert_eq!(send(cluster.node(1), request, OWN, "").await.status, status, "{request}");
    }
}
