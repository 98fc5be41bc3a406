//! Round trips of every type, conversions of other writers' types, and damaged files.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{self, Write};
use std::sync::Arc;

use jiff::tz::TimeZone;
use parquet::basic::{Compression, Encoding};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, Int32Type, Int96};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{WriterProperties, WriterVersion};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proptest::collection::vec;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use trefoil_model::{Field, Type, UserType, Value};

use super::writer::Writer;
use super::{Datum, Reader, to_value};
use crate::data::import::fuzz::import_parquet;
use crate::formats::spelling::{Conventions, Spelling};
use crate::values::json;
use crate::values::text::tests::value_of;

mod crafted;

type Row = Vec<Option<Value>>;

fn exact() -> Spelling {
    Spelling::standard(&Conventions::default())
}

fn write(types: &[Type], rows: &[Row], group_bytes: usize) -> Vec<u8> {
    write_as(false, types, rows, group_bytes)
}

fn write_as(portable: bool, types: &[Type], rows: &[Row], group_bytes: usize) -> Vec<u8> {
    let columns: Vec<(String, Type)> =
        types.iter().enumerate().map(|(at, ty)| (format!("c{at}"), ty.clone())).collect();
    let mut writer = Writer::with_row_groups_of(group_bytes, &columns, portable, Vec::new()).unwrap();
    rows.iter().for_each(|row| writer.write(row.clone()).unwrap());
    let (size, bytes) = writer.finish().unwrap();
    assert_eq!(size, bytes.len() as u64);
    bytes
}

fn open(bytes: &[u8]) -> io::Result<Reader> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    Reader::open(file)
}

fn read(bytes: &[u8]) -> io::Result<Vec<Vec<Datum>>> {
    let mut reader = open(bytes)?;
    std::iter::from_fn(|| reader.next_row().transpose()).collect()
}

#[test]
fn old_dates_in_the_legacy_calendar_of_spark_are_refused() {
    let read_date = |key: &str, value: &str, days: i32| {
        let schema = Arc::new(parse_message_type("message m { required int32 day (DATE); }").unwrap());
        let entry = KeyValue::new(format!("org.apache.spark.{key}"), value.to_owned());
        let properties = WriterProperties::builder().set_key_value_metadata(Some(vec![entry])).build();
        let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties)).unwrap();

        let mut group = file.next_row_group().unwrap();
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<Int32Type>().write_batch(&[days], None, None).unwrap();
        column.close().unwrap();
        group.close().unwrap();
        read(&file.into_inner().unwrap())
    };

    for (key, value) in [("version", "2.4.8"), ("legacyDateTime", "")] {
        assert!(read_date(key, value, -141_428).unwrap_err().to_string().contains("CORRECTED"));
        assert_eq!(read_date(key, value, -141_427).unwrap(), [[Datum::Date(-141_427)]]);
    }
    assert_eq!(read_date("version", "3.5.1", -141_428).unwrap(), [[Datum::Date(-141_428)]]);
}

fn list(element: Type) -> Type {
    Type::List { element: Arc::new(element), frozen: true }
}

fn map(key: Type, value: Type) -> Type {
    Type::Map { key: Arc::new(key), value: Arc::new(value), frozen: true }
}

fn any_type() -> impl Strategy<Value = Type> {
    let user = |types: Vec<Type>| {
        let fields = types.into_iter().enumerate().map(|(at, ty)| Field { name: format!("f{at}"), ty }).collect();
        let definition = UserType { keyspace: "ks".to_owned(), name: "u".to_owned(), fields };
        Type::User { definition: Arc::new(definition), frozen: true }
    };
    let nested = prop::sample::select(Type::SCALARS.to_vec()).prop_recursive(3, 12, 3, move |inner| {
        prop_oneof![
            inner.clone().prop_map(list),
            inner.clone().prop_map(|element| Type::Set { element: Arc::new(element), frozen: true }),
            (inner.clone(), inner.clone()).prop_map(|(key, value)| map(key, value)),
            (inner.clone(), 1..3u16).prop_map(|(ty, dimension)| Type::Vector { element: Arc::new(ty), dimension }),
            vec(inner.clone(), 1..4).prop_map(|types| Type::Tuple(types.into())),
            vec(inner, 1..4).prop_map(user),
        ]
    });
    let scalar = prop::sample::select([&Type::SCALARS[..], &[Type::Counter]].concat());
    prop_oneof![scalar, nested.prop_filter("a valid type", |ty| ty.refused().is_none())]
}

