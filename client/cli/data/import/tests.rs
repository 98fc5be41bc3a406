//! The reading of files: lines, faults, rejects.

#![allow(clippy::unwrap_used, reason = "tests")]

mod dialects;
mod layouts;

use std::io::Write;

use trefoil_model::Value;

use super::source::{Chunk, NumberedRow};
use super::*;
use crate::terminal::fault::Stopped;
use crate::values::json::tests::table;
use crate::values::row::{Given, RowInput};

const HEADER: &str = "q,p,d,c,s\n";

/// The line that is bad, if it is one, and why.
type Bad = (Option<u64>, String);

/// What the thread hands on of a file: rows, how it ended, and how many lines it left out.
fn read(name: &str, content: &[u8], skip: u64, rejects: Rejects) -> (Vec<NumberedRow>, Option<Bad>, u64) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, content).unwrap();
    let format = if name.contains("csv") { Format::Csv } else { Format::Jsonl };
    let mut options = CsvOptions::default();
    options.style.null = "NA".to_owned();
    let source = Source::open(&path, format, table().into(), &options, skip).unwrap();
    let ticks = Cell::new(0);
    let clock = move || ticks.replace(ticks.get() + 1);
    let (mut chunks, thread) = source.start(clock, rejects, Progress::of_file(0));
    let (mut rows, mut bad) = (Vec::new(), None);
    while let Some(chunk) = chunks.blocking_recv() {
        match chunk {
            Chunk::Rows(more) => rows.extend(more),
            Chunk::Bad(input) => bad = Some((input.line, input.fault.to_string())),
        }
    }
    (rows, bad, thread.join().unwrap())
}

fn none() -> Rejects {
    Rejects::new(0, None)
}

fn lines(rows: &[NumberedRow]) -> Vec<u64> {
    rows.iter().map(|row| row.line).collect()
}

#[test]
fn rows_come_with_their_lines_and_rising_timestamps() {
    let mut content = HEADER.to_owned();
    for at in 0..1_000 {
        content += &format!("1,x{},{at},2013-01-31,NA\n", at % 3);
    }
    let (rows, bad, _) = read("rows.csv", content.as_bytes(), 0, none());
    assert_eq!(bad, None);
    assert_eq!(lines(&rows), (2..1_002).collect::<Vec<_>>());
    assert!(rows.iter().map(|row| row.timestamp_us).eq(0..1_000));
    let given = |value: i64| Given::Value(Value::Integer(value));
    let mut first = vec![Given::Value(Value::Text("x0".to_owned())), given(1), given(15_736), given(0), Given::Null];
    first.extend(vec![Given::Unset; 4]);
    assert_eq!(rows[0].row, RowInput::new(&table(), first).unwrap());
}

#[test]
fn write_times_do_not_hide_counters() {
    let mut table = table();
    table.columns.iter_mut().find(|column| column.name == "s").unwrap().ty = Type::Counter;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "q,p,s,writetime(*)\n1,1,3,1000\n").unwrap();
    let source = Source::open(file.path(), Format::Csv, table.into(), &CsvOptions::default(), 0).unwrap();
    let (mut chunks, _) = source.start(|| 1, none(), Progress::of_file(0));
    let Some(Chunk::Rows(rows)) = chunks.blocking_recv() else { panic!("the row was refused") };
    assert!(rows[0].plan.is_none() && rows[0].row.cells[0].1 == Some(Value::Integer(3)));
}

#[test]
fn packed_files_are_unpacked() {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(b"{\"p\":\"x\",\"q\":1,\"s\":1.5}\n\n{\"p\":\"x\",\"q\":2,\"s\":2}").unwrap();
    let mut packed = packer.finish().unwrap();
    let (rows, bad, _) = read("rows.jsonl.gz", &packed, 0, none());
    assert_eq!((lines(&rows), bad), (vec![1, 3], None));
    packed.truncate(packed.len() / 2);
    let (_, bad, _) = read("rows.jsonl.gz", &packed, 0, none());
    let (line, reason) = bad.unwrap();
    assert!(line.is_none() && reason.starts_with("cannot read the file"), "{reason}");
}

