//! A table with a column of every type: what is written comes back from every node, before and after all were down, by
//! its type and as the bytes that were stored; rows come in the order of a key made of other values. What `trefoil` is
//! given as JSON it prints again to the letter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::TryStreamExt;
use tokio::process::Command;
use trefoil_client::{Client, Row, Value};
use trefoil_model::Type;
use trefoil_proto::v1::Consistency::{All, Quorum};

use crate::cluster::Cluster;

const TYPES: [&str; 2] = [
    "CREATE TYPE app.address (street text, number int, floors frozen<set<tinyint>>)",
    "CREATE TYPE app.\"Person\" (name text, homes frozen<list<address>>)",
];

const TABLE: &str = "CREATE TABLE app.every (
    k frozen<tuple<int, text>>, c1 frozen<list<int>>, c2 frozen<address>, c3 frozen<map<text, boolean>>, c4 vector<int, 2>,
    s set<text> static,
    t_ascii ascii, t_text text, t_blob blob, t_boolean boolean, t_tinyint tinyint, t_smallint smallint, t_int int,
    t_bigint bigint, t_varint varint, t_decimal decimal, t_float float, t_double double, t_date date, t_time time,
    t_timestamp timestamp, t_duration duration, t_uuid uuid, t_timeuuid timeuuid, t_inet inet,
    f_list frozen<list<text>>, f_set frozen<set<decimal>>, f_map frozen<map<timeuuid, frozen<list<duration>>>>,
    f_tuple tuple<int, frozen<\"Person\">, inet>, f_user frozen<\"Person\">, v_float vector<float, 3>, v_text vector<text, 2>,
    m_list list<double>, m_set set<bigint>, m_map map<frozen<address>, text>, m_user address,
    PRIMARY KEY (k, c1, c2, c3, c4)
) WITH CLUSTERING ORDER BY (c1 DESC, c2 ASC, c3 DESC, c4 ASC)";

/// A value of any type that is not trivial.
fn sample(ty: &Type, seed: i64) -> Value {
    let inside = |at: usize| ty.part(at).map(|part| sample(part, seed + at as i64)).unwrap();
    match ty {
        Type::Ascii => Value::Text(format!("a{seed}")),
        Type::Text => Value::Text(format!("é\0{seed}")),
        Type::Blob => Value::Blob(vec![0, 255, seed as u8].into()),
        Type::Boolean => Value::Boolean(seed % 2 == 0),
        Type::Float => Value::Float(seed as f32 / 4.0),
        Type::Double => Value::Double(-0.1 * seed as f64),
        Type::VarInt => Value::VarInt((i128::from(i64::MIN) * 7 + i128::from(seed)).into()),
        Type::Decimal => Value::Decimal { scale: 3, unscaled: (-1_000 + seed).into() },
        Type::Duration => Value::Duration { months: 1, days: 2, nanos: seed },
        Type::Uuid => Value::Uuid(uuid::Uuid::from_u128(seed as u128)),
        Type::TimeUuid => Value::Uuid(uuid::Uuid::from_u128(1 << 76 | seed as u128)),
        Type::Inet => Value::Inet("2001:db8::1".parse().unwrap()),
        Type::List { .. } => Value::List(vec![inside(0), inside(1), inside(0)]),
        Type::Set { .. } => Value::Set(vec![inside(1), inside(0), inside(1)]),
        Type::Map { .. } => Value::Map(vec![(inside(2), inside(3)), (inside(0), inside(1))]),
        Type::Tuple(elements) => Value::Tuple((0..elements.len()).map(|at| (at != 1).then(|| inside(at))).collect()),
        Type::User { definition, .. } => {
            Value::Tuple((0..definition.fields.len()).map(|at| (at != 1).then(|| inside(at))).collect())
        }
        Type::Vector { dimension, .. } => Value::List((0..usize::from(*dimension)).map(inside).collect()),
        // Integers of all widths, dates, times.
        _ => Value::Integer(seed),
    }
}