fn any_value(ty: &Type) -> BoxedStrategy<Value> {
    match ty {
        Type::Counter => value_of(Type::BigInt),
        Type::List { element, .. } => vec(any_value(element), 0..4).prop_map(Value::List).boxed(),
        Type::Set { element, .. } => vec(any_value(element), 0..4).prop_map(Value::Set).boxed(),
        Type::Vector { element, dimension } => {
            vec(any_value(element), usize::from(*dimension)).prop_map(Value::List).boxed()
        }
        Type::Map { key, value, .. } => {
            let of_key = key.clone();
            let distinct = move |mut pairs: Vec<(Value, Value)>| {
                let mut seen = std::collections::BTreeSet::new();
                pairs.retain(|(key, _)| seen.insert(key.encode(&of_key).unwrap()));
                Value::Map(pairs)
            };
            vec((any_value(key), any_value(value)), 0..4).prop_map(distinct).boxed()
        }
        Type::Tuple(_) | Type::User { .. } => any_row(ty.parts()).prop_map(Value::Tuple).boxed(),
        _ => value_of(ty.clone()),
    }
}

fn any_row(types: Vec<&Type>) -> Vec<BoxedStrategy<Option<Value>>> {
    types.into_iter().map(|ty| prop::option::weighted(0.8, any_value(ty)).boxed()).collect()
}

fn any_table() -> impl Strategy<Value = (Vec<Type>, Vec<Row>)> {
    vec(any_type(), 1..5).prop_flat_map(|types| (Just(types.clone()), vec(any_row(types.iter().collect()), 0..8)))
}

proptest! {
    #[test]
    fn every_type_round_trips(
        (types, rows) in any_table(),
        group_bytes in prop_oneof![1..2_000usize, Just(1 << 20)],
        portable in any::<bool>(),
    ) {
        let encoded = |value: Option<&Value>, ty: &Type| value.map(|value| value.encode(ty).ok());
        // Keys that differ in their bytes may still be equal, such as two spellings of a decimal.
        let mut cells = rows.iter().flat_map(|row| row.iter().zip(&types));
        prop_assume!(cells.all(|(value, ty)| encoded(value.as_ref(), ty) != Some(None)));
        let data = read(&write_as(portable, &types, &rows, group_bytes)).unwrap();
        prop_assert_eq!(data.len(), rows.len());
        for (data, row) in data.iter().zip(&rows) {
            for ((datum, value), ty) in data.iter().zip(row).zip(&types) {
                let back = to_value(datum, ty, &exact()).unwrap();
                prop_assert_eq!(encoded(back.as_ref(), ty), encoded(value.as_ref(), ty), "{}", ty);
            }
        }
    }
}

#[test]
fn floats_keep_their_bits() {
    let doubles = [f64::NAN, -0.0, f64::NEG_INFINITY, f64::from_bits(0x7ff8_0000_0000_0001)];
    let rows = doubles.map(|value| vec![Some(Value::Double(value))]);
    for (row, expected) in read(&write(&[Type::Double], &rows, 1 << 20)).unwrap().iter().zip(doubles) {
        let value = to_value(&row[0], &Type::Double, &exact()).unwrap().unwrap();
        assert_eq!(value.encode(&Type::Double).unwrap()[..], expected.to_be_bytes());
    }
}

