//! A [`Connection`] over version 4 of the CQL native protocol, with prepared statements.

use std::collections::HashMap;
use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use trefoil_proto::v1::Consistency;

use super::connection::{Answer, Connection, Kind, Outgoing, PASSWORD, Reply, Request, Tenant};
use crate::wait::PATIENCE;

const VERSION: u8 = 4;
const HEADER_BYTES: usize = 9;
const READ_BYTES: usize = 64 << 10;

// Opcodes.
const ERROR: u8 = 0x00;
pub(super) const STARTUP: u8 = 0x01;
const RESULT: u8 = 0x08;
const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0a;
const AUTH_RESPONSE: u8 = 0x0f;

// Flags of EXECUTE.
const WITH_VALUES: u8 = 0x01;
const SKIP_METADATA: u8 = 0x02;

// Error codes.
const OVERLOADED: u32 = 0x1001;
const WRITE_TIMEOUT: u32 = 0x1100;
const READ_TIMEOUT: u32 = 0x1200;

/// The ID of each prepared statement, by its kind and table.
type Statements = HashMap<(Kind, &'static str), Bytes>;

pub(super) struct Frame {
    stream: i16,
    opcode: u8,
    has_warnings: bool,
    body: Bytes,
}

pub(super) async fn connect(node: SocketAddr, tenant: Tenant) -> Connection {
    let mut socket = tenant.dial(node).await.unwrap();
    call(&mut socket, STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0").await;
    if let Tenant::Role(role) = tenant {
        call(&mut socket, AUTH_RESPONSE, &long_string(&format!("\0{role}\0{PASSWORD}"))).await;
    }
    let mut statements = Statements::new();
    for table in ["kv", "other"] {
        for (kind, text) in [
            (Kind::Write, format!("INSERT INTO app.{table} (k, v) VALUES (?, ?)")),
            (Kind::Read, format!("SELECT v FROM app.{table} WHERE k = ?")),
            (Kind::Scan, format!("SELECT v FROM app.{table}")),
        ] {
            let mut result = call(&mut socket, PREPARE, &long_string(&text)).await;
            let _result_kind = result.get_u32();
            statements.insert((kind, table), take_short_bytes(&mut result));
        }
    }
    let (connection, outgoing) = Connection::new();
    tokio::spawn(exchange(outgoing, socket, statements));
    connection
}

/// Sends one request, which must succeed, and returns the body of its response.
pub(super) async fn call(socket: &mut TcpStream, opcode: u8, body: &[u8]) -> Bytes {
    let (mut output, mut input) = (BytesMut::new(), BytesMut::new());
    put_frame(&mut output, 0, opcode, body);
    socket.write_all(&output).await.unwrap();
    loop {
        if let Some(frame) = take_frame(&mut input) {
            assert_ne!(frame.opcode, ERROR, "{:?}", frame.body);
            return frame.body;
        }
        let count = timeout(PATIENCE, socket.read_buf(&mut input)).await.unwrap().unwrap();
        assert!(count > 0, "the node closed the connection");
    }
}

/// Runs until the connection is dropped or the socket closes.
async fn exchange(mut outgoing: Outgoing, mut socket: TcpStream, statements: Statements) -> Option<()> {
    let (mut reader, mut writer) = socket.split();
    let (mut output, mut input) = (BytesMut::new(), BytesMut::new());
    let (mut in_flight, mut batch) = (HashMap::<i16, Reply>::new(), Vec::new());
    let mut free_streams: Vec<i16> = (0..=i16::MAX).collect();
    loop {
        input.reserve(READ_BYTES);
        tokio::select! {
            count = outgoing.recv_many(&mut batch, free_streams.len()), if !free_streams.is_empty() => {
                (count > 0).then_some(())?;
                for (request, reply) in batch.drain(..) {
                    let stream = free_streams.pop().unwrap();
                    in_flight.insert(stream, reply);
                    put_frame(&mut output, stream, EXECUTE, &execute(&statements, request));
                }
            }
            written = writer.write_buf(&mut output), if !output.is_empty() => drop(written.ok()?),
            read = reader.read_buf(&mut input) => {
                read.ok().filter(|count| *count > 0)?;
                while let Some(frame) = take_frame(&mut input) {
                    let reply = in_flight.remove(&frame.stream).expect("one answer per request");
                    free_streams.push(frame.stream);
                    drop(reply.send(classify(frame)));
                }
            }
        }
    }
}

fn execute(statements: &Statements, Request { kind, table, key, level }: Request) -> Vec<u8> {
    let (id, mut body) = (&statements[&(kind, table)], Vec::with_capacity(64));
    body.put_u16(id.len() as u16);
    body.put_slice(id);
    body.put_u16(match level {
        Consistency::One => 1,
        Consistency::Quorum => 4,
        Consistency::All => 5,
        other => panic!("no test uses {other:?}"),
    });
    body.put_u8(WITH_VALUES | SKIP_METADATA);
    let values = match kind {
        Kind::Write => 2,
        Kind::Read => 1,
        Kind::Scan => 0,
    };
    body.put_u16(values);
    for _ in 0..values {
        body.put_u32(8);
        body.put_i64(key);
    }
    body
}

/// CQL errors have no field for the limit, the delay or the outcome, so these come from the message.
pub(super) fn classify(Frame { opcode, has_warnings, mut body, .. }: Frame) -> Answer {
    if opcode == RESULT {
        return Answer::Served;
    }
    assert_eq!(opcode, ERROR);
    for _ in 0..if has_warnings { body.get_u16() } else { 0 } {
        take_short_bytes(&mut body);
    }
    let (code, message) = (body.get_u32(), String::from_utf8(take_short_bytes(&mut body).to_vec()).unwrap());
    match (code, limit_with_delay(&message)) {
        (OVERLOADED, Some(limit)) => Answer::refused(limit),
        (WRITE_TIMEOUT | READ_TIMEOUT, _) if message.contains("before the request started") => Answer::Expired,
        (WRITE_TIMEOUT | READ_TIMEOUT, _) => Answer::TimedOut,
        _ => Answer::Failed(format!("{code:#06x}: {message}")),
    }
}

/// The limit in `... (LIMIT) ... retry in N ms`, if N is positive.
fn limit_with_delay(message: &str) -> Option<&str> {
    let (limit, rest) = message.split_once('(')?.1.split_once(')')?;
    let delay_ms: u32 = rest.split_once("retry in ")?.1.split_once(" ms")?.0.parse().ok()?;
    (delay_ms > 0).then_some(limit)
}

pub(super) fn put_frame(output: &mut BytesMut, stream: i16, opcode: u8, body: &[u8]) {
    output.put_slice(&[VERSION, 0]);
    output.put_i16(stream);
    output.put_u8(opcode);
    output.put_u32(body.len() as u32);
    output.put_slice(body);
}

/// Removes the first frame, if it is complete.
pub(super) fn take_frame(input: &mut BytesMut) -> Option<Frame> {
    let mut header = input.get(..HEADER_BYTES)?;
    let (version_and_flags, stream, opcode) = (header.get_u16(), header.get_i16(), header.get_u8());
    let has_warnings = version_and_flags & 0x08 != 0;
    let end = HEADER_BYTES + header.get_u32() as usize;
    (input.len() >= end).then(|| Frame {
        stream,
        opcode,
        has_warnings,
        body: input.split_to(end).freeze().slice(HEADER_BYTES..),
    })
}

pub(super) fn long_string(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

fn take_short_bytes(body: &mut Bytes) -> Bytes {
    let length = body.get_u16();
    body.split_to(length.into())
}
