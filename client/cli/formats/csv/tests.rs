//! CSV as others write it, and what must not be taken for it.

#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;

use super::*;

type Fields = Vec<(String, bool)>;

/// Lines, fields and raw bytes of all records, and what was bad.
fn read_all(bytes: &[u8]) -> Vec<(u64, Result<Fields, String>, Vec<u8>)> {
    let mut reader =
        Reader::new(Lines::new(bytes), Syntax { delimiter: b',', dialect: Dialect::Standard, is_padded: false });
    let mut record = Record::default();
    let mut all = Vec::new();
    loop {
        let fields = match reader.read(&mut record).unwrap() {
            Next::End => return all,
            Next::Bad(reason) => Err(reason),
            Next::Unterminated => Err("unterminated".to_owned()),
            Next::Record => (0..record.len())
                .map(|at| record.field(at).map(|field| (field.text.to_owned(), field.quoting == Quoting::Quoted)))
                .collect(),
        };
        all.push((record.line, fields, record.raw.clone()));
    }
}

fn texts(bytes: &[u8]) -> Vec<Vec<String>> {
    let fields = |(_, fields, _): (u64, Result<Fields, String>, Vec<u8>)| {
        fields.unwrap().into_iter().map(|(text, _)| text).collect()
    };
    read_all(bytes).into_iter().map(fields).collect()
}

#[test]
fn lines_are_counted_whatever_their_ends_and_contents() {
    let bytes = b"a,b\r\n\r\n1,\"x\r\ny\"\n\n\n2,z";
    let all = read_all(bytes);
    let lines: Vec<u64> = all.iter().map(|(line, ..)| *line).collect();
    assert_eq!(lines, [1, 3, 7]);
    assert_eq!(all[1].1.as_ref().unwrap()[1], ("x\r\ny".to_owned(), true));
    assert_eq!(all[1].2, b"1,\"x\r\ny\"\n");
    assert_eq!(all[2].1.as_ref().unwrap(), &[("2".to_owned(), false), ("z".to_owned(), false)]);
}

#[test]
fn quotes_tell_texts_from_nulls() {
    let all = read_all(b"NA,\"NA\",,\"\"\n");
    let expected = [("NA", false), ("NA", true), ("", false), ("", true)];
    assert_eq!(all[0].1.as_ref().unwrap(), &expected.map(|(text, quoted)| (text.to_owned(), quoted)));
}

#[test]
fn a_bad_record_does_not_end_the_reading() {
    let all = read_all(b"\"a\"b,c\nd,e\n\xff,f\n\"g");
    assert_eq!(
        all[0].1.as_ref().unwrap_err(),
        "field 1: text after the closing quote; double any quote inside a field"
    );
    assert!(all[1].1.is_ok());
    assert_eq!(all[2].1.as_ref().unwrap_err(), &format!("invalid UTF-8 at byte 0 of the field; {ENCODING_HINT}"));
    assert_eq!((all[3].0, all[3].1.as_ref().unwrap_err().as_str()), (4, "unterminated"));
}

proptest! {
    /// The csv crate reads the same fields.
    #[test]
    fn fields_are_those_that_others_read(
        rows in prop::collection::vec(prop::collection::vec("[a,\"\n ]{0,4}", 2..4), 1..5),
    ) {
        let mut writer = csv::WriterBuilder::new().flexible(true).from_writer(Vec::new());
        for row in &rows {
            writer.write_record(row).unwrap();
        }
        let bytes = writer.into_inner().unwrap();
        prop_assert_eq!(texts(&bytes), rows);
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes in prop::collection::vec(prop::sample::select(b"a,\"\r\n\xff".to_vec()), 0..40)) {
        read_all(&bytes);
    }
}
