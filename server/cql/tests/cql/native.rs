//! The codec of the native protocol. The golden requests and segments were encoded by the Python driver 3.30.

mod version_3;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::{any, prop_assert_eq, proptest};
use proptest::sample::select;
use trefoil_cql::execution::{BoundValue, ColumnSpec, Rows};
use trefoil_cql::native::{
    BODY_BYTES_MAX, Batch, BatchQuery, Compression, Decoder, Envelope, Fault, Framing, HANDSHAKE_BYTES_MAX, Metadata,
    Parameters, ProtocolVersion, Request, Response,
};
use trefoil_cql::syntax::BatchKind;
use trefoil_cql::{Error, ErrorKind, Replies, WriteType};
use trefoil_model::{Timestamp, Type};

const FRAMINGS: [Framing; 5] = [
    Framing::Plain,
    Framing::Compressed(Compression::Lz4),
    Framing::Compressed(Compression::Snappy),
    Framing::Segments { is_lz4: false },
    Framing::Segments { is_lz4: true },
];

/// One QUERY in each of [`FRAMINGS`]. A `~` stands for the 60 letters of its keyspace.
const QUERIES: [&str; 5] = [
    "040000010700000058 0000004055534520~ 00062c0000006400000001010000000000000007",
    "040100010700000027 000000589f000000405553452061010028f00500062c0000006400000001010000000000000007",
    "040100010700000023 5820000000405553452061ea01004c00062c0000006400000001010000000000000007",
    "640002f4a591 05000001070000005b 0000004055534520~ 00060000002c0000006400000001010000000000000007 e6dd4c82",
    "3000c800049f2a89 ff0305000001070000005b000000405553452061010028f00800060000002c00000064000000010100000000000000\
     07 186ae0c0",
];

const EXECUTE: &str = "050000010a0000001d 00026964 00026d64 0004 00000001 0003 0000000101 ffffffff fffffffe";
const BATCH: &str =
    "050000010d00000028 01 0002 0000000001710000 010002696400010000000102 0001 000000a0 0000000000000009 00016b";

fn hex(text: &str) -> BytesMut {
    let digits = text.replace('~', &"61".repeat(60)).replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

fn decoder(framing: Framing) -> Decoder {
    let mut decoder = Decoder::default();
    decoder.set_framing(framing);
    decoder.end_handshake();
    decoder
}

fn envelope(framing: Framing, text: &str) -> Envelope {
    decoder(framing).next(&mut hex(text)).unwrap().unwrap()
}

fn header(version: u8, flags: u8, length: usize) -> BytesMut {
    [version, flags, 0, 1, 7].into_iter().chain((length as u32).to_be_bytes()).collect()
}

fn version_of(framing: Framing) -> u8 {
    if matches!(framing, Framing::Segments { .. }) { 5 } else { 4 }
}

/// The error code of a fault's response, and whether it is fatal.
fn verdict(fault: Fault) -> (u32, bool) {
    (u32::from_be_bytes(fault.response[9..13].try_into().unwrap()), fault.is_fatal)
}

fn encoded(response: Response<'_>, version: ProtocolVersion, warnings: &[String]) -> BytesMut {
    let mut out = BytesMut::new();
    response.encode(version, 1, warnings, &mut out);
    out
}

#[test]
fn a_drivers_query_is_read_in_every_framing() {
    let text = format!("USE {}", "a".repeat(60));
    let parameters = Parameters {
        consistency: 6,
        page_size: Some(100),
        paging_state: Some(Bytes::from_static(&[1])),
        timestamp: Some(Timestamp(7)),
        ..Parameters::default()
    };
    for (framing, query) in FRAMINGS.into_iter().zip(QUERIES) {
        let expected = Request::Query { text: &text, parameters: parameters.clone() };
        assert_eq!(Request::decode(&envelope(framing, query)), Ok(expected), "{framing:?}");
    }
}

#[test]
fn a_drivers_execute_and_batch_are_read() {
    let value = |byte: u8| BoundValue::Bytes(vec![byte].into());
    let values = vec![value(1), BoundValue::Null, BoundValue::Unset];
    let parameters = Parameters { consistency: 4, values, ..Parameters::default() };
    let execute = Request::Execute { id: b"id", metadata_id: Some(b"md"), parameters };
    assert_eq!(Request::decode(&envelope(Framing::Plain, EXECUTE)), Ok(execute));

    let statements = vec![(BatchQuery::Text("q"), vec![]), (BatchQuery::Prepared(b"id"), vec![value(2)])];
    let parameters =
        Parameters { consistency: 1, timestamp: Some(Timestamp(9)), keyspace: Some("k"), ..Parameters::default() };
    let batch = Request::Batch(Batch { kind: BatchKind::Unlogged, statements, parameters });
    assert_eq!(Request::decode(&envelope(Framing::Plain, BATCH)), Ok(batch));
}

#[test]
fn every_truncated_body_is_a_protocol_error() {
    for text in [QUERIES[0], EXECUTE, BATCH] {
        let whole = envelope(Framing::Plain, text);
        for length in 0..whole.body.len() {
            let cut = Envelope { body: whole.body.slice(..length), ..whole.clone() };
            assert_eq!(Request::decode(&cut).unwrap_err().kind, ErrorKind::Protocol, "{length} bytes of {text}");
        }
    }
}

#[test]
fn every_damaged_bit_of_a_segment_is_fatal() {
    for (framing, query) in FRAMINGS.into_iter().zip(QUERIES).skip(3) {
        for bit in 0..8 * hex(query).len() {
            let mut damaged = hex(query);
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decoder(framing).next(&mut damaged).map_err(verdict), Err((0x0A, true)), "bit {bit}");
        }
    }
}

