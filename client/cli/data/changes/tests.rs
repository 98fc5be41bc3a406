//! The lines, the cursor file and the delivery, on scripted streams.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use trefoil_driver::changes::{ChangeBatch, ChangeBatches, ResetReason};
use trefoil_model::Type;
use trefoil_proto::convert::types::result_column;
use trefoil_proto::convert::value;
use trefoil_proto::v1;
use trefoil_proto::v1::change_event::Kind;

use super::cursor_file::{CursorFile, Position, parse, print, start};
use super::exec::Exec;
use super::first_snapshot::Keys;
use super::lines::{Form, Lines};
use super::relay::{Relay, Resume, Until};

/// A cursor file of version 1. Later releases must read it, so never change it.
const GOLDEN: &str = "trefoil changes cursor 1\ncursor b25l\nkey 7 eyJwIjoxfQ==\nbd4c84f2e5a1f1c5\n";

fn text(text: &'static str) -> v1::Value {
    value::raw(text.into())
}

fn event(kind: Kind, values: &[&'static str]) -> v1::ChangeEvent {
    let mut values: Vec<v1::Value> = values.iter().copied().map(text).collect();
    if matches!(kind, Kind::Row | Kind::StaticRow) {
        values.resize(4, v1::Value::default());
    }
    v1::ChangeEvent { kind: kind.into(), vnode: 7, values, ..v1::ChangeEvent::default() }
}

fn reset(reason: ResetReason) -> v1::ChangeEvent {
    v1::ChangeEvent { reason: reason.into(), ..event(Kind::Reset, &[]) }
}

/// Of the table `(p text, c text, s text STATIC, m map<text, text>)`. Only the cursor "end" has caught up.
fn batch(events: Vec<v1::ChangeEvent>, cursor: &'static str) -> ChangeBatch {
    let map = Type::Map { key: Arc::new(Type::Text), value: Arc::new(Type::Text), frozen: false };
    let mut columns = ["p", "c", "s"].map(|name| result_column(name, &Type::Text)).to_vec();
    columns.push(result_column("m", &map));

    let schema = v1::ChangeSchema {
        columns,
        partition_columns: 1,
        clustering_columns: 1,
        static_columns: 1,
        descending: vec![true],
    };
    let wire = v1::ChangeBatch {
        schema: Some(schema),
        events,
        cursor: cursor.into(),
        complete_through_us: if cursor == "end" { 2 } else { 1 },
        started_at_us: 2,
        ..v1::ChangeBatch::default()
    };
    ChangeBatch::from_wire(wire, None).unwrap()
}

fn scripted(batches: Vec<ChangeBatch>) -> ChangeBatches {
    Box::pin(stream::iter(batches.into_iter().map(Ok::<ChangeBatch, trefoil_driver::Error>)))
}

fn no_resume() -> Resume {
    Box::new(|_| panic!("the call was closed"))
}

fn lines(form: Form) -> Lines {
    Lines::new(&"k.t".parse().unwrap(), form, false)
}

fn at(cursor: &'static str) -> Position {
    Position { cursors: vec![cursor.into()], keys: Keys::new() }
}

async fn relay(directory: &Path, command: &str) -> Relay {
    let file = CursorFile::open(&directory.join("cursor")).unwrap();
    let command = format!("cd '{}' || exit; {command}", directory.display());
    let exec = Exec::open(&command, file.events_path()).await.unwrap();
    Relay {
        lines: lines(Form::RowKeys),
        exec: Some(exec),
        file: Some(file),
        position: Position::default(),
        json: false,
    }
}

fn saved(relay: &Relay) -> Position {
    start(relay.file.as_ref(), &[]).unwrap()
}

#[test]
fn every_kind_of_event_has_its_envelope() {
    let range = v1::ClusteringRange { from: vec![text("z")], from_exclusive: true, ..v1::ClusteringRange::default() };
    let marker = v1::ChangedCell { timestamp_us: 3, ..v1::ChangedCell::default() };
    let cleared = v1::ChangedCell { column: Some(3), deleted: true, ..marker.clone() };
    let element = v1::ChangedCell { column: Some(3), path: Some(text("x")), value: Some(text("y")), ..marker.clone() };
    let element_expiries = vec![v1::ElementExpiries { column: 3, expires_at_s: vec![9, 0] }];
    let cases = [
        (
            v1::ChangeEvent { element_expiries, ..event(Kind::Row, &["a", "b"]) },
            r#""u","before":null,"after":{"p":"a","c":"b","m":null},"elements_expire_at_s":{"m":[9,null]}"#,
        ),
        (reset(ResetReason::ColumnDropped), r#""reset","before":null,"after":null,"reason":"column_dropped""#),
        (
            v1::ChangeEvent { expires_at_s: vec![9, 9, 0, 0], ..event(Kind::Row, &["a\t", "b"]) },
            r#""u","before":null,"after":{"p":"a\t","c":"b","m":null},"expires_at_s":{"p":9,"c":9}"#,
        ),
        (event(Kind::StaticRow, &["a", "", "s"]), r#""static_row","before":null,"after":{"p":"a","s":"s"}"#),
        (event(Kind::DeleteRow, &["a", "b"]), r#""d","before":{"p":"a","c":"b"},"after":null"#),
        (event(Kind::DeletePartition, &["a"]), r#""delete_partition","before":{"p":"a"},"after":null"#),
        (
            v1::ChangeEvent { range: Some(range), ..event(Kind::DeleteRange, &["a"]) },
            concat!(
                r#""delete_range","before":{"p":"a"},"after":null,"#,
                r#""from":{"prefix":["z"],"exclusive":true},"to":null,"descending":[true]"#
            ),
        ),
        (
            v1::ChangeEvent { cells: vec![marker, cleared, element], ..event(Kind::Write, &["a", "b"]) },
            concat!(
                r#""write","before":null,"after":{"p":"a","c":"b"},"cells":[{"column":null,"timestamp_us":3},"#,
                r#"{"column":"m","deleted":true,"timestamp_us":3},"#,
                r#"{"column":"m","path":"x","value":"y","timestamp_us":3}]"#
            ),
        ),
    ];

    let source = r#""source":{"connector":"trefoil","keyspace":"k","table":"t","vnode":7,"snapshot":false}"#;
    for (event, expected) in cases {
        let line = lines(Form::VnodeKeys).of(&batch(vec![event], ""), 5).unwrap();
        assert_eq!(line, format!("7\t{{\"op\":{expected},{source},\"ts_ms\":5}}\n"));
    }
}

#[test]
fn a_readable_line_has_no_control_characters() {
    let deletion = v1::ChangeEvent { timestamp_us: 4, ..event(Kind::DeletePartition, &["\u{1b}\u{9b}\n"]) };
    let line = Lines::new(&"k.t".parse().unwrap(), Form::Readable, true).of(&batch(vec![deletion], ""), 0).unwrap();
    assert_eq!(line, "vnode 7: delete_partition {\"p\":\"\\u001b\\u009b\\n\"} timestamp_us=4\n");
}

#[test]
fn a_cursor_file_survives_an_editor_but_no_damage() {
    let position = Position { keys: Keys::from([(7, r#"{"p":1}"#.to_owned())]), ..at("one") };
    let text = print(&position);
    assert_eq!(text, GOLDEN);

    let windows = format!("\u{feff}{}\r\n", text.replace('\n', " \r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let bytes = text.trim_end().as_bytes();
    for variant in [bytes, windows.as_bytes(), utf16.as_slice()] {
        assert_eq!(parse(variant).as_ref(), Some(&position));
    }

    for (index, byte) in bytes.iter().enumerate() {
        let mut damaged = bytes.to_vec();
        damaged[index] = byte ^ 0x10;
        assert_eq!((parse(&damaged), parse(&bytes[..index])), (None, None), "byte {index}");
    }
    assert_eq!(parse(text.repeat(2).as_bytes()), None);
}

#[test]
fn cursor_files_are_checked_locked_and_joined() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let not_opened = |name: &str| CursorFile::open(&path(name)).err().unwrap().to_string();

    let own = CursorFile::open(&path("new")).unwrap();
    assert!(not_opened("new").contains("is in use"));
    assert!(not_opened("missing/new").starts_with("cannot write the cursor"));
    assert!(not_opened(".").contains("not a regular file"));

    let _running = CursorFile::open(&path("running")).unwrap();
    fs::write(path("empty"), "").unwrap();
    fs::write(path("other"), "text").unwrap();
    fs::write(path("early"), GOLDEN).unwrap();
    for (name, expected) in [
        ("running", "is in use"),
        ("empty", "is empty"),
        ("other", "is damaged"),
        ("early", "is incomplete"),
        ("missing", "cannot read"),
        ("new", "must name a new file"),
    ] {
        let error = start(Some(&own), &[path(name)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }

    for name in ["a", "b"] {
        CursorFile::open(&path(name)).unwrap().save(&at(name)).unwrap();
    }
    assert_eq!(start(Some(&own), &[path("a"), path("b")]).unwrap().cursors, ["a", "b"]);
    own.save(&at("later")).unwrap();
    assert_eq!(start(Some(&own), &[path("a"), path("b")]).unwrap(), at("later"));
}

#[tokio::test]
async fn a_command_that_fails_or_does_not_read_leaves_the_cursor() {
    for (command, expected) in [("cat > out; exit 3", "exit status: 3"), ("true", "read only 0 of 19 bytes")] {
        let directory = tempfile::tempdir().unwrap();
        let mut relay = relay(directory.path(), command).await;
        let batches = vec![batch(Vec::new(), "one"), batch(vec![event(Kind::DeleteRow, &["a", "b"])], "end")];

        let error = relay.run(scripted(batches), no_resume(), Until::CaughtUp).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(saved(&relay), at("one"));
    }
}

#[tokio::test]
async fn a_delivery_that_hangs_closes_the_call_at_a_cursor_and_repeats_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut relay = relay(directory.path(), "cat >> out; until test -e resumed; do sleep 0.01; done").await;
    let deletion = |c, cursor| batch(vec![event(Kind::DeleteRow, &["a", c])], cursor);

    // The cursor after the second event arrives only when the delivery hangs already.
    let late = async move {
        tokio::time::sleep(super::relay::HUNG_DELIVERY_AFTER * 2).await;
        Ok(deletion("3", "three"))
    };
    let first_call = scripted(vec![deletion("1", "one"), deletion("2", "")]).chain(stream::once(late));

    let marker = directory.path().join("resumed");
    let resume: Resume = Box::new(move |cursor| {
        assert_eq!(cursor, "three");
        tokio::time::resume();
        fs::write(&marker, "").unwrap();
        scripted(vec![deletion("4", "end")])
    });
    tokio::time::pause();
    relay.run(Box::pin(first_call), resume, Until::CaughtUp).await.unwrap();

    let expected = ["1", "2", "3", "4"].map(|c| format!("{{\"p\":\"a\",\"c\":\"{c}\"}}\t\n")).concat();
    assert_eq!(fs::read_to_string(directory.path().join("out")).unwrap(), expected);
    assert_eq!(saved(&relay), at("end"));
}

#[tokio::test]
async fn batches_are_gathered_up_to_an_event_without_a_row_key() {
    for last in [event(Kind::DeletePartition, &["a"]), reset(ResetReason::Replaced)] {
        let directory = tempfile::tempdir().unwrap();
        let mut relay = relay(directory.path(), "cat >> out; echo >> runs").await;
        let mut batches = vec![batch(vec![event(Kind::DeleteRow, &["a", "b"])], "one"); 50];
        batches.push(batch(vec![last], "end"));

        let error = relay.run(scripted(batches), no_resume(), Until::CaughtUp).await.unwrap_err().to_string();
        assert!(error.contains("an empty topic with a new cursor file"), "{error}");
        assert_eq!(saved(&relay), at("one"));

        let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(read("out"), "{\"p\":\"a\",\"c\":\"b\"}\t\n".repeat(50));
        // Two, unless a command has ended before this thread looks at it.
        assert!(read("runs").len() < 25);
    }
}

#[tokio::test]
async fn a_repeated_first_reset_removes_the_rows_that_were_delivered() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = |c, cursor| batch(vec![reset(ResetReason::Start), event(Kind::Row, &["a", c])], cursor);
    let key = |c: &str| format!(r#"{{"p":"a","c":"{c}"}}"#);

    let mut relay = relay(directory.path(), "cat >> out; test -e healthy").await;
    relay.run(scripted(vec![snapshot("1", "one")]), no_resume(), Until::CaughtUp).await.unwrap_err();
    assert_eq!(saved(&relay), Position { cursors: Vec::new(), keys: Keys::from([(7, key("1"))]) });

    // After a restart, one call fails before its cursor. The next has a cursor before it reaches the vnode.
    fs::write(directory.path().join("healthy"), "").unwrap();
    relay.lines = lines(Form::RowKeys);
    let mut failed = snapshot("2", "");
    failed.started_at_us = Some(1);
    let batches = vec![failed, batch(Vec::new(), "two"), snapshot("3", "end")];
    relay.run(scripted(batches), no_resume(), Until::CaughtUp).await.unwrap();
    assert_eq!(saved(&relay), at("end"));

    let out = fs::read_to_string(directory.path().join("out")).unwrap();
    let messages = out.lines().map(|line| line.split_once('\t').unwrap());
    let has_value: Vec<_> = messages.map(|(key, value)| (key.to_owned(), !value.is_empty())).collect();
    let expected = [("1", true), ("1", false), ("2", true), ("1", false), ("2", false), ("3", true)];
    assert_eq!(has_value, expected.map(|(c, has_value)| (key(c), has_value)));
}

#[test]
fn people_see_a_first_reset_only_if_it_discards_earlier_lines() {
    let start = || reset(ResetReason::Start);
    let resets = |form, events| {
        let text = lines(form).of(&batch(events, ""), 0).unwrap();
        text.lines().map(|line| line.contains("reset")).collect::<Vec<_>>()
    };

    assert_eq!(resets(Form::Readable, vec![start(), start(), event(Kind::Row, &["a", "b"]), start()]), [false, true]);
    assert_eq!(resets(Form::Readable, vec![start(), reset(ResetReason::Replaced)]), [true]);
    assert_eq!(resets(Form::Json, vec![start()]), [true]);
}
