//! Every RPC against every kind of role, and the checks inside data requests.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status};
use trefoil_client::{Grant, Right, parse_cql};
use trefoil_proto::convert::schema::ddl;
use trefoil_proto::v1::cluster_client::ClusterClient;
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::read_request::Target;
use trefoil_proto::v1::schema_client::SchemaClient;
use trefoil_proto::v1::{self, Consistency, TableRef};

use super::{Caller, Secured, code, login, on_everything, on_keyspace, on_table, without_login};
use crate::door::{read_request, table, timed, write_request};

/// The roles beside `root`, which may do everything. `outsider` has every right on another keyspace.
pub(super) fn roles() -> Vec<(&'static str, Vec<Grant>)> {
    let on_cluster = [Right::Monitor, Right::Backup, Right::Restore, Right::Repair];
    let mut roles = vec![
        ("nothing", vec![]),
        ("outsider", [Right::Read, Right::Write, Right::Schema].map(|right| on_keyspace(right, "other")).to_vec()),
        ("read", vec![on_table(Right::Read, "kv")]),
        ("write", vec![on_keyspace(Right::Write, "app")]),
        ("schema", vec![on_everything(Right::Schema)]),
    ];
    roles.extend(on_cluster.map(|right| (right.name(), vec![on_everything(right)])));
    roles
}

const ANY: &str = "nothing outsider read write schema monitor backup restore repair";
const MONITORS: &str = "monitor backup restore repair";

