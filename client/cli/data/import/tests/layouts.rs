//! An ordinary file gives the rows of a clean one; an ambiguous or oversized one gets a message that says why.

use std::io::{self, BufReader, Cursor, Read};
use std::path::Path;

use clap::Parser;
use trefoil_model::{Type, Value};

use crate::data::import::csv_file::{CsvFile, CsvOptions};
use crate::data::import::fuzz::table_of;
use crate::data::import::input::Input;
use crate::data::import::json_file::JsonFile;
use crate::data::import::source::Records;
use crate::values::json::tests::list;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: CsvOptions,
    #[arg(long)]
    jsonl: bool,
    #[arg(long, default_value_t = 0)]
    skip_lines: u64,
}

/// The column `my_note` of each row and all notices, or the first error.
fn read_input(input: Input, arguments: &str) -> Result<(Vec<String>, String), String> {
    let Arguments { options, jsonl, skip_lines } =
        Arguments::parse_from([""].into_iter().chain(arguments.split_whitespace()));
    let columns = [("my_note", Type::Text), ("nums", list(&Type::Int)), ("Ab", Type::Int), ("aB", Type::Int)];
    let (path, table) = (Path::new("-"), table_of(columns.map(|(name, ty)| (name.to_owned(), ty))).into());
    let mut records: Box<dyn Records> = match jsonl {
        true => Box::new(JsonFile::open(input, path, table, &options).map_err(|error| error.to_string())?),
        false => Box::new(CsvFile::open(input, path, table, &options, skip_lines).map_err(|error| error.to_string())?),
    };
    let mut notes = Vec::new();
    while let Some((line, row)) = records.next(skip_lines).map_err(|error| error.to_string())? {
        let row = row.map_err(|fault| format!("line {line}: {fault}"))?;
        notes.push(match &row.cells[0] {
            (1, Some(Value::Text(note))) => note.clone(),
            other => format!("{other:?}"),
        });
    }
    Ok((notes, std::iter::from_fn(|| records.notice()).collect()))
}