#[test]
fn row_groups_are_limited_by_bytes_and_can_be_skipped() {
    let rows: Vec<Row> = (0..100).map(|at| vec![Some(Value::Blob(vec![at; 1_000].into()))]).collect();
    let mut reader = open(&write(&[Type::Blob], &rows, 10_000)).unwrap();
    reader.skip_row_groups(25);
    assert_eq!((reader.rows(), reader.row_number()), (100, 20));
    assert_eq!(reader.next_row().unwrap(), Some(vec![Datum::Binary(vec![20; 1_000].into())]));
}

/// A file of another writer, with one row group.
fn foreign(schema: &str, properties: WriterProperties, mut fill: impl FnMut(&mut ColumnWriter<'_>)) -> Vec<u8> {
    let schema = Arc::new(parse_message_type(schema).unwrap());
    let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties)).unwrap();
    let mut group = file.next_row_group().unwrap();
    while let Some(mut column) = group.next_column().unwrap() {
        fill(column.untyped());
        column.close().unwrap();
    }
    group.close().unwrap();
    file.into_inner().unwrap()
}

/// Two rows in the style of older versions of Spark.
fn legacy(properties: WriterProperties) -> Vec<u8> {
    let schema = "message spark_schema {
        required int96 at;
        optional group numbers (LIST) { repeated int32 array (UINT_32); }
        required int64 price (DECIMAL(18,2));
        optional binary name (UTF8);
    }";
    let int96 = |day: u32, nanos: u64| Int96::from(vec![nanos as u32, (nanos >> 32) as u32, day]);
    foreign(schema, properties, |column| {
        match column {
            ColumnWriter::Int96ColumnWriter(out) => {
                out.write_batch(&[int96(5_373_484, 86_399_999_000_000), int96(2_440_587, 1)], None, None)
            }
            ColumnWriter::Int32ColumnWriter(out) => out.write_batch(&[1, -1], Some(&[2, 2, 1]), Some(&[0, 1, 0])),
            ColumnWriter::Int64ColumnWriter(out) => out.write_batch(&[1_250, -5], None, None),
            ColumnWriter::ByteArrayColumnWriter(out) => out.write_batch(&[ByteArray::from("é")], Some(&[1, 0]), None),
            _ => unreachable!(),
        }
        .unwrap();
    })
}

#[test]
fn older_spellings_are_read_with_every_codec() {
    use Compression::{GZIP, LZ4, LZ4_RAW, SNAPPY, UNCOMPRESSED};
    for codec in [UNCOMPRESSED, SNAPPY, GZIP(Default::default()), LZ4, LZ4_RAW] {
        let rows = read(&legacy(WriterProperties::builder().set_compression(codec).build())).unwrap();
        assert_eq!(
            Datum::List(rows.into_iter().map(Datum::List).collect()).text(),
            r#"[["9999-12-31T23:59:59.999Z",[1,4294967295],12.50,"é"],["1969-12-31T00:00:00.000000001Z",[],-0.05,null]]"#
        );
    }
}

#[test]
fn lists_of_strings_are_read_across_pages_in_every_encoding() {
    let rows: Vec<Vec<String>> =
        (0..300).map(|row| (0..row % 23).map(|at| format!("é{}", row * at)).collect()).collect();
    let values: Vec<ByteArray> = rows.iter().flatten().map(|text| text.as_str().into()).collect();
    let levels = rows.iter().flat_map(|row| (0..row.len().max(1)).map(|at| (!row.is_empty(), at > 0)));
    let (definitions, repetitions): (Vec<i16>, Vec<i16>) = levels.map(|(a, b)| (i16::from(a), i16::from(b))).unzip();
    let expected = rows.iter().map(|row| row.iter().map(|text| Datum::Text(text.clone().into())).collect());
    let expected: Vec<Vec<Datum>> = expected.map(|row| vec![Datum::List(row)]).collect();
    for version in [WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0] {
        for encoding in [Encoding::PLAIN, Encoding::DELTA_LENGTH_BYTE_ARRAY, Encoding::DELTA_BYTE_ARRAY] {
            let properties = WriterProperties::builder().set_writer_version(version).set_encoding(encoding);
            let properties = properties.set_dictionary_enabled(false).set_compression(Compression::SNAPPY);
            let properties = properties.set_data_page_row_count_limit(50).set_write_batch_size(100).build();
            let file = foreign("message m { repeated binary a (UTF8); }", properties, |column| {
                let ColumnWriter::ByteArrayColumnWriter(out) = column else { unreachable!() };
                out.write_batch(&values, Some(&definitions), Some(&repetitions)).unwrap();
            });
            assert!(read(&file).unwrap() == expected, "{version:?}, {encoding}");
        }
    }
}

