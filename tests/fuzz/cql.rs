//! The targets for CQL: statements with their bound values, and the native protocol.

use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use trefoil_cql::execution::{BoundValue, Options};
use trefoil_cql::native::{Compression, Decoder, Framing, Request};
use trefoil_cql::statement::{Plan, prepare};
use trefoil_cql::syntax::{self, Expr, Parsed};
use trefoil_cql::term::{Binder, Context};
use trefoil_cql::{json, select};
use trefoil_meta::cql::{Script, Settings};
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Level, Member, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::value::validate;
use trefoil_model::{Table, TableId, Type, VnodeBits};
use uuid::Uuid;

/// Separates a statement from its values, and these from each other. UTF-8 never contains it.
const SEPARATOR: u8 = 0xfe;

/// A table with a column of every type.
pub const SCHEMA: &str = "CREATE TYPE ks.address (street text, \"Zip\" int);
    CREATE TABLE ks.t (k int, c int, d2 int, ti tinyint, si smallint, i int, bi bigint, vi varint, de decimal, f float,
        db double, a ascii, tx text, bl blob, bo boolean, dt date, tm time, ts timestamp, du duration, u uuid,
        tu timeuuid, ip inet, l list<int>, s set<text>, m map<int, text>, fm frozen<map<text, list<double>>>,
        tp tuple<int, text>, ad address, v vector<float, 2>, z int, PRIMARY KEY (k, c, d2));";

/// A row with all columns but `z`.
pub const ROW: &str = r#"{"k": 1, "c": 2, "d2": 3, "ti": 127, "si": -300, "i": 7, "bi": 9223372036854775807,
    "vi": 123456789012345678901234567890, "de": "10.50", "f": 1.5, "db": 0.1, "a": "abc", "tx": "héllo", "bl": "0xcafe",
    "bo": true, "dt": "2020-01-31", "tm": "08:12:54.123", "ts": "2020-01-31 04:05:06.789Z", "du": "1mo2d3h",
    "u": "123e4567-e89b-42d3-a456-426614174000", "tu": "50554d6e-29bb-11e5-b345-feff819cdc9f", "ip": "::1",
    "l": [3, 1, 2], "s": ["b", "a", "c"], "m": {"1": "one", "2": "two"}, "fm": {"x": [1.0]}, "tp": [1, null],
    "ad": {"street": "High", "\"Zip\"": 12}, "v": [3, 4]}"#;

/// Statements that can all be prepared. The spaces let a mutation replace single tokens.
const STATEMENTS: &[&str] = &[
    "SELECT JSON DISTINCT k , token ( k ) FROM ks . t WHERE token ( k ) > -5 AND token ( k ) <= ? LIMIT :n",
    "SELECT count ( * ) , avg ( de ) , max ( tx ) AS \"X\" FROM t WHERE k IN ( 1 , 2 ) GROUP BY k , c",
    "SELECT * FROM t WHERE k = 1 AND ( c , d2 ) IN ( ( 1 , 2 ) , ( ? , 4 ) ) ORDER BY c DESC PER PARTITION LIMIT 2",
    "SELECT writetime ( m [ 1 ] ) , ttl ( i ) FROM t WHERE s CONTAINS 'a' AND m [ 1 ] = $$x$$ ALLOW FILTERING ;",
    "SELECT - ( de * vi - 1e-3 ) / ( bi % si + ti ) , f / db , exp ( de ) , log10 ( vi ) , round ( f ) FROM t",
    "SELECT ts + 1y2mo , dt - P2W , floor ( ts , du , '2000-01-31 04:05+0100' ) , floor ( tm , 1h ) FROM t",
    "SELECT CAST ( db AS decimal ) , CAST ( tu AS date ) , CAST ( ip AS text ) , blob_as_int ( 0x00000001 ) FROM t",
    "SELECT ad . street , s [ 'a' .. 'b' ] , [ i , z ] , ( map < int , text > ) { i : tx } , to_json ( fm ) FROM t",
    "SELECT collection_sum ( l ) , map_keys ( m ) , mask_inner ( tx , 1 , -2 ) , mask_default ( ad ) , a + tx FROM t",
    "SELECT similarity_cosine ( v , [ 1 , NaN ] ) , max_timeuuid ( -9223372036854775808 ) , ( bo , u , bl ) FROM t",
    "INSERT INTO t ( k , c , d2 , tp , ad , tu , fm ) VALUES ( 1 , 2 , ? , ( 1 , NULL ) , { street : ? } , now ( ) , ? ) \
     USING TTL 5 AND TIMESTAMP 2147483647",
    "INSERT INTO t JSON ' { \"k\" : 1 , \"c\" : 2 , \"d2\" : \"3\" , \"m\" : { \"1\" : \"x\" } , \"de\" : 1.5e300 , \
     \"tp\" : [ 1 , null ] , \"du\" : \"P0001-02-03T04:05:06\" , \"dt\" : \"+5881580-07-11\" } ' DEFAULT UNSET",
    "UPDATE t SET l = [ 1 ] + l , s -= { 'a' } , m [ 2 ] = 'b' , ad . street = ? , v = from_json ( '[1,2]' ) , \
     vi = ( int ) 1 + 2 WHERE k = 1 AND c IN ? AND d2 = 0",
    "BEGIN UNLOGGED BATCH DELETE l [ 0 ] , i FROM t WHERE k = 1 AND c = 2 AND d2 = 3 ; /* x */ DELETE FROM t \
     USING TIMESTAMP ? WHERE k = 1 AND c >= 2 APPLY BATCH",
    "BEGIN BATCH UPDATE t SET l [ 0 ] = 1 , l = [ 2 ] + l WHERE k = 1 AND c = 2 AND d2 = 3 IF i = ? AND l [ 1 ] IN ? AND \
     de >= 1.5 AND m CONTAINS KEY 1 AND ad . street != NULL ; INSERT INTO t ( k , c , d2 ) VALUES ( 1 , 0 , 0 ) \
     IF NOT EXISTS APPLY BATCH",
    "CREATE ROLE IF NOT EXISTS 'r' WITH PASSWORD = 'p' AND LOGIN = true",
    "GRANT SELECT , MODIFY PERMISSION ON KEYSPACE ks TO r",
    "LIST ALL PERMISSIONS ON ALL KEYSPACES OF r NORECURSIVE",
    "DESCRIBE ONLY KEYSPACE ks WITH INTERNALS",
];

