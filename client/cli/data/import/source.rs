//! Reads, decompresses and parses the file of an import on its own thread, a few chunks ahead of the writes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::mpsc;
use trefoil_model::Table;

use super::counters::StaticOnce;
use super::csv_file::{CsvFile, CsvOptions};
use super::input;
pub use super::input::Position;
use super::json_file::JsonFile;
use super::rejects::RejectFile;
use crate::formats::csv::Dialect;
use crate::formats::rows::Format;
use crate::formats::write_times::{MissingTimes, Plan, Times};
use crate::terminal::error::Result;
use crate::terminal::fault::{Fault, Stopped};
use crate::terminal::progress::Progress;
use crate::values::row::RowInput;

/// The maximum number of lines in a chunk. Rows of one partition share a request only within a chunk.
const CHUNK_LINES_MAX: usize = 256;
/// A chunk is full once its lines have this many bytes.
const CHUNK_BYTES_FULL: usize = 1 << 20;
/// The maximum number of chunks that wait to be written.
const CHUNKS_AHEAD: usize = 2;

/// A row with its line number and timestamp, so that a retry repeats the same write.
#[derive(Debug, Clone)]
pub struct NumberedRow {
    /// The row's line in the file, counted from 1.
    pub line: u64,
    /// The write timestamp, which increases with the line number.
    pub timestamp_us: i64,
    /// The length of the row's line, in bytes.
    pub bytes: usize,
    /// The row.
    pub row: RowInput,
    /// Its writes, if the file has write times or TTLs; they take the place of the cells of `row`.
    pub plan: Option<Box<Plan>>,
}

/// A message from the reader thread to the import.
#[derive(Debug)]
pub enum Chunk {
    /// Some rows, in the order of their lines.
    Rows(Vec<NumberedRow>),
    /// Reading has stopped.
    Bad(BadInput),
}

/// Why reading has stopped before the end of the file.
#[derive(Debug)]
pub struct BadInput {
    /// The bad line; `None` if the whole file is at fault.
    pub line: Option<u64>,
    /// The reason.
    pub fault: Fault,
}

impl BadInput {
    fn of_file(reason: String) -> BadInput {
        BadInput { line: None, fault: Fault::new(reason) }
    }

    /// The end of an import that has written `rows` rows, and has taken all lines up to `last_taken`.
    pub fn stopped(self, last_taken: u64, rows: u64) -> Stopped {
        let BadInput { line, fault } = self;
        let done_through = line.map_or(last_taken, |line| line - 1);
        Stopped { line, reason: fault.to_string(), done_through, rows, needs_restart: fault.needs_restart }
    }
}

/// Counts bad lines against their limit, and writes them to the reject file.
pub struct Rejects {
    left: u64,
    count: u64,
    file: Option<RejectFile>,
}

impl Rejects {
    /// Tolerates up to `max` bad lines, and writes them to `file` if there is one.
    pub fn new(max: u64, file: Option<RejectFile>) -> Rejects {
        Rejects { left: max, count: 0, file }
    }

    /// Counts a bad line and writes it to the reject file. Returns false, and does neither, if the limit is used up.
    fn take(&mut self, line: u64, records: &dyn Records) -> io::Result<bool> {
        if self.left == 0 {
            return Ok(false);
        }
        self.left -= 1;
        self.count += 1;

        if let Some(file) = &self.file {
            file.write(line, records.header(), records.raw())?;
        }
        Ok(true)
    }
}

/// The records of a file in one format. A format without lines numbers its rows instead.
pub trait Records: Send {
    /// The next record after line `skip_lines`: the line where it starts, and its row or why it has none. After an
    /// error, nothing more can be read.
    fn next(&mut self, skip_lines: u64) -> io::Result<Option<(u64, Result<RowInput, Fault>)>>;

    /// The last record as the reject file should hold it.
    fn raw(&self) -> &[u8];

    /// The size of the last record, which bounds the memory of the rows in flight.
    fn bytes(&self) -> usize {
        self.raw().len()
    }

    /// The header that the reject file must start with, so that it can be imported.
    fn header(&self) -> &[u8] {
        &[]
    }

    /// The write times and TTLs of the last record.
    fn times(&mut self) -> Option<&mut Times> {
        None
    }

    /// A message for the user about how the file is being read, if there is a new one.
    fn notice(&mut self) -> Option<String> {
        None
    }
}

/// Numbers and timestamps the rows of a file.
pub struct Source {
    records: Box<dyn Records>,
    skip_lines: u64,
    file_bytes: u64,
    position: Position,
    is_from_cassandra: bool,
    /// The choice of `--missing-times`.
    pub missing_times: Option<MissingTimes>,
}

impl Source {
    /// Opens a file and reads its header.
    pub fn open(
        path: &Path,
        format: Format,
        table: Arc<Table>,
        options: &CsvOptions,
        skip_lines: u64,
    ) -> Result<Source> {
        let position = Position::default();
        let (file_bytes, records): (u64, Box<dyn Records>) = match format {
            #[cfg(feature = "parquet")]
            Format::Parquet => {
                let files = super::parquet_file::ParquetFiles::open(path, table.clone(), options, &position)?;
                (files.total_bytes, Box::new(files))
            }
            #[cfg(not(feature = "parquet"))]
            Format::Parquet => return Err(crate::formats::sink::NO_PARQUET),
            Format::Jsonl => {
                let (input, bytes) = input::open(path, &position)?;
                (bytes, Box::new(JsonFile::open(input, path, table.clone(), options)?))
            }
            Format::Csv => {
                let (input, bytes) = input::open(path, &position)?;
                (bytes, Box::new(CsvFile::open(input, path, table.clone(), options, skip_lines)?))
            }
        };

        let is_from_cassandra = matches!(options.style.dialect(), Dialect::Cqlsh | Dialect::Dsbulk);
        let records = StaticOnce::wrap(records, table);
        Ok(Source { records, skip_lines, file_bytes, position, is_from_cassandra, missing_times: None })
    }

