//! Collects partition keys from arguments and from a file. The file is read like the import of a table that has only
//! those columns.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use trefoil_model::{PartitionKey, Table, Value};
use trefoil_proto::REWIND_KEYS_MAX;
use trefoil_proto::convert::value::raw;
use trefoil_proto::v1::Key;

use super::csv_file::CsvOptions;
use super::source::Source;
use crate::formats::rows::Format;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;
use crate::values::json;

/// All keys are sent in one request. This is the limit of their total size, in bytes.
const KEYS_BYTES_MAX: usize = 16 << 20;

/// The maximum overhead in a request of each key, and of each of its values, in bytes.
const FRAME_BYTES: usize = 8;

/// The options for a file of partition keys.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "File of keys")]
pub struct KeyFile {
    /// A CSV, JSON Lines or Parquet file with the columns of the partition key; - reads stdin
    #[arg(long = "keys", value_name = "FILE[.gz]")]
    file: Option<PathBuf>,
    /// Its format [default: from the file extension]
    #[arg(long, requires = "file")]
    format: Option<Format>,
    #[command(flatten)]
    csv: CsvOptions,
}

/// The keys collected so far.
struct KeyList {
    /// A copy of the table with only the columns of the partition key.
    table: Arc<Table>,
    keys: Vec<Key>,
    bytes: usize,
}

impl KeyFile {
    /// Whether the options name a file.
    pub fn is_given(&self) -> bool {
        self.file.is_some()
    }

    /// The keys of `arguments`, which are JSON objects, followed by the keys of the file. One invalid key fails the
    /// whole call.
    pub fn keys(&self, arguments: &[String], table: &Table) -> Result<Vec<Key>> {
        // Messages name the table, and should not claim that it lacks its other columns.
        let name = format!("{}'s partition key", table.name);
        let columns = table.partition_key().cloned().collect();
        let mut list =
            KeyList { table: Arc::new(Table { name, columns, ..table.clone() }), keys: Vec::new(), bytes: 0 };

        for argument in arguments {
            let key = json::read_key(argument, &list.table)?;
            list.add(&key.partition)?;
        }
        if let Some(path) = &self.file {
            self.read(path, &mut list)?;
        }

        if list.keys.is_empty() { Err(Fault::new("the file has no keys").into()) } else { Ok(list.keys) }
    }

    fn read(&self, path: &Path, list: &mut KeyList) -> Result<()> {
        let unknown = Error::Usage("cannot infer the format from the file name; add --format csv or --format jsonl");
        let format = self.format.or_else(|| Format::of_file(path)).ok_or(unknown)?;
        self.csv.check(format == Format::Csv)?;

        let mut records = Source::open(path, format, list.table.clone(), &self.csv, 0)?.into_records();
        loop {
            let next = records.next(0).map_err(|source| Error::file("read", path, source))?;
            while let Some(notice) = records.notice() {
                output::note(&notice);
            }

            let Some((line, row)) = next else { return Ok(()) };
            let added = row.and_then(|row| list.add(&row.partition));
            added.map_err(|fault| Fault::new(format!("{}, line {line}: {fault}", path.display())))?;
        }
    }
}

impl KeyList {
    fn add(&mut self, values: &[Value]) -> Result<(), Fault> {
        let invalid = |error: trefoil_model::Error| Fault::new(error.to_string());
        let encoded = values.iter().zip(self.table.partition_types()).map(|(value, ty)| value.encode(ty));
        let components: Vec<Bytes> = encoded.collect::<trefoil_model::Result<_>>().map_err(invalid)?;
        PartitionKey::encode(&components, self.table.partition_types()).map_err(invalid)?;

        self.bytes += FRAME_BYTES + components.iter().map(|bytes| FRAME_BYTES + bytes.len()).sum::<usize>();
        if self.keys.len() == REWIND_KEYS_MAX || self.bytes > KEYS_BYTES_MAX {
            return Err(Fault::new(format!(
                "one command takes at most {REWIND_KEYS_MAX} keys and {} of them; split the file",
                output::bytes(KEYS_BYTES_MAX as u64)
            )));
        }

        self.keys.push(Key { partition: components.into_iter().map(raw).collect(), clustering: Vec::new() });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::values::json::tests::table;

    fn read_with(csv: CsvOptions, name: &str, content: &[u8]) -> Result<Vec<Key>, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(name);
        std::fs::write(&path, content).unwrap();
        KeyFile { file: Some(path), format: None, csv }.keys(&[], &table()).map_err(|error| error.to_string())
    }

    fn read(name: &str, content: &[u8]) -> Result<Vec<Key>, String> {
        read_with(CsvOptions::default(), name, content)
    }

    #[test]
    fn a_file_of_keys_is_read_as_editors_and_spreadsheets_save_it() {
        let arguments = [r#"{"p":"é","q":1}"#.to_owned(), r#"{"q":2,"p":"b"}"#.to_owned()];
        let expected = KeyFile::default().keys(&arguments, &table()).unwrap();
        assert_eq!(expected[1].partition, [raw(Bytes::from_static(b"b")), raw(Bytes::from_static(&[0, 0, 0, 2]))]);
        let utf16: Vec<u8> = "\u{feff}p\tq\r\né\t1\r\nb\t2\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let files: [(&str, &[u8]); 7] = [
            ("plain.csv", "p,q\né,1\nb,2".as_bytes()),
            ("excel.CSV", "\u{feff}Q;P\r\n1;é\r\n\r\n2;\"b\"\r\n;\r\n".as_bytes()),
            ("title.csv", "Lost orders\n\np,q\né,1\nb,2\n".as_bytes()),
            ("mac.csv", "p,q\ré,1\rb,2\r".as_bytes()),
            ("unicode.tsv", utf16.as_slice()),
            ("plain.jsonl", "{\"p\":\"é\",\"q\":1}\n{\"p\":\"b\",\"q\":2}".as_bytes()),
            ("notepad.jsonl", "\u{feff}{\"p\":\"é\",\"q\":1}\r\n \r\n{\"p\":\"b\",\"q\":2} \r\n\r\n".as_bytes()),
        ];
        for (name, content) in files {
            assert_eq!(read(name, content).as_ref(), Ok(&expected), "{name}");
        }
        let bare = CsvOptions { columns: Some(vec!["p".to_owned(), "q".to_owned()]), ..CsvOptions::default() };
        assert_eq!(read_with(bare, "bare.csv", "é,1\nb,2\n".as_bytes()).as_ref(), Ok(&expected));
        let export = CsvOptions { ignore_unknown: true, ..CsvOptions::default() };
        assert_eq!(read_with(export, "export.csv", "p,q,d\né,1,5\nb,2,6\n".as_bytes()), Ok(expected));
    }

    #[test]
    fn a_bad_file_of_keys_is_refused_with_its_cause() {
        let too_large = format!("p,q\n{}", format!("{},1\n", "x".repeat(60_000)).repeat(300));
        for (name, content, expected) in [
            ("a.csv", "p,q\na,1\nb,x\n", "a.csv, line 3: column q"),
            ("a.csv", "p,q\n", "no keys"),
            ("a.csv", "a,1\n", "--columns"),
            ("a.txt", "p,q\na,1\n", "--format"),
            // Whoever names rows must learn that whole partitions are rewound.
            ("a.jsonl", r#"{"p":"a","q":1,"d":5}"#, "no such column in table flights's partition key"),
            ("a.jsonl", r#"{"p":"a"}"#, "line 1: column q: key column must have a value"),
            ("a.csv", too_large.as_str(), "split the file"),
        ] {
            let error = read(name, content.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