/// The result must not depend on how the bytes arrive.
fn read(bytes: &[u8], arguments: &str) -> Result<(Vec<String>, String), String> {
    let in_pieces = |size| read_input(Box::new(BufReader::with_capacity(size, Cursor::new(bytes.to_vec()))), arguments);
    assert_eq!(in_pieces(1), in_pieces(4096));
    in_pieces(4096)
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn ordinary_files_give_the_rows_of_a_clean_one() {
    const CLEAN: &str = "id,my_note\n1,fig\n2,é\n";
    const JSON: &str = "\u{feff}{\"id\":1,\"my_note\":\"fig\"}\r\r{\"id\":2,\"my_note\":\"é\"}";
    let text = |text: &str| text.as_bytes().to_vec();
    let cases = [
        (text(CLEAN), "", ""),
        (text(&CLEAN.replace(',', ";")), "", ""),
        (text(&CLEAN.replace(',', "\t")), "", ""),
        (text(&CLEAN.replace(',', "|")), "", ""),
        (text(&CLEAN.replace(',', "^")), "--delimiter ^", ""),
        (text(&CLEAN.replace('\n', "\r")), "", ""),
        (text(&CLEAN.replace('\n', "\r\r\n")), "", ""),
        (text(&CLEAN.replace('\n', ",,\r\n")), "", ""),
        (utf16(&format!("\u{feff}{CLEAN}"), u16::to_le_bytes), "--encoding cp1252", ""),
        (utf16(CLEAN, u16::to_be_bytes), "", ""),
        (b"id,my_note\n1,fig\n2,\xe9\n".to_vec(), "--encoding latin-1", ""),
        (text("\u{feff}\"ID \",My Note\n\n 1 ,fig\n,\n  \n\"\",\"\"\n2,é"), "", ""),
        (text("id, my_note\n1, fig \n2, \"é\"\n"), "", "spaces around fields are removed"),
        (text("\"Fruit, \"ripe\n;\nid;my_note\n1;fig\n2;é\n"), "", "skipped line 1 above the header"),
        (text("9,title\nid,my_note\n1,fig\n2,é\n"), "--skip-lines 1", ""),
        (text("1;fig;x\n2;é;y\n"), "--columns id,my_note,", ""),
        (text(CLEAN), "--columns id,my_note", ""),
        (text("extra,id,my_note\n0,1,fig\n1,2,é\n"), "--columns ,id,my_note", ""),
        (text("Nr,Text\n1,fig\n2,é\n"), "--columns id,my_note --skip-lines 1", ""),
        (text("1,,,fig,\r\n2,,,é,\r\n"), "--dialect cqlsh", ""),
        (text(CLEAN), "--dialect cqlsh", ""),
        (text(JSON), "--jsonl", ""),
        (utf16(JSON, u16::to_le_bytes), "--jsonl", ""),
    ];
    for (bytes, arguments, notice) in cases {
        let shown = String::from_utf8_lossy(&bytes).into_owned();
        let (notes, notices) = read(&bytes, arguments).unwrap_or_else(|error| panic!("{shown:?}: {error}"));
        assert_eq!(notes, ["fig", "é"], "{shown:?}");
        assert!(notices.contains(notice) && notices.is_empty() == notice.is_empty(), "{shown:?}: {notices}");
    }
}

#[test]
fn standard_files_keep_their_text_exactly() {
    let (notes, notices) = read(b"id,my_note\n1, a \n2,\"\"\n3,\n4,a\rb\n5,C:\\new\n6,'=1\n7,5\" disk;\n", "").unwrap();
    assert_eq!(notes, [" a ", "", "(1, None)", "a\rb", "C:\\new", "'=1", "5\" disk;"]);
    assert_eq!(notices, "");
    let json = r#"1,"{""path"": ""C:\\new""}""#;
    let (notes, _) = read(format!("id,my_note\n{json}\n").as_bytes(), "").unwrap();
    assert_eq!(notes, [r#"{"path": "C:\\new"}"#]);
    let (notes, notices) = read(b"\"id\",\"my_note\",\"Ab\"\n\"1\",\"\",\"\"\n", "").unwrap();
    assert!(notes == [""] && notices.contains("line 2: \"\" is stored as empty text"), "{notices}");
}

#[test]
fn ambiguous_files_are_refused_with_the_cause_and_the_option() {
    let cases: [(&[u8], &str, &str); 22] = [
        (b"1,fig\n", "", "the header is missing"),
        (b"id,extra,my_note\n", "", "pass --columns 'id,,my_note'"),
        (b"Title\nid;my_not\n", "", "column my_not: no such column"),
        (b"id,ab\n", "", "could be Ab or aB"),
        (b"1,fig\nid,my_note\n", "", "could be a row; move it, or pass --skip-lines 1"),
        (b"1,a;b\n", "--columns id,my_note", "pass --delimiter"),
        (b"my_note,id\n", "--columns id,my_note", "differs from --columns"),
        (b"id,my_not\n", "--dialect cqlsh", "column my_not: no such column"),
        (b"id,my_note,\n1,a,b\n", "", "field 3 has a value, but no name"),
        (b"id,my_note\n1,\xe9\n", "", "--encoding windows-1252"),
        (b"id,my_note\n1,\x81\n", "--encoding shift_jis", "not valid Shift_JIS"),
        (b"id,my_note\r\n1,'+1 555\r\n", "", "--dialect excel"),
        (b"id,my_note\r\n1,C:\\\\temp\r\n", "", "--dialect cqlsh"),
        (b"id,my_note\n1,C:\\\\temp\n", "", "--dialect standard"),
        (b"id,my_note\n1,\"a,C:\\\\temp\"\n", "", "--dialect dsbulk"),
        (b"id,my_note\r\n\\\r\n", "", "expected 2 fields"),
        (b"\x1f\x8b\x08\x00", "", "compressed with gzip"),
        (b"PK\x03\x04", "", "save it as CSV"),
        (b"id,my_note\n1,\"a \\\"b\\\"\"\n", "", "--dialect dsbulk"),
        (b"id,my_note\n1,\"C:\\\\temp\"\n", "--dialect cqlsh", "Python 3.10"),
        (b"id,my_note\n1,\"a,\\nb\"\n", "--dialect cqlsh", "Python 3.10"),
        (b"[{\"id\":1}]", "--jsonl", "one complete JSON object per line"),
    ];
    for (bytes, arguments, expected) in cases {
        let error = read(bytes, arguments).unwrap_err();
        assert!(error.contains(expected), "{:?}: {error}", String::from_utf8_lossy(bytes));
    }
}

#[test]
fn endless_input_is_refused_at_a_limit() {
    let cases = [
        ("", b'x', "", "the header is missing"),
        ("id,my_note\n1,", b'x', "", "starts at line 2 is longer than 67108864 bytes"),
        ("{}", b' ', "--jsonl", "starts at line 1 is longer than 67108864 bytes"),
    ];
    for (start, filler, arguments, expected) in cases {
        let error = read_input(Box::new(BufReader::new(start.as_bytes().chain(io::repeat(filler)))), arguments);
        assert!(error.as_ref().unwrap_err().contains(expected), "{error:?}");
    }
}

#[test]
fn oversized_parts_are_refused_with_short_messages() {
    let cases = [
        (format!("id\n{}", ",".repeat(20_000)), "", "at most 16384 fields"),
        (format!("id,my_note\n1,{}", "x".repeat((8 << 20) + 1)), "", "exceeds the limit of 8388608"),
        (format!("id,nums\n1,\"[{}1]\"", "1,".repeat(2 << 20)), "", "the limit is 2097152"),
        (format!("id,nums\n1,{}", "[".repeat(100_000)), "", "recursion limit"),
        (format!("id,nums\n1,{}", "[".repeat(100_000)), "--dialect cqlsh", "is not a valid int"),
        (format!("{{\"nums\":{}", "[".repeat(100_000)), "--jsonl", "recursion limit"),
        (format!("{{\"{}\":1}}", "x".repeat(100_000)), "--jsonl", "no such column"),
    ];
    for (file, arguments, expected) in cases {
        let error = read_input(Box::new(Cursor::new(file)), arguments).unwrap_err();
        assert!(error.contains(expected) && error.len() < 400, "{error:.500}");
    }
}