#[test]
fn a_bad_line_ends_the_reading_with_its_number_and_column() {
    let content = format!("{HEADER}1,x,1,2013-01-31,1.5\n1,y,2,2013-02-30,NA\n1,z,3,2013-01-31,1\n");
    let (rows, bad, _) = read("rows.csv", content.as_bytes(), 0, none());
    assert_eq!(lines(&rows), [2]);
    assert_eq!(bad, Some((Some(3), "column c: 2013-02-30 is not a calendar date".to_owned())));
    // And so it goes on.
    let (rows, bad, _) = read("rows.csv", content.as_bytes(), 3, none());
    assert_eq!((lines(&rows), bad), (vec![4], None));
}

#[test]
fn bad_lines_are_refused_for_what_they_are() {
    let cases: [(&[u8], &str); 5] = [
        (b"1,x\n", "expected 5 fields, found 2"),
        (b"1,x,1,NA,NA\n", "column c: key column must have a value"),
        (b"NA,x,1,2013-01-31,NA\n", "column q: key column must have a value"),
        (
            b"1,\xff,1,2013-01-31,NA\n",
            "column p: invalid UTF-8 at byte 0 of the field; name the file's encoding, such as --encoding windows-1252",
        ),
        (b"1,\"x,1,2013-01-31,NA\n", "unterminated quoted field"),
    ];
    for (line, reason) in cases {
        let (_, bad, _) = read("rows.csv", &[HEADER.as_bytes(), line].concat(), 0, none());
        assert_eq!(bad, Some((Some(2), reason.to_owned())));
    }
}

#[test]
fn forgiven_lines_are_kept_as_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let reject = directory.path().join("bad.csv");
    let content = format!("{HEADER}1,x,1\n1,y,2,2013-01-31,\"b\"\"ad\"\r\n1,z,3,2013-01-31,1\n1,last\n");
    let (rows, bad, count) =
        read("rows.csv", content.as_bytes(), 0, Rejects::new(2, Some(RejectFile::open(&reject, false).unwrap())));
    assert_eq!((lines(&rows), count), (vec![4], 2));
    assert_eq!(bad, Some((Some(5), "expected 5 fields, found 2".to_owned())));
    let kept = std::fs::read(&reject).unwrap();
    assert_eq!(String::from_utf8(kept).unwrap(), format!("{HEADER}1,x,1\n1,y,2,2013-01-31,\"b\"\"ad\"\r\n"));
}

#[test]
fn a_header_must_name_columns_and_the_whole_partition_key() {
    let cases = [
        ("", "the file is empty; expected a CSV header"),
        ("p,z\n", "column z: no such column in table flights"),
        ("p,q,p\n", "column p: appears twice in the header"),
        ("p,c,d\n", "column q: key column is missing from the header"),
    ];
    for (header, reason) in cases {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rows.csv");
        std::fs::write(&path, header).unwrap();
        let opened = Source::open(&path, Format::Csv, table().into(), &CsvOptions::default(), 0);
        let error = opened.err().unwrap().to_string();
        assert!(error.starts_with(reason), "{header:?}: {error}");
    }
}

#[test]
fn a_stop_says_how_to_go_on() {
    let stopped =
        Stopped { line: Some(17), reason: "column c: x".to_owned(), done_through: 16, rows: 15, needs_restart: false };
    assert_eq!(
        stopped.to_string(),
        "line 17: column c: x\n15 rows written; resume with --skip-lines 16 after fixing the line, \
         or skip it with --skip-lines 17"
    );
    let stopped =
        Stopped { line: None, reason: "interrupted".to_owned(), done_through: 3, rows: 2, needs_restart: false };
    assert_eq!(stopped.to_string(), "interrupted\n2 rows written; resume with --skip-lines 3");
}

#[test]
fn every_node_of_a_larger_cluster_gets_at_least_as_many_requests_at_a_time() {
    let zones =
        |nodes: u32| [ZoneOwners { owners: (0..1_024).map(|vnode| vnode % nodes).collect(), ..Default::default() }];
    assert_eq!([1, 2, 8, 96].map(|nodes| default_in_flight(&zones(nodes))), [64, 256, 2_048, 8_192]);
    assert_eq!(default_in_flight(&[]), 64);
}