#[test]
fn conversions_are_exact_or_refused() {
    let local = |ms: i128| Datum::Timestamp { ns: ms * 1_000_000, is_utc: false };
    let decimal = |unscaled: i64, scale| Datum::Decimal(unscaled.into(), scale);
    let cases = [
        (Datum::Integer(127), Type::TinyInt, Ok("127")),
        (Datum::Integer(128), Type::TinyInt, Err("outside the range")),
        (Datum::Integer(u64::MAX.into()), Type::BigInt, Err("without changing it")),
        (Datum::Integer(u64::MAX.into()), Type::VarInt, Ok("18446744073709551615")),
        (Datum::Integer(1 << 24), Type::Float, Ok("16777216.0")),
        (Datum::Integer((1 << 24) + 1), Type::Float, Err("without changing it")),
        (Datum::Integer((1 << 53) + 1), Type::Double, Err("without changing it")),
        (Datum::Integer(5), Type::Timestamp, Err("pass --epoch-unit")),
        (Datum::Integer(5), Type::Time, Err("a Parquet integer cannot be converted to time")),
        (Datum::Double(517.0), Type::Int, Ok("517")),
        (Datum::Double(0.5), Type::Int, Err("without changing it")),
        (Datum::Double(1e17), Type::BigInt, Err("without changing it")),
        (Datum::Double(f64::NAN), Type::Int, Err("without changing it")),
        (Datum::Double(0.1), Type::Float, Ok("0.1")),
        (Datum::Double(0.123_456_789_012), Type::Float, Err("without changing it")),
        (Datum::Double(1e300), Type::Float, Err("without changing it")),
        (Datum::Double(0.1), Type::Decimal, Ok("0.1")),
        (decimal(1_200, 2), Type::Int, Ok("12")),
        (decimal(1_250, 2), Type::Int, Err("without changing it")),
        (decimal(1_250, 2), Type::Double, Ok("12.5")),
        (decimal(1_250, 2), Type::Decimal, Ok("12.50")),
        (Datum::Timestamp { ns: -1, is_utc: true }, Type::Timestamp, Err("more precise than a millisecond")),
        (local(0), Type::Timestamp, Ok("1970-01-01T00:00:00Z")),
        (local(86_400_000), Type::Date, Ok("1970-01-02")),
        (local(1), Type::Date, Err("without changing it")),
        (Datum::Interval([14, 3, 1]), Type::Duration, Ok("1y2mo3d1ms")),
        (Datum::Text("é".into()), Type::Ascii, Err("ASCII allows only")),
        (Datum::Binary(vec![0xff].into()), Type::Text, Err("invalid UTF-8")),
        (Datum::Text("::1".into()), Type::Inet, Ok("::1")),
        (Datum::List(vec![Datum::Null]), list(Type::Int), Err("cannot contain null")),
        (Datum::Map(vec![(Datum::Integer(1), Datum::Integer(1)); 2]), map(Type::Int, Type::Int), Err("duplicate key")),
    ];
    for (datum, ty, expected) in cases {
        let mut printed = String::new();
        match (to_value(&datum, &ty, &exact()), expected) {
            (Ok(Some(value)), Ok(expected)) => {
                json::print_text(&value, &ty, &mut printed);
                assert_eq!(printed, expected, "{datum:?} as {ty}");
            }
            (Err(reason), Err(expected)) => assert!(reason.contains(expected), "{datum:?} as {ty}: {reason}"),
            (found, _) => panic!("{datum:?} as {ty}: {found:?}"),
        }
    }
    let time_zone = Some(TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap());
    let new_york = Spelling::standard(&Conventions { time_zone, ..Conventions::default() });
    assert_eq!(to_value(&local(0), &Type::Timestamp, &new_york), Ok(Some(Value::Integer(18_000_000))));
    let last_day = to_value(&local(253_402_300_799_000), &Type::Timestamp, &new_york);
    assert_eq!(last_day, Ok(Some(Value::Integer(253_402_318_799_000))));
    let repeated = local(1_383_442_200_000);
    assert!(to_value(&repeated, &Type::Timestamp, &new_york).unwrap_err().contains("clock change"));
}