    /// The records, for a reader that needs neither timestamps nor a thread.
    pub fn into_records(self) -> Box<dyn Records> {
        self.records
    }

    /// The size of the file; 0 if it is not known.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// A shared handle that shows how far the file has been read.
    pub fn position(&self) -> Position {
        self.position.clone()
    }

    /// Starts the reader thread, which returns the number of rejected lines. Wait for it with [`ended`].
    /// `clock` gives each row its timestamp.
    pub fn start(
        mut self,
        clock: impl Fn() -> i64 + Send + 'static,
        mut rejects: Rejects,
        progress: Progress,
    ) -> (mpsc::Receiver<Chunk>, JoinHandle<u64>) {
        let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
        let thread = std::thread::spawn(move || {
            loop {
                let mut rows = Vec::with_capacity(CHUNK_LINES_MAX);
                let end = self.fill(&mut rows, &clock, &mut rejects, &progress);
                // The import drops the receiver once it has failed.
                let taken = rows.is_empty() || sender.blocking_send(Chunk::Rows(rows)).is_ok();
                match end {
                    End::More if taken => {}
                    End::Bad(bad) if taken => {
                        let _ = sender.blocking_send(Chunk::Bad(bad));
                        return rejects.count;
                    }
                    _ => return rejects.count,
                }
            }
        });
        (receiver, thread)
    }

    /// Reads rows into a chunk until it is full, the file ends, or an error stops the import.
    fn fill(
        &mut self,
        rows: &mut Vec<NumberedRow>,
        clock: &dyn Fn() -> i64,
        rejects: &mut Rejects,
        progress: &Progress,
    ) -> End {
        let mut bytes = 0;
        while rows.len() < CHUNK_LINES_MAX && bytes < CHUNK_BYTES_FULL {
            let next = self.records.next(self.skip_lines);
            while let Some(notice) = self.records.notice() {
                progress.note(&notice);
            }

            let (line, row) = match next {
                Ok(Some(next)) => next,
                Ok(None) => return End::File,
                Err(error) => return End::Bad(BadInput::of_file(format!("cannot read the file: {error}"))),
            };

            if row.is_ok()
                && let Some(reason) = self.lacking_times()
            {
                return End::Bad(BadInput::of_file(reason));
            }

            let length = self.records.bytes();
            bytes += length;
            self.position.add_unpacked(length as u64);
            match row.and_then(|row| self.numbered(line, clock(), length, row, progress)) {
                Ok(row) => rows.push(row),
                Err(fault) if fault.needs_restart => return End::Bad(BadInput { line: Some(line), fault }),
                Err(fault) => match rejects.take(line, self.records.as_ref()) {
                    Ok(true) => progress.note(&format!("skipped line {line}: {fault}")),
                    Ok(false) => return End::Bad(BadInput { line: Some(line), fault }),
                    Err(error) => {
                        return End::Bad(BadInput::of_file(format!("cannot write the --reject file: {error}")));
                    }
                },
            }
        }
        End::More
    }

    /// Why a file from Cassandra needs `--missing-times`. Its rows have had times; those of other files may be new.
    fn lacking_times(&mut self) -> Option<String> {
        if !self.is_from_cassandra || self.missing_times.is_some() {
            return None;
        }

        let lacking = self.records.times()?.lacking()?;
        Some(format!(
            "the file has no {lacking}, so its rows could outlive their originals or undo deletions; unload it with \
             DSBulk's -timestamp true -ttl true, or pass --missing-times now to import them as new writes"
        ))
    }

    fn numbered(
        &mut self,
        line: u64,
        timestamp_us: i64,
        bytes: usize,
        mut row: RowInput,
        progress: &Progress,
    ) -> Result<NumberedRow, Fault> {
        let mut plan = None;
        if let Some(times) = self.records.times().filter(|times| !times.is_empty() && !times.is_of_counters()) {
            if let Some(notice) = times.take_notice() {
                progress.note(&notice);
            }
            plan = Some(Box::new(Plan::new(&mut row, times, timestamp_us, self.missing_times)?));
        }

        Ok(NumberedRow { line, timestamp_us, bytes, row, plan })
    }
}

/// Returns the import's result with the number of lines that the reader thread rejected.
///
/// The thread is joined only if the import succeeded, because then it has finished. After a failure it may be blocked
/// forever on the standard input.
pub fn ended<T, E>(loaded: Result<T, E>, thread: JoinHandle<u64>) -> Result<(T, u64), E> {
    loaded.map(|loaded| (loaded, thread.join().unwrap_or_default()))
}

/// Why a chunk ends.
enum End {
    /// The chunk is full.
    More,
    /// The file has ended.
    File,
    /// A line is bad, or a file cannot be read or written.
    Bad(BadInput),
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    /// An import from a pipe that stayed open did not end after ctrl-C or a refused row.
    #[test]
    fn nobody_waits_for_a_thread_that_waits_for_input() {
        let (input, coming) = channel::<u64>();
        let (ends, end) = channel();
        let thread = std::thread::spawn(move || {
            let read = coming.recv_timeout(Duration::from_secs(5)).unwrap_or_default();
            let _ = ends.send(());
            read
        });
        assert_eq!(ended(Err::<(), _>("interrupted"), thread), Err("interrupted"));
        assert!(end.try_recv().is_err(), "it was waited for");
        drop(input);
        assert_eq!(ended(Ok::<_, ()>("all"), std::thread::spawn(|| 3)), Ok(("all", 3)));
    }
}