/// An RPC, a request, and the roles beside `root` that may send it. Most requests are empty, hence harmless.
fn cells() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let (read, write) = (read_request(1, Consistency::One), write_request(1, 1, Consistency::One));
    let batch = v1::BatchRequest { mutations: write.mutation.iter().cloned().collect(), ..Default::default() };
    let serial = v1::SerialReadRequest { read: Some(read.clone()), ..Default::default() };
    let conditional = v1::ConditionalWriteRequest { mutation: write.mutation.clone(), ..Default::default() };
    let create = ddl(&parse_cql("CREATE TABLE IF NOT EXISTS app.kv (k bigint PRIMARY KEY)").unwrap()[0]);
    let text = "CREATE TABLE IF NOT EXISTS other.t (k int PRIMARY KEY); DROP TABLE app.kv;".to_owned();
    let script = v1::ApplySchemaRequest { text, dry_run: true, ..Default::default() };
    let describe = v1::DescribeRequest { keyspace: "app".to_owned(), table: "kv".to_owned() };
    let resume = v1::HintsRequest { action: v1::HintsAction::Resume.into(), ..Default::default() };
    let accept = v1::RebuildRequest { action: v1::RebuildAction::AcceptLoss.into(), ..Default::default() };
    let query = |text: &str| v1::QueryRequest { text: text.to_owned(), ..Default::default() }.encode_to_vec();
    let execute = |text: &str| v1::ExecuteRequest { text: text.to_owned(), ..Default::default() }.encode_to_vec();
    let prepare = v1::PrepareRequest { text: "SELECT * FROM app.kv".to_owned(), ..Default::default() };
    let rewind = v1::PartitionRewindRequest { table: table(), ..Default::default() };
    let replicas = v1::KeyReplicasRequest { keyspace: "app".to_owned(), table: "kv".to_owned(), ..Default::default() };
    let delete = v1::BatchedStatement { text: "DELETE FROM app.kv WHERE k = -1".to_owned(), ..Default::default() };
    let statements = Some(v1::StatementBatch { statements: vec![delete], ..Default::default() });
    let batched = v1::ExecuteRequest { batch: statements, ..Default::default() };
    let changes = v1::ChangesRequest { keyspace: "app".to_owned(), table: "kv".to_owned(), ..Default::default() };
    let mut cells = vec![
        // These need `read` and `write` on the table besides `restore`.
        ("PartitionRewind/Run", rewind.encode_to_vec(), ""),
        ("Revert/Run", v1::RevertRequest { table: table(), ..Default::default() }.encode_to_vec(), ""),
        ("Cql/Execute", execute("SELECT * FROM app.kv"), "read"),
        ("Cql/Execute", execute("DELETE FROM app.kv WHERE k = -1"), "write"),
        ("Queries/Query", query("SELECT * FROM app.kv"), "read"),
        ("Queries/Query", query("DELETE FROM app.kv WHERE k = -1"), "write"),
        ("Statements/ExecuteIdempotent", execute("SELECT * FROM app.kv"), "read"),
        ("Statements/ExecuteStream", execute("SELECT * FROM app.kv"), "read"),
        ("Cql/Execute", batched.encode_to_vec(), "write"),
        ("Cql/Prepare", prepare.encode_to_vec(), "read write schema repair"),
        ("Data/Read", read.encode_to_vec(), "read"),
        ("Data/ReadStream", read.encode_to_vec(), "read"),
        ("Changes/ReadChanges", changes.encode_to_vec(), "read"),
        ("Data/Mutate", write.encode_to_vec(), "write"),
        ("Data/Batch", batch.encode_to_vec(), "write"),
        ("Data/LoggedBatch", batch.encode_to_vec(), "write"),
        ("Data/SerialRead", serial.encode_to_vec(), "read"),
        // It needs both `read` and `write`, which none of these roles has.
        ("Data/ConditionalWrite", conditional.encode_to_vec(), ""),
        (
            "Data/IncrementCounters",
            v1::IncrementRequest { table: table(), ..Default::default() }.encode_to_vec(),
            "write",
        ),
        ("Schema/Apply", v1::ApplyRequest { ddl: Some(create) }.encode_to_vec(), "schema"),
        ("Cql/ApplySchema", script.encode_to_vec(), "schema"),
        ("Schema/Describe", describe.encode_to_vec(), "read write schema repair"),
        ("Cluster/Hints", resume.encode_to_vec(), "repair"),
        ("Tables/Replicas", replicas.encode_to_vec(), "read write schema repair"),
        ("Cluster/Rebuild", accept.encode_to_vec(), ""),
    ];
    for (rpcs, allowed) in [
        ("Data/Pipe Schema/Describe Cluster/Ring Cluster/Watch Routing/WatchRoutes Roles/ListRoles", ANY),
        ("ServerReflection/ServerReflectionInfo Health/Check Health/Watch", ANY),
        ("Cluster/Status Cluster/Compaction Cluster/ListSnapshots Cluster/Hints Cluster/Rebuild Clock/Show", MONITORS),
        ("Backup/BackupStatus Backup/ListBackups Restore/RestoreStatus Upgrade/Status", MONITORS),
        ("Backup/GetBackupLocation Events/ListEvents", MONITORS),
        ("Drills/PlanDrill Drills/DrillStatus", MONITORS),
        ("Settings/GetSettings Bundle/GetMetricsText", MONITORS),
        ("Settings/ChangeSettings", ""),
        ("Drills/StartDrill BackupDamage/ReportDamage", "backup"),
        ("Traces/ListTraces Traces/GetTrace", ANY),
        ("History/Fetch Tables/Statistics", MONITORS),
        ("Cluster/Flush Cluster/Compact Cluster/Verify", "repair"),
        ("Repair/List Repair/Status Repair/Watch Repair/GetSchedule", MONITORS),
        ("Repair/Start Repair/Pause Repair/Resume Repair/Cancel Repair/SetSchedule", "repair"),
        ("Cluster/CreateSnapshot Cluster/RemoveSnapshot", "backup"),
        ("Backup/CreateBackup Backup/PauseBackup Backup/ResumeBackup Backup/CancelBackup", "backup"),
        ("Restore/PlanRestore Restore/RunRestore Restore/CancelRestore", "restore"),
        ("Roles/CreateRole Roles/DropRole Roles/SetPassword Roles/GrantRights Roles/RevokeRights", ""),
        ("RoleAccess/ChangeRole Certificates/ListCertificates", ""),
        ("Certificates/RevokeCertificate Certificates/ReinstateCertificate", ""),
        ("JoinTokens/Create JoinTokens/List JoinTokens/Revoke", ""),
        ("InstantRestore/SwitchRestore", "restore"),
        ("Rewind/ListRewinds", MONITORS),
        ("Rewind/PlanRewind Rewind/RunRewind", "restore"),
        ("Limits/GetLimits", MONITORS),
        ("Limits/SetQuota Limits/RemoveQuota Limits/SetAdaptiveLimit", ""),
        ("Top/Sample", ""),
        ("Workload/RankStatements Workload/ListClients", MONITORS),
        ("PartitionRewind/Plan PartitionRewind/Run Revert/Plan Revert/Run", "restore"),
        ("Undo/PlanUndo Undo/RunUndo", "restore"),
        ("Join/Join", ANY),
        ("Clock/ResumeWrites Upgrade/Finish", ""),
        ("Ring/ListNodes Ring/Plan Ring/Status", MONITORS),
        ("Ring/Apply Ring/Abort RingSize/SetTarget RingSize/Park RegionSalvage/Run", ""),
    ] {
        cells.extend(rpcs.split(' ').map(|rpc| (rpc, Vec::new(), allowed)));
    }
    cells
}