fn samples() -> [Vec<u8>; 4] {
    let types = [Type::Text, Type::Uuid, Type::Duration, Type::Boolean, map(Type::Text, list(Type::Int))];
    let texts = ["text", "123e4567-e89b-12d3-a456-426614174000", "1mo2d", "true", r#"{"a": [1, 2], "b": []}"#];
    let row: Row = texts.iter().zip(&types).map(|(value, ty)| Some(json::parse_text(value, ty).unwrap())).collect();
    let delta = |encoding| {
        let properties = WriterProperties::builder().set_writer_version(WriterVersion::PARQUET_2_0);
        legacy(properties.set_dictionary_enabled(false).set_column_encoding("name".into(), encoding).build())
    };
    let own = write(&types, &[row.clone(), vec![None; 5], row], 1 << 20);
    [own, legacy(WriterProperties::new()), delta(Encoding::DELTA_LENGTH_BYTE_ARRAY), delta(Encoding::DELTA_BYTE_ARRAY)]
}

#[test]
fn a_truncated_file_is_refused() {
    let [sample, ..] = samples();
    for length in 0..sample.len() {
        assert!(open(&sample[..length]).is_err(), "{length} of {} bytes", sample.len());
    }
}

/// Runs the fuzz target. Parquet has no mandatory checksums, so a damaged value may still be read; a row may never be lost unnoticed.
#[test]
fn damage_causes_no_panic_and_loses_no_row() {
    let mut random = StdRng::seed_from_u64(28);
    for sample in samples() {
        let (rows, mut refused) = (read(&sample).unwrap().len(), 0);
        for _ in 0..1_500 {
            let mut bytes = sample.clone();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..bytes.len() - 5);
                match random.random_range(0..4) {
                    0 => bytes[at..at + 5].copy_from_slice(&[0xfe, 0xff, 0xff, 0xff, 0x0f]),
                    1 => bytes[at] = random.random(),
                    _ => bytes[at] ^= 1 << random.random_range(0..8),
                }
            }
            match import_parquet(&bytes) {
                Some(found) => assert_eq!(found, rows),
                None => refused += 1,
            }
        }
        assert!(refused > 300, "only {refused} files were refused");
    }
}

#[test]
fn a_column_does_not_keep_the_memory_of_a_long_row() {
    let long = Some(Value::List(vec![Value::Integer(0); 10_000]));
    let rows = [vec![long.clone(), None], vec![None, long]];
    let mut reader = open(&write(&[list(Type::Int), list(Type::Int)], &rows, 1 << 20)).unwrap();
    for _ in rows {
        assert!(reader.next_row().unwrap().is_some());
        assert!(reader.entry_capacity() < 1_000, "{}", reader.entry_capacity());
    }
}

#[test]
fn a_row_is_limited_by_its_decoded_size() {
    let refusal = |ty: Type, element: Value, count| {
        read(&write(&[list(ty)], &[vec![Some(Value::List(vec![element; count]))]], 1)).unwrap_err().to_string()
    };
    assert!(refusal(Type::Blob, Value::Blob(vec![0; 1 << 20].into()), 65).contains("the next row takes more than"));
    let (ty, value) =
        (0..15).fold((Type::Int, Value::Integer(0)), |(ty, value), _| (list(ty), Value::List(vec![value])));
    assert!(refusal(ty, value, 70_000).contains("more than 1048576 lists"));
}
