//! Fuzz targets for the parsers of an import. `tests/fuzz` runs them under `cargo fuzz`; the test below runs them on
//! seeded mutations. The first byte of a text input selects the options.

use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use trefoil_model::{Column, ColumnId, ColumnKind, Field, KeyspaceId, Table, TableId, TableOptions, Type, UserType};

use super::csv_file::{CsvFile, CsvOptions};
use super::json_file::JsonFile;
use super::source::Records;
use crate::data::changes::cursor_file::{parse, print};
use crate::formats::csv::Dialect;
use crate::formats::spelling::{Conventions, Spelling};

/// Every dialect.
pub(super) const DIALECTS: [Dialect; 4] = [Dialect::Standard, Dialect::Cqlsh, Dialect::Dsbulk, Dialect::Excel];

fn conventions(choice: u8) -> Conventions {
    let epoch_unit = clap::ValueEnum::from_str("s", false).ok().filter(|_| choice & 0x40 != 0);
    Conventions { epoch_unit, round: choice & 0x80 != 0, ..Conventions::default() }
}

/// Reads a whole file. Every row that is accepted must be valid for the table.
pub fn import_file(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else { return };
    let mut options = CsvOptions { conventions: conventions(*choice), ..CsvOptions::default() };
    options.ignore_unknown = choice & 0x34 == 0x10;
    options.style.dialect = Some(DIALECTS[usize::from(choice & 3)]).filter(|it| *it != Dialect::Standard);
    options.columns = (choice & 4 != 0).then(|| ["id", "text", ""].map(String::from).to_vec());
    options.encoding = (choice & 0x30 == 0x30).then_some(encoding_rs::SHIFT_JIS);

    let input = Box::new(Cursor::new(bytes.to_vec()));
    let table = Arc::new(every_type());
    let opened = match choice & 8 {
        0 => {
            CsvFile::open(input, Path::new("-"), table.clone(), &options, 0).map(|it| Box::new(it) as Box<dyn Records>)
        }
        _ => JsonFile::open(input, Path::new("-"), table.clone(), &options).map(|it| Box::new(it) as Box<dyn Records>),
    };
    let Ok(mut records) = opened else { return };

    let mut last_line = 0;
    while let Ok(Some((line, row))) = records.next(0) {
        assert!(line > last_line, "line {line} follows line {last_line}");
        last_line = line;
        for (place, value) in row.map(|row| row.cells).unwrap_or_default() {
            assert!(value.is_none_or(|value| value.encode(&table.columns[place].ty).is_ok()), "line {line}");
        }
    }
}

/// Reads the cursor file of `trefoil changes`.
pub fn cursor_file(data: &[u8]) {
    if let Some(position) = parse(data) {
        assert_eq!(parse(print(&position).as_bytes()), Some(position));
    }
}

/// Reads one field as every type.
pub fn import_value(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    let spelling = Spelling::new(&conventions(*choice), DIALECTS[usize::from(choice & 3)], "NA", true);
    for column in every_type().columns {
        if let Ok(Some(value)) = spelling.field(&text, &column.ty) {
            let _ = value.encode(&column.ty);
        }
    }
}

/// Reads a Parquet file, and converts each value to every type. Returns the number of rows unless the file is refused.
/// Its seeded test is in `parquet/tests.rs`.
#[cfg(feature = "parquet")]
pub fn import_parquet(data: &[u8]) -> Option<usize> {
    use crate::formats::parquet::{Reader, to_value};

    // A few bytes can hold billions of valid rows.
    const ROWS_MAX: usize = 1_000;

    let mut reader = Reader::open(bytes::Bytes::copy_from_slice(data)).ok()?;
    let table = every_type();
    let spelling = Spelling::standard(&conventions(data.len() as u8));

    for rows in 0..ROWS_MAX {
        let Some(row) = reader.next_row().ok()? else { return Some(rows) };
        for datum in row {
            for column in &table.columns {
                let _ = to_value(&datum, &column.ty, &spelling);
            }
            datum.print_json(&mut String::new());
        }
    }
    Some(ROWS_MAX)
}