/// The value in its one form.
fn canonical(value: &Value, ty: &Type) -> Value {
    Value::decode(ty, &value.encode(ty).unwrap()).unwrap().unwrap()
}

async fn write(client: &Client, seed: i64) {
    let view = client.table("app.every").await.unwrap();
    let mut write = client.insert("app.every").consistency(All);
    for column in &view.table.columns {
        // One partition; the static column is written by each row alike.
        let seed = if matches!(column.name.as_str(), "k" | "s") { 1 } else { seed };
        write = write.value(&column.name, sample(&column.ty, seed));
    }
    write.send().await.unwrap();
}

async fn rows(client: &Client) -> Vec<Row> {
    let key = (1i32, None::<String>);
    client.select("app.every").key("k", key).consistency(Quorum).stream().try_collect().await.unwrap()
}

async fn everything_is_there(cluster: &Cluster) {
    for id in cluster.ids() {
        let endpoint = cluster.endpoints().swap_remove(id as usize - 1);
        let client = Client::builder([endpoint]).connect().await.unwrap();
        let view = client.table("app.every").await.unwrap();
        let rows = rows(&client).await;
        assert_eq!(rows.len(), 3, "by node {id}");
        // The first clustering column descends.
        for (row, seed) in rows.iter().zip([7, 6, 5]) {
            for (column, value) in view.table.columns.iter().zip(row.values().unwrap()) {
                let seed = if matches!(column.name.as_str(), "k" | "s") { 1 } else { seed };
                assert_eq!(value, Some(canonical(&sample(&column.ty, seed), &column.ty)), "{} by {id}", column.name);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_every_type_come_back_from_every_node_and_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    for statement in TYPES.into_iter().chain([TABLE]) {
        cluster.door(1).apply(statement).await.unwrap();
    }
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    for seed in [6, 5, 7] {
        write(&client, seed).await;
    }
    everything_is_there(&cluster).await;
    client.flush(Some("app.every")).await.unwrap();
    write(&client, 6).await;
    cluster.kill_all();
    cluster.start_all().await;
    everything_is_there(&cluster).await;

    let row = rows(&Client::builder(cluster.endpoints()).connect().await.unwrap()).await.remove(0);
    assert_eq!(row.get::<Vec<f32>>("v_float").unwrap(), [7.0 / 4.0, 2.0, 9.0 / 4.0]);
    assert_eq!(row.get::<BTreeSet<i64>>("m_set").unwrap(), BTreeSet::from([7, 8]));
    assert_eq!(row.get::<Vec<f64>>("m_list").unwrap().len(), 3);
    type Key = (Option<String>, Option<i32>, BTreeSet<i8>);
    let keys: BTreeMap<Key, String> = row.get("m_map").unwrap();
    assert_eq!(keys.len(), 2);
}

/// In the place of stored bytes: there are none, and null comes back.
const NOTHING: &str = "nothing";

/// Values of the non-key columns of `app.every`, in order: the JSON of `docs/data-model.md`, and the CQL bytes
/// that are stored. The n-th of each column are the n-th row; where a column has no more it is null.
const VALUES: &[(&str, &[(&str, &str)])] = &[
    ("t_ascii", &[(r#""""#, ""), (r#""~""#, "7e"), (r#""\"\\\n""#, "225c0a")]),
    ("t_text", &[(r#""""#, ""), (r#""é\u0000""#, "c3a900"), (r#""𝄞""#, "f09d849e")]),
    ("t_blob", &[(r#""0x""#, ""), (r#""0x00ff""#, "00ff")]),
    ("t_boolean", &[("false", "00"), ("true", "01")]),
    ("t_tinyint", &[("-128", "80"), ("127", "7f"), ("0", "00")]),
    ("t_smallint", &[("-32768", "8000"), ("32767", "7fff"), ("-1", "ffff")]),
    ("t_int", &[("-2147483648", "80000000"), ("2147483647", "7fffffff"), ("-1", "ffffffff")]),
    (
        "t_bigint",
        &[
            ("-9223372036854775808", "8000000000000000"),
            ("9223372036854775807", "7fffffffffffffff"),
            ("9007199254740993", "0020000000000001"),
        ],
    ),
    (
        "t_varint",
        &[
            (r#""-170141183460469231731687303715884105729""#, "ff7fffffffffffffffffffffffffffffff"),
            (r#""170141183460469231731687303715884105728""#, "0080000000000000000000000000000000"),
            (r#""0""#, "00"),
        ],
    ),
    (
        "t_decimal",
        &[
            (r#""-1e2147483648""#, "80000000 ff"),
            (r#""1e-2147483647""#, "7fffffff 01"),
            (r#""-12.50""#, "00000002 fb1e"),
            (r#""0""#, "00000000 00"),
        ],
    ),
    (
        "t_float",
        &[
            ("-3.4028235e38", "ff7fffff"),
            ("3.4028235e38", "7f7fffff"),
            ("1e-45", "00000001"),
            ("-0.0", "80000000"),
            (r#""NaN""#, "7fc00000"),
            (r#""Infinity""#, "7f800000"),
            (r#""-Infinity""#, "ff800000"),
        ],
    ),
    (
        "t_double",
        &[
            ("-1.7976931348623157e308", "ffefffffffffffff"),
            ("1.7976931348623157e308", "7fefffffffffffff"),
            ("5e-324", "0000000000000001"),
            ("-0.0", "8000000000000000"),
            (r#""NaN""#, "7ff8000000000000"),
            (r#""Infinity""#, "7ff0000000000000"),
            (r#""-Infinity""#, "fff0000000000000"),
        ],
    ),
    (
        "t_date",
        &[
            (r#""-5877641-06-23""#, "00000000"),
            (r#""+5881580-07-11""#, "ffffffff"),
            (r#""0000-01-01""#, "7ff50558"),
            (r#""1969-12-31""#, "7fffffff"),
            (r#""1970-01-01""#, "80000000"),
            (r#""9999-12-31""#, "802cc0a0"),
        ],
    ),
    (
        "t_time",
        &[
            (r#""00:00:00""#, "0000000000000000"),
            (r#""23:59:59.999999999""#, "00004e94914effff"),
            (r#""10:00:00.5""#, "000020be0503a500"),
        ],
    ),
    (
        "t_timestamp",
        &[
            (r#""-292275055-05-16T16:47:04.192Z""#, "8000000000000000"),
            (r#""+292278994-08-17T07:12:55.807Z""#, "7fffffffffffffff"),
            (r#""0000-01-01T00:00:00Z""#, "ffffc77590fba000"),
            (r#""1969-12-31T23:59:59.999Z""#, "ffffffffffffffff"),
            (r#""9999-12-30T21:59:59.999Z""#, "0000e677cc8ba2ff"),
        ],
    ),
    (
        "t_duration",
        &[
            (r#""-178956970y8mo2147483648d2562047h47m16s854ms775us808ns""#, "f0ffffffff f0ffffffff ffffffffffffffffff"),
            (r#""178956970y7mo2147483647d2562047h47m16s854ms775us807ns""#, "f0fffffffe f0fffffffe fffffffffffffffffe"),
            (r#""0s""#, "00 00 00"),
        ],
    ),
    (
        "t_uuid",
        &[
            (r#""00000000-0000-0000-0000-000000000000""#, "00000000000000000000000000000000"),
            (r#""ffffffff-ffff-ffff-ffff-ffffffffffff""#, "ffffffffffffffffffffffffffffffff"),
        ],
    ),
    (
        "t_timeuuid",
        &[
            (r#""00000000-0000-1000-8000-000000000000""#, "00000000000010008000000000000000"),
            (r#""ffffffff-ffff-1fff-bfff-ffffffffffff""#, "ffffffffffff1fffbfffffffffffffff"),
        ],
    ),
    (
        "t_inet",
        &[
            (r#""0.0.0.0""#, "00000000"),
            (r#""255.255.255.255""#, "ffffffff"),
            (r#""::""#, "00000000000000000000000000000000"),
            (r#""2001:db8::1""#, "20010db8000000000000000000000001"),
        ],
    ),
    ("f_list", &[("[]", "00000000"), (r#"["","é"]"#, "00000002 00000000 00000002 c3a9")]),
    (
        "f_set",
        &[
            ("[]", "00000000"),
            (
                r#"["-1e2147483648","0.0","1e-2147483647"]"#,
                "00000003 00000005 80000000ff 00000005 0000000100 00000005 7fffffff01",
            ),
        ],
    ),
    (
        "f_map",
        &[
            ("{}", "00000000"),
            (
                r#"{"00000000-0000-1000-8000-000000000000":["-1d","0s"]}"#,
                "00000001 00000010 00000000000010008000000000000000 00000012 00000002 00000003 000100 00000003 000000",
            ),
        ],
    ),
    (
        "f_tuple",
        &[
            ("[null,null,null]", "ffffffff ffffffff ffffffff"),
            (
                r#"[-1,{"name":"x","homes":[]},"10.0.0.1"]"#,
                "00000004 ffffffff 0000000d 00000001 78 00000004 00000000 00000004 0a000001",
            ),
        ],
    ),
    (
        "f_user",
        &[
            (r#"{"name":null,"homes":null}"#, ""),
            (
                r#"{"name":"","homes":[{"street":"s","number":null,"floors":[-128,127]}]}"#,
                "00000000 00000023 00000001 0000001b 00000001 73 ffffffff 0000000e 00000002 00000001 80 00000001 7f",
            ),
        ],
    ),
    ("v_float", &[(r#"[-0.0,"NaN","Infinity"]"#, "80000000 7fc00000 7f800000")]),
    ("v_text", &[(r#"["","é"]"#, "00 02c3a9")]),
    // Of what is not frozen nothing is left without an element.
    (
        "m_list",
        &[
            ("[]", NOTHING),
            (
                r#"[1.5,-0.0,"-Infinity"]"#,
                "00000003 00000008 3ff8000000000000 00000008 8000000000000000 00000008 fff0000000000000",
            ),
        ],
    ),
    (
        "m_set",
        &[
            ("[]", NOTHING),
            (
                "[-9223372036854775808,0,9223372036854775807]",
                "00000003 00000008 8000000000000000 00000008 0000000000000000 00000008 7fffffffffffffff",
            ),
        ],
    ),
    (
        "m_map",
        &[
            ("{}", NOTHING),
            (
                r#"{"{\"street\":null,\"number\":1,\"floors\":null}":"x"}"#,
                "00000001 0000000c ffffffff 00000004 00000001 00000001 78",
            ),
        ],
    ),
    (
        "m_user",
        &[
            (r#"{"street":null,"number":null,"floors":null}"#, NOTHING),
            (r#"{"street":"","number":-1,"floors":[]}"#, "00000000 00000004 ffffffff 00000004 00000000"),
        ],
    ),
];

/// A row of [`VALUES`].
struct Sample {
    /// As `trefoil put` takes it.
    put: String,
    /// As `trefoil get` prints it.
    got: String,
    /// Its columns, with their bytes in hex; `None` is null.
    stored: Vec<(&'static str, Option<String>)>,
}

impl Sample {
    /// The last one is null in all columns.
    fn all() -> Vec<Sample> {
        let rows = VALUES.iter().map(|(_, values)| values.len()).max().unwrap();
        (0..=rows).map(Sample::of).collect()
    }

    fn of(place: usize) -> Sample {
        let partition = r#"{"k":[7,null],"c1":[],"c2":{"street":null,"number":null,"floors":null},"c3":{}"#;
        let key = format!(r#"{partition},"c4":[{place},-1],"s":["","a"]"#);
        let mut sample = Sample { put: key.clone(), got: key, stored: Vec::new() };
        for (column, values) in VALUES {
            let (json, hex) = values.get(place).copied().unwrap_or(("null", NOTHING));
            let bytes = (hex != NOTHING).then(|| hex.replace(' ', ""));
            sample.put += &format!(",\"{column}\":{json}");
            sample.got += &format!(",\"{column}\":{}", bytes.as_ref().map_or("null", |_| json));
            sample.stored.push((*column, bytes));
        }
        sample.put.push('}');
        sample.got.push('}');
        sample
    }
}

/// What the command `trefoil` prints. Cargo makes it beside the node where the tests of the client are run too, not for
/// those of the server alone.
pub async fn run_trefoil(cluster: &Cluster, arguments: &[&str]) -> String {
    let program = Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil");
    assert!(program.exists(), "{} is missing: cargo build -p trefoil-client makes it", program.display());
    let mut command = Command::new(program);
    command.args(arguments).env("TREFOIL_ENDPOINT", cluster.endpoints().join(",")).kill_on_drop(true);
    let output = command.output().await.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

async fn json_is_there(cluster: &Cluster) {
    let (samples, printed) = (Sample::all(), run_trefoil(cluster, &["get", "app.every", r#"{"k":[7,null]}"#]).await);
    let expected: Vec<&str> = samples.iter().map(|sample| sample.got.as_str()).collect();
    assert_eq!(printed.lines().collect::<Vec<_>>(), expected);
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    let rows = client.select("app.every").key("k", (7i32, None::<String>)).all().await.unwrap();
    assert_eq!(rows.len(), samples.len());
    for (row, sample) in rows.iter().zip(&samples) {
        for (column, expected) in &sample.stored {
            let stored = row.bytes(column).unwrap().map(|bytes| hex(&bytes));
            assert_eq!(stored, *expected, "{column} of {}", sample.put);
        }
    }
    let counted = r#"{"k":-1,"low":-9223372036854775808,"high":9223372036854775807,"untouched":null}"#;
    assert_eq!(run_trefoil(cluster, &["get", "app.counted", r#"{"k":-1}"#]).await, format!("{counted}\n"));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Least and greatest values, empty ones, null, what is no number, days before 1970: from memory, from files, and after
/// all nodes were killed.
#[tokio::test(flavor = "multi_thread")]
async fn values_of_every_type_are_got_as_the_json_that_was_put() {
    let mut cluster = Cluster::start(1).await;
    let counters = "CREATE TABLE app.counted (k int PRIMARY KEY, low counter, high counter, untouched counter)";
    for statement in TYPES.into_iter().chain([TABLE, counters]) {
        cluster.door(1).apply(statement).await.unwrap();
    }
    for sample in Sample::all() {
        assert_eq!(run_trefoil(&cluster, &["put", "app.every", &sample.put]).await, "");
    }
    let adds = ["low=-9223372036854775808", "high=9223372036854775807"];
    run_trefoil(&cluster, &[&["increment", "app.counted", r#"{"k":-1}"#], &adds[..]].concat()).await;
    json_is_there(&cluster).await;
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    client.flush(None).await.unwrap();
    json_is_there(&cluster).await;
    cluster.kill_all();
    cluster.start_all().await;
    json_is_there(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_a_column_is_refused_by_name_and_reason() {
    let cluster = Cluster::start(1).await;
    for (columns, reason) in [
        (
            "k int primary key, v list<frozen<missing>>",
            "column v has type list<frozen<missing>>: type app.missing does not exist",
        ),
        ("k list<int> primary key", "column k of type list<int> cannot be in a key: the type must be frozen"),
        ("k tuple<int, duration> primary key", "cannot be in a key: durations cannot be ordered"),
        ("k counter primary key", "column k of type counter cannot be in a key"),
        ("k int primary key, c counter, v int", "column c is a counter but column v is not"),
    ] {
        let status = cluster.door(1).apply(&format!("CREATE TABLE app.bad ({columns})")).await.unwrap_err();
        let text = format!("{status:?}");
        assert!(text.contains(reason), "{columns}: {text}");
    }
}

fn address(road: &str, number: Option<i64>, zip: Option<&str>) -> Value {
    let text = |text: &str| Value::Text(text.to_owned());
    Value::Tuple(vec![Some(text(road)), number.map(Value::Integer), zip.map(text)])
}

/// Rows written before and after the type has grown, as each node answers them.
async fn addresses_are_whole(cluster: &Cluster) {
    for endpoint in cluster.endpoints() {
        let client = Client::builder([endpoint.clone()]).connect().await.unwrap();
        let Type::User { definition, .. } =
            client.table("app.users").await.unwrap().table.column("home").unwrap().ty.clone()
        else {
            panic!("it is a user-defined type")
        };
        let names: Vec<&str> = definition.fields.iter().map(|field| field.name.as_str()).collect();
        assert_eq!(names, ["road", "number", "zip"], "by {endpoint}");
        for (id, zip) in [(1, None), (2, Some("8001"))] {
            let select = client.select("app.users").key("id", id).consistency(All);
            let row = select.one().await.unwrap().unwrap();
            let whole = address("Bahnhof", Some(7), zip);
            // Of the first row one field was set after the type had grown.
            let home = if id == 1 { address("Bahnhof", Some(7), Some("3000")) } else { whole.clone() };
            assert_eq!(row.get::<Value>("home").unwrap(), home, "row {id} by {endpoint}");
            assert_eq!(row.get::<Value>("past").unwrap(), Value::List(vec![whole.clone(), whole.clone()]));
            let at = Value::Map(vec![(Value::Text("work".to_owned()), whole)]);
            assert_eq!(row.get::<Value>("others").unwrap(), at, "row {id} by {endpoint}");
        }
    }
}

/// One node is down while the type grows and a field gets another name.
#[tokio::test(flavor = "multi_thread")]
async fn a_type_grows_under_everything_that_is_made_of_it() {
    let mut cluster = Cluster::start(1).await;
    for statement in [
        "CREATE TYPE app.address (street text, number int)",
        "CREATE TYPE app.place (x int, y int)",
        "CREATE TABLE app.users (id int PRIMARY KEY, home address, past list<frozen<address>>,
                                 others map<text, frozen<address>>)",
        "CREATE TABLE app.placed (k frozen<place> PRIMARY KEY, v int)",
    ] {
        cluster.door(1).apply(statement).await.unwrap();
    }
    let write = async |client: &Client, id: i32, value: Value| {
        let write = client.insert("app.users").key("id", id).value("home", value.clone());
        let write = write.value("past", Value::List(vec![value.clone(), value.clone()]));
        let others = Value::Map(vec![(Value::Text("work".to_owned()), value)]);
        write.value("others", others).consistency(Quorum).send().await.unwrap();
    };
    let client = Client::builder(cluster.endpoints()).connect().await.unwrap();
    let before = Value::Tuple(vec![Some(Value::Text("Bahnhof".to_owned())), Some(Value::Integer(7))]);
    write(&client, 1, before).await;
    client.flush(Some("app.users")).await.unwrap();
    cluster.kill(2);
    cluster.door(1).apply("ALTER TYPE app.address ADD zip text").await.unwrap();
    cluster.door(3).apply("ALTER TYPE app.address RENAME street TO road").await.unwrap();
    let endpoints = [1, 3].map(|id| cluster.node(id).place.client.to_string());
    let client = Client::builder(endpoints).connect().await.unwrap();
    write(&client, 2, address("Bahnhof", Some(7), Some("8001"))).await;
    let zip = client.update("app.users").key("id", 1).set_element("home", "zip", "3000");
    zip.consistency(Quorum).send().await.unwrap();
    cluster.start_one(2).await;
    addresses_are_whole(&cluster).await;
    for (statement, reason) in [
        ("ALTER TYPE app.place ADD z int", "primary key"),
        ("ALTER TYPE app.address ADD zip text", "zip"),
        ("DROP TYPE app.address", "users"),
    ] {
        let refused = cluster.door(2).apply(statement).await.unwrap_err();
        assert!(refused.message.contains(reason), "{statement}: {refused:?}");
    }
    client.flush(Some("app.users")).await.unwrap();
    cluster.kill_all();
    cluster.start_all().await;
    addresses_are_whole(&cluster).await;
}