/// The package and the `Service/Method` of every RPC of the client port.
fn rpcs() -> Vec<(String, String)> {
    let sets = [
        trefoil_proto::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut rpcs = Vec::new();
    for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
        for service in file.service.iter().filter(|service| !service.name().starts_with("Peer")) {
            let names = service.method.iter().map(|method| format!("{}/{}", service.name(), method.name()));
            rpcs.extend(names.map(|name| (file.package().to_owned(), name)));
        }
    }
    rpcs
}

/// Passes encoded messages through.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

/// Sends one message, and waits for the first one of the response.
async fn call(caller: &Caller, path: &str, message: Vec<u8>) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(caller.clone());
    grpc.ready().await.unwrap();
    let response = grpc.streaming(timed(tokio_stream::once(message)), path.parse().unwrap(), Raw).await?;
    response.into_inner().message().await.map(drop)
}

/// Checks all cells for a caller with this role, or without an identity.
pub(super) async fn check_cells(caller: &Caller, role: Option<&str>) {
    let cells = cells();
    for (package, rpc) in rpcs() {
        assert!(cells.iter().any(|(name, ..)| *name == rpc), "add {rpc} to the cells");
        for (_, message, allowed) in cells.iter().filter(|(name, ..)| *name == rpc) {
            let expected = match role {
                _ if rpc.starts_with("Health/") || rpc == "Join/Join" => None,
                None => Some(Code::Unauthenticated),
                Some(role) if role == "root" || allowed.split(' ').any(|allowed| allowed == role) => None,
                Some(_) => Some(Code::PermissionDenied),
            };
            let result = call(caller, &format!("/{package}.{rpc}"), message.clone()).await;
            let refusals = [Code::Unauthenticated, Code::PermissionDenied, Code::Unimplemented, Code::Internal];
            let found = result.as_ref().err().map(Status::code).filter(|code| refusals.contains(code));
            assert_eq!(found, expected, "{rpc} as {role:?}: {result:?}");
        }
    }
    let expected = if role.is_some() { Code::Unimplemented } else { Code::Unauthenticated };
    assert_eq!(code(call(caller, "/trefoil.v1.Peer/Call", Vec::new()).await), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_admits_exactly_the_roles_with_its_right() {
    let secured = Secured::one_node().await;
    secured.apply("CREATE KEYSPACE other").await;
    check_cells(&without_login(secured.channel(1)), None).await;
    check_cells(&login(secured.channel(1), "root", "a wrong password"), None).await;
    check_cells(&secured.caller("root"), Some("root")).await;
    for (role, grants) in roles() {
        secured.create(role, &grants).await;
        check_cells(&secured.caller(role), Some(role)).await;
    }
}

const SCHEMA: &str = "CREATE TYPE app.inner_part (a int); CREATE TYPE app.outer_part (b frozen<inner_part>);
    CREATE TYPE app.unused (c int); ALTER TABLE app.kv ADD parts list<frozen<outer_part>>;
    CREATE TABLE app.salaries (k bigint PRIMARY KEY, v bigint); CREATE KEYSPACE hidden";

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_protected_however_it_is_named() {
    let secured = Secured::one_node().await;
    secured.apply(SCHEMA).await;
    secured.create("app", &[on_table(Right::Read, "kv"), on_table(Right::Write, "kv")]).await;
    for key in 0..3_i64 {
        secured.root.insert("app.salaries").key("k", key).value("v", key).send().await.unwrap();
    }
    let all = SchemaClient::new(secured.caller("root")).describe(v1::DescribeRequest::default()).await.unwrap();
    let id_of = |name| all.get_ref().tables.iter().find(|table| table.name == name).unwrap().id.clone();
    let named = |name: &str, id| TableRef { keyspace: "app".to_owned(), name: name.to_owned(), id, version: 0 };
    let scan = |table, paging_state| v1::ReadRequest {
        table: Some(table),
        target: Some(Target::Scan(v1::TokenScan::default())),
        page_rows: 1,
        paging_state,
        ..read_request(0, Consistency::One)
    };
    let mut data = DataClient::new(secured.caller("app"));
    for (table, expected) in [
        (named("kv", Bytes::new()), Code::Ok),
        (TableRef { id: id_of("kv"), ..TableRef::default() }, Code::Ok),
        (named("salaries", Bytes::new()), Code::PermissionDenied),
        (named("missing", Bytes::new()), Code::PermissionDenied),
        (TableRef { id: id_of("salaries"), ..TableRef::default() }, Code::PermissionDenied),
        (named("salaries", id_of("kv")), Code::PermissionDenied),
        (named("kv", id_of("salaries")), Code::FailedPrecondition),
    ] {
        assert_eq!(code(data.read(scan(table.clone(), Bytes::new())).await), expected, "{table:?}");
    }
    let first = DataClient::new(secured.caller("root")).read(scan(named("salaries", Bytes::new()), Bytes::new())).await;
    let paging_state = first.unwrap().into_inner().paging_state;
    assert_eq!(
        code(data.read(scan(named("salaries", Bytes::new()), paging_state.clone())).await),
        Code::PermissionDenied
    );
    assert_eq!(code(data.read(scan(named("kv", Bytes::new()), paging_state)).await), Code::InvalidArgument);

    let allowed = write_request(7, 7, Consistency::One).mutation.unwrap();
    let denied = v1::Mutation { table: Some(named("salaries", Bytes::new())), ..allowed.clone() };
    let batch = v1::BatchRequest { mutations: vec![allowed, denied], ..v1::BatchRequest::default() };
    assert_eq!(code(data.batch(batch).await), Code::PermissionDenied);
    assert!(data.read(read_request(7, Consistency::One)).await.unwrap().into_inner().rows.is_empty());

    // The client library works with these rights alone, and is shown nothing else.
    let client = secured.client("app").await;
    client.insert("app.kv").key("k", 1_i64).value("v", 2_i64).send().await.unwrap();
    assert_eq!(client.table("app.salaries").await.unwrap_err().code(), Code::PermissionDenied);
    let schema = client.schema().await.unwrap();
    assert_eq!(schema.tables.iter().map(|(_, table)| &table.name).collect::<Vec<_>>(), ["kv"]);
    assert_eq!(schema.keyspaces.iter().map(|keyspace| &keyspace.name).collect::<Vec<_>>(), ["app"]);
    assert_eq!(schema.types.keys().map(|(_, name)| name).collect::<Vec<_>>(), ["inner_part", "outer_part"]);
    let ring = ClusterClient::new(secured.caller("app")).ring(v1::RingRequest {}).await.unwrap().into_inner();
    assert_eq!(ring.keyspaces.iter().map(|keyspace| &keyspace.name).collect::<Vec<_>>(), ["app"]);
    assert_eq!(client.roles().await.unwrap().iter().map(|role| &role.name).collect::<Vec<_>>(), ["app"]);
}
