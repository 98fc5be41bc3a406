//! `trefoild dev --schema`: reads files of schema statements, fits them to the cluster, and applies each once.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::Request;
use tonic::transport::Channel;
use trefoil_meta::cql::lexer::{Token, words};
use trefoil_meta::cql::{SCRIPT_MAX_BYTES, Script, Settings};
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::sha256::Sha256;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::cql_client::CqlClient;
use trefoil_proto::v1::{ApplySchemaRequest, CqlProblem};

use super::connection::CALL_TIMEOUT;
use super::{DevError, io_error, say};
use crate::peers::epoch_from_proto;

/// Holds a copy of each text that was applied, named by its hash.
const APPLIED: &str = "schemas";

/// A file without syntax errors.
pub(super) struct SchemaFile {
    path: PathBuf,
    /// Its statements, fitted to the cluster. Lines and columns are those of the file.
    text: String,
}

impl SchemaFile {
    /// Reads the file and checks its syntax, which needs no cluster.
    pub(super) fn read(path: &Path) -> Result<SchemaFile, DevError> {
        let mut text = read_text(path).map_err(io_error("read the schema", path))?;
        // cqlsh writes this warning to its standard output, ahead of a dump.
        if text.starts_with("WARNING: cqlsh was built against") {
            text.insert_str(0, "-- ");
        }

        let settings = Settings { drop_masks: true, ..Settings::default() };
        let problems = Script::parse(&text, &settings).problems.into_iter();
        let problems: Vec<CqlProblem> = problems
            .map(|it| CqlProblem { line: it.place.line, column: it.place.column, message: it.message })
            .collect();
        if !problems.is_empty() {
            return Err(failure(path, list(path, &problems)));
        }
        Ok(SchemaFile { path: path.to_owned(), text: without_replication(&text) })
    }

    /// Whether these statements were applied to the cluster in `directory`.
    pub(super) fn is_applied(&self, directory: &Path) -> bool {
        self.record(directory).exists()
    }

    /// Applies the statements, and returns the epoch that has them. `is_new` is true at the first start.
    pub(super) async fn apply(&self, channel: &Channel, directory: &Path, is_new: bool) -> Result<Epoch, DevError> {
        let path = &self.path;
        let script = ApplySchemaRequest { text: self.text.clone(), drop_masks: true, ..ApplySchemaRequest::default() };
        let mut request = Request::new(script);
        // Each statement gets one more second.
        request.set_timeout(CALL_TIMEOUT + Duration::from_secs(self.text.matches(';').count() as u64));

        let mut cql = CqlClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = cql.apply_schema(request).await;
        let response = response.map_err(|status| failure(path, status.message().to_owned()))?.into_inner();

        if !response.problems.is_empty() {
            let mut reason = list(path, &response.problems);
            if !is_new {
                reason += "\nThe cluster keeps the schema of earlier starts. To change that schema, add a further \
                           --schema file; to start anew, use --temporary or another --dir.";
            }
            return Err(failure(path, reason));
        }
        if let Some(error) = &response.failure {
            return Err(failure(path, format!("statement {} failed: {}", response.results.len() + 1, error.message)));
        }

        let record = self.record(directory);
        let written = fs::create_dir_all(directory.join(APPLIED)).and_then(|()| fs::write(&record, &self.text));
        written.map_err(io_error("write", &record))?;

        say(&format!("schema: applied {}", path.display()));
        for notice in &response.notices {
            say(&format!("notice: {notice}"));
        }
        Ok(epoch_from_proto(&response.epoch.unwrap_or_default()))
    }

    fn record(&self, directory: &Path) -> PathBuf {
        directory.join(APPLIED).join(hex::encode(Sha256::of(&self.text)) + ".cql")
    }
}

fn failure(path: &Path, reason: String) -> DevError {
    io_error("apply the schema", path)(io::Error::other(reason))
}

/// One line for each problem, in the form that editors follow.
fn list(path: &Path, problems: &[CqlProblem]) -> String {
    let line = |it: &CqlProblem| format!("\n{}:{}:{}: {}", path.display(), it.line, it.column, it.message);
    let lines: String = problems.iter().map(line).collect();
    format!("it has {}:{lines}", if problems.len() == 1 { "a mistake" } else { "mistakes" })
}

/// Reads UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SCRIPT_MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > SCRIPT_MAX_BYTES {
        return Err(io::Error::other(format!("it is longer than {} MiB; split it", SCRIPT_MAX_BYTES >> 20)));
    }

    let decoded = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            format!("line {} is not valid UTF-8", rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count())
        }),
    };
    decoded.map_err(|reason| io::Error::other(format!("{reason}; save the file as UTF-8")))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty()).ok_or_else(|| "it is not valid UTF-16".to_owned())
}

/// Blanks the replication map of each keyspace. An empty map means one replica in every zone, which fits any cluster.
fn without_replication(text: &str) -> String {
    let tokens: Vec<Token<'_>> = words(text).collect();
    let mut fitted = String::new();
    let mut copied = 0;

    for statement in tokens.split(|token| token.is(";")) {
        let is_keyspace = statement.get(1).is_some_and(|token| token.is_any("keyspace schema"));
        let option = statement.windows(3).position(|next| {
            is_keyspace && next[0].name().as_deref() == Some("replication") && next[1].is("=") && next[2].is("{")
        });
        let Some(map) = option.map(|at| &statement[at + 2..]) else { continue };
        let Some(close) = map.iter().find(|token| token.is("}")) else { continue };

        fitted += &text[copied..map[0].end()];
        fitted.extend(text[map[0].end()..close.at].chars().map(|c| if c.is_whitespace() { c } else { ' ' }));
        copied = close.at;
    }
    fitted + &text[copied..]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn read(bytes: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), bytes).unwrap();
        SchemaFile::read(file.path()).map(|file| file.text).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_replication_changes_in_every_encoding() {
        let rest = "-- replication = {\r\nCREATE TABLE k.t (a int PRIMARY KEY) WITH comment = 'replication = {1}';";
        let text = format!("CREATE KEYSPACE k WITH REPLICATION={{'é}}':\r\n5}}; {rest}");
        let fitted = format!("CREATE KEYSPACE k WITH REPLICATION={{     \r\n }}; {rest}");

        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), little.as_slice(), big.as_slice()] {
            assert_eq!(read(bytes).unwrap(), fitted);
        }
    }

    #[test]
    fn a_bad_encoding_or_replication_is_not_hidden() {
        assert!(read(b"\n-- \xe9\n").unwrap_err().contains("line 2 is not valid UTF-8"));
        assert!(read(b"\xff\xfe;").unwrap_err().contains("not valid UTF-16"));

        let error = read(b"CREATE KEYSPACE k WITH replication =\n{'class': 'Typo'};").unwrap_err();
        assert!(error.contains(":2:11: the replication strategy Typo is not supported"), "{error}");
    }
}
