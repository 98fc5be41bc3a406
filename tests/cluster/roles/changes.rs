//! Changes of roles: through the command line, on open streams, and on a node that is cut off.

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use trefoil_client::Right;
use trefoil_proto::sequence::SequenceBuilder;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::{self, Consistency, pipe_answer};

use super::{Caller, Secured, code, login, on_everything, on_table, password, read};
use crate::cluster::Cluster;
use crate::door::{read_request, table, write_request};
use crate::process::Settings;
use crate::proxy::Proxies;
use crate::wait::{PATIENCE, until};

struct Pipe(mpsc::UnboundedSender<v1::PipeRequest>, Streaming<v1::PipeResponse>);

impl Pipe {
    async fn open(caller: Caller) -> Pipe {
        let (sender, requests) = mpsc::unbounded_channel();
        Pipe(sender, DataClient::new(caller).pipe(UnboundedReceiverStream::new(requests)).await.unwrap().into_inner())
    }

    /// The results of a read and a write in one message.
    async fn read_and_write(&mut self) -> [Code; 2] {
        let read = Op::Read(Box::new(read_request(1, Consistency::One)));
        let write = Op::Mutate(Box::new(write_request(1, 1, Consistency::One)));
        let mut message = SequenceBuilder::default();
        for (op, id) in [read, write].into_iter().zip(0..) {
            message.push(&v1::PipeOperation { id, timeout_ms: 0, op: Some(op) }, usize::MAX).unwrap();
        }
        self.0.send(message.take()).unwrap();
        let mut answers = Vec::new();
        while answers.len() < 2 {
            answers.extend(self.1.message().await.unwrap().unwrap().decode().unwrap());
        }
        answers.sort_by_key(|answer| answer.id);
        [0, 1].map(|at| match &answers[at].result {
            Some(pipe_answer::Result::Error(error)) => error.status_code(),
            _ => Code::Ok,
        })
    }
}

/// The status with which a stream ends.
pub(super) async fn end<T>(stream: &mut Streaming<T>) -> Code {
    let drained = async {
        while stream.message().await?.is_some() {}
        Ok(())
    };
    code(timeout(PATIENCE, drained).await.expect("the stream is still open"))
}