/// A table with the key `id`, and a column named after each type.
fn every_type() -> Table {
    let field = |name: &str, ty| Field { name: name.to_owned(), ty };
    let fields = vec![field("street", Type::Text), field("zip", Type::Int)];
    let user = Type::User { definition: Arc::new(UserType { fields, ..UserType::named("k", "place") }), frozen: true };
    let composites = [
        ("list", Type::List { element: Arc::new(user), frozen: true }),
        ("set", Type::Set { element: Arc::new(Type::Blob), frozen: false }),
        ("map", Type::Map { key: Arc::new(Type::Time), value: Arc::new(Type::Timestamp), frozen: false }),
        ("tuple", Type::Tuple([Type::Decimal, Type::Text].into())),
        ("vector", Type::Vector { element: Arc::new(Type::Float), dimension: 2 }),
    ];

    let scalars = Type::SCALARS.map(|ty| (ty.word().to_owned(), ty));
    table_of(scalars.into_iter().chain(composites.map(|(name, ty)| (name.to_owned(), ty))))
}

/// A table with the key `id int` and these columns.
pub(super) fn table_of(columns: impl IntoIterator<Item = (String, Type)>) -> Table {
    let column = |(id, (name, ty))| {
        let kind = if id == 0 { ColumnKind::PartitionKey } else { ColumnKind::Regular };
        Column { id: ColumnId(id), name, ty, kind }
    };

    Table {
        id: TableId(uuid::Uuid::nil()),
        keyspace: KeyspaceId(1),
        name: "t".to_owned(),
        version: 1,
        columns: (0..).zip([("id".to_owned(), Type::Int)].into_iter().chain(columns)).map(column).collect(),
        options: TableOptions::default(),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const FILES: [&str; 5] = [
        "\u{feff}Title;\r\nID; Text; double; timestamp\r\n1; \"a\"\"b\"; 1.234,5; 7 Jun 2021 8:09 PM\r\n;;;\r\n",
        "id,text,list,map\r\n1,a\\\\x1b\\\"é,\"[{street: 'a''b', zip: }]\",{08:09:10.5: '999-01-01 00:00:00.000+0000'}\r\n",
        "id,set,tuple,text\r1,\"[\\\"AP8=\\\"]\",\"[1.5,null]\",\"\"a\\\nb\r",
        "1,'=1,x\n2,\"two\nlines\",\n",
        "{\"id\":1,\"decimal\":12.5,\"date\":\"31.01.2013\",\"list\":[{\"zip\":1}],\"vector\":[1,2e3],\"int\":\"\"}\n",
    ];
    const VALUES: [&str; 9] = [
        "-1709547630.1234",
        "-1 234,50e-3",
        "June 7, 2021 12:09:10.123 am +02:00",
        "2016-12-31T23:59:60Z",
        "[{street: 'a''b', \"zip\": null}, {}]",
        "{08:09:10.5: '999-01-01 00:00:00.000+0000'}",
        "(1.5, 'é')",
        "{0x00ff, AP8=}",
        "-1y2mo3d",
    ];

    fn mutated(sample: &str, random: &mut StdRng) -> Vec<u8> {
        const PIECES: [&str; 12] = ["\"", "'", "\\", ",", ";", "\r", "\n", "é", "9999999999", ":", "[", "\0"];
        let mut bytes = sample.as_bytes().to_vec();
        for _ in 0..random.random_range(0..4) {
            let at = random.random_range(0..=bytes.len());
            let end = bytes.len().min(at + random.random_range(0..4));
            match random.random_range(0..8) {
                0 => bytes.truncate(at),
                1 => drop(bytes.splice(at..end, [random.random()])),
                2 | 3 => drop(bytes.drain(at..end)),
                _ => drop(bytes.splice(at..end, PIECES[random.random_range(0..PIECES.len())].bytes())),
            }
        }
        [vec![random.random()], bytes].concat()
    }

    #[test]
    fn no_mutation_of_a_sample_makes_a_parser_panic() {
        let mut random = StdRng::seed_from_u64(1);
        for round in 0..4_000 {
            import_file(&mutated(FILES[round % FILES.len()], &mut random));
            cursor_file(&mutated("trefoil changes cursor 1\ncursor b25l\nkey 7 YQ==\n0\n", &mut random)[1..]);
            import_value(&mutated(VALUES[round % VALUES.len()], &mut random));
        }
    }
}
