//! How version 3 differs from version 4. The types, values and codes are those of Cassandra 5.0.

use std::sync::Arc;

use bytes::BytesMut;
use trefoil_cql::execution::{BoundValue, ColumnSpec};
use trefoil_cql::native::ProtocolVersion::{V3, V4};
use trefoil_cql::native::{Envelope, Event, Framing, Parameters, Prepared, ProtocolVersion, Request, Response};
use trefoil_cql::system::{ChangeKind, SchemaChange, SchemaObject};
use trefoil_cql::{Error, ErrorKind, Replies, WriteType};
use trefoil_model::Type;

use super::{FRAMINGS, QUERIES, decoder, envelope, header, hex, verdict};

fn encoded(response: Response<'_>, version: ProtocolVersion, warnings: &[String]) -> BytesMut {
    let mut out = BytesMut::new();
    response.encode(version, 1, warnings, &mut out);
    out
}

fn column(name: &str, ty: Type) -> ColumnSpec {
    ColumnSpec { keyspace: "k".into(), table: "t".into(), name: name.to_owned(), ty }
}

#[test]
fn queries_are_read_as_in_version_4_and_the_connection_keeps_its_version() {
    for (framing, query) in FRAMINGS.into_iter().zip(QUERIES).take(3) {
        let (mut decoder, newer) = (decoder(framing), envelope(framing, query));
        let older = decoder.next(&mut hex(&query.replacen("04", "03", 1))).unwrap().unwrap();
        assert_eq!(older.version, V3);
        assert_eq!(Request::decode(&older).unwrap(), Request::decode(&newer).unwrap());
        let fault = decoder.next(&mut header(4, 0, 0)).unwrap_err();
        assert_eq!((fault.response[0], verdict(fault.clone())), (0x83, (0x0A, true)));
    }
}

#[test]
fn every_negative_length_is_null() {
    let execute = envelope(Framing::Plain, "030000010a00000015 00026964 0001 01 0003 ffffffff fffffffe fffffffd");
    let parameters = Parameters { consistency: 1, values: vec![BoundValue::Null; 3], ..Parameters::default() };
    assert_eq!(Request::decode(&execute), Ok(Request::Execute { id: b"id", metadata_id: None, parameters }));

    let batch = envelope(Framing::Plain, "030000010d00000012 01 0001 000000000171 0001 fffffffe 0001 00");
    for (version, value) in [(V3, BoundValue::Null), (V4, BoundValue::Unset)] {
        let batch = Envelope { version, ..batch.clone() };
        let Ok(Request::Batch(decoded)) = Request::decode(&batch) else { panic!("{version:?}") };
        assert_eq!(decoded.statements[0].1, [value]);
    }
}

#[test]
fn there_are_no_custom_payloads_or_warnings() {
    let options = envelope(Framing::Plain, "030400010500000002 0000");
    assert_eq!(Request::decode(&Envelope { version: V4, ..options.clone() }), Ok(Request::Options));
    assert_eq!(Request::decode(&options).unwrap_err().kind, ErrorKind::Protocol);
    assert_eq!(encoded(Response::Void, V3, &["w".to_owned()]), hex("830000010800000004 00000001"));
}

#[test]
fn a_prepared_statement_has_no_key_indexes_and_names_newer_types_by_class() {
    let types = [
        (Type::Date, "0011", "", "SimpleDate"),
        (Type::Time, "0012", "", "Time"),
        (Type::SmallInt, "0013", "", "Short"),
        (Type::List { element: Arc::new(Type::TinyInt), frozen: false }, "0020 0014", "0020", "Byte"),
    ];
    for (ty, id, outer, class) in types {
        let (variables, columns) = (&[column("k", Type::Int)][..], &[column("c", ty)][..]);
        let prepared = Prepared { id: [7; 16], metadata_id: [8; 16], variables, partition_key: &[0], columns };
        let body = |version| encoded(Response::Prepared(prepared), version, &[]).split_off(9);
        let start = format!("00000004 0010{} 00000001 00000001", "07".repeat(16));
        let rest = "00016b 000174 00016b 0009 00000001 00000001 00016b 000174 000163";
        assert_eq!(body(V4), hex(&format!("{start} 00000001 0000 {rest} {id}")));

        let class = format!("org.apache.cassandra.db.marshal.{class}Type");
        let mut expected = hex(&format!("{start} {rest} {outer} 0000 {:04x}", class.len()));
        expected.extend_from_slice(class.as_bytes());
        assert_eq!(body(V3), expected);
    }
}

#[test]
fn errors_without_a_code_become_timeouts_or_invalid() {
    let (replies, failures) = (Replies { consistency: 4, received: 1, required: 2 }, vec![([10, 0, 0, 1].into(), 0)]);
    let function = ErrorKind::FunctionFailure { keyspace: "k".into(), function: "f".into(), arguments: Vec::new() };
    for (kind, expected) in [
        (
            ErrorKind::ReadFailure { replies, failures: failures.clone(), data_present: true },
            "00001200 00016d 0004 00000001 00000002 01",
        ),
        (
            ErrorKind::WriteFailure { replies, failures, write_type: WriteType::Batch },
            "00001100 00016d 0004 00000001 00000002 00054241544348",
        ),
        (ErrorKind::CasWriteUnknown { replies }, "00001100 00016d 0004 00000001 00000002 0003434153"),
        (function, "00002200 00016d"),
    ] {
        assert_eq!(encoded(Response::Error(&Error::new(kind, "m")), V3, &[]).split_off(9), hex(expected));
    }
}

#[test]
fn an_event_differs_only_in_its_version() {
    let object = SchemaObject::Type("t".to_owned());
    let event = Event::Schema(SchemaChange { kind: ChangeKind::Created, keyspace: "k".to_owned(), object });
    let [older, newer] = [V3, V4].map(|version| encoded(Response::Event(&event), version, &[]));
    assert_eq!((older[0], &older[1..]), (0x83, &newer[1..]));
}