/// Like [`end`], but the stream must end within 100 round trips on its own connection. A busy machine delays both
/// alike, while a stream that ended on a timer would fall behind.
async fn end_at_once<T>(stream: &mut Streaming<T>, connection: &Channel) -> Code {
    let mut health = HealthClient::new(connection.clone());
    let round_trips = async {
        for _ in 0..100 {
            health.check(HealthCheckRequest::default()).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        status = end(stream) => status,
        () = round_trips => panic!("the stream outlived its role's change"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_reach_open_streams_and_a_cut_off_node_is_reported() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let proxies = Proxies::between(&cluster.places()).await;
    for id in cluster.ids() {
        let (name, routes) = proxies.routes(id);
        cluster.node_mut(id).set_variable(&name, &routes);
    }
    let secured = Secured::start(cluster).await;
    let revoked = [on_table(Right::Read, "kv"), on_everything(Right::Repair)];
    secured.create("app", &[&revoked[..], &[on_table(Right::Write, "kv")]].concat()).await;
    for key in 0..50_i64 {
        secured.root.insert("app.kv").key("k", key).value("v", key).send().await.unwrap();
    }
    let channels = [2, 3].map(|id| secured.channel(id));
    let caller = |id: usize, password: &str| login(channels[id - 2].clone(), "app", password);
    let mut pipe = Pipe::open(caller(2, &password("app"))).await;
    let mut watch = ClusterClient::new(caller(3, &password("app"))).watch(v1::WatchRequest {}).await.unwrap();
    assert_eq!(pipe.read_and_write().await, [Code::Ok, Code::Ok]);
    assert!(!secured.root.set_password("app", Some(&password("app"))).await.unwrap().applied);
    assert_eq!(pipe.read_and_write().await, [Code::Ok, Code::Ok], "the same password ends no stream");

    // The small window keeps these two streams open until they are read. At ONE, all pages would be sent together.
    let endpoint = Endpoint::from_shared(format!("http://{}", secured.cluster.node(3).place.client)).unwrap();
    let slow = login(endpoint.initial_stream_window_size(4).connect_lazy(), "app", &password("app"));
    let target = Some(Target::Scan(v1::TokenScan::default()));
    let scan = v1::ReadRequest { target, page_rows: 1, ..read_request(0, Consistency::Quorum) };
    let mut pages = DataClient::new(slow.clone()).read_stream(scan).await.unwrap();
    let mut progress =
        ClusterClient::new(slow).verify(v1::VerifyRequest { table: table(), name_at_most: 0 }).await.unwrap();
    secured.root.revoke("app", &revoked).await.unwrap();
    assert_eq!(pipe.read_and_write().await, [Code::PermissionDenied, Code::Ok]);
    assert_eq!([end(pages.get_mut()).await, end(progress.get_mut()).await], [Code::PermissionDenied; 2]);

    secured.root.set_password("app", Some("the second password")).await.unwrap();
    assert_eq!(end_at_once(&mut pipe.1, &channels[0]).await, Code::Unauthenticated);
    assert_eq!(end_at_once(watch.get_mut(), &channels[1]).await, Code::Unauthenticated);
    assert_eq!(code(read(&caller(2, &password("app"))).await), Code::Unauthenticated);

    let mut pipes =
        [Pipe::open(caller(2, "the second password")).await, Pipe::open(caller(3, "the second password")).await];
    proxies.cut_off(&[3]);
    let request = v1::DropRoleRequest { role: "app".to_owned(), if_exists: true };
    let roles = v1::roles_client::RolesClient::new(secured.caller("root"));
    let dropped = until("the role is dropped", async || roles.clone().drop_role(request.clone()).await).await;
    assert_eq!(dropped.into_inner().nodes_behind, [3]);
    assert_eq!(end_at_once(&mut pipes[0].1, &channels[0]).await, Code::Unauthenticated);
    let on_node_3 = ClusterClient::new(caller(3, "the second password"));
    on_node_3.clone().ring(v1::RingRequest {}).await.expect("it applies the roles that it knows");
    proxies.mend();
    until("node 3 learns of it", async || on_node_3.clone().ring(v1::RingRequest {}).await.err().ok_or("not yet"))
        .await;
    assert_eq!(end_at_once(&mut pipes[1].1, &channels[1]).await, Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_manages_roles() {
    let secured = Secured::one_node().await;
    let line = format!("{}\r\n", password("app"));
    let get = r#"get app.kv {"k":1}"#;
    for (role, words, input, exit_code, expected) in [
        ("root", "role create app --with-password", "short\n", 1, "a password must have 8 to 1024 bytes"),
        ("root", "role create app --with-password", &line, 0, "created role app; its rights: none"),
        ("root", "role create app", "", 1, "role app: already exists"),
        ("root", "role create app --if-not-exists", "", 0, "nothing to change"),
        ("app", get, "", 1, "role app lacks the read, write or schema right on table app.kv"),
        ("root", "role grant app read", "", 2, "need --on"),
        ("root", "role grant app read --on app.typo", "", 1, "table app.typo: no such table"),
        ("root", "role grant app monitor --on app", "", 1, "monitor applies to the whole cluster"),
        ("root", "role grant app read,write --on app.kv", "", 0, "its rights: read on app.kv, write on app.kv"),
        ("app", r#"put app.kv {"k":1,"v":4711}"#, "", 0, ""),
        ("app", get, "", 0, "4711"),
        ("app", "schema apply -", "DROP TABLE app.kv;", 1, "lacks the schema right"),
        ("root", "schema apply -", "CREATE TABLE app.new (k int PRIMARY KEY);", 0, ""),
        ("app", "status", "", 1, "lacks the monitor right"),
        ("app", "role grant app admin", "", 1, "lacks the admin right"),
        ("app", "role password root", &line, 1, "lacks the admin right"),
        ("app", "role password app --remove", "", 1, "lacks the admin right"),
        ("root", "role revoke app write --on app", "", 1, "has no grant of write on keyspace app"),
        ("root", "role revoke app write --on app.kv", "", 0, "its rights: read on app.kv\n"),
        ("root", "role grant app restore --on s3://old/a/ --s3-endpoint https://s3.example", "", 0, "s3://old/a at"),
        ("root", "role list", "", 0, "root  password or certificate  admin"),
        ("app", "role list --json", "", 0, r#""on":"app.kv""#),
        ("app", "role password app", "another password\n", 0, "changed the password of role app"),
        ("app", get, "", 1, "wrong user name or password"),
        ("root", "role drop app", "", 0, "dropped role app"),
        ("root", "role drop app", "", 1, "no such role"),
    ] {
        let (found, printed) = secured.trefoil(role, words, input).await;
        assert!(found == exit_code && printed.contains(expected), "{role}: {words}: exit {found}: {printed}");
    }
    secured
        .audited("admin", serde_json::json!({ "role": "root", "object": "CREATE TABLE app.new", "result": "OK" }))
        .await;
}