#[test]
fn errors_of_conditional_writes_have_the_fields_of_each_version() {
    let replies = Replies { consistency: 8, received: 1, required: 2 };
    let body =
        |kind: &ErrorKind, version| encoded(Response::Error(&Error::new(kind.clone(), "")), version, &[]).split_off(9);
    let (timeout, unknown) =
        (ErrorKind::WriteTimeout { replies, write_type: WriteType::Cas }, ErrorKind::CasWriteUnknown { replies });
    let old = hex("00001100 0000 0008 00000001 00000002 0003434153");
    assert_eq!([body(&timeout, ProtocolVersion::V4), body(&unknown, ProtocolVersion::V4)], [old.clone(), old]);
    assert_eq!(body(&timeout, ProtocolVersion::V5), hex("00001100 0000 0008 00000001 00000002 0003434153 0000"));
    assert_eq!(body(&unknown, ProtocolVersion::V5), hex("00001700 0000 0008 00000001 00000002"));
}

#[test]
fn segments_are_written_as_the_driver_writes_them() {
    let void = || encoded(Response::Void, ProtocolVersion::V5, &[]);
    assert_eq!(FRAMINGS[3].wrap(void()), hex("0d0002cf07f7 850000010800000004 00000001 1e43b5fd"));
    assert_eq!(FRAMINGS[4].wrap(void()), hex("0d0000000420b69c 850000010800000004 00000001 1e43b5fd"));
}

#[test]
fn rows_have_their_paging_state_before_their_columns() {
    let column = ColumnSpec { keyspace: "k".into(), table: "t".into(), name: "c".to_owned(), ty: Type::Duration };
    let mut rows = Rows::new(Arc::new([column]), vec![Some(Bytes::from_static(b"v")), None]);
    rows.paging_state = Some(Bytes::from_static(b"p"));
    let body = |metadata| encoded(Response::Rows(&rows, metadata), ProtocolVersion::V5, &[]).split_off(9);
    let (columns, values) = ("00016b 000174 000163 0015", "00000002 0000000176 ffffffff");
    assert_eq!(body(Metadata::Full), hex(&format!("00000002 00000003 00000001 0000000170 {columns} {values}")));
    assert_eq!(body(Metadata::Skipped), hex(&format!("00000002 00000006 00000001 0000000170 {values}")));
    let changed = format!("00000002 0000000b 00000001 0000000170 0010{} {columns} {values}", "07".repeat(16));
    assert_eq!(body(Metadata::Changed([7; 16])), hex(&changed));
}