const FRAMINGS: [Framing; 5] = [
    Framing::Plain,
    Framing::Compressed(Compression::Lz4),
    Framing::Compressed(Compression::Snappy),
    Framing::Segments { is_lz4: false },
    Framing::Segments { is_lz4: true },
];

static CLUSTER: LazyLock<Arc<ClusterState>> = LazyLock::new(|| {
    let zone = Zone { region: "local".into(), name: "a".into() };
    let members = vec![Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }];
    let birth = BootstrapRecord { cluster: Uuid::nil(), name: "fuzz".into(), vnode_bits: VnodeBits::DEFAULT, members };
    let empty = initial_state(&birth, Level::NEWEST).expect("a cluster");
    let text = format!("CREATE KEYSPACE ks WITH replication = {{'local': 1}}; {SCHEMA}");
    let script = Script::parse(&text, &Settings::default());
    trefoil_cluster::ddl::dry_run(&script, &empty, &Default::default(), || TABLE, |_, _| Ok(())).state.into()
});

const TABLE: TableId = TableId(Uuid::from_u128(1));

pub fn statement_samples() -> Vec<Vec<u8>> {
    let values = [SEPARATOR, 0, 0, 0, 1, SEPARATOR, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 2];
    STATEMENTS.iter().map(|text| [text.as_bytes(), &values].concat()).collect()
}

