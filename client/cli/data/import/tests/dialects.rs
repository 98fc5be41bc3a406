//! Every dialect reads what it writes, and writes what its tool expects.

use std::io::Cursor;
use std::path::Path;

use proptest::prelude::*;
use trefoil_model::{Type, Value};

use crate::data::import::csv_file::{CsvFile, CsvOptions};
use crate::data::import::fuzz::{DIALECTS, table_of};
use crate::data::import::source::Records;
use crate::formats::csv::{Dialect, Style, dsbulk};
use crate::formats::spelling::DecimalMark;
use crate::values::json::tests::{composite_value, list, map, user};
use crate::values::text::tests::typed_value;

fn field(style: &Style, value: &Value, ty: &Type) -> String {
    let mut line = String::new();
    style.print_value(value, ty, &mut String::new(), &mut line);
    line
}

/// Writes the value in the middle and at the end of a record, and a record of nulls; then reads both.
fn round_trip(style: &Style, value: &Value, ty: &Type) -> Result<(), TestCaseError> {
    let names = ["id", "=a \"b\"", "z"];
    let table = table_of(names[1..].iter().map(|name| (name.to_string(), ty.clone())));
    let mut file = style.file_start().to_owned();
    for record in 0..3 {
        for (at, name) in names.iter().enumerate() {
            style.separate(at, &mut file);
            match (record, at) {
                (0, _) => style.print_name(name, &mut file),
                (_, 0) => file.push('7'),
                (1, _) => file += &field(style, value, ty),
                _ => style.print_null(&mut file),
            }
        }
        file += style.line_end();
    }
    let mut options = CsvOptions { style: Style { delimiter: None, ..style.clone() }, ..CsvOptions::default() };
    if style.dialect == Some(Dialect::Excel) && style.delimiter.is_some_and(|delimiter| delimiter != b',') {
        options.conventions.decimal_mark = Some(DecimalMark::Point);
    }
    let input = Box::new(Cursor::new(file.clone()));
    let mut records = CsvFile::open(input, Path::new("-"), table.into(), &options, 0).unwrap();
    for expected in [Some(value.encode(ty).unwrap()), None] {
        let cells = records.next(0).unwrap().unwrap().1.map(|row| row.cells);
        let encoded = |(_, value): (usize, Option<Value>)| value.map(|value| value.encode(ty).unwrap());
        let read = cells.map(|cells| cells.into_iter().map(encoded).collect::<Vec<_>>());
        prop_assert_eq!(read, Ok(vec![expected; 2]), "{}", file);
    }
    prop_assert!(records.next(0).unwrap().is_none());
    Ok(())
}

fn style() -> impl Strategy<Value = Style> {
    let delimiter = prop::sample::select(b",;\t|".to_vec());
    (prop::sample::select(DIALECTS.to_vec()), delimiter, "|NA|0|NULL").prop_map(|(dialect, delimiter, null)| Style {
        null,
        dialect: Some(dialect),
        delimiter: Some(delimiter),
    })
}

fn awkward_text() -> impl Strategy<Value = (Type, Value)> {
    ("[-=@'\"\\\\,;:\r\n\t nx1\\]}\u{1b}é]{0,6}|NA|NULL|None", 0..4).prop_map(|(text, shape)| {
        let text = Value::Text(text);
        match shape {
            0 => (list(&Type::Text), Value::List(vec![text])),
            1 => (
                map(&Type::Text, &user(&Type::Text, &Type::Int)),
                Value::Map(vec![(text.clone(), Value::Tuple(vec![Some(text), None]))]),
            ),
            _ => (Type::Text, text),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6_000))]

    #[test]
    fn every_value_survives_every_dialect(
        style in style(),
        (ty, value) in prop_oneof![typed_value(), composite_value(), awkward_text()],
    ) {
        round_trip(&style, &value, &ty)?;
    }
}

#[test]
fn each_dialect_writes_the_forms_of_its_tool() {
    let text = |text: &str| (Value::Text(text.to_owned()), Type::Text);
    let words = (Value::List(vec![text("it's").0, text("b").0]), list(&Type::Text));
    let vector = (Value::List(vec![Value::Float(1.5); 2]), Type::Vector { element: Type::Float.into(), dimension: 2 });
    let cases = [
        (vector, [r#""[1.5,1.5]""#, r#""[1.5, 1.5]""#, r#""[1.5, 1.5]""#, r#""[1.5,1.5]""#]),
        (text("a \"b\""), [r#""a ""b""""#, r#""a \"b\"""#, r#""a \"b\"""#, r#""a ""b""""#]),
        (text(r"C:\t"), [r"C:\t", r#"""C:\\t"#, r"C:\t", r"C:\t"]),
        (text("=1+1"), ["=1+1", "=1+1", "=1+1", "'=1+1"]),
        ((Value::Boolean(true), Type::Boolean), ["true", "True", "1", "TRUE"]),
        ((Value::Blob(vec![0, 255].into()), Type::Blob), ["0x00ff", "0x00ff", "AP8=", "0x00ff"]),
        ((Value::Integer(-5), Type::Int), ["-5"; 4]),
        (words, [r#""[""it's"",""b""]""#, r#""['it''s', 'b']""#, r#""[\"it's\",\"b\"]""#, r#""[""it's"",""b""]""#]),
    ];
    for ((value, ty), expected) in cases {
        assert_eq!(DIALECTS.map(|it| field(&Style { dialect: Some(it), ..Style::default() }, &value, &ty)), expected);
    }
}

#[test]
fn no_excel_cell_starts_a_formula() {
    let style = Style { dialect: Some(Dialect::Excel), ..Style::default() };
    let texts = ["=1", "+a", "-a", "@a", "\t=1", "\r=1", " =1", "＝1", "'=1", "=a,\"b\""];
    let others = [
        (Value::Double(f64::NEG_INFINITY), Type::Double),
        (Value::Duration { months: 0, days: -1, nanos: 0 }, Type::Duration),
        (Value::Integer(3_000_000), Type::Date),
    ];
    for (value, ty) in texts.map(|text| (Value::Text(text.to_owned()), Type::Text)).into_iter().chain(others) {
        assert!(field(&style, &value, &ty).trim_start_matches('"').starts_with('\''), "{value:?}");
        round_trip(&style, &value, &ty).unwrap();
    }
}

#[test]
fn base64_that_looks_like_hexadecimal_is_not_written() {
    let style = Style { dialect: Some(Dialect::Dsbulk), ..Style::default() };
    // In Base64, these bytes are "0x12".
    round_trip(&style, &Value::Blob(vec![0xd3, 0x1d, 0x76].into()), &Type::Blob).unwrap();
    assert!(dsbulk::blob("0xcafe01").unwrap_err().contains("for Base64 write 0xd3171a7ded35"));
}