#[test]
fn only_version_5_names_the_replicas_that_failed() {
    let replies = Replies { consistency: 4, received: 1, required: 2 };
    let failures = vec![([10, 0, 0, 1].into(), 0)];
    let error = Error::new(ErrorKind::WriteFailure { replies, failures, write_type: WriteType::Batch }, "m");
    let encode = |version| encoded(Response::Error(&error), version, &["w".to_owned()]);
    let start = "0001000177 00001500 00016d 0004 00000001 00000002 00000001";
    assert_eq!(encode(ProtocolVersion::V4), hex(&format!("840800010000000021 {start} 00054241544348")));
    assert_eq!(encode(ProtocolVersion::V5), hex(&format!("850800010000000028 {start} 040a000001 0000 00054241544348")));
}

#[test]
fn another_version_is_refused_in_the_words_that_drivers_match() {
    for (version, start) in [(2, "82 00 00 00"), (6, "85 00 0001 00"), (0x42, "85 00 0001 00")] {
        let fault = Decoder::default().next(&mut header(version, 0, 0)).unwrap_err();
        assert!(fault.is_fatal && fault.response.starts_with(&hex(start)), "{fault:?}");
        let text = format!("Invalid or unsupported protocol version ({version})");
        assert!(String::from_utf8_lossy(&fault.response).contains(&text), "{fault:?}");
    }
    let mut decoder = Decoder::default();
    decoder.next(&mut header(4, 0, 0)).unwrap().unwrap();
    assert_eq!(decoder.next(&mut header(5, 0, 0)).map_err(verdict), Err((0x0A, true)));
}

#[test]
fn sizes_are_refused_by_their_headers() {
    let early = Decoder::default().next(&mut header(4, 0, HANDSHAKE_BYTES_MAX + 1));
    assert_eq!(early.map_err(verdict), Err((0x0A, true)));

    let (mut plain, mut input) = (decoder(Framing::Plain), header(4, 0, BODY_BYTES_MAX + 1));
    assert_eq!(plain.next(&mut input).map_err(verdict), Err((0x2200, false)));
    for _ in 0..BODY_BYTES_MAX >> 20 {
        input.extend_from_slice(&vec![4; 1 << 20]);
        assert_eq!((plain.next(&mut input), input.len()), (Ok(None), 0));
    }
    input.extend_from_slice(&hex(&format!("04 {}", QUERIES[0])));
    assert_eq!(plain.next(&mut input), Ok(Some(envelope(Framing::Plain, QUERIES[0]))));

    for (framing, claim, code) in [(1, "7fffffff00", 0x2200), (1, "0100000000", 0x0A), (2, "ffffffff07", 0x2200)] {
        let mut input = header(4, 1, 5);
        input.extend_from_slice(&hex(claim));
        assert_eq!(decoder(FRAMINGS[framing]).next(&mut input).map_err(verdict), Err((code, false)), "{claim}");
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    #[test]
    fn wrapped_envelopes_are_read_back_however_the_bytes_arrive(
        framing in select(&FRAMINGS[..]),
        sizes in vec(select(&[0, 1, 600, 70_000, 131_062, 131_063, 300_000][..]), 1..5),
        pattern in vec(any::<u8>(), 1..2_000),
        step in 1..20_000usize,
    ) {
        let body = |size: &usize| Bytes::from(pattern.repeat(size / pattern.len() + 1)).slice(..*size);
        let bodies: Vec<Bytes> = sizes.iter().map(body).collect();
        let mut envelopes = BytesMut::new();
        for body in &bodies {
            envelopes.extend_from_slice(&header(version_of(framing), 0, body.len()));
            envelopes.extend_from_slice(body);
        }
        let (mut decoder, mut input, mut found) = (decoder(framing), BytesMut::new(), Vec::new());
        for chunk in framing.wrap(envelopes).chunks(step) {
            input.extend_from_slice(chunk);
            while let Some(envelope) = decoder.next(&mut input).unwrap() {
                found.push(envelope.body);
            }
        }
        prop_assert_eq!((found, input.len()), (bodies, 0));
    }
}
