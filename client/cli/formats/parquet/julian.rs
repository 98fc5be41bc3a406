//! Refuses the old dates that Spark has written in the Julian calendar, which Parquet does not use.

use std::io;

use parquet::file::metadata::FileMetaData;

use super::datum::{DAY_NS, Datum};
use super::file::invalid;

/// 1582-10-15, the first Gregorian date, in days since 1970.
const FIRST_DATE: i64 = -141_427;
/// 1900-01-01, in days since 1970. For earlier timestamps, Spark's two calendars also differ in their time zones.
const FIRST_TIMESTAMP_DAY: i128 = -25_567;

/// Whether a file is from Spark before version 3, or from the legacy mode of a later one.
pub fn is_julian(file: &FileMetaData) -> bool {
    file.key_value_metadata().into_iter().flatten().any(|entry| match entry.key.as_str() {
        "org.apache.spark.legacyDateTime" | "org.apache.spark.legacyINT96" => true,
        "org.apache.spark.version" => entry.value.as_ref().is_some_and(|version| version.starts_with("2.")),
        _ => false,
    })
}

/// Fails if a datum of such a file would be read as another date or time.
pub fn check(datum: &Datum) -> io::Result<()> {
    match datum {
        Datum::Date(days) if *days < FIRST_DATE => Err(refused()),
        Datum::Timestamp { ns, .. } if *ns < FIRST_TIMESTAMP_DAY * DAY_NS => Err(refused()),
        Datum::List(elements) => elements.iter().try_for_each(check),
        Datum::Map(pairs) => pairs.iter().try_for_each(|(key, value)| check(key).and_then(|()| check(value))),
        Datum::Struct(fields) => fields.iter().try_for_each(|(_, field)| check(field)),
        _ => Ok(()),
    }
}

fn refused() -> io::Error {
    invalid(
        "it has dates before 1582 or timestamps before 1900 in Spark's legacy calendar; rewrite it with Spark 3 or \
         later, with spark.sql.parquet.datetimeRebaseModeInWrite and int96RebaseModeInWrite set to CORRECTED",
    )
}