pub fn plain_json_sample() -> Vec<u8> {
    ROW.replace("0xcafe", "yv4=").replace(r#"\"Zip\""#, "Zip").into()
}

/// A value that is read from JSON must be written so that it is read back unchanged.
pub fn plain_json(data: &[u8]) {
    let Ok(document) = json::plain::parse(&String::from_utf8_lossy(data)) else { return };
    for column in &CLUSTER.schema().table(TABLE).expect("the table exists").columns {
        let Ok(value) = json::plain::value(&column.ty, &document[&*column.name]) else { continue };

        let mut text = String::new();
        json::plain::write_row(&mut text, [("v", &column.ty, value.as_ref())].into_iter()).expect("a valid value");
        if column.ty == Type::Blob {
            text = text.replacen(": \"", ": \"base64:", 1);
        }
        let again = json::plain::parse(&text).and_then(|row| json::plain::value(&column.ty, &row["v"]));
        assert_eq!(again.expect("what it wrote itself"), value, "{text}");
    }
}

/// Prepares a statement, and runs it as far as that needs no storage.
pub fn cql_statement(data: &[u8]) {
    let mut pieces = data.split(|byte| *byte == SEPARATOR);
    let text = String::from_utf8_lossy(pieces.next().unwrap_or_default());
    let Ok(parsed) = syntax::parse(&text) else { return };
    let given = pieces.map(|value| BoundValue::Bytes(Bytes::copy_from_slice(value)));
    let values = given.chain([BoundValue::Unset]).chain(std::iter::repeat(BoundValue::Null));
    let options = Options::new(values.take(parsed.markers.len()).collect(), 1_767_225_600_000_000);
    evaluate_selectors(
        parsed,
        &Context { values: &options.values, now_us: options.now_us, meter: &Default::default() },
    );
    match prepare(&CLUSTER, Some("ks"), &text).map(|statement| statement.plan) {
        Ok(Plan::Select(select)) if select.system_table().is_none() => {
            drop(select::Execution::start(select, &CLUSTER, options));
        }
        Ok(Plan::Modify(modification)) => drop(modification.start(&CLUSTER, &options, &[])),
        Ok(Plan::Batch(batch)) => drop(batch.start(&CLUSTER, &options, &[])),
        Ok(_) => {}
        Err(error) => assert!(!error.message.contains(char::is_control), "{error:?}"),
    }
}

/// Each selector must fail or yield a value of the type that it declares.
fn evaluate_selectors(Parsed { statement, markers, .. }: Parsed, context: &Context) {
    static INPUTS: LazyLock<Vec<Option<Bytes>>> = LazyLock::new(|| {
        let table = CLUSTER.schema().table(TABLE).expect("the table");
        let row = json::columns(ROW.as_bytes(), table).expect("a row");
        table.columns.iter().map(|column| row.iter().find(|(id, _)| *id == column.id)?.1.clone()).collect()
    });
    let syntax::Statement::Select(select) = statement else { return };
    let table = CLUSTER.schema().table(TABLE).expect("the table");
    let types = CLUSTER.schema().types().map(|ty| ((ty.keyspace.clone(), ty.name.clone()), ty.clone())).collect();
    let mut binder = Binder::new(&types, &markers);
    binder.set_table("ks", table);
    for mut selector in select.selectors {
        columns_to_inputs(&mut selector.expr, table);
        let Ok((term, ty)) = binder.selector(&selector.expr) else { continue };
        let Ok(Some(value)) = term.select(context, &INPUTS) else { continue };
        let _ = json::row([("v", &ty, Some(&value))].into_iter());
        assert!(validate(&ty, &value).is_ok(), "{} yields no {ty}", selector.expr);
    }
}

fn columns_to_inputs(expr: &mut Expr, table: &Table) {
    if let Expr::Column(name) = expr
        && let Some(slot) = table.columns.iter().position(|column| column.name == *name)
    {
        *expr = Expr::Input { slot, ty: table.columns[slot].ty.clone(), name: name.clone() };
    }
    expr.children_mut().into_iter().for_each(|child| columns_to_inputs(child, table));
}

/// One request of each kind in each version, plain and compressed.
pub fn frame_samples() -> Vec<Vec<u8>> {
    let mut samples = Vec::new();
    for version in [3, 4, 5] {
        let flags = |flags: u8| if version < 5 { vec![flags] } else { vec![0, 0, 0, flags] };
        let (id, value): (&[u8], &[u8]) = (b"\0\x02id", b"\0\x01\0\0\0\x01v");
        let parameters = [&b"\0\x01"[..], &flags(0x3d), value, b"\0\0\0\x09\0\0\0\x01p\0\x08", &[1; 8]].concat();
        let text = [&[0, 0, 8, 0][..], &[b' '; 2_048]].concat();
        let bodies = [
            (0x01, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0".to_vec()),
            (0x05, Vec::new()),
            (0x07, [&text[..], &parameters].concat()),
            (0x09, b"\0\0\0\x01q\0\0\0\x01\0\x02ks".to_vec()),
            (0x0a, [id, if version < 5 { &[] } else { id }, &parameters].concat()),
            (0x0b, b"\0\x01\0\x0dSCHEMA_CHANGE".to_vec()),
            (0x0d, [&b"\x01\0\x02\0\0\0\0\x01q"[..], value, b"\x01", id, value, b"\0\x01", &flags(0)].concat()),
            (0x0f, b"\0\0\0\x04\0u\0p".to_vec()),
        ];
        for (opcode, body) in bodies {
            let envelope = [&[version, 0, 0, 1, opcode][..], &(body.len() as u32).to_be_bytes(), &body].concat();
            let suits = |framing: &Framing| {
                *framing == Framing::Plain || matches!(framing, Framing::Compressed(_)) == (version < 5)
            };
            samples
                .extend(FRAMINGS.into_iter().filter(suits).map(|framing| framing.wrap(envelope[..].into()).to_vec()));
        }
    }
    samples.dedup();
    samples
}

/// Decodes the bytes in each framing: as they are, and as the content of intact segments or compressed bodies.
pub fn cql_frame(data: &[u8]) {
    for framing in FRAMINGS {
        for input in [data.into(), framing.wrap(data.into())] {
            assert_eq!(
                requests(framing, &input, usize::MAX),
                requests(framing, &input, 7),
                "reads were cut differently"
            );
        }
    }
}

/// How many requests are decoded if the bytes arrive in pieces of this size.
fn requests(framing: Framing, data: &[u8], piece_bytes: usize) -> usize {
    let (mut decoder, mut input, mut count) = (Decoder::default(), BytesMut::new(), 0);
    decoder.set_framing(framing);
    decoder.end_handshake();
    for piece in data.chunks(piece_bytes) {
        input.extend_from_slice(piece);
        loop {
            match decoder.next(&mut input) {
                Ok(Some(envelope)) => {
                    count += usize::from(Request::decode(&envelope).is_ok());
                }
                Ok(None) => break,
                Err(fault) if fault.is_fatal => return count,
                Err(_) => {}
            }
        }
    }
    count
}

/// Whether the bytes are one request in some framing.
pub fn is_request(data: &[u8]) -> bool {
    FRAMINGS.into_iter().any(|framing| requests(framing, data, usize::MAX) == 1)
}

/// Whether the bytes begin with a statement that can be prepared.
pub fn is_statement(data: &[u8]) -> bool {
    let text = data.split(|byte| *byte == SEPARATOR).next().unwrap_or_default();
    prepare(&CLUSTER, Some("ks"), &String::from_utf8_lossy(text)).is_ok()
}
